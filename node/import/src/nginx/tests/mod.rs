//! Tests of the reader, and of what happens to restrictions that have no translation. `cases/nginx` has whole files.

use cygnet_config::directory::{self, Part};
use cygnet_config::model::{ClusterConfig, Rule};
use proptest::prelude::*;

mod fastcgi;
mod files;
mod policies;
mod sameness;
mod stream;

use super::{syntax, values};
use crate::tests::import_texts;
use crate::{Disposition, File, ImportResult};

fn words(text: &str) -> Result<Vec<Vec<String>>, String> {
    let file = File::decode("f", text.as_bytes()).unwrap();
    syntax::parse(&file)
        .map(|all| all.into_iter().map(|it| it.words).collect())
        .map_err(|error| error.to_string())
}

fn import(http: &str) -> (ImportResult, ClusterConfig) {
    let outcome = import_texts(&[("nginx.conf", &format!("http {{\n{http}\n}}\n"))]).unwrap();
    let cluster = cygnet_config::parse_cluster(outcome.text("cluster.toml").unwrap(), "").unwrap();
    (outcome, cluster)
}

/// The rules of a server that has these directives, and proxies all other requests.
fn rules(directives: &str) -> (ImportResult, Vec<Rule>) {
    let (outcome, mut cluster) =
        import(&format!("server {{ {directives}\nlocation / {{ proxy_pass http://10.0.0.1; }} }}"));
    (outcome, cluster.services.remove(0).rules)
}

/// The file for a server that has these directives.
fn imported(directives: &str) -> String {
    rules(directives).0.text("cluster.toml").unwrap().to_owned()
}

#[test]
fn a_request_without_host_does_not_escape_a_test_for_the_name_of_its_server() {
    let refuses = |name| {
        imported(&format!("server_name a.test; if ($host = {name}) {{ return 403; }}")).contains("421")
    };
    assert!(refuses("a.test") && !refuses("b.test"));
}

#[test]
fn a_pattern_for_the_host_selects_only_those_hosts() {
    let (outcome, rules) = rules(r"if ($host ~ ^[^.]+\.a\.test$) { return 301 https://$host$request_uri; }");
    assert_eq!(losses(&outcome), [""; 0]);
    assert!(rules[0].redirect.is_some() && !rules[0].when.header.is_empty());
}

#[test]
fn an_if_without_a_translation_refuses_only_what_its_rewrites_match() {
    let (_, rules) = rules("if ($msec) { rewrite ^/a/ /b last; }");
    assert!(rules.iter().all(|rule| rule.respond != Some(403) || rule.when.has_path()));
}

#[test]
fn an_if_that_adds_headers_gets_a_rule_of_its_own() {
    let (outcome, cluster) = import(
        "server { location / { if ($request_method = GET) { add_header A 1; } proxy_pass http://10.0.0.2; } }",
    );
    assert_eq!(losses(&outcome), [""; 0]);
    let rule = &cluster.services[0].rules[0];
    assert_eq!(rule.when.method, ["GET"]);
    assert_eq!(rule.response_headers.len(), 1);
}

#[test]
fn a_server_on_loopback_can_be_the_server_of_another() {
    for host in ["127.0.0.1", "localhost"] {
        let (outcome, _) = import(&format!(
            "server {{ location / {{ proxy_pass http://{host}:8001; }} }}
             server {{ listen 127.0.0.1:8001; location / {{ proxy_pass http://10.0.0.1; }} }}"
        ));
        assert_eq!(losses(&outcome), [""; 0]);
        assert!(outcome.text("cluster.toml").unwrap().contains("servers = [\"127.0.0.1:8001\"]"));
    }
}

#[test]
fn the_error_page_of_a_location_is_reported_as_lost() {
    let (outcome, _) =
        rules("location /a { error_page 502 = @b; proxy_pass http://10.0.0.2; } location @b { return 204; }");
    assert!(
        outcome.notes.iter().any(|note| note.message.contains("the pages of the server")),
        "{:?}",
        outcome.notes
    );
}

#[test]
fn an_optional_slash_of_a_rewrite_is_not_doubled() {
    let text = imported("location /a/ { rewrite ^/a/?(.*)$ /b/$1 permanent; }");
    assert!(text.contains("\"/b/") && !text.contains("/b//"), "{text}");
}

#[test]
fn an_exact_location_decides_about_the_redirect_to_its_path() {
    let text = imported("location /a/ { proxy_pass http://10.0.0.2; } location = /a/ { internal; }");
    assert!(!text.contains("redirect"), "{text}");
}

#[test]
fn words_are_split_as_nginx_does() {
    let text = "a b#c ${d}e 'f; \\'g' \"\" h}; # i;\nif ($j = \"k\") {}\nx_by_lua_block { s = '}' -- }\n }\nl \\.m\\n;";
    let expected: [&[&str]; 4] = [
        &["a", "b#c", "${d}e", "f; 'g", "", "h}"],
        &["if", "($j", "=", "k", ")"],
        &["x_by_lua_block"],
        &["l", "\\.m\n"],
    ];
    assert_eq!(words(text).unwrap(), expected);
}

#[test]
fn a_syntax_error_names_its_line() {
    for (text, expected) in [
        ("a;\nb {\nc;", "f:2: this block has no `}`"),
        ("a {\nb\n}", "f:2: this statement has no `;`"),
        ("a;\n}", "f:2: this `}` closes no block"),
        ("\n\na 'b;\n", "f:3: this quote is not closed"),
        (&"a {".repeat(1000), "f:1: the blocks are nested too deeply"),
    ] {
        assert!(words(text).unwrap_err().starts_with(expected), "{text}: {:?}", words(text));
    }
}

#[test]
fn a_file_that_includes_itself_is_refused() {
    let dump = "# configuration file /etc/nginx/nginx.conf:\ninclude *.conf;\ninclude *.conf;\n";
    assert!(import_texts(&[("dump", dump)]).unwrap_err().remedy.contains("include each other"));
}

#[test]
fn times_and_sizes_have_nginx_units() {
    let millis = |text| values::duration(text).map(|duration| duration.as_millis());
    assert_eq!(
        ["90", "1h 30m", "5ms", "1x", ""].map(millis),
        [Some(90_000), Some(5_400_000), Some(5), None, None]
    );
    assert_eq!(["7", "2k", "1G", "1t"].map(values::size), [Some(7), Some(2048), Some(1 << 30), None]);
}

#[test]
fn a_restriction_without_a_translation_refuses_its_requests() {
    for restriction in [
        "location /a/ { auth_request /$check; PASS }",
        "location /a/ { auth_request /c; PASS } location /c { return 204; }",
        "location /a/ { auth_request /c; PASS } location /c { proxy_set_header X-Tier $tier; PASS }",
        "location /a/ { set $x 0; if ($outside) { set $x 1; } if ($x) { return 403; } PASS }",
        "location /a/ { access_by_lua_block { check() } PASS }",
        "location /a/ { include missing.conf; PASS }",
        "location /a/ { if ($blocked) { return 403; } PASS }",
        "location /a/ { if ($cookie_id = '') { return 302 /login; } PASS }",
        "location /a/ { if ($outside) { return 503; } PASS }",
        "location /a/ { if ($outside) { rewrite ^ /sorry; } PASS }",
        "location /a/ { auth_basic x; auth_basic_user_file $host.users; PASS }",
        "location /a/ { deny unix:; PASS }",
        "location ~ ^/a/(?<!b) { deny all; }",
    ] {
        let (outcome, rules) = rules(&restriction.replace("PASS", "proxy_pass http://10.0.0.1;"));
        let first = rules.iter().find(|rule| !rule.when.path.is_empty()).unwrap();
        assert!(first.respond == Some(403) && first.unless_clients.is_empty(), "{restriction}: {first:?}");
        assert!(outcome.notes_with(Disposition::Lost).count() > 0, "{restriction}");
    }
}

#[test]
fn a_location_without_a_translation_does_not_pass_its_requests_to_another() {
    for (content, status) in [
        ("root /srv/$host;", 501),
        ("root /srv; passenger_enabled on;", 501),
        ("fastcgi_pass 10.0.0.2:9000;", 501),
        ("proxy_pass http://$backend;", 501),
        ("rewrite ^/a/(.*)/(.*)$ /$2?a=$1? break; proxy_pass http://10.0.0.1;", 501),
    ] {
        let (_, rules) = rules(&format!("location /a/ {{ {content} }}"));
        assert!(rules.iter().any(|rule| rule.respond == Some(status)), "{content}: {rules:?}");
    }
}

#[test]
fn a_proxy_in_front_does_not_pass_an_access_list_for_its_clients() {
    let (_, cluster) = import(
        "set_real_ip_from 10.0.0.9;
         server { location / { real_ip_header X-Forwarded-For; allow 10.0.0.0/8; deny all; proxy_pass http://10.0.0.1; } }",
    );
    let entries: Vec<_> = cluster.acls[0].entries.iter().map(ToString::to_string).collect();
    assert_eq!(entries, ["deny 10.0.0.9", "permit 10.0.0.0/8"]);
}

#[test]
fn a_proxy_header_from_a_denied_host_is_not_believed() {
    let (_, cluster) = import(
        "server { listen 80 proxy_protocol; location / { allow 10.0.0.9; deny all; proxy_pass http://10.0.0.1; } }",
    );
    assert_eq!(
        cluster.acls[0].entries.iter().map(ToString::to_string).collect::<Vec<_>>(),
        ["permit 10.0.0.9"]
    );
}

#[test]
fn a_header_without_a_translation_cannot_be_forged() {
    let (_, cluster) =
        import("server { location / { proxy_set_header X-User $remote_user; proxy_pass http://10.0.0.1; } }");
    let edits = &cluster.services[0].http.as_ref().unwrap().request_headers;
    assert!(edits.iter().any(|edit| edit.name == "X-User" && edit.value().is_none()), "{edits:?}");
}

#[test]
fn a_server_on_one_address_is_not_reachable_on_the_wildcard() {
    let (_, cluster) = import(
        "server { listen 80; location / { proxy_pass http://10.0.0.1; } }
         server { listen 127.0.0.1:80; server_name admin; location / { proxy_pass http://10.0.0.2; } }",
    );
    let servers: Vec<_> =
        cluster.services.iter().flat_map(|it| &it.servers).map(|it| it.address.to_string()).collect();
    assert_eq!(servers, ["10.0.0.1:80"]);
}

#[test]
fn secrets_stay_out_of_the_report() {
    let (outcome, _) = rules(
        "proxy_set_header Authorization 'Basic s3cret'; set $key s3cret; unknown s3cret; env A=s3cret; map $a $b { s3cret 1; }
         if ($http_x_token != s3cret) { return 403; } if ($request_uri ~ s3cret) { return 200 s3cret; }
         add_header X-Any s3cret; location /a { proxy_pass http://a:s3cret@10.0.0.1/b?c=s3cret; }
         location /b { proxy_pass http://10.0.0.1/b?s3cret; rewrite ^/b/c /d?$args&e=s3cret; }",
    );
    assert!(!format!("{:?} {:?}", outcome.notes, outcome.steps).contains("s3cret"));
    assert!(outcome.files[0].private);
}

#[test]
fn surplus_redirects_become_one_refusal_and_the_other_rules_stay() {
    let redirects: String = (0..cygnet_config::RULES_MAX + 200)
        .map(|n| format!("location = /r{n} {{ return 301 /n{n}; }}\n"))
        .collect();
    let (outcome, rules) = rules(&format!("{redirects} location /admin/ {{ deny all; }}"));
    assert!(rules.iter().any(|rule| rule.respond == Some(403)));
    assert_eq!(rules.iter().filter(|rule| rule.respond == Some(501)).count(), 1);
    assert_eq!(outcome.notes_with(Disposition::Lost).count(), 203);
}

#[test]
fn a_uri_that_repeats_its_location_still_merges_slashes() {
    for (location, uri, rewrite) in
        [("/a/", "/a/", Some("/a/")), ("/a", "/a", Some("/a{1}")), ("/a/", "", None), ("= /a", "/a", None)]
    {
        let (outcome, rules) = rules(&format!("location {location} {{ proxy_pass http://10.0.0.2{uri}; }}"));
        let written = rules.iter().find_map(|rule| rule.rewrite.as_ref()).map(ToString::to_string);
        assert_eq!((written.as_deref(), losses(&outcome)), (rewrite, Vec::new()), "{location} {uri}");
    }
}

#[test]
fn a_map_of_the_scheme_holds_for_the_redirects_of_nginx_too() {
    let (outcome, _) = import(
        "map $scheme $socket { https wss://$http_host; default ws://$http_host; }
         server { add_header A $socket always; location /a/ { proxy_pass http://10.0.0.1; } }",
    );
    assert_eq!(losses(&outcome), [""; 0]);
    assert!(outcome.text("cluster.toml").unwrap().contains("ws://{header.host}"));
}

#[test]
fn a_named_location_that_only_a_server_can_reach_is_lost() {
    let (outcome, _) = rules("location @store { proxy_pass http://10.0.0.2; }");
    assert!(matches!(&losses(&outcome)[..], [only] if only.contains("X-Accel-Redirect")));
}

#[test]
fn a_map_can_have_as_many_redirects_as_a_site_has_rules() {
    let entries: String = (0..200).map(|n| format!("/old{n} /new{n};\n")).collect();
    let (outcome, cluster) = import(&format!(
        "map $uri $new {{ {entries} }} server {{ if ($new) {{ return 301 $new; }} location / {{ proxy_pass http://10.0.0.1; }} }}"
    ));
    assert_eq!(losses(&outcome), [""; 0]);
    assert_eq!(cluster.services[0].rules.iter().filter(|rule| rule.redirect.is_some()).count(), 200);
}

#[test]
fn a_variable_by_itself_is_false_if_it_is_empty_or_zero() {
    for (value, holds) in [("0", false), ("''", false), ("1", true), ("00", true)] {
        let (_, rules) = rules(&format!("set $closed {value}; if ($closed) {{ return 503; }}"));
        assert_eq!(rules.iter().any(|rule| rule.respond == Some(503)), holds, "{value}");
    }
}

#[test]
fn the_statuses_of_proxy_next_upstream_are_retried() {
    let (_, cluster) = import(
        "upstream u { server 10.0.0.1; server 10.0.0.2; }
         server { location / { proxy_pass http://u; proxy_next_upstream error http_503 http_404; } }",
    );
    assert_eq!(cluster.services[0].http.as_ref().unwrap().retry_statuses, [404, 503]);
}

#[test]
fn failed_requests_take_a_server_out_as_the_upstream_says() {
    let passive = |servers: &str, next: &str| {
        let (outcome, mut cluster) = import(&format!(
            "upstream u {{ {servers} }} server {{ location / {{ proxy_pass http://u; {next} }} }}"
        ));
        let service = cluster.services.remove(0);
        (
            service.max_fails,
            service.fail_timeout.as_secs(),
            service.fail_statuses,
            outcome.notes_with(Disposition::Lost).count(),
        )
    };
    assert_eq!(passive("server 10.0.0.1; server 10.0.0.2;", ""), (1, 10, vec![], 0));
    let with_backup = "server 10.0.0.1 max_fails=3 fail_timeout=30s; server 10.0.0.2 backup;";
    assert_eq!(passive(with_backup, "proxy_next_upstream error http_404 http_502;"), (3, 30, vec![502], 0));
    assert_eq!(passive("server 10.0.0.1 max_fails=3; server 10.0.0.2;", ""), (1, 10, vec![], 1));
}

#[test]
fn the_check_of_an_upstream_becomes_that_of_its_service() {
    let (outcome, _) = import(
        r#"upstream u { server 10.0.0.1; check interval=3000 fall=2 type=http port=81;
           check_http_send "HEAD /up HTTP/1.0\r\nHost: a.example\r\n\r\n"; check_http_expect_alive http_2xx http_4xx; }
           server { location / { proxy_pass http://u; } }"#,
    );
    let text = outcome.text("cluster.toml").unwrap();
    for expected in
        ["check_port = 81", "\"HEAD\"", "\"/up\"", "\"a.example\"", "200-299,400-499", "\"3s\"", "fall = 2"]
    {
        assert!(text.contains(expected), "no {expected} in\n{text}");
    }
    assert_eq!(outcome.notes_with(Disposition::Lost).count(), 0);
}

#[test]
fn a_dump_with_trailing_spaces_is_split_into_its_files() {
    let dump = "# configuration file /etc/nginx/nginx.conf: \nstream { include a; }\n\
                # configuration file /etc/nginx/a: \nserver { listen 53; proxy_pass 10.0.0.1:53; }\n";
    let outcome = import_texts(&[("dump", dump)]).unwrap();
    assert_eq!((outcome.services, outcome.notes_with(Disposition::Lost).count()), (1, 0));
}

#[test]
fn a_file_from_inside_stream_is_recognized() {
    let outcome =
        import_texts(&[("dns.conf", "server {\nlisten 53 udp; proxy_pass 10.0.0.1:53; }")]).unwrap();
    assert!(outcome.text("cluster.toml").unwrap().contains("transport = \"udp\""));
}

#[test]
fn a_missing_directory_of_includes_is_lost() {
    let (outcome, _) = import("include /etc/nginx/conf.d/*.conf;");
    assert_eq!(outcome.notes_with(Disposition::Lost).count(), 1);
}

/// The lost directives, each with its message.
fn losses(outcome: &ImportResult) -> Vec<String> {
    outcome
        .notes_with(Disposition::Lost)
        .map(|note| format!("{}: {}", note.directive, note.message))
        .collect()
}

#[test]
fn a_rate_keeps_its_status_unless_its_site_has_another() {
    let limited = |first: &str, second: &str| {
        let (outcome, cluster) = import(&format!(
            "limit_req_zone $remote_addr zone=z:1m rate=1r/s;
             server {{ limit_req zone=z; location /a {{ {first} proxy_pass http://10.0.0.1; }}
                       location / {{ {second} proxy_pass http://10.0.0.1; }} }}"
        ));
        (
            cluster.services[0].http.as_ref().unwrap().rate_status,
            losses(&outcome).concat().contains("gets status"),
        )
    };
    assert_eq!(limited("", ""), (503, false));
    assert_eq!(limited("limit_req_status 429;", "limit_req_status 429;"), (429, false));
    assert_eq!(limited("limit_req_status 429;", ""), (429, true));
}

#[test]
fn a_directive_that_gives_another_status_or_header_is_lost() {
    for (directives, lost) in [
        ("location /a { return 444; }", "return 444"),
        ("location /a { stub_status; }", "stub_status"),
        ("error_page 497 https://$host;", "error_page"),
        ("rewrite ^/a$ /b?c=1 permanent;", "rewrite"),
        ("if ($request_uri ~ ^/a/(.*)) { return 307 /$1; }", "return"),
        ("proxy_set_header X-Id id-$http_x_id;", "proxy_set_header"),
        ("proxy_cookie_path /a/ /b/; proxy_cookie_path /b/ /c/;", "proxy_cookie_path /b/"),
    ] {
        let (outcome, _) = rules(directives);
        assert!(matches!(&losses(&outcome)[..], [only] if only.starts_with(lost)), "{:?}", losses(&outcome));
        assert!(!outcome.text("cluster.toml").unwrap().contains("nobody"), "{directives}");
    }
}

#[test]
fn a_loss_hides_no_other() {
    let (outcome, rules) = rules(
        "if ($outside) { return 403; }
         location ~ \\.php$ { uwsgi_pass 10.0.0.2:9000; }
         location /a/ { add_header X-Time $msec; proxy_pass http://10.0.0.1; }",
    );
    assert!(matches!(&rules[..], [only] if only.respond == Some(403)), "{rules:?}");
    assert_eq!(losses(&outcome).len(), 3, "{:?}", losses(&outcome));
}

#[test]
fn the_translation_for_one_server_hides_no_loss_of_another() {
    let (outcome, _) = import(
        "set_real_ip_from 10.0.0.9;
         server { server_name a.test; location / { real_ip_header X-Client; proxy_pass http://10.0.0.1; } }
         server { server_name b.test; location / { proxy_pass http://10.0.0.1; } }",
    );
    let verdicts: Vec<_> = losses(&outcome);
    assert!(matches!(&verdicts[..], [only] if only.starts_with("set_real_ip_from")), "{verdicts:?}");
}

#[test]
fn a_status_is_retried_unless_that_needs_a_post() {
    for (second, next, lost) in [("", "", 0), ("", "non_idempotent", 1), ("backup", "", 0)] {
        let (outcome, cluster) = import(&format!(
            "upstream u {{ server 10.0.0.1; server 10.0.0.2 {second}; }}
             server {{ location / {{ proxy_pass http://u; proxy_next_upstream error http_503 http_404 {next}; }} }}"
        ));
        let mut statuses = cluster.services[0].http.as_ref().unwrap().retry_statuses.clone();
        statuses.sort_unstable();
        assert_eq!((statuses, losses(&outcome).len()), (vec![404, 503], lost));
    }
}

#[test]
fn defaults_stand_once_and_services_are_named_after_their_source() {
    let site = |number| {
        format!(
            "server {{ server_name s{number}.test; proxy_set_header Host $host;
               location / {{ proxy_pass http://10.0.0.1; }}
               location /api/ {{ proxy_read_timeout 5; proxy_pass http://10.0.0.1:81; }} }}
             server {{ server_name old{number}.test; return 301 http://s{number}.test; }}"
        )
    };
    let (outcome, cluster) = import(&(0..6).map(site).collect::<String>());
    let text = outcome.text("cluster.toml").unwrap();
    let limits = ["body_timeout", "connect_timeout", "buffer =", "buffer_responses"];
    for key in limits.into_iter().chain(["refuse_trace", "*_*", "X-Accel-*"]) {
        assert_eq!(text.matches(key).count(), 1, "{key} in\n{text}");
    }
    let api = cluster.services.iter().find(|service| service.name == "s3.test-api").unwrap();
    assert_eq!(api.connect_timeout.as_secs(), 60);
}

#[test]
fn each_source_file_can_get_a_file_of_its_own() {
    let server = |name: &str| format!("server {{ server_name {name}.test; location = /i {{ empty_gif; }} }}");
    let dump = format!(
        "# configuration file /etc/nginx/nginx.conf:\nhttp {{ include sites/*; }}\n\
         # configuration file /etc/nginx/sites/node.conf:\n{}\n# configuration file /etc/nginx/sites/Shop:\n{}\n",
        server("node"),
        server("shop")
    );
    let mut sources = crate::Sources::new("/nonexistent");
    sources.add(File::decode("dump", dump.as_bytes()).unwrap(), None).unwrap();
    let whole = crate::import(&sources).unwrap();
    sources.splits_result = true;
    let split = crate::import(&sources).unwrap();
    let paths: Vec<_> = split.files.iter().map(|file| file.path.as_str()).take(3).collect();
    assert_eq!(paths, ["cluster.toml", "conf.d/shop.toml", "conf.d/node-2.toml"]);
    let part = |path: &&str| Part { name: (*path).to_owned(), text: split.text(path).unwrap().to_owned() };
    let joined = directory::join("d/", &paths.iter().map(part).collect::<Vec<_>>()).unwrap();
    let parse = |text| {
        let mut services = cygnet_config::parse_cluster(text, "").unwrap().services;
        services.sort_by(|one, other| one.name.cmp(&other.name));
        services
    };
    assert_eq!(parse(&joined), parse(whole.text("cluster.toml").unwrap()));
    assert!(losses(&split).is_empty() && joined.contains("shared:files/empty.gif"));
}

fn location() -> impl Strategy<Value = String> {
    let head = prop::sample::select(vec![
        "/",
        "/a",
        "/a/",
        "^~ /a/",
        "/a/b/",
        "= /a",
        "= /a/",
        "~ ^/a",
        "~* \\.b$",
        "~ /(?!b)",
        "~ (?<=a)b",
        "/a%",
        "/é",
    ]);
    let statement = prop::sample::select(vec![
        "",
        "proxy_pass http://10.0.0.1;",
        "proxy_pass http://10.0.0.2/b/;",
        "deny 10.0.0.0/8;",
        "allow 10.1.0.0/16; deny all;",
        "return 301 /b;",
        "rewrite ^/a/(.*)$ /b/$1 break;",
        "rewrite ^/a(.*)$ /b$1 last;",
        "rewrite ^/(.*)$ https://b/$1 permanent;",
        "if ($request_method = POST) { return 405; }",
        "if ($host != a) { return 302 /; }",
        "limit_except GET { deny all; }",
        "limit_req zone=z burst=5;",
        "add_header A $by_status;",
        "root /srv; try_files $uri $uri.html $uri/ /index.html;",
        "satisfy any; auth_basic a; auth_basic_user_file /u;",
        "location ~ b$ { deny all; }",
    ]);
    (head, prop::collection::vec(statement, 0..4))
        .prop_map(|(head, body)| format!("location {head} {{ {} }}\n", body.join("\n")))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// A rule that the parser refuses would be left out, and its requests would reach a later one.
    #[test]
    fn the_parser_accepts_every_rule(first in prop::collection::vec(location(), 0..5), second in location()) {
        let (outcome, _) = import(&format!("limit_req_zone $remote_addr zone=z:1m rate=1r/s; map $status $by_status {{ 200 a; }}
            server {{ {} }} server {{ server_name a *.b; {second} }}", first.concat()));
        let pruned: Vec<_> = outcome.notes.iter().filter(|note| note.message.contains("service[") || note.message.contains("site[")).collect();
        prop_assert!(pruned.is_empty(), "{pruned:?}");
    }
}

#[test]
fn a_lost_zone_for_all_clients_names_its_key() {
    let (outcome, _) = import(
        "limit_req_zone $server_name zone=all:1m rate=9r/s;
         server { limit_req zone=all; location / { proxy_pass http://10.0.0.1; } }",
    );
    assert!(outcome.notes_with(Disposition::Lost).any(|it| it.message.ends_with("`total_rate` in a policy")));
}

#[test]
fn a_return_that_may_get_an_index_after_break_is_reported() {
    let is_reported = |location: &str| {
        let (outcome, _) = import(&format!("server {{ root /srv; location / {{ {location} }} }}"));
        outcome.notes.iter().any(|note| note.message.contains("pass the index to a `return`"))
    };
    assert!(is_reported("rewrite ^/a/(.*)$ /b/$1 break; return 302 /login;"));
    assert!(!is_reported("rewrite ^/a/(.*)$ /b/$1 break;"));
    assert!(!is_reported("rewrite ^/a/(.*)$ /down.html break; return 302 /login;"));
}
