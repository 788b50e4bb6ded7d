//! Listings of directories, and the dot files that a rule names.

use std::fs;
use std::os::unix::fs::symlink;

use super::*;

const ANNA: &str = "Authorization: Basic YW5uYTpzZWNyZXQ=";

/// The directory `www` with these files, each with its name as its content, and two password files beside it.
fn tree(files: &[&str]) -> tempfile::TempDir {
    let top = tempfile::tempdir().unwrap();
    for name in files {
        let file = top.path().join("www").join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, name).unwrap();
    }
    let line = "anna:$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n";
    ["users", "others"].iter().for_each(|name| fs::write(top.path().join(name), line).unwrap());
    top
}

fn site_in(top: &tempfile::TempDir, keys: &str, is_http2: bool) -> Pair {
    Pair::new(&keys.replace('@', top.path().to_str().unwrap()), is_http2, false)
}

fn get(pair: &Pair, path: &str, headers: &str) -> Message {
    let mut client = pair.request(&head(&format!("GET {path}"), headers));
    let head = client.head();
    let body = match head.header("content-length") {
        Some(length) => sized_body(&mut client, length.parse().unwrap()),
        None => client.rest().0,
    };
    Message { body, ..head }
}

fn links(page: &Message) -> Vec<&str> {
    assert!(page.status() == 200 && page.body.ends_with("</html>\n"), "{}{}", page.head, page.body);
    page.body.split("href=\"").skip(1).map(|rest| rest.split('"').next().unwrap()).collect()
}

#[test]
fn a_listing_has_all_entries_in_order_and_keeps_their_names_as_text() {
    let odd = ["<img src=x>\".txt", "a b#?%41;.txt", "javascript:x", "new\nline", "ü\u{202e}txt.exe"];
    let many: Vec<String> = (0..5000).map(|number| format!("many/{number:04}")).collect();
    let top = tree(&[odd.as_slice(), &many.iter().map(String::as_str).collect::<Vec<_>>()].concat());
    for is_http2 in [false, true] {
        let pair = site_in(&top, "rule = [{ path = '/pub', files = '@/www', listing = true }]", is_http2);
        let page = get(&pair, "/pub/", "");
        expect(&page.head, "text/html; charset=utf-8|cache-control: private");
        expect(&page.body, "&lt;img src=x&gt;|!<img|!\"javascript:|!\u{202e}|>12 b<");
        let found = links(&page);
        assert_eq!(found[0], "many/");
        let contents: Vec<_> =
            found[1..].iter().map(|link| get(&pair, &format!("/pub/{link}"), "").body).collect();
        assert_eq!(contents, odd);
        let page = get(&pair, "/pub/many/", "");
        assert!(links(&page).into_iter().eq(["../"].into_iter().chain(many.iter().map(|name| &name[5..]))));
        expect(&get(&pair, "/pub/many?a", "").head, " 301|location: ./many/?a");
        expect(&get(&pair, "/pub", "").head, " 301|location: ./pub/");
        expect(&pair.request(&head("HEAD /pub/many/", "")).head().head, " 200|text/html");
        assert_eq!(get(&pair, "/pub/missing/", "").status(), 404);
    }
}

#[test]
fn an_index_comes_before_a_listing_and_a_fallback_after_it() {
    let top = tree(&["app.html", "docs/index.html", "bare/a"]);
    let pair = site_in(&top, "rule = [{ files = '@/www', listing = true, fallback = '/app.html' }]", false);
    assert_eq!(["/docs/", "/route/"].map(|path| get(&pair, path, "").body), ["docs/index.html", "app.html"]);
    assert_eq!(links(&get(&pair, "/bare/", "")), ["../", "a"]);
}

#[test]
fn a_listing_shows_only_what_its_client_could_fetch() {
    let hidden = [
        ".env",
        ".git/config",
        "a.php",
        "a\\b",
        "old.bak",
        "admin/a",
        "moved/a",
        "office/a",
        "closed/index.html",
    ];
    let top = tree(&[hidden.as_slice(), &[".treeinfo", "a.txt", "b.iso", "sub/.treeinfo", "beta"]].concat());
    let www = top.path().join("www");
    for (link, target) in
        [("in", "a.txt"), ("to-sub", "sub"), ("out", "../users"), ("loop", "loop"), ("to-old", "old.bak")]
    {
        symlink(target, www.join(link)).unwrap();
    }
    symlink("office", www.join("to-office")).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, www.join("pipe"), rustix::fs::Mode::RUSR).unwrap();
    let keys = "policy = [
            { path = '/office', allow_clients = '10.0.0.0/8' },
            { path_is = '/closed/index.html', deny = true },
            { path = '/beta', unless.header.X-Beta = '1', deny = true },
        ]
        rule = [
            { path_ends = '.bak', respond = 404 },
            { path = '/moved', redirect = '/sub/' },
            { path = '/admin', files = '@/www/admin', listing = true, basic_auth = '@/users' },
            { path = '/mirror', files = '@/www/.', listing = true },
            { path_ends = '.iso', files = '@/www', response_headers.A = 'b' },
            { files = '@/www', listing = true, dot_files = '.treeinfo' },
        ]";
    let pair = site_in(&top, keys, false);
    let public = ["sub/", "to-sub/", ".treeinfo", "a.txt", "b.iso", "in"];
    assert_eq!(links(&get(&pair, "/", "")), public);
    assert!(public.iter().all(|link| get(&pair, &format!("/{link}"), "").status() == 200));
    assert!(links(&get(&pair, "/", "X-Beta: 1")).contains(&"beta"));
    assert_eq!(links(&get(&pair, "/to-sub/", "")), ["../", ".treeinfo"]);
    assert_eq!(links(&get(&pair, "/mirror/", "")), ["moved/", "sub/", "to-sub/", "a.txt", "b.iso", "in"]);
    for (path, status) in [
        ("/.git/", 404),
        ("/.env", 404),
        ("/mirror/.treeinfo", 404),
        ("/to-office/", 403),
        ("/mirror/admin/", 401),
    ] {
        assert_eq!(get(&pair, path, "").status(), status, "{path}");
    }
    assert_eq!(links(&get(&pair, "/mirror/admin/", ANNA)), ["../", "a"]);
}

#[test]
fn a_listing_tries_no_password_file_that_its_own_request_has_not_passed() {
    let top = tree(&["a", "staff/b", "staff/board/c"]);
    let keys = "policy = [{ path = '/staff', basic_auth = '@/users' }, { path = '/staff/board', basic_auth = '@/others' }]
        rule = [{ files = '@/www', listing = true }]";
    let pair = site_in(&top, keys, false);
    assert_eq!(links(&get(&pair, "/staff/board/", ANNA)), ["../", "c"]);
    assert_eq!(links(&get(&pair, "/staff/", ANNA)), ["../", "b"]);
    assert_eq!(links(&get(&pair, "/", ANNA)), ["a"]);
}
