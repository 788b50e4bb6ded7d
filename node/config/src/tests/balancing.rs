//! Backups, agents, counted servers, shared rates and prefixed cookies.

use super::sites::{assert_refused, parsed};
use super::*;

const API: &str = "[[service]]\nname = 'api'\nlisten = ['192.0.2.100:81']\nservers = ['10.1.0.31:9000']\n";

fn site(more: &str) -> String {
    format!("[[site]]\nnames = ['www.test']\ntls = false\nservers = ['10.1.0.11:8080']\n{more}\n{API}")
}

fn server(keys: &str) -> String {
    format!("server = [{{ name = 'b', address = '10.1.0.12:8080', {keys} }}]")
}

#[test]
fn each_key_is_printed() {
    for keys in [
        server("backup = 2"),
        server("backup = true") + "\noverflow = true",
        server("agent_port = 9999"),
        server("proxy_protocol = 'v2-tls'"),
        "total_rate = '5/1s'\nrate_counter = 'all'\nqueue_timeout = '2s'".to_owned(),
        "policy = [{ total_rate = '5/1s', max_delay = '1s', rate_counter = 'all' }]".to_owned(),
        "rule = [{ usable_below = 1, respond = 503 }, { path = '/a', respond = 200 }]".to_owned(),
        "rule = [{ unless.usable_below = { api = 1 }, respond = 200 }]".to_owned(),
        "rule = [{ uri_regex = 'a=1', respond = 404 }, { path = '/a', respond = 200 }]".to_owned(),
        "http = { cookie = 'JSESSIONID', cookie_prefix = true }".to_owned(),
    ] {
        let text = site(&keys);
        let config = parsed(&text);
        assert_eq!(parsed(&to_toml(&config)), config, "{keys}");
        assert_eq!(reported(&config), [], "{keys}");
    }
}

#[test]
fn a_key_that_cannot_work_is_refused() {
    for (keys, expected) in [
        (&*server("backup = 0"), "1 to 1024"),
        ("server = [{ name = 'b', address = 'unix:/run/b', agent_port = 9999 }]", "Unix socket"),
        ("rate_counter = 'all'", "no effect without `total_rate`"),
        ("policy = [{ max_body = 1, rate_counter = 'all' }]", "no effect without `request_rate`"),
        ("policy = [{ request_rate = '1/1s', total_rate = '9/1s' }]", "only one rate"),
        (
            "policy = [{ request_rate = '1/1s', rate_counter = 'a' }, { request_rate = '2/1s', rate_counter = 'a' }]",
            "site www.test uses the counter a for requests, with request_rate = \"1/1s\" and without `max_delay`",
        ),
        (
            "total_rate = '1/1s'\nrate_counter = 'a'\npolicy = [{ total_rate = '1/1s', max_delay = '1s', rate_counter = 'a' }]",
            "for connections",
        ),
        ("rule = [{ usable_below = { apo = 1 }, respond = 503 }]", "did you mean \"api\""),
        ("rule = [{ unless.usable_below = { 'www.test' = 2 }, respond = 503 }]", "write usable_below = 2"),
        ("rule = [{ usable_below = {}, respond = 503 }]", "names no service"),
        (
            "rule = [{ usable_below = 2, respond = 500 }, { usable_below = 1, respond = 502 }]",
            "rule 1 matches all",
        ),
        ("check = { type = 'postgresql', role = 'primary' }\noverflow = true", "only one primary"),
    ] {
        assert_refused(&site(keys), expected);
    }
}

#[test]
fn a_service_that_is_only_counted_needs_no_listener() {
    parsed(&site(
        "rule = [{ usable_below = { db = 1 }, respond = 503 }]\n[[service]]\nname = 'db'\nservers = ['10.1.0.5:5432']",
    ));
}

#[test]
fn the_servers_of_a_rule_keep_the_name_of_the_applications_cookie() {
    let config = parsed(&site(
        "http = { cookie = 'id', cookie_prefix = true }\nrule = [{ path = '/a', servers = ['10.1.0.41:80'] }]",
    ));
    let http = config.services.last().unwrap().http.as_ref().unwrap();
    assert_eq!((http.cookie.as_deref(), http.cookie_prefix), (Some("id"), true));
}
