//! Warnings about access lists and rules that do more than they seem to.

use cygnet_config::model::ClusterConfig;
use cygnet_config::{CLUSTER_FILE, PROBLEMS_MAX, Problem};

use crate::access::leaks::leak;
use crate::http::rules::warnings::{self, Warning};
use crate::plan::files::lists::Lists;
use crate::plan::files::rule_state::RuleState;

/// Each warning names a client or a request that shows it. Reads no files.
#[must_use]
pub fn guard_warnings(config: &ClusterConfig) -> Vec<Problem> {
    let of_lists = config.acls.iter().filter_map(|acl| {
        let (what, remedy) = leak(acl)?;
        Some(Problem::new(CLUSTER_FILE, format!("acl[{}]", acl.name), what, remedy))
    });
    let (lists, mut state) = (Lists::new(&config.acls, None), RuleState::default());
    let of_rules = config.services.iter().flat_map(|service| {
        let found = warnings::find(config, service, &mut state.resources(service, &lists, &|_| None));
        found.into_iter().map(move |Warning { rule, what, remedy }| {
            let key = format!("{}[{}].rule[#{}]", service.table(), service.name, rule + 1);
            Problem::new(CLUSTER_FILE, key, what, remedy)
        })
    });
    of_lists.chain(of_rules).take(PROBLEMS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use cygnet_config::{ineffective_settings, parse_cluster};

    use super::*;

    /// An empty `example` expects no warning.
    #[track_caller]
    fn expect(text: &str, example: &str) {
        let found = guard_warnings(&parse_cluster(text, "c").unwrap());
        assert!(
            found.is_empty() == example.is_empty() && found.iter().all(|it| it.to_string().contains(example)),
            "{text}: {found:?}"
        );
    }

    #[test]
    fn a_list_that_leaks_is_reported_with_a_client() {
        for (entries, client) in [
            ("'permit 10.0.0.0/8', 'deny 0.0.0.0/0'", "2001:db8::9"),
            ("'permit fd00::/8', 'deny ::/0'", "203.0.113.9"),
            ("'permit 10.0.0.0/8', 'deny 10.0.0.66'", "203.0.113.9"),
            ("'permit country SE', 'deny country NO'", "203.0.113.9"),
            ("'permit 10.0.0.0/8', 'deny 10.0.0.66', 'deny all'", "admits 10.0.0.66"),
            ("'permit all', 'deny 10.0.0.66'", "admits 10.0.0.66"),
            ("'permit 10.0.0.0/8', 'deny all'", ""),
            ("'permit 10.0.0.0/8', 'deny 0.0.0.0/0', 'deny ::/0'", ""),
            ("'deny 0.0.0.0/0', 'permit all'", ""),
            ("'deny 10.0.0.66', 'permit 10.0.0.0/8'", ""),
            ("'permit 10.0.0.1', 'deny 10.0.0.0/8'", ""),
            ("'permit 10.0.0.1', 'deny country NO'", ""),
        ] {
            expect(&format!("[[acl]]\nname = 'a'\nentries = [{entries}]"), client);
        }
    }

    #[test]
    fn a_rule_that_opens_a_later_guard_is_reported_with_a_request() {
        let (admin, login) = (
            "path = '/admin', unless_clients = '10.0.0.0/8', respond = 403",
            "path = '/', basic_auth = '/users'",
        );
        for (rule, guard, request) in [
            ("method = 'POST', request_rate = '9/1m'", admin, "POST a.test/admin from 203.0.113.9"),
            ("method = 'POST', request_rate = '9/1m'", login, "POST a.test/ "),
            ("path = '/admin/login', request_rate = '9/1m'", admin, "GET a.test/admin/login"),
            ("path_ends = '.js', response_headers = { A = 'b' }", admin, "/admin/a.js"),
            ("path = '/api'", "clients = '192.0.2.6', respond = 403", "/api from 192.0.2.6"),
            ("path_regex = '[.]js$', rewrite = '/b'", admin, "/admin/a.js"),
            ("header.Origin = 'a', response_headers.A = 'b'", admin, "with header Origin"),
            ("header.Token = 'a'", admin, ""),
            ("path = '/api', request_rate = '9/1m'", admin, ""),
            ("path = '/admin/status'", admin, ""),
            ("path = '/public', response_headers = { A = 'b' }", login, ""),
            ("method = 'OPTIONS'", login, ""),
            ("clients = '203.0.113.0/24'", admin, ""),
            ("method = 'POST', respond = 405", admin, ""),
            ("method = 'GET'", "path = '/admin', unless = { method = 'GET' }, respond = 403", ""),
        ] {
            expect(
                &format!(
                    "[[site]]\nnames = ['a.test']\nservers = ['10.1.0.1:80']\nrule = [{{ {rule} }}, {{ {guard} }}]"
                ),
                request,
            );
        }
    }

    fn site(rules: &str) -> String {
        format!("[[site]]\nnames = ['a.test']\nservers = ['10.1.0.1:80']\nrule = [{rules}]")
    }

    #[test]
    fn a_rule_that_diverts_requests_is_reported_with_its_policy() {
        let api = "path = '/api', servers = ['10.1.0.2:80']";
        for (rule, route, text) in [
            (
                "path = '/api/a', request_rate = '5/1m'",
                api,
                r#"policy = [{ path = "/api/a", request_rate = "5/1m" }]"#,
            ),
            ("method = 'PUT', max_body = 1", api, "PUT a.test/api "),
            ("header.Origin = 'a', response_headers.A = 'b'", "files = '/srv'", "with header Origin"),
            ("path = '/api/a', buffer = false", api, "repeat the action of rule 2"),
            ("path = '/api/a'", api, ""),
            ("path = '/login', max_body = 1", api, ""),
            ("path = '/api', max_body = 1", "files = '/srv'", ""),
        ] {
            expect(&site(&format!("{{ {rule} }}, {{ {route} }}")), text);
        }
    }

    #[test]
    fn a_rewrite_past_a_guard_is_reported_with_the_guards_policy() {
        for (rules, text) in [
            ("{ path_regex = '^/(en|de)/(.*)', rewrite = '/{2}' }", "a.test/en/admin "),
            (
                "{ path = '/v1', rewrite = '/' }",
                r#"policy = [{ path = "/admin", allow_clients = "10.0.0.0/8" }]"#,
            ),
            ("{ path = '/v1', rewrite = '/', servers = ['10.1.0.1:80'] }", "a.test/v1/admin "),
            ("{ path = '/panel', rewrite = '/admin' }", "a.test/panel "),
            ("{ path = '/en', files = '/srv' }, { files = '/srv' }", "a.test/en/admin "),
            ("{ path = '/en', files = '/en' }, { files = '/srv' }", ""),
            ("{ path = '/v1', rewrite = '/', servers = ['10.1.0.2:80'] }", ""),
            ("{ path_regex = '^/u/([0-9]+)$', rewrite = '/{1}' }", ""),
            ("{ path = '/v1', rewrite = '/v2' }", ""),
        ] {
            let guard = "{ path = '/admin', unless_clients = '10.0.0.0/8', respond = 403 }";
            expect(&site(&format!("{guard}, {rules}")), text);
        }
    }

    #[test]
    fn the_printed_policy_keeps_the_exceptions_of_earlier_rules() {
        for (exception, text) in [
            ("path = '/admin', clients = '10.0.0.0/8'", "10.0.0.0/8"),
            ("path = '/admin', header.X-Key = 'secret'", "own value for (hidden)"),
            ("path = '/admin/health'", r#""/admin/health""#),
            ("path = '/admin/health', unless.method = 'POST'", "for the requests of rule 1"),
        ] {
            let rest = "{ path = '/admin', respond = 403 }, { path = '/en', rewrite = '/' }";
            expect(&site(&format!("{{ {exception} }}, {rest}")), text);
        }
    }

    #[test]
    fn a_redirect_is_reported_if_a_link_can_choose_its_host() {
        for (condition, location, text) in [
            ("path_regex = '^/old(.*)'", "https://new.test{1}", "new.test.other.invalid"),
            ("path_regex = '^/old/(.*)'", "{scheme}://{host}:8443{1}", "/old/@other.invalid"),
            ("path_regex = '^/u/(.*)'", "//{1}.new.test/", "lead to other.invalid"),
            ("path = '/go'", "https://{rest}", "lead to other.invalid"),
            ("path = '/go'", "https://new.test{query.next}", "with parameter next"),
            ("path_regex = '^/old(/.*)'", "https://new.test{1}", ""),
            ("path_regex = '(.*)'", "https://new.test{1}", ""),
            ("path_regex = '^/old(.*)'", "https://new.test/{1}", ""),
            ("path_regex = '^/u/([a-z]+)'", "https://{1}.new.test/", ""),
            ("path = '/old'", "https://new.test{rest}", ""),
        ] {
            expect(&site(&format!("{{ {condition}, redirect = '{location}' }}")), text);
        }
    }

    #[test]
    fn a_redirect_to_the_requested_host_is_reported_only_if_a_link_can_extend_that_host() {
        let service = "[[service]]\nname = 'web'\nhttp.balance = 'request'\nlisten = ['127.0.0.1:80']\n\
                       servers = ['10.1.0.1:80']";
        for host in ["{host}", "{header.host}"] {
            for (rest, text) in [("{uri}", ""), ("{1}", ".other.invalid")] {
                let rule = format!("{{ path_regex = '^/old(.*)', redirect = 'https://{host}{rest}' }}");
                expect(&site(&rule), text);
                expect(&format!("{service}\nrule = [{rule}]"), text);
            }
            expect(
                &format!("{service}\nrule = [{{ unless.path = '/a', redirect = 'https://{host}{{uri}}' }}]"),
                "",
            );
        }
    }

    #[test]
    fn the_examples_get_no_warning() {
        let folders = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples")).unwrap();
        let texts: Vec<String> = folders
            .filter_map(|it| std::fs::read_to_string(it.ok()?.path().join("cluster.toml")).ok())
            .collect();
        assert!(texts.len() > 5);
        for text in texts {
            expect(&text, "");
            assert_eq!(ineffective_settings(&parse_cluster(&text, "c").unwrap()), []);
        }
    }
}
