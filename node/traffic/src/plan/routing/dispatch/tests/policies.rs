use super::*;
use crate::plan::{Query, explain};

#[test]
fn every_matching_policy_applies_and_the_route_stays() {
    let node = Node::new(&site(
        "rule = [{ path = '/api', service = 'api' }]
        policy = [
            { path = '/api/login', request_rate = '2/1m' },
            { path = '/api/login', request_rate = '2/1m', max_body = 10 },
            { path = '/api/me', auth = { service = 'api', path = '/' } },
            { path = '/api/staff', basic_auth = '/missing' },
        ]",
    ));
    node.expect(&[
        ("GET /api/login", "api"),
        ("PUT /api/login|Content-Length: 11", "413"),
        ("GET /api/LOGIN", "429"),
        ("GET /api/me", "auth api"),
        ("GET /api/staff", "503"),
        ("GET /api/items", "api"),
    ]);
}

#[test]
fn a_restriction_holds_for_every_spelling_and_for_the_rewritten_target() {
    let mut node = Node::new(&site(
        "rule = [{ path_regex = '^/(en|de)/(.*)', rewrite = '/{2}' }, { path_regex = '^/do/(.*)', rewrite = '/?do={1}' }]
        policy = [
            { path = '/admin', allow_clients = 'office' },
            { query.do = 'drop', deny = true },
            { path = '/page', request_headers.A = 'b' },
            { unless.path = '/en', request_headers.C = 'd' },
        ]",
    ));
    for path in ["//admin", "/%61dmin;x", "/en/admin/", "/de//ADMIN", "//en/admin", "/en/%61dmin", "/do/drop"]
    {
        node.expect(&[(&format!("GET {path}"), "403")]);
    }
    node.expect(&[("GET /x/../admin", "400"), ("GET /do/drop?do=list", "400")]);
    assert!(node.forward("GET /", |forward| forward.filters(b"X-Original-URL")));
    assert_eq!(node.forward("GET /en/page", |forward| added(&forward)), "A: b\r\n");
    node.client = INSIDE.parse().unwrap();
    node.expect(&[("GET /en/admin/", "www.test /admin/")]);
}

#[test]
fn a_policy_raises_only_the_body_limit_of_its_site() {
    let text = site(
        "http.max_body = 10
        rule = [{ path = '/up/rule', max_body = 20 }, { path = '/up/api', service = 'api' }]
        policy = [{ path = '/up/small', max_body = 40 }, { path = '/up', max_body = 100 }]",
    );
    let node = Node::new(&format!("{text}http.max_body = 30"));
    for (path, limit) in [("/", 10), ("/up", 100), ("/up/small", 40), ("/up/rule", 20), ("/up/api", 30)] {
        assert_eq!(node.forward(&format!("PUT {path}"), |forward| forward.max_body), Some(limit), "{path}");
    }
}

#[test]
fn delayed_requests_are_spaced_evenly_also_across_plans() {
    let keys = "policy = [{ request_rate = '2/1s', max_delay = '1s' }]";
    let mut node = Node::new(&site(keys));
    let delay = |node: &Node| {
        node.decide("GET /", |decision| match decision.action {
            Action::Forward(_) => Some(0),
            Action::Wait(time) => Some(time.as_millis()),
            _ => None,
        })
    };
    for _ in 0..2 {
        assert_eq!([(); 6].map(|()| delay(&node)), [Some(0), Some(0), Some(500), Some(1000), None, None]);
        node.apply(&site(&keys.replace("[{", "[{ path = '/a', deny = true }, {")));
        node.now = node.now + Duration::from_millis(600);
        assert_eq!(delay(&node), Some(900));
        node.now = node.now + Duration::from_secs(3600);
    }
}

#[test]
fn the_peer_is_the_proxy_and_the_client_is_its_visitor() {
    let mut node = Node::new(&site(
        "http.trusted_proxies = 'office'
        policy = [{ unless.peer = 'office', deny = true }, { clients = '192.0.2.6', deny = true }]",
    ));
    node.expect(&[("GET /|X-Forwarded-For: 10.0.0.1", "403")]);
    node.client = INSIDE.parse().unwrap();
    node.expect(&[
        ("GET /|X-Forwarded-For: 192.0.2.1", "www.test"),
        ("GET /|X-Forwarded-For: 192.0.2.6", "403"),
    ]);
}

#[test]
fn repeated_slashes_are_merged_where_they_matter_unless_they_hide_a_restricted_path() {
    let keys = "rule = [{ method = 'TRACE', respond = 405 }, { path = '/api', service = 'api' }, { path = '/a/b', rewrite = '/' }]";
    Node::new(&site(keys)).expect(&[
        ("GET //api/items?u=//x", "api /api/items?u=//x"),
        ("GET /a//b/c", "www.test /c"),
        ("GET /api//items", "api"),
        ("GET //%61pi", "api /%61pi"),
    ]);
    Node::new(&site(&keys.replace("method = 'TRACE'", "path = '/admin'")))
        .expect(&[("GET //api", "api /api"), ("GET //admin", "400")]);
}

#[test]
fn a_site_can_merge_slashes_before_its_restrictions_and_refuse_trace() {
    let keys = "http = { merge_slashes = true, refuse_trace = true }
        rule = [{ path = '/admin', respond = 403 }, { path = '/api', service = 'api' }]";
    Node::new(&site(keys)).expect(&[
        ("GET //api/items", "api /api/items"),
        ("GET //admin", "403"),
        ("GET //%61dmin", "400"),
        ("TRACE /api", "405"),
    ]);
}

#[test]
fn a_site_that_merges_slashes_builds_no_path_with_repeated_ones() {
    let rules = "rule = [{ path = '/a', rewrite = '/v1', service = 'api' }, { path = '/b', service = 'api' },
        { path_regex = '^/c/(.*)', rewrite = '/v2/{1}', service = 'api' }]";
    Node::new(&site(&format!("http.merge_slashes = true\n{rules}"))).expect(&[
        ("GET /a/x//y?u=//z", "api /v1/x/y?u=//z"),
        ("GET /b/x//y", "api"),
        ("GET /c//x", "api /v2/x"),
    ]);
    Node::new(&site(rules)).expect(&[("GET /a/x//y", "api /v1/x//y")]);
}

#[test]
fn each_kind_of_rate_refuses_with_the_status_of_its_site() {
    let keys = "http = { rate_status = 503, request_rate = '4/1h' }
        rule = [{ path = '/a', request_rate = '1/1h', respond = 200 }, { respond = 200 }]
        policy = [{ path = '/b', request_rate = '1/1h' }]";
    Node::new(&site(keys)).expect(&[
        ("GET /a", "200"),
        ("GET /a", "503"),
        ("GET /b", "200"),
        ("GET /b", "503"),
        ("GET /c", "503"),
    ]);
}

#[test]
fn the_explanation_has_all_policies_with_the_files_and_responses_that_they_depend_on() {
    let config = parse(&site(
        "rule = [{ files = '/srv' }]
        policy = [
            { path = '/b', deny = true },
            { path = '/a', request_rate = '1/1h' },
            { path_is = '/a/index.html', deny = true },
            { response_status = 200, response_type = 'text/*', response_headers.A = 'b' },
        ]",
    ));
    let client = [192, 0, 2, 1].into();
    let query = Query { url: "http://www.test/a/", method: "GET", headers: &[], client, address: None };
    let found = explain(&config, &query).unwrap();
    let policies: Vec<_> = found.policies.iter().map(|it| (it.number, it.file.as_deref())).collect();
    assert_eq!(policies, [(2, None), (4, None), (3, Some("/srv/a/index.html"))]);
    assert_eq!(found.response_headers, ["A: b (with status 200 and type text/*)"]);
}

#[test]
fn a_total_rate_counts_all_clients_together() {
    let mut node = Node::new(&site("policy = [{ path = '/search', total_rate = '2/1h' }]"));
    node.expect(&[("GET /search", "www.test")]);
    node.client = INSIDE.parse().unwrap();
    node.expect(&[("GET /search", "www.test"), ("GET /search", "429"), ("GET /", "www.test")]);
}

#[test]
fn sites_share_a_named_counter_and_a_request_counts_once_in_it() {
    let limit = "request_rate = '3/1h', rate_counter = 'logins'";
    let mut node = Node::new(&site(&format!(
        "policy = [{{ path = '/login', {limit} }}, {{ method = 'POST', {limit} }}]\n\
         [[site]]\nnames = ['b.test']\nlisten = ['127.0.0.1:80']\ntls = false\nservers = ['127.0.0.1:1']\n\
         policy = [{{ {limit} }}]"
    )));
    node.expect(&[
        ("POST /login", "www.test"),
        ("POST /login", "www.test"),
        ("GET /|Host: b.test", "b.test"),
        ("GET /|Host: b.test", "429"),
        ("GET /login", "429"),
    ]);
    node.client = INSIDE.parse().unwrap();
    node.expect(&[("GET /|Host: b.test", "b.test")]);
}
