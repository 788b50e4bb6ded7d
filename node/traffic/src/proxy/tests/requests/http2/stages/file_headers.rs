//! Responses that name a file in place of their body.

use std::fs;
use std::os::unix::fs::symlink;

use super::*;

#[test]
fn a_response_that_names_a_file_gets_502_and_an_event() {
    for keys in ["", "http.response_headers = { 'X-Accel-*' = false, X-Sendfile = false }"] {
        for header in ["X-Accel-Redirect", "x-sendfile"] {
            for_each_pair(keys, |pair| {
                let (_, response) = heads(pair, &head("GET /", ""), 200, &format!("{header}: /private/a"));
                expect(&response, " 502|!/private");
                assert_eq!(pair.stand.events_with("names /private/a, which is in no directory"), 1);
            });
        }
    }
}

#[test]
fn an_exemption_passes_the_header_to_a_proxy_in_front() {
    for_each_pair("http.response_headers = { X-Accel-Redirect = true }", |pair| {
        let status_with = |headers| heads(pair, &head("GET /", ""), 200, headers).1;
        expect(&status_with("X-Accel-Redirect: /private/a"), " 200|x-accel-redirect: /private/a");
        expect(&status_with("X-Accel-Buffering: no"), " 200");
        expect(&status_with("X-Accel-Redirect: /private/a|X-Sendfile: /a"), " 502");
    });
}

/// A directory whose subdirectories `private` and `more` are listed in `downloads`, and the key for that.
fn downloads(files: &[(&str, &str)]) -> (tempfile::TempDir, String) {
    let top = tempfile::tempdir().unwrap();
    let [private, more] = ["private", "more"].map(|name| top.path().join(name));
    fs::create_dir(&private).unwrap();
    fs::create_dir(&more).unwrap();
    files.iter().for_each(|(name, content)| fs::write(top.path().join(name), content).unwrap());
    (top, format!("http.downloads = {{ '/p' = {private:?}, '/p/more' = {more:?} }}"))
}

/// What the client gets if the server responds with these header lines, separated by `|`.
fn download(pair: &Pair, request: &str, headers: &str) -> Message {
    let mut client = pair.request(request);
    if request.starts_with("POST") {
        client.end("");
    }
    let (mut server, _) = pair.accept();
    if let Party::Server(server, _) = &mut server {
        server.session.get().go_away(Time::ZERO);
    }
    server.respond(200, &format!("{}\r\nConnection: close\r\n", headers.replace('|', "\r\n")));
    if request.starts_with("HEAD") { client.head() } else { response(&mut client) }
}

#[test]
fn a_download_has_the_headers_of_the_server_and_the_ranges_and_conditions_of_a_file() {
    for length in [100, 300_000] {
        let body = numbers(length);
        let (_top, keys) = downloads(&[("private/a b.txt", &body)]);
        let keys =
            format!("{keys}\nhttp.cookie = 'lb'\nhttp.response_headers = {{ A = 'b', 'X-Accel-*' = false }}");
        for_each_pair(&keys, |pair| {
            let named = "X-Accel-Redirect: /p/a%20b.txt?x|Content-Type: application/pdf|Content-Disposition: attachment\
                         |ETag: \"empty\"|Content-Encoding: gzip|Set-Cookie: id=1";
            let whole = download(pair, &head("GET /invoice", ""), named);
            expect(
                &whole.head,
                " 200|application/pdf|attachment|id=1|set-cookie: lb=|a: b|!text/plain|!empty|!gzip|!accel",
            );
            assert!(whole.body == body);
            let known = format!("If-None-Match: {}", whole.header("etag").unwrap());
            let posted = format!("{known}|Transfer-Encoding: chunked");
            for (line, headers, status, bytes) in [
                ("GET /invoice", "Range: bytes=7-19", 206, 7..20),
                ("GET /invoice", "Range: bytes=300000-", 416, 0..0),
                ("GET /invoice", &known, 304, 0..0),
                ("HEAD /invoice", "", 200, 0..0),
                ("POST /invoice", &posted, 200, 0..length),
            ] {
                let response = download(pair, &head(line, headers), named);
                assert!(
                    response.status() == status && response.body == body[bytes],
                    "{line}: {}",
                    response.head
                );
            }
            pair.expect_free_server();
        });
    }
}

#[test]
fn only_the_listed_directories_are_reachable_and_only_through_a_server() {
    let files =
        [("private/.a.php", "source"), ("private/%41", "literal"), ("more/b", "more"), ("key", "secret")];
    let (top, keys) = downloads(&files);
    symlink("../key", top.path().join("private/out")).unwrap();
    symlink("../more/b", top.path().join("private/in")).unwrap();
    let pair = Pair::new(&format!("{keys}\nrule = [{{ path = '/p', respond = 404 }}]"), false, false);
    for (header, expected) in [
        ("X-Accel-Redirect: /p/.a.php", Ok("source")),
        ("X-Accel-Redirect: //p/./%2541", Ok("literal")),
        ("X-Accel-Redirect: /p/more/b", Ok("more")),
        ("X-Accel-Redirect: /p/in", Ok("more")),
        ("X-Sendfile: @/private/%41", Ok("literal")),
        ("X-Sendfile: /p/more/b", Ok("more")),
        ("X-Accel-Redirect: /p/missing", Err(404)),
        ("X-Accel-Redirect: /p/", Err(404)),
        ("X-Accel-Redirect: /p/out", Err(404)),
        ("X-Accel-Redirect: /p/../key", Err(502)),
        ("X-Accel-Redirect: /p/%2e%2e%2fkey", Err(502)),
        ("X-Accel-Redirect: /p/in%00", Err(502)),
        ("X-Accel-Redirect: /pin", Err(502)),
        ("X-Accel-Redirect: @/more/b", Err(502)),
        ("X-Sendfile: @/key", Err(502)),
        ("X-Sendfile: @/private/../key", Err(502)),
        ("X-Sendfile: p/in", Err(502)),
    ] {
        let header = header.replace('@', top.path().to_str().unwrap());
        let response =
            download(&pair, &head("GET /", ""), &format!("{header}|Content-Disposition: attachment"));
        let got = if response.status() == 200 { Ok(response.body.as_str()) } else { Err(response.status()) };
        assert_eq!(got, expected, "{header}");
        assert_eq!(response.header("content-disposition").is_some(), got.is_ok(), "{header}");
    }
    assert_eq!(pair.stand.events_with("cannot read the file for /p/missing"), 1);
    assert_eq!(response(&mut pair.request(&head("GET /p/in", "X-Accel-Redirect: /p/in"))).status(), 404);
}
