//! Runs each guard over each way to a service, in both families and all versions of HTTP.
//!
//! A client first gets through without the guard, so that no case passes for another reason. The kernel's way needs
//! namespaces, and is the scenario `forward::guards`.

use cygnet_http3_client as http3;
use cygnet_netlink::tls::ssl::resume;
use openssl::ssl::{SslConnector, SslFiletype, SslMethod, SslStream, SslVerifyMode};

use super::super::layers::Uninterrupted;
use super::super::{LOOPBACK, own_address};
use super::*;
use crate::http2::{ClientSession, Wakeups};
use crate::tls::tests::pki::{Pair, Pki};

/// The settings of each guard, and whether `[defaults]` can have it. `@` is the folder of the files.
const GUARDS: [(&str, bool); 25] = [
    ("clients = 'office'", true),
    ("client_rate = '1/1h'", true),
    ("http.request_rate = '1/1h'", false),
    ("http.basic_auth = '@/users'", false),
    ("http.basic_auth = '@/missing'", false),
    ("http.auth = { service = 'sso', path = '/deny' }", false),
    ("http.auth = { service = 'sso', path = '/fail' }", false),
    ("http.auth = { service = 'dead', path = '/' }", false),
    ("rule = [{ path = '/', auth = { service = 'sso', path = '/deny' } }]", false),
    ("clients = 'office'\nhttp.trusted_proxies = '192.0.2.0/24'", false),
    ("http.max_body = '1B'", false),
    ("http.forwarded = 'replace'", false),
    ("rule = [{ unless_clients = ['10.0.0.0/8'], respond = 403 }]", false),
    ("rule = [{ clients = ['127.0.0.0/8', '::1'], respond = 403 }]", false),
    ("rule = [{ path = '/', request_rate = '1/1h' }]", false),
    ("rule = [{ path = '/', basic_auth = '@/users' }]", false),
    ("rule = [{ path = '/', max_body = '1B' }]", false),
    ("policy = [{ allow_clients = 'office' }]", false),
    ("policy = [{ peer = ['127.0.0.0/8', '::1'], deny = true }]", false),
    ("policy = [{ request_rate = '1/1h', max_delay = '1s' }]", false),
    ("policy = [{ path = '/', basic_auth = '@/users' }]", false),
    ("policy = [{ auth = { service = 'sso', path = '/deny' } }]", false),
    ("policy = [{ max_body = '1B' }]", false),
    ("tls.client_authorities = '@/strangers.pem'\ntls.client_required = true", false),
    (REVOCATION, false),
];
/// This guard is always configured, and closes when its file changes.
const REVOCATION: &str = "tls.client_authorities = '@/root.pem'\ntls.client_revocations = '@/revoked.crl'";

/// The tables of each way. `GUARDED` stands for the rest of the service, and `HANDSHAKE` for a guard in `tls`.
const WAYS: [&str; 6] = [
    "[[service]]\nlisten = [LISTEN]\nGUARDED",
    "[[site]]\nnames = ['a.test']\nlisten = [LISTEN]\nGUARDED",
    "[[site]]\nnames = ['b.test']\nlisten = [LISTEN]\ntls.certificate = '@/own.pem'\nrule = [{ respond = 200 }]\n\
     [[site]]\nnames = ['a.test']\nlisten = [LISTEN]\nGUARDED",
    "[[service]]\nname = 'front'\nlisten = [LISTEN]\nroute = [{ names = ['a.test'], service = 'web' }]\n[[service]]\nGUARDED",
    "[[service]]\nname = 'other'\ndummy = true\n\
     [[service]]\nlisten = [LISTEN]\nroute = [{ names = ['b.test'], service = 'other' }]\nGUARDED",
    "[[service]]\nname = 'front'\nlisten = [LISTEN]\nhttp.balance = 'request'\ntls.certificate = '@/own.pem'\nHANDSHAKE\n\
     http.forwarded = 'keep'\nrule = [{ path = '/', service = 'web' }]\n[[service]]\nGUARDED",
];

/// The keys of each table that need no row: they neither refuse a client nor lead one to a service, or they only refine a key that has a row.
const OTHER_KEYS: [(&str, &str); 7] = [
    (
        "service",
        "transport forward data_ports algorithm sticky sticky_by stubborn accept_proxy connect_timeout connect_retry blacklist max_fails \
         fail_timeout fail_statuses max queue queue_timeout total_rate rate_counter overflow slow_start idle_timeout fast_close keepalive transparent \
         direct_return source idlers min_usable when_none primaries log log_format servers emergency abuse check dsr server",
    ),
    (
        "service.http",
        "hsts lenient redirect head_timeout cookie cookie_prefix cookie_same_site cookie_domain cookie_secure cookie_scope scheme_header \
         retry retry_statuses response_timeout body_timeout keep_alive max_streams http3 pool_timeout \
         request_headers response_headers protect refuse_trace merge_slashes rate_status pages downloads client_header buffer buffer_responses compress hash_header log_request_headers log_response_headers test",
    ),
    (
        "service.tls",
        "key chain ocsp client_authorities_directory oldest newest ciphers ciphersuites groups prefer_own_order alpn",
    ),
    (
        "service.rule",
        "host path_is path_ends path_regex uri_regex usable_below method header query unless ignore_case rewrite redirect status text file health \
         first_match precompressed servers on_demand files try_files media_types link_targets dot_files listing fallback scripts fastcgi buffer buffer_responses compress request_headers response_headers",
    ),
    (
        "service.policy",
        "unless ignore_case total_rate rate_counter request_headers response_headers response_status response_type response_file",
    ),
    ("service.route", "alpn"),
    ("site", "redirect_listen all_addresses"),
];

const HTTP_1: &[u8] = b"\x08http/1.1";
const HTTP_2: &[u8] = b"\x02h2";
const HTTP_3: &[u8] = b"\x02h3";

struct Bench {
    stand: Stand,
    pki: Pki,
    anna: Pair,
    connector: SslConnector,
    origin: SocketAddr,
}

impl Bench {
    fn new(listen: SocketAddr) -> Self {
        let pki = Pki::new();
        let anna = pki.leaf("anna");
        pki.store_together("own.pem", &pki.leaf("a.test"));
        pki.write("users", b"");
        pki.write("strangers.pem", &std::fs::read(Pki::new().path("root.pem")).unwrap());
        let file = pki.store_together("anna.pem", &anna);
        let mut connector = SslConnector::builder(SslMethod::tls_client()).unwrap();
        connector.set_verify(SslVerifyMode::NONE);
        connector.set_certificate_chain_file(&file).unwrap();
        connector.set_private_key_file(&file, SslFiletype::PEM).unwrap();
        let stand = Stand { listen, ..Stand::with_workers(1, &[], None) };
        Self { stand, pki, anna, connector: connector.build(), origin: origin() }
    }

    fn apply(&mut self, way: &str, guard: &str) {
        let defaults = [("http.balance", "request"), ("http.forwarded", "keep")]
            .into_iter()
            .filter(|(key, _)| !guard.contains(key));
        let defaults: Vec<String> = defaults.map(|(key, value)| format!("{key} = '{value}'\n")).collect();
        let guarded = format!(
            "name = 'web'\nservers = ['{}']\ntls.certificate = '@/own.pem'\n{}{guard}",
            self.origin,
            defaults.concat()
        );
        let mut deciders = String::new();
        for (name, server) in [("'sso'", self.origin), ("'dead'", SocketAddr::from(([127, 0, 0, 1], 1)))] {
            if guard.contains(name) {
                deciders += &format!(
                    "[[service]]\nname = {name}\nservers = ['{server}']\nconnect_retry = '0s'\nhttp.balance = 'request'\n"
                );
            }
        }
        let text =
            format!("{deciders}[[acl]]\nname = 'office'\nentries = ['permit 10.0.0.0/8', 'deny all']\n{way}")
                .replace("GUARDED", &guarded)
                .replace("HANDSHAKE", if guard.starts_with("tls.") { guard } else { "" })
                .replace("LISTEN", &format!("'{}'", self.stand.listen))
                .replace("@/", self.pki.path("").to_str().unwrap());
        let text = text + "\n[defaults.http]\nhttp3 = true";
        self.stand.config = cygnet_config::parse_cluster(&text, "c").unwrap();
        drop(self.stand.registry.refresh_files());
        self.stand.apply();
    }

    /// Connects as `a.test`, and offers the session of an `earlier` connection.
    fn connect(&self, version: &[u8], earlier: Option<&Visitor>) -> Option<Visitor> {
        if version == HTTP_3 {
            let from = if self.stand.listen.is_ipv4() { LOOPBACK } else { self.stand.listen.ip() };
            let connector = match earlier {
                Some(Visitor::Quic(_, connector)) => connector.clone(),
                _ => http3::Connector::with_identity(&std::fs::read(self.pki.path("anna.pem")).unwrap())
                    .unwrap(),
            };
            let connection = connector.start(from, self.stand.listen, "a.test").unwrap();
            return Some(Visitor::Quic(Box::new(connection.establish(LIMIT).ok()?), connector));
        }
        let socket = Peer::new(TcpStream::connect(self.stand.listen).ok()?).0.into_inner();
        let mut ssl = self.connector.configure().unwrap();
        ssl.set_alpn_protos(version).unwrap();
        if let Some(Visitor::Tcp(earlier)) = earlier {
            resume(&mut ssl, earlier.stream.ssl().session().unwrap()).unwrap();
        }
        let http2 = (version == HTTP_2).then(|| ClientSession::new(&Wakeups::default()).unwrap());
        let stream = ssl.connect("a.test", Uninterrupted(socket)).ok()?;
        Some(Visitor::Tcp(Box::new(TcpVisitor { stream, http2 })))
    }

    fn status(&self, version: &[u8], host: &str) -> Option<u16> {
        self.connect(version, None)?.status(host)
    }

    fn run(&mut self, way: &str, guard: &str, version: &[u8]) {
        let case = format!("{}, {version:?}\n{way}\n{guard}", self.stand.listen);
        self.pki.revoke(&[]);
        self.apply(way, if guard == REVOCATION { guard } else { "" });
        let [mut reused, earlier] = [(); 2].map(|()| {
            let mut visitor = self.connect(version, None).unwrap();
            assert_eq!(visitor.status("a.test"), Some(200), "{case}");
            visitor
        });
        // The client's library forgets sessions if it is dropped, so this connection stays.
        let control = self.connect(version, Some(&reused)).unwrap();
        assert!(cfg!(feature = "fast-tls") || control.is_resumed(), "{case}");

        self.pki.revoke(&[&self.anna]);
        self.apply(way, guard);
        if guard.contains("_rate") {
            self.status(version, "a.test");
        }
        assert_ne!(self.status(version, "a.test"), Some(200), "new: {case}");
        assert_ne!(
            self.connect(version, Some(&earlier)).and_then(|mut it| it.status("a.test")),
            Some(200),
            "resumed: {case}"
        );
        if guard.starts_with("tls.") {
            // This response closes the connection.
            reused.status("a.test");
        }
        assert_ne!(reused.status("a.test"), Some(200), "reused: {case}");
    }
}

/// A server that responds with 200 if it gets the address that the client has forged, and otherwise with 204. As an
/// authentication service, it refuses or fails.
fn origin() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let serve = |mut peer: Peer| {
        if uninterrupted(|| peer.0.fill_buf().map(<[u8]>::len)).is_ok_and(|count| count > 0) {
            let status = match peer.message().head {
                head if head.starts_with("GET /deny") => 403,
                head if head.starts_with("GET /fail") => 500,
                head if head.contains("10.0.0.1") => 200,
                _ => 204,
            };
            let response = format!("HTTP/1.1 {status} OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
            // The next guard may have ended the request already.
            let _ = peer.0.get_mut().write_all(response.as_bytes());
        }
    };
    std::thread::spawn(move || listener.incoming().flatten().map(Peer::new).for_each(serve));
    address
}

enum Visitor {
    Tcp(Box<TcpVisitor>),
    /// The connector has the session.
    Quic(Box<http3::Connection>, http3::Connector),
}

impl Visitor {
    /// The status of a request; `None` if the connection ends instead.
    fn status(&mut self, host: &str) -> Option<u16> {
        match self {
            Self::Tcp(visitor) => visitor.status(host),
            Self::Quic(connection, _) => {
                let headers = vec![("x-forwarded-for", "10.0.0.1")];
                let result = connection
                    .exchange(&http3::Request { headers, ..http3::Request::post(host, "/", b"data") }, LIMIT);
                assert!(!matches!(result, Err(http3::Error::Timeout)));
                Some(result.ok()?.status())
            }
        }
    }

    fn is_resumed(&self) -> bool {
        match self {
            Self::Tcp(visitor) => visitor.stream.ssl().session_reused(),
            Self::Quic(connection, _) => connection.is_resumed(),
        }
    }
}

struct TcpVisitor {
    stream: SslStream<Uninterrupted>,
    http2: Option<ClientSession>,
}

impl TcpVisitor {
    fn status(&mut self, host: &str) -> Option<u16> {
        let request = format!(
            "POST / HTTP/1.1\r\nHost: {host}\r\nX-Forwarded-For: 10.0.0.1\r\nContent-Length: 4\r\n\r\n"
        );
        let (mut head, mut buffer) = (Vec::new(), [0; 4096]);
        if let Some(session) = &mut self.http2 {
            let mut stream = session.send_request(request.as_bytes(), true, false, 0).ok()?;
            stream.send_data("data", true);
            loop {
                let mut output = Vec::new();
                session.advance(&mut output, true);
                let written = self.stream.write_all(&output);
                if stream.read_head(&mut head).ok()? {
                    break;
                }
                let count =
                    written.and_then(|()| self.stream.read(&mut buffer)).ok().filter(|count| *count > 0)?;
                session.receive(&buffer[..count]);
            }
        } else {
            self.stream.write_all((request + "data").as_bytes()).ok()?;
            while !head.ends_with(b"\r\n\r\n") {
                self.stream.read_exact(&mut buffer[..1]).ok()?;
                head.push(buffer[0]);
            }
        }
        str::from_utf8(&head[9..12]).ok()?.parse().ok()
    }
}

fn run_all(listen: SocketAddr) {
    let mut bench = Bench::new(listen);
    for version in [HTTP_1, HTTP_2, HTTP_3] {
        // A port with routes has no HTTP/3.
        for way in WAYS.into_iter().filter(|way| version != HTTP_3 || !way.contains("route =")) {
            for (guard, is_inheritable) in GUARDS {
                // The parser refuses rules and policies in the target of a rule.
                if (guard.starts_with("rule") || guard.starts_with("policy")) && way == WAYS[5] {
                    continue;
                }
                bench.run(way, guard, version);
                if is_inheritable {
                    bench.run(way, &format!("[defaults.service]\n{guard}"), version);
                }
            }
        }
    }
}

#[test]
fn each_key_has_a_row_or_is_known_to_need_none() {
    let rows = GUARDS.iter().map(|(guard, _)| guard).chain(&WAYS);
    let words: Vec<&str> = rows.flat_map(|row| row.split([' ', '.', '\n'])).collect();
    for (table, others) in OTHER_KEYS {
        let reference = cygnet_config::key_reference(table).unwrap();
        let paths =
            reference.lines().filter_map(|line| line.strip_prefix("## `").or(line.strip_prefix("- [`")));
        let keys: Vec<&str> = paths.filter_map(|path| path.split('`').next()?.rsplit('.').next()).collect();
        assert!(!keys.is_empty(), "{table}");
        for key in keys {
            assert!(
                words.contains(&key) || others.split(' ').any(|other| other == key),
                "add {table}.{key} to GUARDS, WAYS or OTHER_KEYS"
            );
        }
    }
}

#[test]
fn each_guard_holds_on_each_way_over_ipv4() {
    run_all(own_address());
}

#[test]
fn each_guard_holds_on_each_way_over_ipv6() {
    let free = TcpListener::bind("[::1]:0").unwrap().local_addr().unwrap();
    run_all(free);
}

#[test]
fn a_host_that_the_handshake_did_not_cover_gets_421() {
    let mut bench = Bench::new(own_address());
    bench.pki.store_together("names/b.test.crt", &bench.pki.leaf("b.test"));
    std::fs::copy(bench.pki.path("strangers.pem"), bench.pki.path("names/b.test.ca")).unwrap();
    let names = "tls.names = '@/names'\ntls.client_authorities = '@/root.pem'";
    let passed_through = WAYS[3].replace("route =", "servers = ['127.0.0.1:1']\nroute =");
    for (way, settings, unknown) in [(WAYS[0], names, 200), (WAYS[4], "", 200), (&passed_through, "", 421)] {
        for (balance, version) in [("request", HTTP_1), ("request", HTTP_2), ("connection", HTTP_1)] {
            bench.apply(way, &format!("http.balance = '{balance}'\n{settings}"));
            let statuses =
                ["A.test", "b.test", "B.test.:443", "c.test"].map(|host| bench.status(version, host));
            assert_eq!(statuses, [200, 421, 421, unknown].map(Some), "{balance}: {way}");
        }
    }
    bench.apply(WAYS[0], names);
    assert_eq!(["A.test", "b.test"].map(|host| bench.status(HTTP_3, host)), [Some(200), Some(421)]);
}

#[test]
fn a_redirect_applies_its_access_list() {
    let mut bench = Bench::new(own_address());
    for (guard, is_redirected) in [("", true), (GUARDS[0].0, false)] {
        bench.apply(
            &format!("[[service]]\nname = 'web'\nlisten = [LISTEN]\nhttp.redirect = 'https'\n{guard}"),
            "",
        );
        let response = TcpStream::connect(bench.stand.listen).and_then(|mut socket| {
            socket.write_all(GET.as_bytes())?;
            socket.read_exact(&mut [0; 12])
        });
        assert_eq!(response.is_ok(), is_redirected);
    }
}

#[test]
fn a_failed_handshake_counts_for_the_site_that_it_names() {
    let mut bench = Bench::new(own_address());
    bench.pki.revoke(&[&bench.anna]);
    bench.apply(WAYS[2], REVOCATION);
    assert_eq!(bench.status(HTTP_1, "a.test"), None);
    let failures = || bench.stand.workers.timings().into_iter().map(|it| it.tls_failures).collect::<Vec<_>>();
    wait_for("the count", || failures() == [vec![], vec![("certificate-revoked", 1)]]);
}
