//! Sites, rules, and the keys of balancing by request.

use super::*;
use crate::change::diff::diff;

const VIP: &str =
    "[[vip]]\nname = 'www'\naddress = '192.0.2.100'\nprotocol = 'vrrp3'\nid = 51\nmode = 'hold'\n";
const API: &str = "[[service]]\nname = 'api'\nlisten = ['192.0.2.100:81']\nservers = ['10.1.0.31:9000']\n";

/// A file with one site, which has these further lines.
fn site(more: &str) -> String {
    let tls = if more.contains("tls =") { "" } else { "tls.certificate = '/www.pem'\n" };
    format!("{VIP}[[site]]\nnames = ['www.test']\nservers = ['10.1.0.11:8080']\n{tls}{more}\n")
}

pub(super) fn parsed(text: &str) -> model::ClusterConfig {
    parse_cluster(text, "c").unwrap_or_else(|problems| panic!("{}", printed(&problems)))
}

#[track_caller]
pub(super) fn assert_refused(text: &str, expected: &str) {
    let problems = printed(&parse_cluster(text, "c").err().unwrap_or_default());
    assert!(problems.contains(expected) && problems.lines().count() == 1, "{text}\n{problems}");
}

#[test]
fn a_cookie_that_browsers_would_drop_is_refused() {
    for keys in [
        "cookie = 'lb', cookie_domain = '*.www.test'",
        "cookie = 'lb', cookie_domain = 'www.test; Secure'",
        "cookie = 'lb', cookie_domain = 'test'",
        "cookie = 'lb', cookie_same_site = 'none', cookie_secure = false",
        "cookie = '__Secure-lb', cookie_secure = false",
        "cookie = '__Host-lb', cookie_domain = 'www.test'",
    ] {
        assert_refused(&site(&format!("http = {{ {keys} }}")), "browsers");
    }
    let config = parsed(&site("http = { cookie = 'lb', cookie_domain = '.WWW.test' }"));
    assert_eq!(config.services[0].http.as_ref().unwrap().cookie_domain.as_deref(), Some("www.test"));
}

#[test]
fn services_of_one_cookie_scope_get_a_warning_if_they_differ() {
    let warnings = |cookie: &str, server: &str| {
        let text = format!(
            "{}{}http = {{ balance = 'request', cookie = '{cookie}', cookie_scope = 'www.test' }}",
            site("http.cookie = 'lb'"),
            API.replace("10.1.0.31:9000", server)
        );
        printed(&reported(&parsed(&text)))
    };
    assert_eq!(warnings("lb", "10.1.0.11:8080"), "");
    assert!(warnings("id", "10.1.0.11:8080").contains("another `cookie`"));
    assert!(warnings("lb", "10.1.0.11:8081").contains("other names for its servers"));
}

#[test]
fn tls_true_is_the_default_of_a_site_and_gets_a_remedy_elsewhere() {
    let text = site("tls = true");
    assert_eq!(parsed(&text), parsed(&text.replace("tls = true", "")));
    assert_refused(&format!("{VIP}{API}tls = true"), "write tls = { certificate");
    let server = format!("{VIP}{API}server = [{{ name = 'a', address = 'a.test:443', tls = true }}]");
    assert_refused(&server, "write tls = {}");
    parsed(&server.replace("true", "{}"));
}

#[test]
fn without_a_virtual_address_a_site_listens_on_all_addresses() {
    let listeners = |more: &str| {
        let config = parsed(&site(more).replace(VIP, ""));
        config.services[0].listeners().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(listeners(""), ["0.0.0.0:443", "[::]:443", "0.0.0.0:80", "[::]:80"]);
    assert_eq!(listeners("tls = false"), ["0.0.0.0:80", "[::]:80"]);
}

#[test]
fn a_site_derives_its_name_addresses_and_servers() {
    let text = format!(
        "{VIP}[defaults.server]\nweight = 3\n[[site]]\nnames = ['*.Bücher.example.', '::1']\ntls.certificate = '/www.pem'\n\
         servers = ['app.test:80', '[::1]:80', '/run/app.sock', '10.1.0.11:8080']"
    );
    let config = parsed(&text);
    let site = &config.services[0];
    assert_eq!(site.name, "_.xn--bcher-kva.example");
    assert_eq!(
        site.listeners().map(ToString::to_string).collect::<Vec<_>>(),
        ["192.0.2.100:443", "192.0.2.100:80"]
    );
    let servers: Vec<_> = site.servers.iter().map(|server| (server.name.as_str(), server.weight)).collect();
    assert_eq!(servers, [("10.1.0.11-8080", 3), ("0--1-80", 3), ("run-app.sock", 3), ("app.test-80", 3)]);
    assert_eq!(site.http, Some(model::Http::of_site()));
    assert_eq!(parsed(&to_toml(&config)), config);
}

const EVERYTHING: &str = r#"redirect_listen = []
algorithm = "header-hash"
check = { type = "http", path = "/health" }
rule = [
    { host = "www.test", path_is = "/a", redirect = "https://{host}/{{b}}{query}", status = 302 },
    { path = ["/admin", "file:/paths"], unless_clients = ["10.0.0.0/8", "file:/clients"], respond = 403, file = "/no.html" },
    { header = { A = "s3cret", B = true, C = { regex = "s3cret" } }, unless = { method = "GET", header = { D = "s3cret" } } },
    { path = "/api", service = "api", rewrite = "/", request_headers = { Key = "s3cret" }, basic_auth = false, max_body = "2GB" },
    { path_ends = ".up", path_regex = "^/x", ignore_case = true, health = 2, request_rate = "5/1m" },
]
[site.http]
cookie = "lb"
forwarded = "keep"
hash_header = "X-User"
head_timeout = "never"
pages = { 503 = "/sorry.html" }
request_headers = { Authorization = "s3cret", Proxy = false }
max_body = 1000
[[service]]
name = "api"
http.balance = "request"
server = [{ name = "a1", address = "10.1.0.31:9000", http2 = true }]
"#;

#[test]
fn every_key_is_printed_and_read_again() {
    for text in [site(EVERYTHING), site("tls = false")] {
        let config = parsed(&text);
        assert_eq!(parsed(&to_toml(&config)), config);
    }
}

#[test]
fn header_values_are_hidden_from_readers() {
    let masked = without_secrets(&site(EVERYTHING));
    assert!(!masked.contains("s3cret") && masked.contains("method = \"GET\""), "{masked}");
    parsed(&masked);
    let added = diff(&model::ClusterConfig::default(), &parsed(&site(EVERYTHING)));
    assert!(added.iter().all(|change| !change.to_string().contains("s3cret")), "{added:?}");
}

#[test]
fn an_inserted_rule_is_one_change() {
    let rules = "rule = [{ path = '/a', respond = 200 }, { path = '/c', respond = 200 }]";
    let after = site(&rules.replace("}, {", "}, { path = '/b', respond = 404 }, {"));
    let changes = diff(&parsed(&site(rules)), &parsed(&after));
    assert_eq!(
        changes.iter().map(ToString::to_string).collect::<Vec<_>>(),
        ["+ site www.test, rule 2: path /b, respond 404"]
    );
}

#[test]
fn an_invalid_rule_is_refused_with_its_cause() {
    for (rules, expected) in [
        ("{}", "site[www.test].rule[#1]: the rule has no condition and no action"),
        ("{ path = 'api' }", "\"api\" is not a path"),
        ("{ path = '/api/*' }", "has a wildcard"),
        ("{ path = '/a%20b' }", "write the character itself"),
        ("{ path = [] }", "the list is empty"),
        ("{ path_regex = '(' }", "unclosed group"),
        ("{ clients = '10.0.0.1/8' }", "write \"10.0.0.0/8\" or \"10.0.0.1\""),
        ("{ unless = { clients = 'ofice' }, respond = 403 }", "there is no access list ofice"),
        ("{ unless = { respond = 200 } }", "unknown condition `respond`"),
        ("{ host = 'shop.test' }", "the site gets no requests for shop.test"),
        ("{ redirect = 'www.test' }", "is not a URL"),
        ("{ redirect = '/{hots}' }", "did you mean {host}?"),
        ("{ path_regex = '^/(a)', redirect = '/{2}' }", "no `path_regex` has such a group"),
        ("{ path = '/a', rewrite = '/b?c' }", "cannot have a query"),
        ("{ path = '/a', rewrite = '/{header.X}' }", "without other variables"),
        ("{ fallback = 'servers' }", "no effect without `files`"),
        ("{ files = '/srv', fallback = '/../x' }", "is not a file below"),
        ("{ try_files = '{path}' }", "no effect without `files`"),
        ("{ files = '/srv', try_files = '$uri.html' }", "does not begin with {path}"),
        ("{ files = '/srv', try_files = ['{path}', '=404'] }", "`fallback` applies"),
        ("{ files = '/srv', try_files = ['{path}', '/../index.html'] }", "not a file below"),
        ("{ files = '/srv', try_files = '{path} {path}.html' }", "write a list"),
        ("{ files = '/srv', try_files = '{path}/..' }", "neither an extension"),
        ("{ files = '/srv', media_types = { 'text/plain' = 'md' } }", "not the last extension"),
        (r#"{ files = '/srv', media_types = { a = "a/b;\r\nC: d" } }"#, "not a media type"),
        ("{ files = '/srv', media_types = { a = 'a/b', A = 'a/c' } }", "two types"),
        ("{ files = '/srv', service = 'api' }", "add fallback"),
        ("{ compress = 'gzip' }", "write true for gzip"),
        ("{ auth = { service = 'api' } }", "`path` is missing"),
        ("{ auth = { service = 'www.test', path = '/' } }", "could cause a loop"),
        ("{ request_headers = { Host = { add = 'x' } } }", "only one"),
        ("{ response_headers = { A = { regex = 'a', to = '{1}' } } }", "has no group 1"),
        ("{ response_headers = { A = { append = 'b' } } }", "unknown edit"),
        ("{ redirect = '/', respond = 200 }", "no effect in a rule with `redirect`"),
        ("{ status = 302 }", "no effect without `redirect`"),
        ("{ respond = 204, text = 'x' }", "has no body"),
        ("{ rewrite = '/x' }", "the rule has none of them"),
        ("{ request_headers = { Content_Length = '1' } }", "delimits the message"),
        ("{ request_headers = { X = \"a\\r\\nY: b\" } }", "has a control character"),
        ("{ request_headers = { X = '{client_subject}' } }", "clients are not asked for one"),
        ("{ max_body = '10 bits' }", "is not a size"),
        ("{ service = 'apu' }", "did you mean \"api\"?"),
        ("{ service = 'api' }", "does not balance by request"),
        (
            "{ path = '/a' }, { path = '/a/b', method = 'PUT', respond = 403 }",
            "rule[#2]: rule 1 matches all requests",
        ),
        ("{ respond = 200 }, { path_is = '/a' }", "rule 1 matches all requests"),
    ] {
        assert_refused(&site(&format!("rule = [{rules}]\n{API}")), expected);
    }
}

#[test]
fn a_rule_cannot_bypass_the_client_certificates_of_its_target() {
    let tls = "tls = { certificate = '/www.pem', client_authorities = '/ca.pem', client_required = true }";
    let rest = format!("rule = [{{ path = '/a', service = 'api' }}]\n{API}http.balance = 'request'\n{tls}");
    assert_refused(&site(&format!("tls = false\n{rest}")), "the rule would bypass that");
    parsed(&site(&format!("{tls}\n{rest}")));
}

#[test]
fn a_rule_that_is_only_partly_hidden_is_valid() {
    for first in [
        "path = '/a/b'",
        "path = '/a', method = 'GET'",
        "path_is = '/a'",
        "path = '/a/'",
        "unless.path = '/a'",
    ] {
        parsed(&site(&format!("rule = [{{ {first}, respond = 200 }}, {{ path = '/a' }}]")));
    }
}

#[test]
fn sites_share_ports_only_with_compatible_sites() {
    let other = |keys: &str| site(&format!("[[site]]\nservers = ['10.1.0.21:80']\n{keys}"));
    let acl = "[[acl]]\nname = 'front'\nentries = ['permit 10.0.0.0/8']";
    assert_eq!(parsed(&other("names = ['b.test']\ntls = false")).services.len(), 2);
    for (text, expected) in [
        (
            other("names = ['b.test', 'WWW.test']\ntls = false"),
            "site www.test has the name www.test on 192.0.2.100:80",
        ),
        (
            other("names = ['b.test']\ntls = false\nlisten = ['192.0.2.100:443']"),
            "already listens on 192.0.2.100:443 with TLS",
        ),
        (
            other(&format!("names = ['b.test']\ntls = false\naccept_proxy = 'front'\n{acl}")),
            "write the same in both",
        ),
        (other("names = ['https://b.test']\ntls = false"), "without scheme, port or path"),
        (site(&API.replace(":81", ":80")), "write redirect_listen = [] in this site"),
        (site("transport = 'udp'"), "site[www.test].transport: unknown key"),
        (site("listen = []"), "the site has no listening address"),
    ] {
        assert_refused(&text, expected);
    }
}

#[test]
fn the_keys_of_balancing_by_request_need_it() {
    for (keys, expected) in [
        ("http.cookie = 'lb'", "service[api].http.cookie: this needs a service that balances by request"),
        ("rule = [{ respond = 200 }]", "rules need a service"),
        ("algorithm = 'path-hash'", "a hash of the request needs"),
        ("http = { balance = 'request', lenient = true }", "malformed requests must not pass"),
        ("http.balance = 'request'\nalgorithm = 'header-hash'", "no header is named"),
    ] {
        assert_refused(&format!("{API}{keys}"), expected);
    }
}

#[test]
fn a_problem_of_the_model_is_located_in_its_site() {
    let text = site("rule = [\n{ path = '/a' },\n{ path = 'file:/list' }]");
    let mut problem = Problem::new(CLUSTER_FILE, "service[www.test].rule[#2]", "", "");
    locate(&mut problem, CLUSTER_FILE, "c", &text);
    assert_eq!((problem.key.as_str(), problem.line), ("site[www.test].rule[#2]", 13));
}

#[test]
fn proxies_that_would_give_a_wrong_client_are_refused() {
    assert_refused(&site("http.trusted_proxies = '::/0'"), "every client could choose");
    assert_refused(&site("http.trusted_proxies = 'cdn'"), "there is no access list cdn");
    assert_refused(&site("http.client_header = 'X-Ip'"), "no effect without `trusted_proxies`");
    assert_refused(&site("http.trusted_proxies = '10.0.0.1'\ntransparent = true"), "the proxy's address");
}

#[test]
fn the_settings_of_all_stages_are_printed_as_they_were_read() {
    let config = parsed(&site(&format!(
        "http.auth = {{ service = 'api', path = '/a?b', headers = 'X-*', login = '/l?{{url}}' }}
        http.downloads = {{ '/a/' = '/data/a/', '/' = '/data/b' }}
        http.response_headers = {{ A = [{{ set = '1', errors = false }}, {{ regex = 'a', to = '' }}], B = true }}
        rule = [{{ path_regex = '(.*)', query = {{ 'a[]' = true }}, rewrite = '/{{1}}', files = '/srv/', try_files = '{{path}}/', media_types.a = 'b/c', link_targets = '/mnt', dot_files = '.a', listing = true, precompressed = ['br', 'gzip'], compress = false, auth = false }}]
        {API}http.balance = 'request'
        [defaults.http]
        compress = ['text/*']
        response_headers = {{ a = false, C = {{ default = '{{cookie.c}}' }} }}"
    )));
    assert_eq!(parsed(&to_toml(&config)), config);
}

#[test]
fn a_file_name_that_cannot_be_served_gets_a_warning() {
    for (key, remedy) in [
        ("fallback = '/{path}.html'", "write try_files"),
        ("fallback = '/$uri.html'", "write try_files"),
        ("fallback = '/index.php'", "php.md"),
        ("try_files = '{path}/index.php'", "php.md"),
    ] {
        let text = format!("[[site]]\nnames = ['a.test']\ntls = false\nrule = [{{ files = '/srv', {key} }}]");
        let warnings = printed(&reported(&parse_cluster(&text, "c").unwrap()));
        assert!(warnings.contains(remedy), "{key}: {warnings}");
    }
}

#[test]
fn dot_files_and_downloads_are_plain_names_and_directories() {
    for name in ["a", ".", "..", ".*", ".a/b", "/.a"] {
        assert_refused(
            &site(&format!("rule = [{{ files = '/srv', dot_files = '{name}' }}]")),
            "begins with a dot",
        );
    }
    assert_refused(&site("rule = [{ path = '/a', listing = true }]"), "no effect without `files`");
    assert_refused(&site("http.downloads = { a = '/srv' }"), "begin it with `/`");
    assert_refused(&site("http.downloads = { '/a' = '/srv', '/a/' = '/mnt' }"), "two directories");
    assert_eq!(parsed(&site("http.downloads = ['/srv/']")), parsed(&site("http.downloads.'/srv' = '/srv'")));
}
