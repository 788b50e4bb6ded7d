//! An import without a loss has no mistake for which a change would be refused.

use cygnet_config::finding::Kind;
use cygnet_config::parse_cluster;
use cygnet_traffic::plan::findings_in_text;

use super::import_texts;
use crate::Disposition;

/// The cluster file, whether it is refused, and whether the report has a loss.
fn import_server(lines: &str) -> (String, bool, bool) {
    let text = format!("events {{}}\nhttp {{ server {{ listen 80; server_name a.test;\n{lines}\n}} }}");
    let outcome = import_texts(&[("nginx.conf", &text)]).unwrap();
    let cluster = outcome.text("cluster.toml").unwrap().to_owned();
    let found = findings_in_text(&parse_cluster(&cluster, "c").unwrap());
    let is_refused = found.iter().any(|finding| finding.kind != Kind::Fact);
    (cluster, is_refused, outcome.notes.iter().any(|note| note.verdict == Disposition::Lost))
}

#[test]
fn what_the_old_proxy_did_is_written_in_an_accepted_form() {
    let pass = "proxy_pass http://10.1.0.1:80;";
    for lines in [
        format!("allow 10.0.0.0/8; deny 0.0.0.0/0; location / {{ {pass} }}"),
        format!("allow 10.0.0.0/8; deny 10.0.0.66; deny all; location / {{ {pass} }}"),
        format!(
            r"location ^~ /api/ {{ {pass} }} location ~ \.bak$ {{ return 404; }} location / {{ return 200; }}"
        ),
        format!(
            r"location ~ \.js$ {{ {pass} }} location /old/ {{ return 410; }} location / {{ return 200; }}"
        ),
    ] {
        let (cluster, is_refused, has_loss) = import_server(&lines);
        assert!(!is_refused && !has_loss, "{lines}:\n{cluster}");
    }
}

#[test]
fn a_mistake_of_the_old_configuration_is_a_loss() {
    for lines in [
        "location ~ ^/old(.*) { return 301 https://new.test$1; }",
        "root /srv/www; auth_basic staff; auth_basic_user_file /srv/www/users;",
    ] {
        let (cluster, is_refused, has_loss) = import_server(lines);
        assert!(is_refused && has_loss, "{lines}:\n{cluster}");
    }
}
