//! `servers` in a rule.

use super::sites::{assert_refused, parsed};
use super::*;

/// `@` in the rules stands for a list of servers.
fn site(keys: &str, rules: &str) -> String {
    let rules = rules.replace('@', "servers = ['10.1.0.2:80']");
    format!("[[site]]\nnames = ['a.test']\nlisten = ['10.0.0.1:80']\ntls = false\nrule = [{rules}]\n{keys}\n")
}

fn targets(text: &str) -> Vec<String> {
    parsed(text).services.iter().flat_map(model::Service::targets).map(str::to_owned).collect()
}

#[test]
fn the_service_has_the_settings_for_servers_and_no_guards_or_edits() {
    let inherited = "algorithm = 'least-connections'\nhttp.response_timeout = '9s'";
    let others = "servers = ['10.1.0.1:80']\ncheck.type = 'http'\nclients = '10.0.0.0/8'\nhttp.cookie = 'id'\nhttp.basic_auth = '/users'\n\
                  [defaults.http]\nrequest_rate = '5/1s'\nresponse_headers.A.add = 'b'";
    let mut config = parsed(&site(&format!("{inherited}\n{others}"), "{ path = '/api', @ }"));
    assert_eq!(reported(&config), []);
    let written = format!(
        "[[service]]\nname = 'a.test-api'\nservers = ['10.1.0.2:80']\nhttp.balance = 'request'\nhttp.cookie = 'id-api'\n{inherited}"
    );
    let written = parsed(&site(&written, "{ service = 'a.test-api' }"));
    assert_eq!(diff::diff(&config, &parsed(&to_toml(&config))), []);
    assert_eq!(config.services[1].parent.take().as_deref(), Some("a.test"));
    assert_eq!(config.services[1], written.services[0]);
}

#[test]
fn names_follow_the_conditions_and_are_unique_and_valid() {
    let rules =
        "{ path = '/api', header.Key = 'secret', @ }, { path_is = '/api', @ }, { path = '/api', @ }, { @ }";
    assert_eq!(targets(&site("", rules)), ["a.test-api-key", "a.test-api", "a.test-api-2", "a.test-rule"]);
    for host in ["*.test".to_owned(), "a".repeat(NAME_BYTES_MAX)] {
        assert!(
            targets(&site("", rules).replace("a.test", &host))
                .iter()
                .all(|name| name_problem(name).is_none())
        );
    }
    let service = "[[service]]\nname = 'web'\nlisten = ['10.0.0.1:80']\nhttp.balance = 'request'\n\
                   rule = [{ path = '/v1/Users', servers = ['https://10.1.0.2'] }]";
    assert_eq!(targets(service), ["web-v1-users"]);
}

#[test]
fn other_paths_are_no_removal_of_services() {
    let text = site("", "{ path = '/v1/a', @ }, { path = '/v1/b', @ }");
    assert_eq!(removal::excessive(&parsed(&text), &parsed(&text.replace("v1", "v2"))), []);
}

#[test]
fn servers_that_would_get_no_requests_are_refused() {
    for (rule, expected) in [
        ("{ respond = 403, @ }", "no effect in a rule with `respond`"),
        ("{ files = '/srv', @ }", "fallback = \"servers\""),
        ("{ servers = [] }", "the list is empty"),
        ("{ servers = ['10.0.0.1:80'] }", "would loop"),
    ] {
        assert_refused(&site("servers = ['10.1.0.1:80']", rule), expected);
    }
    parsed(&site("", "{ files = '/srv', fallback = 'servers', @ }"));
}
