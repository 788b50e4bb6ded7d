//! The kinds of findings, the accepted form of each intent, and their identities.

use super::*;
use crate::finding::{Cause, Finding, Kind, worsened};

fn site(lines: &str) -> Vec<Finding> {
    let text = format!("[[site]]\nnames = ['a.test']\nservers = ['10.1.0.1:80']\n{lines}");
    findings(&parse_cluster(&text, "c").map_err(|problems| printed(&problems)).unwrap())
}

fn causes(lines: &str) -> Vec<Cause> {
    site(lines).iter().map(|finding| finding.cause).collect()
}

#[test]
fn a_restriction_that_keeps_nobody_out_is_a_mistake_and_its_remedies_are_accepted() {
    for (wrong, remedies) in [
        (
            "rule = [{ path = '/admin', clients = '10.0.0.0/8' }]",
            &[r#"policy = [{ path = "/admin", allow_clients = "10.0.0.0/8" }]"#][..],
        ),
        (
            "rule = [{ path = '/admin', unless_clients = '10.0.0.0/8' }]",
            &[r#"policy = [{ path = "/admin", allow_clients = "10.0.0.0/8" }]"#],
        ),
        (
            "policy = [{ path = '/admin, /private', deny = true }]",
            &[r#"path = ["/admin", "/private"]"#, r#"path_regex = "^/admin, /private(/|$)""#],
        ),
        ("policy = [{ path_is = '/a /b', deny = true }]", &[r#"path_is = ["/a", "/b"]"#]),
        (
            "policy = [{ path_ends = '.php$', deny = true }]",
            &[r#"path_regex = ".php$""#, r"path_regex = '\.php\$$'"],
        ),
        ("policy = [{ unless.path = '/', deny = true }]", &[r#"path_is = "/""#]),
        ("rule = [{ unless.path = '/', respond = 403 }]", &[r#"path_is = "/""#]),
        ("rule = [{ method = 'PUT|POST', respond = 403 }]", &[]),
        ("rule = [{ header.User-Agent = '*bot*', request_rate = '1/1s' }]", &[]),
    ] {
        let found = site(wrong);
        assert!(matches!(&found[..], [only] if only.cause == Cause::VoidRestriction), "{wrong}: {found:?}");
        for remedy in remedies {
            assert!(found[0].problem.remedy.contains(remedy), "{remedy}: {}", found[0]);
            let is_whole = remedy.starts_with("policy");
            let lines = if is_whole {
                (*remedy).to_owned()
            } else {
                format!("policy = [{{ {remedy}, deny = true }}]")
            };
            assert_eq!(causes(&lines), [], "{lines}");
        }
    }
}

#[test]
fn a_rule_for_some_clients_is_a_mistake_unless_it_spares_them_a_later_rule() {
    for (later, is_mistake) in [
        ("{ path = '/old', redirect = '/new' }", true),
        ("{ path_is = '/', redirect = '/new' }", true),
        ("{ path_ends = '.css', files = '/srv' }", true),
        ("{ host = 'a.test', redirect = 'https://b.test{uri}' }", true),
        ("{ path = '/admin', respond = 403 }", false),
        ("{ path = '/admin/beta', redirect = '/' }", false),
        ("{ path_regex = '^/(admin|staff)', redirect = '/' }", false),
        ("{ path_ends = '.php', respond = 403 }", false),
        ("{ files = '/srv' }", false),
        ("{ respond = 503 }", false),
    ] {
        let rules = format!("rule = [{{ path = '/admin', clients = '10.0.0.0/8' }}, {later}]");
        assert_eq!(causes(&rules), Vec::from_iter(is_mistake.then_some(Cause::VoidRestriction)), "{later}");
    }
}

#[test]
fn text_that_may_be_meant_and_lets_nobody_in_is_only_a_fact() {
    for lines in [
        "rule = [{ path = '/a,/b', rewrite = '/' }]",
        "policy = [{ unless.path = '/a|b', deny = true }]",
        "http.request_headers.X-Key = '$ecret'",
    ] {
        assert_eq!(causes(lines), [Cause::LiteralText], "{lines}");
    }
    assert_eq!(causes("rule = [{ path = '/img/w_10,h_10/my file', respond = 403 }]"), []);
    assert_eq!(causes("http.request_headers.X-Host = '$host'"), [Cause::ForeignSyntax]);
}

#[test]
fn a_setting_of_php_is_a_mistake_if_another_rule_of_its_servers_inherits_it() {
    let limit = "fastcgi.params.PHP_VALUE = 'memory_limit=1G'";
    for (second, inherits) in [
        ("ignore_case = true", true),
        ("fastcgi.params.PHP_VALUE = 'precision=3'", true),
        (r#"fastcgi.params.PHP_ADMIN_VALUE = "memory_limit = 9M\n""#, false),
        ("servers = ['10.1.0.2:9000']", false),
    ] {
        let php = "files = '/srv', scripts = '/index.php'";
        let found = causes(&format!("rule = [{{ path = '/a', {php}, {limit} }}, {{ {php}, {second} }}]"));
        assert_eq!(found.contains(&Cause::LastingPhpSetting), inherits, "{second}");
    }
}

#[test]
fn services_of_one_cookie_scope_need_a_server_in_common() {
    for (servers, cause) in
        [("'10.1.0.2:80'", Cause::SplitCookieScope), ("'10.1.0.1:80', '10.1.0.2:80'", Cause::SplitClients)]
    {
        let lines = format!(
            "http.cookie = 'lb'\n[[site]]\nnames = ['b.test']\nservers = [{servers}]\nhttp = {{ cookie = 'lb', cookie_scope = 'a.test' }}"
        );
        assert_eq!(causes(&lines), [cause]);
    }
}

#[test]
fn a_hook_about_a_missing_service_or_address_is_a_mistake() {
    for (about, cause) in [
        ("service a.test", None),
        ("cluster", None),
        ("machine 10.1.0.1:80", None),
        ("hook chat", None),
        ("a.test", Some(Cause::UnknownSubject)),
        ("site a.test", Some(Cause::UnknownSubject)),
        ("vip www", Some(Cause::UnknownSubject)),
        ("weather", Some(Cause::NoEffect)),
    ] {
        let hook = format!(
            "[[hook]]\nname = 'chat'\nevents = ['alert']\ncommand = ['/bin/true']\nabout = ['{about}']"
        );
        assert_eq!(causes(&hook), Vec::from_iter(cause), "{about}");
    }
}

#[test]
fn a_known_mistake_survives_a_new_rule_and_hides_no_other() {
    let known = "{ path = '/admin', clients = '10.0.0.0/8' }";
    let running = site(&format!("rule = [{known}]"));
    let kinds = |added: &str| -> Vec<Kind> {
        worsened(site(&format!("rule = [{added}, {known}]")), &running).iter().map(|it| it.kind).collect()
    };
    assert_eq!(kinds("{ path = '/old', redirect = '/new' }"), [Kind::Fact]);
    assert_eq!(kinds("{ path = '/staff', clients = '10.0.0.0/8' }"), [Kind::Mistake, Kind::Fact]);
}
