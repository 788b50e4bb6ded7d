use std::fs;
use std::os::unix::fs::symlink;

use super::*;

/// A directory whose link `current` leads to these files.
fn release(files: &[(&str, &str)]) -> tempfile::TempDir {
    let top = tempfile::tempdir().unwrap();
    fs::create_dir_all(top.path().join("1/docs")).unwrap();
    files.iter().for_each(|(name, content)| fs::write(top.path().join("1").join(name), content).unwrap());
    symlink("1", top.path().join("current")).unwrap();
    top
}

fn rule(top: &tempfile::TempDir, more: &str) -> String {
    format!("rule = [{{ path = '/ui', files = {:?}{more} }}]", top.path().join("current"))
}

fn get(pair: &Pair, path: &str, headers: &str) -> Message {
    response(&mut pair.request(&head(&format!("GET {path}"), headers)))
}

#[test]
fn conditions_and_ranges_select_the_bytes_of_small_and_large_files() {
    for length in [100, 700_000] {
        let body = numbers(length);
        let top = release(&[("a.css", &body)]);
        for_each_pair(&rule(&top, ""), |pair| {
            let whole = pair.request(&head("HEAD /ui/a.css", "")).head();
            expect(&whole.head, &format!("text/css; charset=utf-8|content-length: {length}\r|date: "));
            let [tag, date] = ["etag", "last-modified"].map(|name| whole.header(name).unwrap());
            for (headers, status, bytes) in [
                ("Range: bytes=0-1,5-6".to_owned(), 200, 0..length),
                (format!("Range: bytes=7-19|If-Range: {tag}"), 206, 7..20),
                (format!("Range: bytes=-9|If-Range: {date}"), 206, length - 9..length),
                ("Range: bytes=9-99999999999999999999999".to_owned(), 206, 9..length),
                (format!("Range: bytes=7-|If-Range: W/{tag}"), 200, 0..length),
                (format!("Range: bytes={length}-"), 416, 0..0),
                (format!("If-None-Match: \"x\", W/{tag}"), 304, 0..0),
                (format!("If-Modified-Since: {date}"), 304, 0..0),
                (format!("If-Modified-Since: {date}|If-None-Match: \"x\""), 200, 0..length),
                // The dates of a version that was rolled back.
                ("If-Modified-Since: Fri, 01 Jan 2100 00:00:00 GMT".to_owned(), 200, 0..length),
                ("If-Unmodified-Since: Fri, 01 Jan 2100 00:00:00 GMT|Range: bytes=7-".to_owned(), 412, 0..0),
                (format!("If-Unmodified-Since: {date}|Range: bytes=7-19"), 206, 7..20),
                ("If-Match: \"x\"".to_owned(), 412, 0..0),
            ] {
                let response = get(pair, "/ui/a.css", &headers);
                assert!(
                    response.status() == status && response.body == body[bytes],
                    "{headers}: {}",
                    response.head
                );
            }
        });
    }
}

#[test]
fn directories_siblings_and_the_fallback_are_found() {
    let top = release(&[
        ("index.html", "<app>"),
        ("docs/index.html", "<docs>"),
        ("a.js", "<js>"),
        ("a.js.br", "<br>"),
        (".env", "secret"),
    ]);
    for_each_pair(&rule(&top, ", fallback = '/index.html', precompressed = ['br', 'gzip']"), |pair| {
        for (path, headers, texts) in [
            ("/ui?x", "", " 301|location: ./ui/?x\r"),
            ("/ui/docs/", "", "<docs>|text/html|!no-cache"),
            ("/ui/a.js", "Accept-Encoding: gzip", "<js>|vary: accept-encoding|!content-encoding"),
            ("/ui/a.js", "Accept-Encoding: br", "<br>|text/javascript; charset=utf-8|content-encoding: br"),
            ("/ui/users/a.b", "Accept: text/html,*/*", " 200|<app>|no-cache|vary: accept\r"),
            ("/ui/users/7", "Accept: */*", " 200|<app>|no-cache|!vary"),
            ("/ui/", "", " 200|<app>|no-cache"),
            ("/ui/index.html", "", " 200|<app>|no-cache"),
            ("/ui/gone.js", "Accept: */*", " 404"),
            ("/ui/.env", "", " 404"),
        ] {
            let response = get(pair, path, headers);
            expect(&(response.head + &response.body), texts);
        }
        expect(&pair.request(&head("DELETE /ui/a.js", "")).head().head, " 405|allow: get, head");
    });
}

#[test]
fn a_neighbouring_file_is_sent_only_in_the_encodings_that_the_rule_names() {
    let top = release(&[("a.csv", "<csv>"), ("a.csv.gz", "<gz>"), ("a.csv.br", "<br>")]);
    for (keys, texts) in [("", "<csv>|!vary|!content-encoding"), (", precompressed = 'gzip'", "<gz>|vary")] {
        let response =
            get(&Pair::new(&rule(&top, keys), false, false), "/ui/a.csv", "Accept-Encoding: br, gzip");
        expect(&(response.head + &response.body), texts);
    }
}

#[test]
fn the_servers_get_all_but_the_reads_of_existing_files() {
    let top = release(&[("a.js", "<js>"), ("a.php", "secret"), ("docs/index.html", "<docs>")]);
    for_each_pair(&rule(&top, ", fallback = 'servers'"), |pair| {
        assert_eq!(get(pair, "/ui/a.js", "").body, "<js>");
        for line in ["GET /ui/b.js", "GET /ui/a.php", "GET /ui/docs", "DELETE /ui/a.js"] {
            expect(&heads(pair, &head(line, ""), 200, "").0, &line.to_lowercase());
        }
    });
}

#[test]
fn a_switched_link_applies_to_the_next_request() {
    let top = release(&[("a", "old"), ("docs/a", "new")]);
    let (pair, link) = (Pair::new(&rule(&top, ""), false, false), top.path().join("current"));
    assert_eq!(get(&pair, "/ui/a", "").body, "old");
    fs::remove_file(&link).unwrap();
    assert_eq!(get(&pair, "/ui/a", "").status(), 503);
    symlink("1/docs", &link).unwrap();
    assert_eq!(get(&pair, "/ui/a", "").body, "new");
}

#[test]
fn a_file_that_shrinks_truncates_its_response_visibly() {
    let top = release(&[]);
    let file = fs::File::create(top.path().join("1/a")).unwrap();
    file.set_len(1 << 30).unwrap();
    let pair = Pair::new(&rule(&top, ""), false, false);
    let mut client = pair.stand.client(&head("GET /ui/a", ""));
    assert_eq!(client.head().status(), 200);
    file.set_len(0).unwrap();
    assert!(client.until_reset().len() < 1 << 30);
}

#[test]
fn a_page_is_found_without_its_extension_also_beside_a_directory() {
    let top = release(&[("docs.html", "<docs>"), ("docs/1.2.html", "<1.2>"), ("index.htm", "<home>")]);
    let keys = ", try_files = ['{path}', '{path}.html', '{path}/index.htm']";
    let pair = Pair::new(&rule(&top, keys), false, false);
    for (path, texts) in [
        ("/ui/docs", "<docs>|text/html"),
        ("/ui/docs/1.2", "<1.2>|text/html"),
        ("/ui", " 301|location: ./ui/\r"),
        ("/ui/", "<home>"),
        ("/ui/docs/", " 404"),
    ] {
        let response = get(&pair, path, "");
        expect(&(response.head + &response.body), texts);
    }
}

#[test]
fn another_page_with_the_same_time_and_length_is_modified() {
    let top = release(&[("index.html", "<v2>")]);
    let pair = Pair::new(&rule(&top, ""), false, false);
    let condition = format!("If-None-Match: {}", get(&pair, "/ui/", "").header("etag").unwrap());
    assert_eq!(get(&pair, "/ui/", &condition).status(), 304);
    let page = top.path().join("1/index.html");
    let time = fs::metadata(&page).unwrap().modified().unwrap();
    fs::write(&page, "<v1>").unwrap();
    fs::File::open(&page).unwrap().set_modified(time).unwrap();
    assert_eq!(get(&pair, "/ui/", &condition).body, "<v1>");
}
