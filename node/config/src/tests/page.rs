use super::*;
use crate::change::diff::diff;

const HASH: &str = "$2b$10$N9qo8uLOickgx2ZMRZoMyeIjZAgcfl7p92ldGxad68LJZdL17lhWy";
const WEB: &str = "[[service]]\nname = 'web'\nlisten = '192.0.2.100:80'\nservers = ['10.1.0.10:80']\n";

fn text(keys: &str) -> String {
    format!("{WEB}[page]\n{}\n", keys.replace("HASH", HASH).replace("; ", "\n"))
}

#[test]
fn a_page_is_printed_as_it_was_parsed_and_uses_its_certificate() {
    for tls in ["false", "{ certificate = 'cluster:lb' }", "{ certificate = 'acme:lb.example.org' }"] {
        let keys =
            format!("listen = ['0.0.0.0:8404', '[::]:8404']; users = {{ 'a.b' = 'HASH' }}; tls = {tls}");
        let config = parse_cluster(&text(&keys), "c").unwrap();
        assert_eq!(parse_cluster(&to_toml(&config), "c").unwrap(), config);
        assert_eq!(config.stored_secrets().contains_key("lb"), tls.contains("cluster:"));
        assert_eq!(config.acme_certificates().len(), usize::from(tls.contains("acme:")));
    }
}

#[test]
fn hashes_are_hidden_from_readers_and_in_differences() {
    let before = text("listen = '0.0.0.0:8404'; tls = false; [page.users]; anna = 'HASH'");
    let hidden = without_secrets(&before);
    assert!(!hidden.contains(HASH) && parse_cluster(&hidden, "c").is_ok(), "{hidden}");
    let after = format!("{}bob = '{HASH}'", before.replace("lhWy", "lhWa"));
    let changes = diff(&parse_cluster(&before, "c").unwrap(), &parse_cluster(&after, "c").unwrap());
    assert_eq!(changes[0].to_string(), "~ page: users.anna (set) -> (another), users.bob none -> (set)");
}

#[test]
fn each_mistake_has_one_message_that_quotes_no_password() {
    let open = "listen = '0.0.0.0:8404'; tls = false";
    for (keys, message) in [
        (open.to_owned(), "page.users: missing"),
        (format!("{open}; public = false"), "page.users: missing"),
        (format!("{open}; public = true; users.a = 'HASH'"), "a public page has no users"),
        (format!("{open}; users = {{}}"), "0 users"),
        (format!("{open}; users.anna = 'hunter2'"), "`cygnet access hash anna` makes one"),
        (format!("{open}; users.anna = '$2b$10$hunter2'"), "not a complete hash"),
        (format!("{open}; users = ['anna:hunter2']"), "expected a table"),
        (format!("{open}; users.a.b = 'HASH'"), "in quotes"),
        (format!("{open}; users.'a:b' = 'HASH'"), "without a colon"),
        (format!("{open}; public = true; clients = 'office'"), "no access list office"),
        ("public = true; tls = false".to_owned(), "0 addresses"),
        ("public = true; tls = false; listen = '0.0.0.0:80'".to_owned(), "overlaps 192.0.2.100:80 of web"),
        ("public = true; tls = false; listen = ['0.0.0.0:1', '10.0.0.1:1']".to_owned(), "overlaps 0.0.0.0:1"),
        ("public = true; listen = '0.0.0.0:1'".to_owned(), "page.tls: missing"),
        ("public = true; listen = '0.0.0.0:1'; tls.certificate = 'acme'".to_owned(), "no names to order"),
    ] {
        let problems = parse_cluster(&text(&keys), "c").unwrap_err();
        let printed = printed(&problems);
        assert!(
            problems.len() == 1 && printed.contains(message) && !printed.contains("hunter2"),
            "{keys}: {printed}"
        );
    }
}
