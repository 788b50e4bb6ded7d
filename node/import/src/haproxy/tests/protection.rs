//! An import opens nothing that HAProxy kept closed, and reveals no password.

use cygnet_config::model::Rule;

use super::{cluster, import, losses};

const WEB: &str = "listen web\n mode http\n bind :80\n server a 10.0.0.1:80\n";

fn rules(lines: &str) -> (Vec<Rule>, String) {
    let outcome = import(&format!("{WEB}{lines}\n"));
    let config = cygnet_config::parse_cluster(cluster(&outcome), "cluster.toml").unwrap();
    (config.services[0].rules.clone(), losses(&outcome))
}

#[test]
fn a_refusal_with_an_unknown_condition_refuses_all_that_meet_the_rest() {
    for rule in [
        "http-request deny if admin { req.body_param(debug) -m found }",
        "http-request deny if admin !{ lua.permitted }",
        "http-request deny unless !admin or { req.hdr_ip(x-real-ip) 10.0.0.0/8 }",
        "http-request deny if admin { hdr(x-role) -f /missing.list }",
        "http-request deny if admin { src \"$UNSET\" }",
        "http-request deny if admin { path_sub 20 }",
        "http-request return status 403 if admin { req.body_param(a) b }",
        "http-request set-src hdr(x-real-ip)\n http-request deny if admin !{ src 10.0.0.0/8 }",
        "http-request lua.check if admin",
        "http-request redirect location /login if admin { req.body_param(a) b }",
        "http-request redirect location /%[req.body_param(next)] if admin",
        "http-request return status 200 if admin { req.body_param(a) b }",
        "http-request deny if admin { url_reg select%20 }",
        "use_backend closed if admin { req.body_param(a) b }\nbackend closed\n mode http",
    ] {
        let (rules, losses) = rules(&format!(" acl admin path /admin\n {rule}"));
        let expected = Rule { respond: Some(403), ..Rule::default() };
        let [only] = &rules[..] else { panic!("{rule}: {rules:?}") };
        assert_eq!(only.when.path_is.len(), 1, "{rule}");
        assert_eq!(Rule { when: Default::default(), ..only.clone() }, expected, "{rule}");
        assert!(losses.contains("ACCESS RULE LOST"), "{rule}: {losses}");
    }
}

#[test]
fn an_exception_with_an_unknown_condition_admits_no_client() {
    let (rules, losses) =
        rules(" http-request allow if { req.body_param(key) -m found }\n http-request deny");
    assert_eq!(rules, [Rule { respond: Some(403), ..Rule::default() }]);
    assert!(losses.contains("does not apply"), "{losses}");
}

#[test]
fn a_lost_rate_limit_is_reported_and_refuses_no_client() {
    let table = " stick-table type ip size 1k store http_err_rate(10s)\n http-request track-sc0 src";
    let (rules, losses) = rules(&format!("{table}\n http-request deny if {{ sc_http_err_rate(0) gt 9 }}"));
    assert!(rules.is_empty() && losses.contains("PROTECTION LOST"), "{losses}");
}

#[test]
fn a_tcp_port_with_an_unknown_refusal_stays_closed() {
    let outcome = import(
        "listen db\n bind :5432\n tcp-request content reject unless { req.payload(0,2) -m bin 0000 }\n server a 10.0.0.1:5432\n",
    );
    assert!(!cluster(&outcome).contains("5432") && losses(&outcome).contains("ACCESS RULE LOST"));
}

#[test]
fn a_header_that_cannot_be_set_is_removed() {
    let outcome = import(&format!("{WEB} http-request set-header X-User %[lua.user]\n"));
    assert!(cluster(&outcome).contains("X-User = false") && losses(&outcome).contains("X-User"));
}

#[test]
fn clear_passwords_are_only_in_private_files_of_their_own() {
    let outcome = import(
        "global\n setenv TOKEN hunter2\nuserlist staff\n user anna insecure-password hunter2\n\
         listen stats\n mode http\n bind :8404\n stats auth admin:hunter2\n stats-auth admin:hunter2\n\
         listen web\n mode http\n bind :80\n http-request auth unless { http_auth(staff) }\n\
          http-request set-header Authorization 'Bearer hunter2'\n\
          http-request deny if { hdr(Authorization) hunter2 } { path /a }\n\
          option httpchk GET / HTTP/1.1\\r\\nAuthorization:\\ Basic\\ YTpodW50ZXIy\n\
          server a 10.0.0.1:80 check password hunter2\n\
         listen redis\n bind :6379\n option tcp-check\n tcp-check send AUTH\\ hunter2\\r\\n\n\
          tcp-check expect string role:master\n server a 10.0.0.1:6379 check\n\
         listen imap\n bind :143\n option tcp-check\n tcp-check send a\\ LOGIN\\ b\\ hunter2\\r\\n\n\
          server a 10.0.0.1:143 check\n",
    );
    let report = format!("{:?}{:?}", outcome.notes, outcome.steps);
    assert!(!report.contains("hunter2") && !report.contains("YTpodW50ZXIy"), "{report}");
    let holders =
        outcome.files.iter().filter(|file| String::from_utf8_lossy(&file.content).contains("hunter2"));
    let holders: Vec<_> = holders.map(|file| (file.content.as_slice(), file.private)).collect();
    assert_eq!(holders, [(&b"hunter2\n"[..], true)]);
    assert!(outcome.text("files/staff.htpasswd").unwrap().starts_with("anna:$2b$10$"));
}

#[test]
fn requests_for_a_backend_without_usable_servers_reach_no_other() {
    let (rules, _) =
        rules(" use_backend api if { path /api }\nbackend api\n mode http\n server b 10.0.0.2:80 disabled");
    assert_eq!((rules[0].when.path_is.len(), rules[0].respond), (1, Some(503)));
}

#[test]
fn a_refusal_after_a_login_refuses_only_its_own_clients() {
    let login = " acl known http_auth(staff)\n http-request auth unless known";
    let users = "userlist staff\n user anna password $5$a$b";
    let (rules, losses) =
        rules(&format!("{login}\n http-request deny if known {{ src 10.0.0.0/8 }}\n{users}"));
    assert_eq!((rules.len(), rules[0].when.clients.len(), losses.as_str()), (1, 1, ""));
}

#[test]
fn a_url_that_the_parser_refuses_is_reported_without_its_password() {
    for url in ["health?key=hunter2", "http://anna:hunter2@example.org/"] {
        let losses =
            losses(&import(&format!("{WEB} option httpchk GET {url}\n server b 10.0.0.2:80 check\n")));
        assert!(losses.contains("is left out") && !losses.contains("hunter2"), "{losses}");
    }
}

#[test]
fn a_refusal_after_a_lost_change_does_not_trust_what_it_compares() {
    let (rules, losses) = rules(
        " http-request set-header Host b.example if { req.body_param(a) b }\n http-request deny if { hdr(host) b.example }",
    );
    assert_eq!(rules, [Rule { respond: Some(403), ..Rule::default() }], "{losses}");
}

#[test]
fn an_encoded_path_is_compared_as_cygnet_decodes_it() {
    for (acl, expected) in [
        ("path_beg /Staff%20Files/", r#"path = "/Staff Files/""#),
        ("path /caf%C3%A9", r#"path_is = "/café""#),
        ("path_reg ^/a%20b", r"path_regex = '^/a\x20b'"),
    ] {
        let outcome = import(&format!("{WEB} http-request deny if {{ {acl} }}\n"));
        assert!(cluster(&outcome).contains(expected), "{}", cluster(&outcome));
    }
}

#[test]
fn a_pattern_that_counts_characters_of_the_path_refuses_all() {
    for regex in ["^/.{20,}", "^/...$", "^/[^/]{9}"] {
        let (rules, losses) = rules(&format!(" http-request deny if {{ path_reg {regex} }}"));
        assert_eq!(rules, [Rule { respond: Some(403), ..Rule::default() }], "{losses}");
    }
}

#[test]
fn a_regular_expression_does_not_imply_itself_without_case() {
    let outcome =
        import(&format!("{WEB} http-request deny if {{ path_reg /[^w] }} {{ path_reg -i /[^w] }}\n"));
    assert!(cluster(&outcome).contains("(?i)/[^w]"), "{}", cluster(&outcome));
}

#[test]
fn a_host_on_which_a_gate_depends_must_be_spelled_as_for_haproxy() {
    let host_rule = |line: &str| rules(line).0.remove(0);
    assert_eq!(host_rule(" http-request deny if { hdr(host) a.example }").when.host.len(), 1);
    assert_eq!(host_rule(" http-request deny unless { hdr(host) a.example }").unless[0].header.len(), 1);
}

#[test]
fn the_default_of_a_map_takes_no_client_without_a_server_name() {
    let text = "frontend a\n bind :443\n tcp-request inspect-delay 5s\n tcp-request content accept if { req.ssl_hello_type 1 }\n \
                use_backend %[req.ssl_sni,lower,map(/names,rest)]\n\
                backend shop\n server a 10.0.0.1:443\nbackend rest\n server a 10.0.0.2:443\n";
    let outcome = super::import_with(text, &[("names", b"shop.example.org shop\n")]);
    assert_eq!(losses(&outcome), "");
    let front = cygnet_config::parse_cluster(cluster(&outcome), "").unwrap().services.remove(0);
    assert!(front.servers.is_empty());
    assert_eq!(Vec::from_iter(front.routes.iter().map(|it| it.names.concat())), ["shop.example.org", "*"]);
}
