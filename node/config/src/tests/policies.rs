//! Policies, and the errors of rules that lead to them.

use super::sites::{assert_refused, parsed};
use super::*;
use crate::change::diff::diff;

const API: &str = "[[service]]\nname = 'api'\nservers = ['10.1.0.31:9000']\nhttp.balance = 'request'\n";

fn site(more: &str) -> String {
    format!("[[site]]\nnames = ['www.test']\ntls = false\nservers = ['10.1.0.11:8080']\n{more}\n")
}

#[test]
fn policies_are_printed_compared_and_masked() {
    let text = site(&format!(
        "policy = [
            {{ path = '/a', allow_clients = 'office', request_rate = '5/1s', max_delay = '2s', max_body = 10 }},
            {{ header.A = 'sesame', unless.query.b = 'sesame', request_headers.C = 'sesame' }},
            {{ response_status = [200, '300-304'], response_type = 'Text/*', response_headers.D = false }},
            {{ auth = {{ service = 'api', path = '/' }} }},
        ]\n{API}[[acl]]\nname = 'office'\nentries = ['permit 10.0.0.0/8']"
    ));
    let config = parsed(&text);
    assert_eq!(parsed(&to_toml(&config)), config);
    assert_eq!(reported(&config), []);
    assert!(!without_secrets(&text).contains("sesame"));
    assert!(config.services.iter().flat_map(|it| &it.policies).all(|it| !policy_line(it).contains("sesame")));
    let changes = diff(&config, &parsed(&text.replace("'2s'", "'3s'")));
    assert_eq!(changes[0].to_string(), "~ site www.test, policy 1: max_delay 2s -> 3s");
}

#[test]
fn a_policy_that_cannot_apply_gets_a_warning() {
    for (policies, expected) in [
        ("{ unless.path = ['/api', '/'], deny = true }", Some("policy[#1].unless")),
        ("{ unless.path_is = '/', deny = true }", None),
        ("{ unless = { path = '/', method = 'GET' }, deny = true }", None),
    ] {
        let warnings = reported(&parsed(&site(&format!("policy = [{policies}]"))));
        let keys: Vec<_> = warnings.iter().map(|it| it.key.trim_start_matches("site[www.test].")).collect();
        assert_eq!(keys, Vec::from_iter(expected), "{policies}");
    }
}

#[test]
fn an_invalid_policy_is_refused_with_its_remedy() {
    for (keys, expected) in [
        ("path = '/a'", "policy[#1]: the policy has no effect"),
        ("clients = '10.0.0.0/8'", "write `allow_clients`"),
        ("deny = '10.0.0.0/8'", "write deny = true"),
        ("deny = true, allow_clients = '::1'", "no effect in a policy with `deny`"),
        ("rewrite = '/'", "cannot change where a request goes"),
        ("request_headers.host = 'a'", "cannot change where a request goes"),
        ("basic_auth = false", "`unless`"),
        ("max_body = 1, max_delay = '1s'", "without `request_rate`"),
        ("deny = true, response_status = 200", "only `response_headers`"),
        ("response_type = 'html'", "not a media type"),
        ("path_regex = '(a)', response_headers.A = '{1}'", "into a rule"),
        ("allow_clients = 'ofice'", "no access list ofice"),
        ("unless.peer = 'cdn', deny = true", "no access list cdn"),
        ("host = 'b.test', deny = true", "no requests for b.test"),
        ("auth = { service = 'www.test', path = '/' }", "could cause a loop"),
    ] {
        assert_refused(&site(&format!("policy = [{{ {keys} }}]")), expected);
    }
}

#[test]
fn a_policy_is_refused_where_it_would_not_apply() {
    let policy = "policy = [{ deny = true }]";
    assert_refused(&site(&format!("rule = [{{ service = 'api' }}]\n{API}{policy}")), "would bypass them");
    assert_refused(&with(CLUSTER, "listen", &format!("{policy}\nlisten")), "balances by request");
}

#[test]
fn the_error_for_a_rule_that_only_restricts_prints_its_policy() {
    let limit = "{ path = \"/api/login\", request_rate = \"5/1m\" }";
    let hidden = site(&format!("rule = [{{ path = '/api', rewrite = '/' }}, {limit}]"));
    let without_servers = site(&format!("rule = [{limit}, {{ files = '/srv' }}]")).replace("servers", "#");
    for text in [hidden, without_servers] {
        assert_refused(&text, &format!("write policy = [{limit}]"));
    }
}

#[test]
fn a_rule_for_maintenance_may_hide_the_others() {
    for first in
        ["respond = 503", "path = '/a', respond = 503", "redirect = 'https://status.test/', status = 302"]
    {
        parsed(&site(&format!("rule = [{{ {first} }}, {{ path = '/a/b', rewrite = '/' }}]")));
    }
}
