use std::fs;
use std::os::unix::fs::symlink;

use super::*;

#[test]
fn the_edits_of_policies_follow_those_of_the_route_and_can_depend_on_the_response() {
    let keys = "http.request_headers = { A = 'site', B = false }
        http.response_headers = { Cache-Control = 'short', Frame = 'deny' }
        policy = [
            { path = '/other', request_headers.A = 'other', response_headers.Other = '1' },
            { path = '/a', request_headers = { A = '{path}', B = true, 'X-*' = false }, response_headers.Frame = true },
            { response_status = 200, response_type = 'image/*', response_headers = { Cache-Control = 'long', 'X-*' = false } },
            { response_status = '400-499', response_headers.Failed = '{path}' },
            { path = '/closed', deny = true },
        ]";
    for_each_pair(keys, |pair| {
        let request = head("GET /a", "A: forged|B: kept|X-Mine: 1");
        let sent = "Content-Type: Image/PNG; a=b|Cache-Control: theirs|X-Debug: 1|Frame: any";
        let (at_server, at_client) = heads(pair, &request, 200, sent);
        expect(&at_server, "\na: /a\r|!forged|!site|!other|b: kept|!x-mine|x-forwarded-for");
        expect(&at_client, "long|!short|!theirs|!x-debug|frame: any|!deny|!failed|!other");
        expect(&heads(pair, &request, 404, sent).1, "short|!long|x-debug|failed: /a\r");
        expect(&heads(pair, &request, 200, "Content-Type: text/html").1, "short|!long");
        expect(&heads(pair, &request, 304, "").1, "!cache-control");
        expect(&pair.request(&head("GET /closed", "")).head().head, " 403|failed: /closed|frame: deny");
    });
}

#[test]
fn a_restriction_of_a_clean_url_holds_for_the_names_of_its_file() {
    let root = tempfile::tempdir().unwrap();
    let expected = [
        ("plan.html", 403),
        ("plan.html.gz", 403),
        ("index.html", 403),
        ("plan.css", 200),
        ("open.html", 200),
    ];
    for (name, _) in expected {
        fs::write(root.path().join(name), "text").unwrap();
    }
    let keys = "rule = [{ files = '@', try_files = ['{path}', '{path}.html', '{path}/index.html'] }]
        policy = [{ path_is = ['/', '/plan', '/open'], unless.path_is = '/open.html', deny = true }]";
    for_each_pair(&keys.replace('@', root.path().to_str().unwrap()), |pair| {
        for (name, status) in expected {
            let mut client = pair.request(&head(&format!("GET /{name}"), ""));
            assert_eq!(response(&mut client).status(), status, "{name}");
        }
    });
}

#[test]
fn an_exception_for_a_clean_url_holds_for_its_file() {
    let root = tempfile::tempdir().unwrap();
    for name in ["index.html", "login.html", "plan.html"] {
        fs::write(root.path().join(name), "text").unwrap();
    }
    let keys = "rule = [{ files = '@', try_files = ['{path}.html', '{path}/index.html'] }]
        policy = [{ unless.path_is = ['/', '/login'], deny = true }]";
    for_each_pair(&keys.replace('@', root.path().to_str().unwrap()), |pair| {
        for (path, status) in [("/", 200), ("/login", 200), ("/plan", 403)] {
            let mut client = pair.request(&head(&format!("GET {path}"), ""));
            assert_eq!(response(&mut client).status(), status, "{path}");
        }
    });
}

#[test]
fn a_restriction_holds_for_the_file_that_is_sent_and_for_no_other() {
    let top = tempfile::tempdir().unwrap();
    let root = top.path();
    for name in ["admin/a.txt", "docs/index.html", "open/index.html", "plan.html", "shell.html", "once.html"]
    {
        fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
        fs::write(root.join(name), name).unwrap();
    }
    symlink("admin", root.join("link")).unwrap();
    symlink("open", root.join("harmless")).unwrap();
    let keys = "rule = [
            { path = '/en', files = '@' },
            { path = '/inner', files = '@/admin' },
            { files = '@', try_files = ['{path}', '{path}.html', '{path}/index.html'], fallback = '/shell.html' },
        ]
        policy = [
            { path = ['/admin', '/docs/index.html', '/plan.html', '/shell.html'], deny = true },
            { path = '/once.html', request_rate = '1/1h' },
            { path = '/once', request_rate = '1/1h' },
            { response_type = 'text/html', response_headers.Page = 'yes' },
        ]";
    for_each_pair(&keys.replace('@', root.to_str().unwrap()), |pair| {
        let get = |path: &str| response(&mut pair.request(&head(&format!("GET {path}"), "")));
        for path in ["/en/admin/a.txt", "/inner/a.txt", "/link/a.txt", "/docs/", "/plan", "/missing"] {
            assert_eq!(get(path).status(), 403, "{path}");
        }
        for path in ["/open/", "/en/open/", "/harmless/", "/once"] {
            expect(&get(path).head, " 200|page: yes");
        }
        assert_eq!(get("/once.html").status(), 429);
    });
}

#[test]
fn the_headers_of_a_file_follow_it_to_every_path() {
    let root = tempfile::tempdir().unwrap();
    for name in ["index.html", "other.html"] {
        fs::write(root.path().join(name), name).unwrap();
    }
    let keys = "rule = [{ files = '@', try_files = ['{path}', '/index.html'], response_headers.Page = 'no' }]
        policy = [{ response_file = '@/index.html', response_headers.Page = 'yes' }]";
    for_each_pair(&keys.replace('@', root.path().to_str().unwrap()), |pair| {
        for (path, page) in [("/index.html", "yes"), ("/users/j.doe", "yes"), ("/other.html", "no")] {
            let mut client = pair.request(&head(&format!("GET {path}"), ""));
            expect(&response(&mut client).head, &format!(" 200|page: {page}"));
        }
    });
}

#[test]
fn a_request_beyond_the_rate_is_delayed_and_then_forwarded() {
    for_each_pair("policy = [{ request_rate = '1/1s', max_delay = '5s' }]", |pair| {
        let start = Instant::now();
        for _ in 0..2 {
            expect(&heads(pair, &head("GET /", ""), 200, "").1, " 200");
        }
        assert!(start.elapsed().as_millis() >= 900);
    });
}
