use std::fs;
use std::os::unix::fs::symlink;

use cygnet_config::finding::{Cause, Kind, worsened};
use cygnet_config::model::SharedFile;
use cygnet_config::parse_cluster;

use super::*;
use crate::tls::tests::pki::Pki;

/// The findings that stop a change.
fn refusals(text: &str) -> Vec<Finding> {
    let mut found = findings(&parse_cluster(text, "c").unwrap());
    found.retain(|finding| finding.kind != Kind::Fact);
    found
}

/// An empty `example` expects that the text is accepted.
#[track_caller]
fn expect(text: &str, example: &str) {
    let found = refusals(text);
    assert!(
        found.is_empty() == example.is_empty()
            && (found.is_empty() || found.iter().any(|it| it.to_string().contains(example))),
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
        ("'permit 10.0.0.0/8', 'deny 10.0.0.66', 'deny all'", "clients of \"deny 10.0.0.66"),
        ("'permit all', 'deny 10.0.0.66'", "clients of \"deny 10.0.0.66"),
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
fn a_rule_that_skips_a_later_rate_is_reported_with_a_request() {
    let limit = "path = '/login', request_rate = '9/1m'";
    for (rule, request) in [
        ("method = 'POST', servers = ['10.1.0.2:80']", "POST a.test/login from 203.0.113.9 without the rate"),
        ("path_ends = '.js', files = '/srv'", r#"policy = [{ path = "/login", request_rate = "9/1m" }]"#),
        ("path = '/login/status'", ""),
        ("method = 'POST', request_rate = '1/1m'", ""),
        ("clients = '203.0.113.0/24'", ""),
    ] {
        expect(&site(&format!("{{ {rule} }}, {{ {limit} }}")), request);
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
fn the_examples_have_no_finding() {
    let folders = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples")).unwrap();
    let texts: Vec<String> =
        folders.filter_map(|it| fs::read_to_string(it.ok()?.path().join("cluster.toml")).ok()).collect();
    assert!(texts.len() > 5);
    for text in texts {
        assert_eq!(findings(&parse_cluster(&text, "c").unwrap()), []);
    }
}

#[test]
fn a_list_that_is_spelled_out_has_no_finding_and_admits_the_same_clients() {
    for (entries, expected) in [
        ("'permit 10.0.0.0/8', 'deny 0.0.0.0/0'", "permit 10.0.0.0/8, deny 0.0.0.0/0, permit all"),
        ("'permit 10.0.0.0/8', 'deny 10.0.0.66'", "permit 10.0.0.0/8, permit all"),
        (
            "'permit 10.0.0.0/8', 'deny 10.0.0.66', 'permit 10.1.0.1'",
            "permit 10.0.0.0/8, permit 10.1.0.1, deny all",
        ),
        ("'deny 10.0.0.66'", "deny 10.0.0.66"),
    ] {
        let mut acl = parse_cluster(&format!("[[acl]]\nname = 'a'\nentries = [{entries}]"), "c")
            .unwrap()
            .acls
            .remove(0);
        leaks::spell_out(&mut acl);
        assert_eq!(Vec::from_iter(acl.entries.iter().map(ToString::to_string)).join(", "), expected);
        assert_eq!(leaks::findings(&acl), []);
    }
}

#[test]
fn ordinary_exceptions_and_routes_are_accepted() {
    for rules in [
        "{ path = '/admin/public', files = '/srv' }, { path = '/admin', basic_auth = '/users' }",
        r"{ path = '/.well-known/acme-challenge', servers = ['10.1.0.2:80'] }, { path_regex = '/\.', respond = 403 }",
        "{ path_is = '/index.php' }, { path_ends = '.php', respond = 403 }",
        "{ path_regex = '^/(index|api)[.]php$' }, { path_regex = '[.]php$', respond = 403 }",
        "{ path = '/admin', unless_clients = '10.0.0.0/8', respond = 403 }, { path_regex = '.', rewrite = '/index.php' }",
        "{ path = '/admin/login' }, { path = '/admin', respond = 403 }, { method = 'POST', respond = 405 }",
        "{ path_is = '/status/ping' }, { path_regex = '^/(admin|status)', respond = 403 }",
        r"{ path = '/static', files = '/srv' }, { path_regex = '/\.', respond = 403 }",
        "{ path = '/static', files = '/srv' }, { path_ends = '.php', respond = 404 }",
        "{ path = '/static', files = '/srv' }, { method = 'POST', request_rate = '9/1m' }",
        "{ path = '/assets', files = '/srv' }, { host = 'a.test', respond = 503 }",
        "{ path = '/admin', basic_auth = '/users' }, { path_ends = '.css', files = '/srv' }",
    ] {
        expect(&site(rules), "");
    }
}

#[test]
fn the_printed_exception_is_accepted() {
    let rule = "method = 'PUT', max_body = 1";
    let exception = r#"unless = { method = "PUT" }"#;
    for other in ["path = '/api', servers = ['10.1.0.2:80']", "path = '/api', request_rate = '9/1m'"] {
        expect(&site(&format!("{{ {rule} }}, {{ {other} }}")), exception);
        expect(&site(&format!("{{ {rule} }}, {{ {other}, {exception} }}")), "");
    }
}

#[test]
fn a_known_mistake_neither_hides_a_new_one_nor_becomes_new() {
    let [scripts, styles] =
        ["js", "css"].map(|end| format!("{{ path_ends = '.{end}', servers = ['10.1.0.2:80'] }}"));
    let limit = "{ path = '/admin', request_rate = '9/1m' }";
    let one = refusals(&site(&format!("{scripts}, {limit}")));
    let both = refusals(&site(&format!("{scripts}, {styles}, {limit}")));
    let kinds = |new, running| Vec::from_iter(worsened(new, running).iter().map(|it| it.kind));
    assert_eq!(kinds(both.clone(), &one), [Kind::Fact, Kind::Mistake]);
    assert_eq!(kinds(refusals(&site(&format!("{styles}, {limit}"))), &both), [Kind::Fact]);
}

#[test]
fn a_redirect_that_is_meant_to_lead_anywhere_can_be_forced() {
    for (location, kind) in [
        ("https://{1}", Kind::Harm),
        ("https://{host}{1}", Kind::Mistake),
        ("https://b.test{1}", Kind::Mistake),
    ] {
        let found = refusals(&site(&format!("{{ path_regex = '^/go/(.*)', redirect = '{location}' }}")));
        assert_eq!(found[0].kind, kind, "{location}");
    }
}

#[test]
fn a_key_is_a_mistake_exactly_if_some_request_gets_it() {
    let tls = "tls = { certificate = '/srv/www/ssl/a.crt', key = '/srv/www/ssl/a.key' }";
    for (rules, more, path) in [
        ("{ files = '/srv/www' }", "", "/ssl/a.key"),
        ("{ files = '/srv/www/' }", "", "/ssl/a.key"),
        ("{ files = '/srv/other/../www' }", "", "/ssl/a.key"),
        ("{ path = '/dl', files = '/srv' }", "", "/dl/www/ssl/a.key"),
        ("{ path = '/dl', rewrite = '/www', files = '/srv' }", "", "/dl/ssl/a.key"),
        ("{ path_regex = '^/v[0-9]/(.*)', rewrite = '/{1}', files = '/srv/www' }", "", "/v0/ssl/a.key"),
        ("{ path_ends = 'file:/nonexistent', files = '/srv/www' }", "", "/ssl/a.key"),
        ("{ clients = '10.0.0.0/8', files = '/srv/www' }", "", "/ssl/a.key"),
        ("{ path = '/ssl', method = 'POST', respond = 403 }, { files = '/srv/www' }", "", "/ssl/a.key"),
        (
            "{ files = '/srv/www' }",
            "policy = [{ path = '/ssl', allow_clients = '10.0.0.0/8' }]",
            "/ssl/a.key",
        ),
        ("{ files = '/srv/www' }", "policy = [{ path = '/ssl/a.key', deny = true }]", ""),
        (
            "{ path = '/dl', rewrite = '/www', files = '/srv' }",
            "policy = [{ path = '/www/ssl', deny = true }]",
            "",
        ),
        ("{ path = '/ssl', respond = 404 }, { files = '/srv/www' }", "", ""),
        ("{ unless.path = '/ssl', files = '/srv/www' }", "", ""),
        ("{ path_is = '/robots.txt', files = '/srv/www' }", "", ""),
        ("{ path_ends = '.css', files = '/srv/www' }", "", ""),
        ("{ files = '/srv/www', try_files = '{path}.html' }", "", ""),
        ("{ files = '/srv/www/html', link_targets = '/srv' }", "", ""),
        ("{ files = '/srv/www2' }", "", ""),
    ] {
        let expected =
            if path.is_empty() { String::new() } else { format!("/srv/www/ssl/a.key, as {path};") };
        expect(&format!("{}\n{tls}\n{more}", site(rules)), &expected);
    }
}

#[test]
fn only_keys_and_passwords_are_secrets() {
    for (settings, path) in [
        ("tls.certificate = '/srv/a.pem'", "as /a.pem"),
        (
            "[[service]]\nname = 'b'\nlisten = ['10.0.0.1:993']\ndummy = true\ntls = { certificate = '/etc/a.pem', names = '/srv/certs' }",
            r#"path = "/certs/""#,
        ),
        ("http.basic_auth = '/srv/users'", "as /users"),
        ("http.basic_auth = '/srv/.htpasswd'", ""),
        ("tls = { certificate = '/srv/a.crt', key = '/etc/a.key', client_authorities = '/srv/ca.crt' }", ""),
    ] {
        expect(&format!("{}\n{settings}", site("{ files = '/srv' }")), path);
    }
}

#[test]
fn a_named_dot_file_can_be_a_served_secret() {
    let rules = site("{ files = '/srv', dot_files = '.htpasswd' }");
    expect(&format!("{rules}\nhttp.basic_auth = '/srv/.htpasswd'"), "as /.htpasswd");
}

#[test]
fn downloads_that_a_rule_serves_are_a_mistake() {
    let below = "/srv/www/data directly, below /data/;";
    for (rules, expected) in [
        ("{ files = '/srv/www' }", below),
        ("{ path_ends = '.pdf', files = '/srv/www' }", below),
        (r"{ path_regex = '\.(jpg|png)$', files = '/srv/www' }", below),
        ("{ path_is = '/data/a.pdf', files = '/srv/www' }", below),
        ("{ files = '/srv/www', try_files = '{path}.html' }", below),
        ("{ path = '/dl', files = '/srv' }", "below /dl/www/data/;"),
        ("{ path = '/dl', files = '/srv/www/data' }", "/srv/www/data directly;"),
        ("{ path = '/dl', files = '/srv/www/data/2026' }", "/srv/www/data directly;"),
        ("{ files = '/srv/html', link_targets = '/srv/www' }", "/srv/www/data directly;"),
        ("{ path = '/data', respond = 404 }, { files = '/srv/www' }", ""),
        ("{ path_is = '/robots.txt', files = '/srv/www' }", ""),
        ("{ files = '/srv/www/data2' }", ""),
    ] {
        let other =
            "[[site]]\nnames = ['b.test']\nservers = ['10.1.0.1:80']\nhttp.downloads = '/srv/www/data'";
        expect(&format!("{}\n{other}", site(rules)), expected);
    }
    let denial = "http.downloads = '/srv/www/data'\npolicy = [{ path = '/data/', deny = true }]";
    expect(&format!("{}\n{denial}", site("{ files = '/srv/www' }")), "");
}

#[test]
fn symbolic_links_hide_no_served_key() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    for name in ["www", "private"] {
        fs::create_dir(at(name)).unwrap();
    }
    for (link, target) in [("current", "www"), ("in.pem", "www/a.pem"), ("www/out.pem", "private/a.pem")] {
        symlink(at(target), at(link)).unwrap();
    }
    let targets = format!(", link_targets = {:?}", at("private"));
    for (root, more, key, path) in [
        ("current", "", "www/a.pem", "as /a.pem"),
        ("www", "", "in.pem", "as /a.pem"),
        ("www", &targets, "www/out.pem", "as /out.pem"),
        ("www", "", "www/out.pem", ""),
    ] {
        let rules = site(&format!("{{ files = {:?}{more} }}", at(root)));
        expect(&format!("{rules}\ntls.certificate = {:?}", at(key)), path);
    }
}

#[test]
fn an_empty_file_that_admits_nobody_is_a_mistake_until_a_comment_says_so() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (settings, effect) in [
        ("http.basic_auth = 'FILE'", "no user"),
        ("policy = [{ path = '/a', basic_auth = 'FILE' }]", "no user"),
        ("policy = [{ allow_clients = 'file:FILE' }]", "no client"),
        ("policy = [{ unless.clients = 'file:FILE', deny = true }]", "no client"),
        ("rule = [{ unless_clients = 'file:FILE', respond = 403 }]", "no client"),
        ("policy = [{ allow_clients = ['10.0.0.0/8', 'file:FILE'] }]", ""),
        ("policy = [{ clients = 'file:FILE', deny = true }]", ""),
        ("policy = [{ unless_clients = 'file:FILE', request_rate = '9/1s' }]", ""),
    ] {
        let text = format!("[[site]]\nnames = ['a.test']\nservers = ['10.1.0.1:80']\n{settings}");
        for (content, expected) in [("", effect), ("\u{feff} \r\n", effect), ("# none\n", "")] {
            fs::write(&file, content).unwrap();
            expect(&text.replace("FILE", file.path().to_str().unwrap()), expected);
        }
    }
}

#[test]
fn a_shared_list_of_blocked_clients_may_begin_empty_but_not_become_empty() {
    let state = tempfile::tempdir().unwrap();
    let version = |number: u8, content: &str| {
        let digest = format!("{number:032}");
        let copy = SharedFile { name: "blocked", digest: Some(&digest) }.copy_in(state.path()).unwrap();
        fs::create_dir_all(copy.parent().unwrap()).unwrap();
        fs::write(&copy, content).unwrap();
        parse_cluster(&site(&format!("{{ clients = 'file:{}', respond = 403 }}", copy.display())), "c")
            .unwrap()
    };
    let [full, empty, meant] = [version(1, "10.0.0.1"), version(2, ""), version(3, "# none")];
    assert!(emptied_lists(&empty, &full)[0].to_string().contains("the shared file blocked is empty"));
    for (new, running) in
        [(&meant, &full), (&empty, &empty), (&empty, &meant), (&empty, &ClusterConfig::default())]
    {
        assert_eq!(emptied_lists(new, running), []);
    }
}

#[test]
fn a_revocation_list_among_the_authorities_is_a_mistake_until_it_is_named() {
    let pki = Pki::new();
    let both = [fs::read(pki.path("root.pem")).unwrap(), fs::read(pki.revoke(&[])).unwrap()].concat();
    let both = pki.write("both.pem", &both);
    for (settings, key) in [
        ("servers = ['10.0.0.1:80']\ntls = { client_authorities = FILE@ }", "client_revocations"),
        ("server = [{ name = 's', address = '10.0.0.1:443', tls = { authorities = FILE@ } }]", "revocations"),
    ] {
        let text = |more: &str| {
            format!("[[site]]\nnames = ['a.test']\n{settings}")
                .replace('@', more)
                .replace("FILE", &format!("{both:?}"))
        };
        expect(&text(""), &format!("`{key}`"));
        assert_eq!(refusals(&text(""))[0].cause, Cause::IgnoredRevocations);
        expect(&text(&format!(", {key} = FILE")), "");
    }
}
