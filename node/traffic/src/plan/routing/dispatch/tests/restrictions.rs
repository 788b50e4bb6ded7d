//! The restriction of a rule holds for the requests that other rules route.

use super::*;
use crate::plan::{Query, explain};

fn with_rules(rules: &[&str]) -> Node {
    let rules: Vec<String> = rules.iter().map(|keys| format!("{{ {keys} }}")).collect();
    Node::new(&site(&format!("rule = [{}]", rules.join(", "))))
}

/// Each kind of restriction, with the outcome for a stranger. The password file is missing.
const KINDS: [(&str, &str); 4] = [
    ("respond = 404", "404"),
    ("unless_clients = 'office', respond = 403", "403"),
    ("basic_auth = '/missing'", "503"),
    ("auth = { service = 'api', path = '/' }", "auth api"),
];

#[test]
fn neither_an_earlier_route_nor_a_rewrite_lifts_a_restriction() {
    for (keys, refusal) in KINDS {
        let admin = format!("path = '/admin', {keys}");
        for (route, request) in [
            ("path_ends = '.js', service = 'api'", "GET /admin/a.js"),
            ("path_ends = '.js', files = '/srv'", "GET /%61dmin/a.js"),
            (r"path_regex = '^/.*\.(js|css)$', response_headers.A = 'b'", "GET /ADMIN/a.js"),
            ("path_regex = '^/(admin|api)', service = 'api'", "GET /admin/a"),
            ("method = 'POST', request_rate = '9/1m'", "POST /admin"),
            ("header.X-Canary = '1', service = 'api'", "GET /admin|X-Canary: 1"),
            ("host = 'a.www.test', service = 'api'", "GET /admin|Host: a.www.test"),
        ] {
            with_rules(&[route, &admin]).expect(&[(request, refusal)]);
        }
        for (route, request) in [
            ("path = '/en', rewrite = '/'", "GET /en/admin/a"),
            ("path = '/en', rewrite = '/'", "GET /en//%61dmin"),
            ("path_regex = '^/(en|de)/(.*)', rewrite = '/{2}'", "GET /de/admin"),
            ("path = '/panel', rewrite = '/admin'", "GET /panel"),
            ("path = '/v1', rewrite = '/', servers = ['127.0.0.1:1']", "GET /v1/admin"),
            ("path = '/admin/public', rewrite = '/'", "GET /admin/public/admin"),
        ] {
            with_rules(&[route, &admin]).expect(&[(request, refusal)]);
            assert_ne!(
                with_rules(&[route, &format!("{admin}, first_match = true")]).outcome(request),
                refusal
            );
        }
    }
}

#[test]
fn a_restriction_of_clients_hosts_or_kinds_of_files_holds_for_earlier_routes() {
    for (restriction, request, outcome) in [
        ("clients = '198.51.100.0/24', respond = 404", "GET /api", "404"),
        ("unless_clients = 'office', respond = 403", "GET /api", "403"),
        ("path = '/', unless.clients = 'office', respond = 404", "GET /api", "404"),
        ("unless_clients = 'office', basic_auth = '/missing'", "GET /api", "503"),
        ("unless_clients = 'office', unless.path = '/api', respond = 403", "GET /api", "api"),
        ("host = 'a.www.test', basic_auth = '/missing'", "GET /api|Host: a.www.test", "503"),
        ("method = 'DELETE', respond = 403", "DELETE /api", "403"),
        ("path_ends = '.bak', respond = 404", "GET /api/a.bak", "404"),
        (r"path_regex = '/\.', respond = 403", "GET /api/.git/config", "403"),
    ] {
        with_rules(&["path = '/api', service = 'api'", restriction]).expect(&[(request, outcome)]);
    }
}

#[test]
fn an_earlier_rule_is_an_exception_if_it_names_a_part_of_the_restriction() {
    for (keys, refusal) in KINDS {
        for (exception, restricted, open, closed) in [
            ("path = '/admin/public'", "path = '/admin'", "GET /admin/public/a", "GET /admin/a"),
            ("path = ['/admin/public', '/x']", "path = '/admin'", "GET /admin/public", "GET /admin"),
            (r"path_regex = '^/admin/.*\.css$'", "path = '/admin'", "GET /admin/a.css", "GET /admin/a"),
            ("path = '/admin', method = 'GET'", "path = '/admin'", "GET /admin", "PUT /admin"),
            ("path = '/api/upload'", "path = '/api', method = 'PUT'", "PUT /api/upload", "PUT /api"),
            ("path = '/.well-known'", r"path_regex = '/\.'", "GET /.well-known/a", "GET /.git"),
            ("path_is = '/index.php'", "path_ends = '.php'", "GET /index.php", "GET /a.php"),
            (
                r"path_regex = '^/(index|api)\.php(/|$)'",
                r"path_regex = '\.php$'",
                "GET /api.php",
                "GET /a.php",
            ),
        ] {
            with_rules(&[&format!("{exception}, service = 'api'"), &format!("{restricted}, {keys}")])
                .expect(&[(open, "api"), (closed, refusal)]);
        }
        let of_route = if keys.contains("unless_clients") { refusal } else { "api" };
        for (route, all_paths, routed, other) in [
            ("path = '/public'", "path = '/'", "GET /public", "GET /"),
            ("path_ends = '.css'", "path_regex = '.'", "GET /a.css", "GET /a"),
            ("host = 'www.test', path = '/a'", "host = 'www.test'", "GET /a", "GET /b"),
        ] {
            with_rules(&[&format!("{route}, service = 'api'"), &format!("{all_paths}, {keys}")])
                .expect(&[(routed, of_route), (other, refusal)]);
        }
        for (exception, request, outcome) in [
            ("clients = '198.51.100.0/24', service = 'api'", "GET /admin", "api"),
            ("header.X-Token = 'a'", "GET /admin|X-Token: a", "www.test"),
            ("method = 'OPTIONS'", "OPTIONS /admin", "www.test"),
            ("path_ends = '/health', respond = 200", "GET /admin/health", "200"),
            ("path = '/admin/ping', rewrite = '/admin/status'", "GET /admin/ping", "www.test /admin/status"),
        ] {
            with_rules(&[exception, &format!("path = '/admin', {keys}")]).expect(&[(request, outcome)]);
        }
    }
}

#[test]
fn an_exception_holds_for_the_rewritten_path_and_unless_opens_a_named_target() {
    let language = "path = '/en', rewrite = '/'";
    with_rules(&["path = '/admin/public'", "path = '/admin', respond = 403", language])
        .expect(&[("GET /en/admin/public", "www.test /admin/public"), ("GET /en/admin", "403")]);
    with_rules(&["path = '/admin/public', service = 'api'", "path = '/admin', respond = 403", language])
        .expect(&[("GET /en/admin/public", "403")]);
    let restriction = "path = '/admin', unless.path = ['/panel', '/en'], respond = 403";
    with_rules(&[restriction, "path = '/panel', rewrite = '/admin'", language])
        .expect(&[("GET /panel/a", "www.test /admin/a"), ("GET /en/admin", "403")]);
}

#[test]
fn a_limit_lifts_no_list_of_clients_and_no_login() {
    with_rules(&[
        "path = '/admin/login', request_rate = '9/1m'",
        "path = '/admin', unless_clients = 'office', respond = 403",
    ])
    .expect(&[("GET /admin/login", "403")]);
    with_rules(&["method = 'POST', max_body = 9", "basic_auth = '/missing'"]).expect(&[("POST /", "503")]);
    with_rules(&["path = '/admin/upload', max_body = 9", "path = '/admin', basic_auth = '/missing'"])
        .expect(&[("POST /admin/upload", "503")]);
    let styles = "path_ends = '.css', basic_auth = false";
    with_rules(&[styles, "path = '/admin', basic_auth = '/missing'"])
        .expect(&[("GET /admin/a.css", "www.test")]);
    with_rules(&[styles, "path = '/admin', respond = 403"]).expect(&[("GET /admin/a.css", "403")]);
}

#[test]
fn catch_alls_fixed_responses_and_front_controllers_restrict_no_other_route() {
    for last in [
        "respond = 404",
        "respond = 403",
        "path = '/', respond = 404",
        "path_regex = '.*', respond = 404",
        "unless.path = '/api', respond = 404",
        "host = 'www.test', respond = 404",
        "method = 'GET', respond = 405",
        "path = '/health', respond = 200",
        "path = '/health', health = true, basic_auth = '/missing'",
        "path = '/health', basic_auth = '/missing'",
    ] {
        with_rules(&["path = '/api', rewrite = '/', service = 'api'", last])
            .expect(&[("GET /api/health", "api /health")]);
    }
    with_rules(&["path_ends = '.php', respond = 404", "path_regex = '(.*)', rewrite = '/index.php?q={1}'"])
        .expect(&[("GET /a", "www.test /index.php?q=/a"), ("GET /index.php", "404")]);
    with_rules(&[
        "path = '/blog', scripts = '**.php', fastcgi.root = '/srv'",
        "path_ends = '.php', respond = 404",
    ])
    .expect(&[("GET /blog/a.php", "www.test"), ("GET /a.php", "404")]);
}

#[test]
fn the_rate_of_a_login_limits_guessing_under_every_path() {
    with_rules(&[
        "path = '/admin', basic_auth = '/missing', request_rate = '2/1h'",
        "path = '/en', rewrite = '/'",
    ])
    .expect(&[("GET /admin", "503"), ("GET /en/admin", "503"), ("GET /en/admin", "429")]);
}

#[test]
fn the_explanation_names_the_rule_that_restricts_a_file() {
    let config = parse(&site("rule = [{ path_is = '/a/index.html', respond = 403 }, { files = '/srv' }]"));
    let client = [192, 0, 2, 1].into();
    let query = Query { url: "http://www.test/a/", method: "GET", headers: &[], client, address: None };
    let found = explain(&config, &query).unwrap();
    let rules: Vec<_> = found.restrictions.iter().map(|it| (it.number, it.file.as_deref())).collect();
    assert_eq!((found.rule, rules), (Some(2), vec![(1, Some("/srv/a/index.html"))]));
}

#[test]
fn ten_thousand_rules_keep_their_order_and_their_restrictions() {
    let mut rules = vec!["path = '/en', rewrite = '/'".to_owned()];
    for number in 0..3333 {
        rules.push(format!("path_is = '/old/{number}', redirect = '/new/{number}'"));
        rules.push(format!("path = '/gone/{number}', respond = 410"));
        rules.push(format!("path = '/app/{number}', service = 'api'"));
    }
    assert_eq!(rules.len(), cygnet_config::RULES_MAX);
    with_rules(&rules.iter().map(String::as_str).collect::<Vec<_>>()).expect(&[
        ("GET /old/3332", "301 /new/3332"),
        ("GET /old/33/a", "www.test"),
        ("GET /GONE/3332/a", "410"),
        ("GET /gone/33320", "www.test"),
        ("GET /en/gone/%37", "410"),
        ("GET /app/7/a", "api"),
    ]);
}
