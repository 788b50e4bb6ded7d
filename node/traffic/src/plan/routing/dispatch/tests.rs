//! Requests against parsed cluster files.

mod policies;
mod policy_properties;
mod restrictions;

use std::net::SocketAddr;
use std::time::Duration;

use cygnet_config::model::ClusterConfig;

use super::*;
use crate::availability::{Evidence, ServerFailure};
use crate::clients::ClientTable;
use crate::http::rules::History;
use crate::plan::tests::plan_of;
use crate::plan::{Admission, Plan, Registry, check_rule_files};
use crate::tls::{ClientCertificate, ClientFacts, Verification};

const OUTSIDE: &str = "198.51.100.7:4711";
const INSIDE: &str = "10.1.2.3:4711";

/// A site `www.test` on port 80 with these keys, a service `api`, and an access list `office`.
fn site(keys: &str) -> String {
    format!(
        "[[acl]]\nname = 'office'\nentries = ['permit 10.0.0.0/8']\n\
         [[site]]\nnames = ['www.test', '*.www.test']\nlisten = ['127.0.0.1:80']\ntls = false\nservers = ['127.0.0.1:1']\n{keys}\n\
         [[service]]\nname = 'api'\nlisten = ['127.0.0.1:81']\nservers = ['127.0.0.1:2', '127.0.0.1:3']\nhttp.balance = 'request'\n"
    )
}

fn parse(text: &str) -> ClusterConfig {
    cygnet_config::parse_cluster(text, "cluster").unwrap()
}

struct Node {
    registry: Registry,
    plan: Plan,
    client: SocketAddr,
    port: u16,
    tls: Option<(ClientPolicy, Option<ClientCertificate>)>,
    now: Time,
}

impl Node {
    fn new(text: &str) -> Self {
        let (client, plan) = (OUTSIDE.parse().unwrap(), Plan::default());
        let mut node = Self { registry: Registry::new(1), plan, client, port: 80, tls: None, now: Time(1) };
        node.apply(text);
        node
    }

    fn apply(&mut self, text: &str) {
        self.plan = plan_of(&self.registry, &parse(text), &ClientTable::new(64));
    }

    /// Decides on `METHOD TARGET` with further header lines after `|`.
    fn decide<R>(&self, text: &str, inspect: impl FnOnce(Decision<'_>) -> R) -> R {
        let (line, headers) = text.split_once('|').unwrap_or((text, ""));
        let (method, target) = line.split_once(' ').unwrap();
        let value = |name| headers.split('|').find_map(|header| header.strip_prefix(name));
        let fields = headers.replace('|', "\r\n") + "\r\n";
        let request = Request {
            method: method.as_bytes(),
            target: target.as_bytes(),
            host: value("Host: ").unwrap_or("www.test").as_bytes(),
            fields: fields.as_bytes(),
            content_length: value("Content-Length: ").map(|length| length.parse().unwrap()),
            origin: Origin::direct(self.client, self.tls.is_some()),
            tls: self.tls.as_ref().map(|(policy, it)| ClientFacts {
                verification: Verification { policy: *policy, content: 0 },
                certificate: it.as_ref(),
            }),
            history: &History::default(),
        };
        let on_port = |port: &&Arc<ServicePlan>| port.settings.listen[0].inet().unwrap().port() == self.port;
        let entry = self.plan.ports.iter().find(on_port).unwrap();
        inspect(dispatch(entry, &request, &BanList::default(), &mut Scratch::default(), self.now))
    }

    /// The service and the new target of a forwarded request, or the status and `Location` of a response.
    fn outcome(&self, text: &str) -> String {
        let outcome = self.decide(text, |decision| match decision.action {
            Action::Forward(forward) => {
                format!("{} {}", forward.service.name, utf8(forward.target.unwrap_or_default()))
            }
            Action::Respond(response) => {
                let location =
                    utf8(response.headers).lines().find_map(|line| line.strip_prefix("Location: "));
                format!("{} {}", response.status, location.unwrap_or_default())
            }
            Action::Serve(file, _) => {
                file.root.join(file.wanted.path.unwrap_or_default()).display().to_string()
            }
            Action::Authenticate(subrequest) => format!("auth {}", subrequest.service.name),
            Action::Wait(_) => "wait".to_owned(),
        });
        outcome.trim_end().to_owned()
    }

    #[track_caller]
    fn expect(&self, cases: &[(&str, &str)]) {
        for (request, expected) in cases {
            assert_eq!(self.outcome(request), *expected, "{request}");
        }
    }

    fn forward<R>(&self, text: &str, inspect: impl FnOnce(Forward<'_>) -> R) -> R {
        self.decide(text, |decision| match decision.action {
            Action::Forward(forward) => inspect(forward),
            other => panic!("{text}: {other:?}"),
        })
    }

    /// The headers and the body of a response.
    fn response(&self, text: &str) -> String {
        self.decide(text, |decision| match decision.action {
            Action::Respond(response) => format!("{}\r\n{}", utf8(response.headers), utf8(&response.body)),
            other => panic!("{text}: {other:?}"),
        })
    }
}

fn utf8(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).unwrap()
}

#[test]
fn each_condition_selects_its_requests_and_the_first_match_wins() {
    let node = Node::new(&site(
        r"rule = [
            { host = '*.www.test', path = '/a', respond = 201 },
            { path = ['/a', '/b/'], respond = 202 },
            { path_is = '/c', ignore_case = true, respond = 203 },
            { path_ends = ['.jpg', '.png'], respond = 204 },
            { path_regex = '^/user/[0-9]+$', respond = 205 },
            { method = 'delete', unless = [{ path = '/tmp' }, { header = { X-Force = true } }], respond = 206 },
            { header = { X-A = ['1', '2'], X-B = false, X-C = { regex = '^curl/' } }, respond = 207 },
            { path = '/café au lait', respond = 208 },
        ]",
    ));
    node.expect(&[
        ("GET /a/x|Host: Shop.WWW.test.:80", "201"),
        ("GET /a?x", "202"),
        ("GET /b/x", "202"),
        ("GET /ab", "www.test"),
        ("GET /A", "www.test"),
        ("GET /b", "www.test"),
        ("GET /C?x", "203"),
        ("GET /c/", "www.test"),
        ("GET /x.png", "204"),
        ("GET /x?.png", "www.test"),
        ("GET /user/12", "205"),
        ("GET /user/12x", "www.test"),
        ("DELETE /x", "206"),
        ("DELETE /tmp/x", "www.test"),
        ("DELETE /x|x-force: ", "www.test"),
        ("GET /|X-A: 0|x-a: 2|X-C: curl/8", "207"),
        ("GET /|X-A: 2|X-C: curl/8|X-B: 1", "www.test"),
        ("GET /|X-AA: 2|X-C: curl/8", "www.test"),
        ("GET /caf%C3%a9%20au%20lait/x", "208"),
        ("GET http://www.test/a", "202"),
        ("GET http://www.test?q", "www.test /?q"),
        ("OPTIONS *", "www.test"),
        ("GET *a", "400"),
        ("CONNECT www.test:443", "501"),
    ]);
}

#[test]
fn no_spelling_of_a_path_gets_past_a_rule_that_refuses() {
    let mut node = Node::new(&site(
        "rule = [{ path = ['/admin', '/a/b'], unless = { path = '/admin/public' }, unless_clients = 'office', respond = 403 }]",
    ));
    for path in ["/admin", "/./admin", "/admin/y", "/ADMIN/y", "/admin/PUBLIC", "/admin//y", "/admin/%79"] {
        node.expect(&[(&format!("GET {path}"), "403")]);
    }
    let ambiguous = [
        "//admin/y",
        "/%61dmin/y",
        "/admin%2Fy",
        "/admin%5cy",
        "/admin\\y",
        "/admin;x/y",
        "/admin%3Bx",
        "/;x/admin",
        "/admin#x",
        "/admin%00x",
        "/a;%2Fx/b",
        "/a;%2Fb",
        "/admin/%70ublic",
    ];
    let dotted = [
        "/x/../admin",
        "/x/%2e%2E/admin",
        "/x/..;/admin",
        "/x%2f..%2fadmin",
        "/%2e/admin",
        "/x\\..\\admin",
        "/x/..",
    ];
    for path in ambiguous.iter().chain(&dotted) {
        node.expect(&[(&format!("GET {path}"), "400")]);
    }
    for path in [
        "/p/a%2Fb",
        "/p//q",
        "/p;url=%2Fx",
        "/.well-known/x",
        "/a..b",
        "/100%",
        "/%2561dmin",
        "/admin/public/x",
    ] {
        node.expect(&[(&format!("GET {path}"), "www.test")]);
    }
    node.client = INSIDE.parse().unwrap();
    node.expect(&[("GET /admin", "www.test"), ("GET //admin", "www.test")]);
}

#[test]
fn parameters_at_the_end_of_a_path_are_refused_only_where_a_guard_depends_on_them() {
    let styles = |keys: &str| Node::new(&site(&format!("rule = [{{ path_ends = '.css', {keys} }}]")));
    styles("service = 'api'").expect(&[
        ("GET /a.css;jsessionid=5F3A", "www.test"),
        ("GET /a%20b.css;jsessionid=5F3A.node1", "www.test"),
        ("GET /a;.css", "api"),
        ("GET /a.css;x%2Fy", "400"),
        ("GET /a.%63ss;x", "400"),
        ("GET /x/..;a.css", "400"),
    ]);
    for guard in [
        "respond = 403",
        "redirect = '/login'",
        "request_rate = '1/1s'",
        "unless_clients = 'office', service = 'api'",
        "request_headers = { X-User = false }",
    ] {
        styles(guard).expect(&[("GET /a.css;jsessionid=5F3A", "400"), ("GET /secret;.css", "400")]);
    }
    let closed = "rule = [{ path_ends = '.css', service = 'api' }, { respond = 403 }]";
    Node::new(&site(closed)).expect(&[("GET /secret;.css", "400")]);
    let for_office = site("rule = [{ path_ends = '.css', service = 'api' }]") + "clients = 'office'";
    Node::new(&for_office).expect(&[("GET /a.css;x", "400")]);
}

#[test]
fn escapes_are_refused_only_where_a_guard_depends_on_them() {
    let with = |keys: &str| Node::new(&site(&format!("rule = [{{ {keys} }}]")));
    with("path = '/@scope', service = 'api'").expect(&[
        ("GET /@scope%2fname", "api"),
        ("GET /%40scope/name", "api"),
        ("GET /@other%2fname", "www.test"),
        ("GET /@scope%5cname", "400"),
        ("GET /@scope%2f..%2fname", "400"),
    ]);
    with("path_ends = '.css', service = 'api'").expect(&[("GET /theme%2Ecss", "api")]);
    with("path = '/~é', rewrite = '/home'")
        .expect(&[("GET /%7E%C3%A9/a%2Fb", "www.test /home/a%2Fb"), ("GET /~%C3%A9%2Fa", "400")]);
    with("path = '/~anna', files = '/srv'").expect(&[("GET /%7Eanna/a", "/srv/a")]);
    with("path_regex = '^/@(.*)', rewrite = '/{1}'").expect(&[("GET /%40scope", "400")]);
    with("path_is = ['/Foo_(bar)', '/c++'], redirect = '/new' }, { respond = 404")
        .expect(&[("GET /Foo_%28bar%29", "301 /new"), ("GET /c%2B%2B", "301 /new")]);
    with("path = '/~old', redirect = 'https://new.test{rest}'")
        .expect(&[("GET /%7Eold/a%2Cb", "301 https://new.test/a%2Cb"), ("GET /~old%2F@other.test", "400")]);
    for guard in ["respond = 403", "basic_auth = false", "clients = '198.51.100.0/24', service = 'api'"] {
        with(&format!("path = '/@scope', {guard}")).expect(&[("GET /@scope%2fname", "400")]);
    }
}

#[test]
fn a_dot_segment_is_refused_only_where_a_rule_reads_the_path() {
    for (rules, outcome) in [
        ("", "www.test"),
        ("rule = [{ method = 'TRACE', respond = 405 }]", "www.test"),
        ("rule = [{ unless = { path = '/r' }, respond = 403 }]", "400"),
        ("rule = [{ path = '/', rewrite = '/www' }]", "400"),
    ] {
        let node = Node::new(&site(rules));
        for path in ["/files/..%2Fx", "/r/https%3A%2F%2Fa.b%2F.%2Fc", "/a/../b"] {
            node.expect(&[(&format!("GET {path}"), outcome)]);
        }
    }
}

#[test]
fn a_single_dot_is_removed_where_the_path_is_read() {
    Node::new(&site("rule = [{ path = '/debian', files = '/srv' }, { path = '/a/b', respond = 403 }]"))
        .expect(&[
            ("GET /debian/./Packages", "/srv/Packages"),
            ("GET /./debian/././Packages", "/srv/Packages"),
            ("GET /x/./y/.?q=/./", "www.test /x/y/?q=/./"),
            ("GET /.", "www.test /"),
            ("GET /a/./b", "403"),
            ("GET /a/./../b", "400"),
        ]);
    Node::new(&site("policy = [{ path = '/a/b', deny = true }]"))
        .expect(&[("GET /a/./b", "403"), ("GET /a/./c", "www.test /a/c")]);
    Node::new(&site("")).expect(&[("GET /a/./b", "www.test")]);
}

#[test]
fn rewrites_and_redirects_keep_the_rest_of_the_url() {
    let node = Node::new(&site(
        "rule = [
            { path = '/api', service = 'api', rewrite = '/' },
            { path = ['/v1/', '/é'], rewrite = '/v2' },
            { path = '/old', redirect = '{rest}' },
            { path = '/docs', redirect = 'https://docs.test/en/{rest}', status = 302 },
            { host = 'a.www.test', redirect = '{scheme}://{host}:{port}{path}/x{query}' },
        ]",
    ));
    node.expect(&[
        ("GET /api", "api /"),
        ("GET /api?x", "api /?x"),
        ("GET /api//a%2Fb?x=/", "api /a%2Fb?x=/"),
        ("GET /v1/x", "www.test /v2/x"),
        ("GET /%C3%A9/x", "www.test /v2/x"),
        ("GET /old/x?y", "301 /x?y"),
        ("POST /old?y", "308 /?y"),
        ("GET /old//evil.test", "301 /evil.test"),
        ("GET /old/\\evil.test", "301 /evil.test"),
        ("POST /docs/x", "302 https://docs.test/en/x"),
        ("GET /p?q|Host: A.www.test", "301 http://a.www.test:80/p/x?q"),
    ]);
}

#[test]
fn header_edits_of_site_target_and_rule_are_merged() {
    let text = site(
        "http = { protect = true, request_headers = { X-A = 'site', X-User = false, X-From = '{client} {uri}' }, \
                  response_headers = { Server = false, Referrer-Policy = false } }\n\
         rule = [{ path = '/api', service = 'api', request_headers = { x-b = 'rule' }, response_headers = { X-Host = '{host}' } }]",
    );
    let node = Node::new(&format!("{text}http.request_headers = {{ X-A = 'api', X-B = 'api' }}"));
    node.forward("GET /api?x", |forward| {
        assert_eq!(added(&forward), "X-From: 198.51.100.7 /api?x\r\nX-A: api\r\nx-b: rule\r\n");
        let removed =
            ["x-a", "X_USER", "X-From", "Accept"].map(|name| forward.request_edits.removes(name.as_bytes()));
        assert_eq!(removed, [true, true, true, false]);
        let mut head = b"x-frame-options: DENY\r\n".to_vec();
        forward.response.edits().apply(forward.response.values, 200, &mut head);
        assert!(forward.response.edits().removes(b"server"));
        assert_eq!(
            utf8(&head),
            "x-frame-options: DENY\r\nX-Host: www.test\r\nX-Content-Type-Options: nosniff\r\n"
        );
    });
}

#[test]
fn the_host_selects_the_site_and_port_80_redirects() {
    let site = |names: &str, tls: &str, more: &str| {
        format!("[[site]]\nnames = {names}\nservers = ['127.0.0.1:1']\ntls = {tls}\n{more}\n")
    };
    let (plain, verifying) =
        ("{ certificate = '/none' }", "{ certificate = '/none', client_authorities = '/ca' }");
    let text = [
        "[[vip]]\nname = 'v'\naddress = '192.0.2.1'\nprotocol = 'vrrp3'\nid = 1\nmode = 'hold'\n".to_owned(),
        site("['*.test', '2001:db8::1']", plain, ""),
        site("['www.test']", plain, ""),
        site("['staff.test']", verifying, "http.request_headers = { X-Subject = '{client_subject}' }"),
        site("['other.test']", plain, "listen = ['192.0.2.1:8443']\nredirect_listen = ['192.0.2.1:80']"),
        site("['plain.test']", "false", ""),
    ];
    let mut node = Node::new(&text.concat());
    node.expect(&[
        ("GET /x?y", "301 https://www.test/x?y"),
        ("PUT /|Host: [2001:DB8::1]:80", "308 https://[2001:db8::1]/"),
        ("GET /|Host: other.test", "301 https://other.test:8443/"),
        ("GET /|Host: plain.test", "plain.test"),
        ("GET /|Host: a.b.test", "421"),
        ("GET /|Host: ", "421"),
        ("GET /.well-known/acme-challenge/x", "www.test"),
        (
            "GET /.well-known/acme-challenge/../../x",
            "301 https://www.test/.well-known/acme-challenge/../../x",
        ),
        (
            "GET /.well-known/acme-challenge/x|Host: staff.test",
            "301 https://staff.test/.well-known/acme-challenge/x",
        ),
    ]);
    (node.port, node.tls) = (443, Some((ClientPolicy::default(), None)));
    node.expect(&[
        ("GET /", "www.test"),
        ("GET /|Host: x.test", "_.test"),
        ("GET /|Host: staff.test", "421"),
    ]);
    let staff = ClientPolicy::of(node.plan.services[2].settings.tls.as_ref().unwrap());
    let certificate = ClientCertificate { subject: "CN=anna".to_owned(), ..ClientCertificate::default() };
    for (certificate, lines) in [(None, ""), (Some(certificate), "X-Subject: CN=anna\r\n")] {
        node.tls = Some((staff, certificate));
        node.forward("GET /|Host: staff.test", |forward| {
            assert!(added(&forward) == lines && forward.request_edits.removes(b"X-Subject"));
        });
    }
}

#[test]
fn the_default_site_gets_no_host_of_another_site() {
    let site = |name: &str, more: &str| {
        format!(
            "[[site]]\nnames = ['{name}']\nservers = ['127.0.0.1:1']\ntls.certificate = '/none'\n{more}\n"
        )
    };
    let text = [
        "[[site]]\nnames = ['old.test']\ntls = 'refuse'\n".to_owned(),
        site("*", "rule = [{ host = ['ftp.*', '**.invalid'], respond = 403 }]"),
        site("mail.*", ""),
        site("**.shop.test", ""),
        site("staff.test", "tls.client_authorities = '/ca'"),
    ];
    let mut node = Node::new(&text.concat());
    node.expect(&[("GET /|Host: a.test", "301 https://a.test/"), ("GET /|Host: ", "421")]);
    node.port = 443;
    node.tls = Some((ClientPolicy::default(), None));
    for (outcome, hosts) in [
        ("default", &["shop.test", "", "192.0.2.1", "[::1]:443"][..]),
        ("mail._", &["mail.a.test"]),
        ("__.shop.test", &["mail.shop.test", "a.b.shop.test"]),
        ("403", &["ftp.a.test", "a.b.invalid"]),
        ("421", &["old.test", "Staff.test.:443", "staff.test..", "staff.test,a", "%73taff.test"]),
    ] {
        for host in hosts {
            node.expect(&[(&format!("GET /|Host: {host}"), outcome)]);
        }
    }
}

#[test]
fn request_rates_count_each_client_and_survive_a_new_plan() {
    let rules = "http.request_rate = '4/1m'\nrule = [{ path = '/login', request_rate = '2/1m' }]";
    let mut node = Node::new(&site(rules));
    node.expect(&[("GET /login", "www.test"), ("GET /LOGIN", "www.test")]);
    node.apply(&site(&rules.replace("[{", "[{ path = '/new', respond = 200 }, {")));
    assert!(node.response("GET /login").starts_with("Retry-After: 60\r\n"));
    node.expect(&[("GET /", "www.test"), ("GET /", "429")]);
    node.client = INSIDE.parse().unwrap();
    node.expect(&[("GET /login", "www.test")]);
    (node.client, node.now) = (OUTSIDE.parse().unwrap(), node.now + Duration::from_secs(120));
    node.expect(&[("GET /login", "www.test")]);
}

#[test]
fn a_rule_does_not_bypass_the_limits_of_its_target() {
    let text = site(
        "http.max_body = '1KiB'\nrule = [{ path = '/api', service = 'api' }, { path = '/upload', max_body = '1MB' }]",
    );
    let mut node =
        Node::new(&format!("{text}clients = 'office'\nhttp.max_body = 10\nhttp.request_rate = '2/1m'"));
    node.expect(&[
        ("GET /api", "403"),
        ("PUT /|Content-Length: 1024", "www.test"),
        ("PUT /|Content-Length: 1025", "413"),
        ("PUT /upload|Content-Length: 1000000", "www.test"),
    ]);
    node.client = INSIDE.parse().unwrap();
    assert_eq!(node.forward("PUT /api", |forward| forward.max_body), Some(10));
    node.expect(&[("PUT /api|Content-Length: 11", "413"), ("GET /api", "429")]);
}

#[test]
fn the_health_url_follows_the_usable_servers() {
    let node = Node::new(&site(
        "rule = [{ path = '/one', service = 'api', health = true }, { path = '/two', service = 'api', health = 2 }]",
    ));
    let servers = &node.plan.services[0].servers;
    node.expect(&[("GET /one", "200"), ("GET /two", "200")]);
    servers[0].state.set_admission(Admission::Closed);
    node.expect(&[("GET /one", "200"), ("GET /two", "503")]);
    servers[1].state.report(Evidence::Failed(ServerFailure::Refused), &Service::new("web"), node.now);
    node.expect(&[("GET /one", "503")]);
}

#[test]
fn a_condition_follows_the_usable_servers_of_the_own_or_another_service() {
    let keys = "policy = [{ method = 'POST', usable_below = { api = 2 }, deny = true }]\n\
         rule = [{ usable_below = { api = 1 }, respond = 500 }, { usable_below = 1, service = 'api' }]";
    let mut node = Node::new(&site(keys));
    let close = |node: &Node, service: &str, server: usize| {
        node.plan.service(service).unwrap().servers[server].state.set_admission(Admission::Closed);
    };
    node.expect(&[("GET /", "www.test"), ("POST /", "www.test")]);
    close(&node, "www.test", 0);
    node.expect(&[("GET /", "api"), ("POST /", "api")]);
    close(&node, "api", 0);
    node.expect(&[("GET /", "api"), ("POST /", "403")]);
    close(&node, "api", 1);
    node.expect(&[("GET /", "500")]);

    // An unchanged site follows a change of the service that it only counts.
    let only_counts = site("policy = [{ usable_below = { api = 1 }, deny = true }]");
    node.apply(&only_counts);
    node.expect(&[("GET /", "403")]);
    node.apply(&only_counts.replace("127.0.0.1:3", "127.0.0.1:4"));
    node.expect(&[("GET /", "www.test")]);
}

#[test]
fn a_server_is_usable_until_a_check_has_found_it_down() {
    let node = Node::new(&site("rule = [{ usable_below = 1, respond = 503 }]"));
    let server = &node.plan.service("www.test").unwrap().servers[0].state;
    server.report(Evidence::Failed(ServerFailure::Refused), &Service::new("www.test"), node.now);
    node.expect(&[("GET /", "www.test")]);
    server.set_admission(Admission::Pending);
    node.expect(&[("GET /", "www.test")]);
    server.set_admission(Admission::LastResort);
    node.expect(&[("GET /", "503")]);
}

#[test]
fn a_condition_on_the_uri_sees_the_query_and_every_reading_of_the_path() {
    let node = Node::new(&site(
        r"rule = [{ uri_regex = '^/admin\?a=1$', respond = 403 }, { uri_regex = ['=feed', '^/\?$'], service = 'api' }]",
    ));
    node.expect(&[
        ("GET /x?view=feed", "api"),
        ("GET /x=feed", "api"),
        ("GET /x?view=%66eed", "www.test"),
        ("GET /admin?a=1", "403"),
        ("GET http://www.test/admin?a=1", "403"),
        ("GET http://www.test?", "api /?"),
        ("GET /admin?a=12", "www.test"),
        ("GET /%61dmin?a=1", "400"),
    ]);
}

#[test]
fn the_hash_covers_the_chosen_part_of_the_request() {
    let hashes = |keys: &str, requests: [&str; 3]| {
        let node = Node::new(&site(keys));
        requests.map(|request| node.forward(request, |forward| forward.hash))
    };
    let [one, same, other] = hashes("algorithm = 'path-hash'", ["GET /a?1", "GET /a?2", "GET /b?1"]);
    assert!(one.is_some() && one == same && one != other);
    let [one, same, other] = hashes("algorithm = 'uri-hash'", ["GET /a?1", "PUT /a?1", "GET /a?2"]);
    assert!(one == same && one != other);
    let keys = "algorithm = 'header-hash'\nhttp.hash_header = 'X-User'";
    let [one, same, none] = hashes(keys, ["GET /a|X-User: anna", "GET /b|x-user: anna", "GET /a"]);
    assert!(one.is_some() && one == same && none.is_none());
}

#[test]
fn files_are_read_again_and_a_bad_version_leaves_the_former_in_use() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
    let keys = "http.pages = { 403 = '@/denied' }\n\
                rule = [{ path = '/open' }, { clients = 'file:@/blocked', respond = 403 }, { path = 'file:@/gone', respond = 410 }]";
    let text = site(&keys.replace('@', directory.path().to_str().unwrap()));
    let node = Node::new(&text);
    node.expect(&[("GET /open", "www.test"), ("GET /", "503")]);
    assert_eq!(
        (node.plan.faults.len(), check_rule_files(&parse(&text), &ClusterConfig::default()).len()),
        (3, 3)
    );
    assert_eq!(check_rule_files(&parse(&text), &parse(&text)), []);

    write("denied", "<p>No.");
    write("blocked", "");
    write("gone", "\u{feff}# removed\r\n\r\n/old  # since May\r\n");
    assert_eq!(node.registry.refresh_files().rule_files.len(), 3);
    node.expect(&[("GET /", "www.test"), ("GET /old/x", "410")]);

    write("blocked", "2001:db8::/32\n198.51.100.0/24\n");
    assert_eq!(node.registry.refresh_files().rule_files.len(), 1);
    assert_eq!(node.response("GET /"), "Content-Type: text/html; charset=utf-8\r\n\r\n<p>No.");

    write("blocked", "10.0.0.0/8\n10.0.0.300\n");
    let found = node.registry.refresh_files();
    assert!(found.faults[0].text.contains("blocked: line 2: \"10.0.0.300\" is not an address"), "{found:?}");
    let again = node.registry.refresh_files();
    assert!(again.faults.is_empty() && again.unusable.contains_key("www.test"), "{again:?}");
    node.expect(&[("GET /", "403")]);
}

#[test]
fn a_request_waits_for_its_password_and_a_rule_can_exempt_a_path() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "anna:$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n").unwrap();
    let keys =
        format!("http.basic_auth = {:?}\nrule = [{{ path = '/open', basic_auth = false }}]", file.path());
    let node = Node::new(&site(&keys));
    let anna = "GET /|Authorization: Basic YW5uYTpzZWNyZXQ=";
    assert!(node.response("GET /").starts_with("WWW-Authenticate: Basic realm=\"www.test\""));
    node.expect(&[("GET /open", "www.test"), (anna, "wait")]);
    let retries =
        std::iter::repeat_with(|| (std::thread::sleep(Duration::from_millis(5)), node.outcome(anna)).1);
    assert_eq!(retries.take(6000).find(|outcome| outcome != "wait").as_deref(), Some("www.test"));
    node.expect(&[(&format!("{anna}|Authorization: Basic cm9vdDo="), "401")]);
}

/// The lines that the edits add to a request.
fn added(forward: &Forward<'_>) -> String {
    let mut head = Vec::new();
    forward.edit(&History::default(), &mut head);
    utf8(&head).to_owned()
}

#[test]
fn captures_keep_their_bytes_and_cannot_leave_their_prefix() {
    let node = Node::new(&site(
        r"rule = [
            { path_regex = '^/v(\d+)/(.*)', rewrite = '/api/{1}/{2}' },
            { path_regex = '^/img(.*)', rewrite = '/images/{1}' },
            { path_regex = '^/find/(.*)', rewrite = '/?q={1}' },
            { path_regex = '^/go/(.*)', redirect = '{1}' },
            { path = '/in', redirect = '/sso?next={uri:encoded}&u={cookie.u:encoded}' },
            { path = '/login', redirect = '/sso?rd={url}&u={cookie.u}&q={query.q}' },
            { path = '/out', redirect = 'https://b.test{path}?next={uri}&host={host}#{path}' },
            { path = '/same', redirect = '/?q={query.q:encoded}' },
            { path_regex = '^/assets/\w+/(.*)', rewrite = '/{1}', files = '/srv' },
            { path = '/static', files = '/srv' },
            { path_is = '/a/robots.txt', files = '/srv' },
        ]",
    ));
    node.expect(&[
        ("GET /v2/@a%2Fb/%C3%A9%20x?y", "www.test /api/2/@a%2Fb/%C3%A9%20x?y"),
        ("GET /same?q=a%20b", "301 /?q=a%20b"),
        ("GET /img../secret", "400"),
        ("GET /img%2e%2e/secret", "400"),
        ("GET /find/a%20b&admin=1?page=2", "www.test /?q=a%20b%26admin%3D1&page=2"),
        ("GET /go/https://evil.test", "301 /https://evil.test"),
        ("GET /in/%20?a=1+2&b|Cookie: u=a&b", "301 /sso?next=%2Fin%2F%2520%3Fa%3D1%2B2%26b&u=a%26b"),
        ("GET /out?a=1+2&b", "301 https://b.test/out?next=%2Fout%3Fa%3D1%2B2%26b&host=www.test#/out"),
        ("GET /go//evil.test", "301 /evil.test"),
        (
            "GET /login?a&q=%26|Cookie: xu=1; u=a b",
            "301 /sso?rd=http%3A%2F%2Fwww.test%2Flogin%3Fa%26q%3D%2526&u=a%20b&q=%26",
        ),
        ("GET /assets/f00/a%20b.js?v", "/srv/a b.js"),
        ("GET /static/x/y", "/srv/x/y"),
        ("GET /static../y", "www.test"),
        ("GET /static/%2e%2e/y", "400"),
        ("GET /a/robots.txt", "/srv/a/robots.txt"),
    ]);
}

#[test]
fn a_condition_on_the_query_sees_every_spelling_and_refuses_ambiguity() {
    let node =
        Node::new(&site("rule = [{ path = '/a', query = { do = 'drop all', dry = false }, respond = 403 }]"));
    node.expect(&[
        ("GET /a?do=drop+all", "403"),
        ("GET /a?x&%64o=dr%6fp%20all&do=drop+all", "403"),
        ("GET /a?do=drop+all&dry", "www.test"),
        ("GET /a?undo=drop+all", "www.test"),
        ("GET /a?do=list&do=drop+all", "400"),
        ("GET /b?do=list&do=drop+all", "www.test"),
    ]);
}

#[test]
fn only_a_trusted_proxy_names_the_client() {
    let keys = "http.trusted_proxies = '10.0.0.0/8'\nrule = [{ redirect = '{scheme}://{client}' }]";
    let mut node = Node::new(&site(keys));
    node.expect(&[("GET /|X-Forwarded-For: 10.0.0.1|X-Forwarded-Proto: https", "301 http://198.51.100.7")]);
    node.client = INSIDE.parse().unwrap();
    node.expect(&[
        ("GET /", "301 http://10.1.2.3"),
        (
            "GET /|X-Forwarded-For: junk, 10.0.0.1, 192.0.2.1:99|X-Forwarded-For: 10.0.0.2",
            "301 http://192.0.2.1",
        ),
        ("GET /|X-Forwarded-For: 10.0.0.1, 10.0.0.2|X-Forwarded-Proto: http, HTTPS", "301 https://10.0.0.1"),
        ("GET /|X-Forwarded-For: [2001:db8::1]|X_Forwarded_For: 192.0.2.9", "301 http://2001:db8::1"),
        ("GET /|X-Forwarded-For: 10.0.0.1, unknown", "400"),
        ("GET /|X-Forwarded-For: ::ffff:0.0.0.0", "400"),
        ("GET /|X-Forwarded-For:", "400"),
    ]);
    node.apply(&site(&format!("{keys}\nhttp.client_header = 'X-Ip'\nhttp.request_rate = '1/1h'")));
    node.expect(&[
        ("GET /|X-Ip: 192.0.2.1|X-Forwarded-For: 192.0.2.9", "301 http://192.0.2.1"),
        ("GET /|X-Ip: 192.0.2.2", "301 http://192.0.2.2"),
        ("GET /|X-Ip: 192.0.2.1", "429"),
        ("GET /|X-Ip: 192.0.2.3|X-Ip: 192.0.2.4", "400"),
    ]);
}

#[test]
fn each_cdn_names_the_client_and_its_scheme_in_its_own_way() {
    let keys = "http.trusted_proxies = '10.0.0.0/8'\nrule = [{ redirect = '{scheme}://{client}' }]";
    let mut node = Node::new(&site(&format!("{keys}\nhttp.client_header = 'CloudFront-Viewer-Address'")));
    node.expect(&[("GET /|CloudFront-Forwarded-Proto: https", "301 http://198.51.100.7")]);
    node.client = INSIDE.parse().unwrap();
    node.expect(&[
        ("GET /|CloudFront-Viewer-Address: 2001:db8:1:2:3:4:5:6:46532", "301 http://2001:db8:1:2:3:4:5:6"),
        ("GET /|CloudFront-Viewer-Address: 2001:db8::1:4653", "301 http://2001:db8::1"),
        ("GET /|CloudFront-Viewer-Address: [2001:db8::1]:4653", "301 http://2001:db8::1"),
        (
            "GET /|CloudFront-Viewer-Address: 192.0.2.1:9|CloudFront-Forwarded-Proto: https",
            "301 https://192.0.2.1",
        ),
        ("GET /|CloudFront-Viewer-Address: 192.0.2.1:9|X-Forwarded-Proto: https", "301 https://192.0.2.1"),
        ("GET /|CloudFront-Viewer-Address: 2001:db8::1:65536", "400"),
    ]);
    node.apply(&site(&format!("{keys}\nhttp.scheme_header = 'X-Forwarded-Ssl'")));
    node.expect(&[
        ("GET /|X-Forwarded-For: 2001:db8::1:4653|X-Forwarded-Ssl: on", "301 https://2001:db8::1:4653"),
        ("GET /|X-Forwarded-For: 2001:db8::1:46532|X-Forwarded-Ssl: off", "301 http://2001:db8::1"),
        ("GET /|X-Forwarded-Proto: https|CloudFront-Forwarded-Proto: https", "301 http://10.1.2.3"),
    ]);
}

#[test]
fn a_client_that_uses_https_with_a_trusted_proxy_is_not_redirected() {
    for (tls, outcome) in [("", "www.test"), ("tls.client_authorities = '/ca'", "301 https://www.test/")] {
        let mut node = Node::new(&format!(
            "[[site]]\nnames = 'www.test'\nservers = ['127.0.0.1:1']\nhttp.trusted_proxies = '10.0.0.0/8'\ntls.certificate = '/none'\n{tls}"
        ));
        node.expect(&[("GET /|X-Forwarded-Proto: https", "301 https://www.test/")]);
        node.client = INSIDE.parse().unwrap();
        node.expect(&[("GET /|X-Forwarded-Proto: https", outcome), ("GET /", "301 https://www.test/")]);
    }
}

#[test]
fn defaults_apply_once_and_a_site_overrides_them_for_its_targets_too() {
    let text = site(
        "http.request_headers = { b = 'site' }\nrule = [{ path = '/a', service = 'api' }, { path = '/b', service = 'inner' }]",
    );
    let node = Node::new(&format!(
        "[defaults.http]\nrequest_headers = {{ A = {{ add = '1' }}, B = 'default' }}\n{text}\
         [[service]]\nname = 'inner'\nservers = ['127.0.0.1:4']\nhttp.balance = 'request'"
    ));
    for request in ["GET /", "GET /b"] {
        assert_eq!(node.forward(request, |forward| added(&forward)), "A: 1\r\nb: site\r\n");
    }
    assert_eq!(node.forward("GET /a", |forward| added(&forward)).matches("A: 1").count(), 1);
}

#[test]
fn the_recipe_for_a_prefix_adds_the_slash_and_corrects_redirects() {
    let recipes = include_str!("../../../../../../docs/start/recipes.md");
    let recipe = recipes.split("```").find(|block| block.contains("path_is = \"/app\"")).unwrap();
    let node = Node::new(&site(&recipe[recipe.find("[[site.rule]]").unwrap()..]));
    node.expect(&[("GET /app?a", "301 /app/?a"), ("GET /app/a.js", "www.test-app /a.js")]);
    for (sent, expected) in
        [("/login", "/app/login"), ("https://www.example.org/", "/app/"), ("//a.test/", "//a.test/")]
    {
        let mut head = format!("Location: {sent}\r\n").into_bytes();
        node.forward("GET /app/", |it| it.response.edits().apply(it.response.values, 302, &mut head));
        assert_eq!(utf8(&head), format!("Location: {expected}\r\n"));
    }
}
