//! Warnings about access lists and rules that admit more than they seem to.

use cygnet_config::model::ClusterConfig;
use cygnet_config::{CLUSTER_FILE, PROBLEMS_MAX, Problem};

use super::lists::Lists;
use super::rule_state::RuleState;
use crate::access::leaks::leak;
use crate::http::rules::bypass::{self, Bypass};

/// Each warning names a client or a request that gets in. Reads no files.
#[must_use]
pub fn guard_warnings(config: &ClusterConfig) -> Vec<Problem> {
    let of_lists = config.acls.iter().filter_map(|acl| {
        let (what, remedy) = leak(acl)?;
        Some(Problem::new(CLUSTER_FILE, format!("acl[{}]", acl.name), what, remedy))
    });
    let (lists, mut state) = (Lists::new(&config.acls, None), RuleState::default());
    let of_rules = config.services.iter().filter_map(|service| {
        let Bypass { rule, guard, request } = bypass::find(service, &mut state.resources(service, &lists))?;
        let key = format!("{}[{}].rule[#{}]", service.table(), service.name, rule + 1);
        let what = format!(
            "it forwards {request}, which rule {} would restrict, because the first match wins",
            guard + 1
        );
        Some(Problem::new(
            CLUSTER_FILE,
            key,
            what,
            "put the restricting rule first, or name the exception in its `unless`",
        ))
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
            found.is_empty() == example.is_empty() && found.iter().all(|it| it.what.contains(example)),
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
