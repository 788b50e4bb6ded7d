//! What users of nginx, Caddy and HAProxy write is accepted, or gets our spelling.

use super::*;

const SITE: &str = "[[site]]\nnames = ['a.test']\n";

fn site(lines: &str) -> String {
    format!("{SITE}servers = ['10.1.0.1:80']\n{lines}\n")
}

fn warnings(text: &str) -> String {
    printed(&reported(&parse_cluster(text, "c").unwrap()))
}

#[test]
fn foreign_syntax_gets_a_warning_with_our_spelling() {
    for (line, expected) in [
        ("redirect = 'https://$host$request_uri'", "write {host} for $host, {uri} for $request_uri"),
        ("redirect = 'https://%[hdr(Host)]%HU'", "write {host} for %[hdr(Host)], {uri} for %HU"),
        ("redirect = '/a$is_args$args'", "write {query} for $is_args$args"),
        ("redirect = 'https://${host}/'", "write {host} for ${host}"),
        ("redirect = '/a?{query}'", "remove the `?`"),
        ("redirect = '/new/$1'", "{rest} for what follows"),
        ("path = '/a'\nrewrite = '/b/\\1'", "only the new prefix"),
        ("path = '/a'\nrewrite = '/b$uri'", "$uri is literal text"),
        ("respond = 200\ntext = 'You are {remote_host}'", "{remote_host} is literal text"),
        ("request_headers.X-Forwarded-For = '$proxy_add_x_forwarded_for'", "forwarded = \"append\""),
        ("response_headers.X-Server = 'at $upstream_addr'", "no such variable"),
        ("response_headers.-Server = false", "write the exact name"),
        ("request_headers.A = '$cookie_sid'", "write {cookie.NAME}"),
        ("response_headers.A = { regex = '(a)', to = '$1' }", "write {1}"),
        ("path_ends = '.php$'", "write path_regex = "),
        ("unless.method = 'GET|HEAD'", "write a list"),
        ("header.User-Agent = '*bot*'", "{ regex"),
        (
            "path = '/a'\n[site.http]\nrequest_headers.Host = '$host'",
            "site[a.test].http.request_headers.Host:",
        ),
        ("path = '/a'\n[site.check]\ntype = 'http'\nheaders = ['X-A: $host']", "check.headers: $host"),
    ] {
        let found = warnings(&site(&format!("[[site.rule]]\n{line}")));
        assert!(found.contains(expected) && found.lines().count() == 1, "{line}: {found}");
    }
    assert!(warnings(&site("tls = false").replace("a.test", "_")).contains("no default site"));
}

#[test]
fn ordinary_text_gets_no_warning_and_no_warning_quotes_a_secret() {
    for line in [
        "redirect = 'https://{host}/$metadata?$filter=%c3%a4%CF'",
        "respond = 402\ntext = '{\"price\": \"$1\"}'",
        "request_headers.X-Key = '$2y$10$hostile'",
        "request_headers.'*_*' = false",
        "header.Accept = ['*/*', 'image/*']",
        "path = '/wiki/C++_(language)'",
    ] {
        assert_eq!(warnings(&site(&format!("[[site.rule]]\n{line}"))), "");
    }
    let found = warnings(&site("http.request_headers = { A = '$hunter', B = 'hunter $host' }"));
    assert!(found.lines().count() == 2 && !found.contains("hunter"), "{found}");
}

#[test]
fn a_refusal_names_what_was_meant() {
    let server = |address: &str| format!("{SITE}servers = ['{address}']");
    for (text, expected) in [
        (site("port = 8080"), "part of `listen`"),
        (site("check.port = 8080"), "`check_port`"),
        (format!("{CLUSTER}port = 80"), "part of `address`"),
        (site("timeout = '5s'"), "`response_timeout`"),
        (site("root = '/var/www'"), "write files = "),
        (site("http.gzip = true"), "write compress = true"),
        (site("compress = true"), "[site.http]"),
        (site("rule = [{ path = '/a', proxy_pass = '10.1.0.2:80' }]"), "write servers = "),
        (
            format!("metrics = '127.0.0.1:9100'\n{}", site("")),
            "metrics: unknown key; `cygnet run FILE` serves",
        ),
        (format!("workers = 2\n{}", site("")), "workers: unknown key; it belongs in the node file"),
        (site("http.request_headers.A = '{remote_host}'"), "write {client}"),
        (site("rule = [{ redirect = '$uri/' }]"), "write {path} for $uri"),
        (site("clients = '10.0.0.1/8'"), "write \"10.0.0.0/8\""),
        (site("clients = []"), "the list is empty"),
        (site("clients = 'file:/a'"), "unless_clients"),
        (server("https://10.0.0.5/app"), "rewrite"),
        (server("https://anna:hunter@10.0.0.5"), "the URL has a user"),
        (server("grpcs://10.0.0.5:443"), "tls = {}"),
        (with(CLUSTER, "10.1.0.11", "https://10.1.0.11"), "pass the clients' own TLS through"),
        (with(CLUSTER, "10.1.0.11", "http://10.1.0.11") + "tls = {}", "contradicts"),
        (with(CLUSTER, "10.1.0.11:8080", "http://192.0.2.100"), "would loop"),
    ] {
        assert_eq!(file_kind(&text), FileKind::Cluster, "{text}");
        let found = printed(&parse_cluster(&text, "c").unwrap_err());
        assert!(found.contains(expected) && found.lines().count() == 1, "{text}: {found}");
    }
}

#[test]
fn a_url_means_the_same_as_an_address_with_tls() {
    for (url, name, spelled) in [
        ("https://10.0.0.5:8443", "10.0.0.5-8443", "'10.0.0.5:8443', tls = {}"),
        ("HTTPS://app.test/", "app.test-443", "'app.test:443', tls = {}"),
        ("http://[fd00::1]", "fd00--1-80", "'[fd00::1]:80'"),
    ] {
        let table = format!("{SITE}server = [{{ name = '{name}', address = @ }}]");
        let emergency = site("emergency = { address = @ }");
        let list = format!("{SITE}servers = [@]");
        for (short, long) in [(&list, &table), (&table, &table), (&emergency, &emergency)] {
            let short = short.replace('@', &format!("'{url}'"));
            let long = long.replace('@', spelled);
            assert_eq!(parse_cluster(&short, "c").unwrap(), parse_cluster(&long, "c").unwrap());
        }
    }
    let socket = with(CLUSTER, "10.1.0.11:8080", "unix:///run/a.sock");
    assert!(parse_cluster(&socket, "c").is_ok());
}

#[test]
fn networks_stand_for_a_list_that_permits_only_them() {
    for (value, expected) in [
        ("'10.0.0.0/8'", "permit 10.0.0.0/8, deny all"),
        ("'10.0.0.7'", "permit 10.0.0.7, deny all"),
        ("['10.0.0.7', 'fd00::/8']", "permit 10.0.0.7, permit fd00::/8, deny all"),
    ] {
        let page = "[page]\nlisten = '0.0.0.0:8404'\ntls = false\npublic = true\nclients";
        for key in ["clients", "accept_proxy", "[defaults.service]\nclients", "[defaults.server]\nacl", page]
        {
            let text = site(&format!("{key} = {value}"));
            let cluster = parse_cluster(&text, "c").unwrap();
            let entries: Vec<String> = cluster.acls[0].entries.iter().map(ToString::to_string).collect();
            assert_eq!(entries.join(", "), expected);
            assert_eq!(parse_cluster(&to_toml(&cluster), "c").unwrap(), cluster);
            assert_eq!(diff::diff(&parse_cluster(&site(""), "c").unwrap(), &cluster).len(), 1);
            assert_eq!(warnings(&text), "");
        }
    }
}

#[test]
fn a_list_that_is_named_like_an_address_keeps_its_meaning() {
    let text = site("clients = '10.0.0.7'\n[[acl]]\nname = '10.0.0.7'\nentries = ['deny 10.0.0.7']");
    let acls = parse_cluster(&text, "c").unwrap().acls;
    assert!(matches!(&acls[..], [only] if !only.entries[0].permit));
}
