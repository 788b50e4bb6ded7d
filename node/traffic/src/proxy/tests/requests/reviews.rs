//! A change ends what it would now refuse, and nothing else.

use std::net::UdpSocket;

use cygnet_http3_client as http3;
use cygnet_netlink::tls::ssl::resume;
use openssl::ssl::{SslAcceptor, SslConnector, SslFiletype, SslMethod, SslStream, SslVerifyMode};

use super::super::LOOPBACK;
use super::super::layers::Uninterrupted;
use super::fail2ban::basic;
use super::*;
use crate::http::rules::Scratch;
use crate::plan::{Admitted, Review};
use crate::tls::tests::pki::{Pair, Pki};

/// The last byte of the address of the client that loses its access, and of the one that keeps it.
const CLIENTS: [u8; 2] = [2, 3];
const LIST: &str = "[[acl]]\nname = 'list'\nentries = ['deny 127.0.0.2', 'permit all']\n";
const SERVICE: &str = "[[service]]\nname = 'web'\nlisten = [LISTEN]\nservers = [SERVER]\n";
const SITE: &str = "[[site]]\nnames = ['a.test']\nlisten = [LISTEN]\nservers = [SERVER]\n";
const VERIFIES: &str = "tls = { certificate = '@/own.pem', client_authorities = '@/root.pem', client_revocations = '@/revoked.crl', client_required = true }\n";
const REQUEST: &str = "GET /live HTTP/1.1\r\nHost: a.test\r\n";
const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\n";
const SWITCHING: &str =
    "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n";
const STREAMING: &str = "HTTP/1.1 200 OK\r\nContent-Length: 9999\r\n\r\n";

struct Bench {
    stand: Stand,
    origin: Origin,
    pki: Pki,
}

/// The ways in which a client stays connected to a server.
#[derive(Clone, Copy)]
enum Use {
    Relay,
    Download,
    Tunnel,
}

impl Bench {
    fn new(text: &str) -> Self {
        let pki = Pki::new();
        pki.store_together("own.pem", &pki.leaf("a.test"));
        pki.revoke(&[]);
        let mut bench = Self { stand: Stand::with_workers(1, &[], None), origin: Origin::new(), pki };
        bench.apply(text);
        bench
    }

    fn apply(&mut self, text: &str) {
        let text = text
            .replace("LISTEN", &format!("'{}'", self.stand.listen))
            .replace("SERVER", &format!("'{}'", self.origin.address()))
            .replace("@/", self.pki.path("").to_str().unwrap());
        self.stand.config = cygnet_config::parse_cluster(&text, "c").unwrap();
        self.stand.apply();
    }

    fn reload_files(&self) {
        assert_eq!(self.stand.registry.refresh_files().faults, []);
    }

    fn connect(&self, host: u8) -> Peer {
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, host], 0)).into()).unwrap();
        socket.connect(&self.stand.listen.into()).unwrap();
        Peer::new(socket.into())
    }

    fn connector(&self, identity: &Pair) -> SslConnector {
        let file = self.pki.store_together("client.pem", identity);
        let mut connector = SslConnector::builder(SslMethod::tls_client()).unwrap();
        connector.set_verify(SslVerifyMode::NONE);
        connector.set_certificate_chain_file(&file).unwrap();
        connector.set_private_key_file(&file, SslFiletype::PEM).unwrap();
        connector.build()
    }

    fn connect_tls(&self, connector: &SslConnector, earlier: Option<&Secure>) -> Secure {
        let mut ssl = connector.configure().unwrap();
        if let Some(earlier) = earlier {
            resume(&mut ssl, earlier.0.get_ref().ssl().session().unwrap()).unwrap();
        }
        let socket = Uninterrupted(self.connect(2).0.into_inner());
        Peer(BufReader::new(ssl.connect("a.test", socket).unwrap()))
    }

    /// Has the client reach a server, whose further bytes it will get.
    fn open<S: Read + Write>(&self, mut client: Peer<S>, usage: Use, headers: &str) -> Session<S> {
        let (upgrade, response) =
            if let Use::Tunnel = usage { (UPGRADE, SWITCHING) } else { ("", STREAMING) };
        client.send(&format!("{REQUEST}{upgrade}{headers}\r\n"));
        let mut server = self.origin.accept();
        server.serve(response);
        client.head();
        Session { client, server }
    }

    fn await_event(&self) {
        wait_for("the event", || self.stand.events_with("was disconnected") > 0);
    }
}

type Secure = Peer<SslStream<Uninterrupted>>;

struct Session<S> {
    client: Peer<S>,
    server: Peer,
}

impl<S: Read + Write> Session<S> {
    #[track_caller]
    fn expect_end(&mut self) {
        self.server.expect_end();
        self.client.expect_end();
    }

    #[track_caller]
    fn expect_open(&mut self) {
        self.server.send("open\r\n");
        assert_eq!(self.client.line(), "open\r\n");
    }
}

/// Of two sessions, the change from `before` to `after` has to end only the first.
fn check_change(before: &str, after: &str, usage: Use, headers: [&str; 2]) {
    let mut bench = Bench::new(before);
    let [mut refused, mut other] = [0, 1].map(|n| bench.open(bench.connect(CLIENTS[n]), usage, headers[n]));
    bench.apply(after);
    refused.expect_end();
    bench.await_event();
    other.expect_open();
}

#[test]
fn an_access_list_ends_the_relays_of_a_service_or_a_server() {
    let of_server =
        SERVICE.replace("servers = [SERVER]", "server = [{ name = 'a', address = SERVER, acl = 'list' }]");
    let before = of_server.replace(", acl = 'list'", "");
    for after in [format!("{before}clients = 'list'"), of_server] {
        check_change(&before, &format!("{LIST}{after}"), Use::Relay, ["", ""]);
    }
}

#[test]
fn each_restriction_of_a_site_ends_its_downloads_and_tunnels() {
    let before = format!("{SITE}tls = false\n");
    for guard in [
        format!("clients = 'list'\n{LIST}"),
        "policy = [{ path = '/live', allow_clients = ['127.0.0.3'] }]".to_owned(),
        "rule = [{ clients = ['127.0.0.2'], respond = 403 }]".to_owned(),
    ] {
        for usage in [Use::Download, Use::Tunnel] {
            check_change(&before, &format!("{before}{guard}"), usage, ["", ""]);
        }
    }
}

#[test]
fn a_restriction_ends_the_download_of_its_file_under_any_name() {
    const LENGTH: u64 = 1 << 30;
    let root = tempfile::tempdir().unwrap();
    std::fs::create_dir(root.path().join("d")).unwrap();
    std::fs::File::create(root.path().join("d/index.html")).unwrap().set_len(LENGTH).unwrap();
    std::os::unix::fs::symlink("d/index.html", root.path().join("latest")).unwrap();
    let files = format!("files = '{}'", root.path().display());
    let before = format!("{SITE}tls = false\nrule = [{{ path = '/mirror', {files} }}, {{ {files} }}]\n");
    for path in ["/d/", "/latest", "/mirror/d/index.html"] {
        let mut bench = Bench::new(&before);
        let mut client = bench.connect(2);
        client.send(&format!("{}\r\n", REQUEST.replace("/live", path)));
        assert_eq!(client.line(), "HTTP/1.1 200 OK\r\n");
        bench.apply(&format!("{before}policy = [{{ path_is = '/d/index.html', deny = true }}]"));
        bench.await_event();
        let received = io::copy(&mut client.0, &mut io::sink()).unwrap_or(0);
        assert!(received < LENGTH, "{path}");
    }
}

#[test]
fn a_restriction_ends_the_response_of_its_script_under_any_name() {
    let root = tempfile::tempdir().unwrap();
    std::fs::write(root.path().join("index.php"), "").unwrap();
    let rule = format!("files = '{}', scripts = ['/*.php'], fallback = '/index.php'", root.path().display());
    let before = format!("{SITE}tls = false\nrule = [{{ {rule} }}]\n");
    for (path, denied) in
        [("/index.php/route", "/route"), ("/index.php/x", "/index.php"), ("/x", "/index.php")]
    {
        let mut bench = Bench::new(&before);
        let mut client = bench.connect(2);
        client.send(&format!("{}\r\n", REQUEST.replace("/live", path)));
        let _script = bench.origin.accept();
        bench.apply(&format!("{before}policy = [{{ path_is = '{denied}', deny = true }}]"));
        assert_eq!(client.message().status(), 403, "{path}");
    }
}

#[test]
fn behind_a_trusted_proxy_the_list_judges_the_client_and_not_the_proxy() {
    let before = format!("{SITE}tls = false\nhttp.trusted_proxies = '127.0.0.0/8'\n");
    let after =
        format!("{before}clients = 'one'\n[[acl]]\nname = 'one'\nentries = ['permit 192.0.2.8', 'deny all']");
    let headers = ["X-Forwarded-For: 192.0.2.7\r\n", "X-Forwarded-For: 192.0.2.8\r\n"];
    check_change(&before, &after, Use::Tunnel, headers);
}

#[test]
fn a_list_ends_the_connections_of_a_proxy_that_it_no_longer_trusts() {
    let after = format!("{SERVICE}accept_proxy = 'list'\n{LIST}");
    let mut bench = Bench::new(&after.replace("127.0.0.2'", "127.0.0.9'"));
    let [mut refused, mut other] = CLIENTS.map(|host| {
        let mut proxy = bench.connect(host);
        proxy.send("PROXY TCP4 192.0.2.7 192.0.2.1 4711 80\r\n");
        bench.open(proxy, Use::Relay, "")
    });
    bench.apply(&after);
    refused.expect_end();
    other.expect_open();
}

#[test]
fn the_list_of_a_port_ends_a_connection_that_has_taken_one_of_its_routes() {
    let text = "[[service]]\nname = 'web'\nservers = [SERVER]\ntls.certificate = '@/own.pem'\n\
                [[service]]\nname = 'front'\nlisten = [LISTEN]\nroute = [{ names = ['a.test'], service = 'web' }]\n";
    let mut bench = Bench::new(text);
    let client = bench.connect_tls(&bench.connector(&bench.pki.leaf("anna")), None);
    let mut session = bench.open(client, Use::Relay, "");
    bench.apply(&format!("{text}clients = 'list'\n{LIST}"));
    session.expect_end();
}

#[test]
fn a_user_who_leaves_the_password_file_loses_her_tunnel() {
    let line = |user: &str| format!("{user}:{}\n", passwords::HASH);
    let mut bench = Bench::new(SERVICE);
    bench.pki.write("users", (line("anna") + &line("bert")).as_bytes());
    bench.stand = Stand::with_workers(1, &[], None);
    bench.apply(&format!("{SITE}tls = false\nhttp.basic_auth = '@/users'"));
    let [mut anna, mut bert] = ["anna", "bert"]
        .map(|user| bench.open(bench.connect(2), Use::Tunnel, &format!("{}\r\n", basic(user, "secret"))));
    bench.pki.write("users", line("bert").as_bytes());
    bench.reload_files();
    anna.expect_end();
    bert.expect_open();
}

#[test]
fn a_list_ends_udp_flows() {
    let server = UdpSocket::bind("127.0.0.1:0").unwrap();
    server.set_read_timeout(Some(LIMIT)).unwrap();
    let text =
        SERVICE.replace("SERVER", &format!("'{}'", server.local_addr().unwrap())) + "transport = 'udp'\n";
    let mut bench = Bench::new(&text);
    let listen = bench.stand.listen;
    let send = |client: &UdpSocket| client.send_to(b"x", listen).unwrap();
    let next_flow = || uninterrupted(|| server.recv_from(&mut [0])).unwrap().1;
    let [(refused, _), (other, flow)] = CLIENTS.map(|host| {
        let client = UdpSocket::bind(SocketAddr::from(([127, 0, 0, host], 0))).unwrap();
        send(&client);
        (client, next_flow())
    });
    bench.apply(&format!("{text}clients = 'list'\n{LIST}"));
    bench.await_event();
    send(&refused);
    send(&other);
    assert_eq!(next_flow(), flow);
}

#[test]
fn a_revocation_ends_only_the_sessions_of_its_certificate_also_resumed_ones() {
    for (text, usage) in [(SERVICE, Use::Relay), (SITE, Use::Download), (SITE, Use::Tunnel)] {
        let bench = Bench::new(&format!("{text}{VERIFIES}"));
        let [anna, bert] = ["anna", "bert"].map(|name| bench.pki.leaf(name));
        let [mut of_anna, mut of_bert] = [&anna, &bert].map(|identity| {
            let connector = bench.connector(identity);
            let first = bench.open(bench.connect_tls(&connector, None), usage, "");
            let resumed = bench.open(bench.connect_tls(&connector, Some(&first.client)), usage, "");
            assert!(cfg!(feature = "fast-tls") || resumed.client.0.get_ref().ssl().session_reused());
            [first, resumed]
        });
        bench.pki.revoke(&[&anna]);
        bench.reload_files();
        of_anna.iter_mut().for_each(Session::expect_end);
        of_bert.iter_mut().for_each(Session::expect_open);
    }
}

#[test]
fn another_ca_or_a_first_one_ends_a_session() {
    let after = format!(
        "{SERVICE}{}",
        VERIFIES.replace("root.pem', client_revocations = '@/revoked.crl", "other.pem")
    );
    for before in [VERIFIES, "tls.certificate = '@/own.pem'"] {
        let mut bench = Bench::new(&format!("{SERVICE}{before}"));
        bench.pki.write("other.pem", &std::fs::read(Pki::new().path("root.pem")).unwrap());
        let client = bench.connect_tls(&bench.connector(&bench.pki.leaf("anna")), None);
        let mut session = bench.open(client, Use::Relay, "");
        bench.apply(&after);
        session.expect_end();
    }
}

#[test]
fn a_revocation_ends_a_connection_of_http3() {
    let bench = Bench::new(&format!("{SITE}{VERIFIES}http.http3 = true"));
    let anna = bench.pki.leaf("anna");
    let identity = std::fs::read(bench.pki.store_together("anna.pem", &anna)).unwrap();
    let connector = http3::Connector::with_identity(&identity).unwrap();
    let mut client =
        connector.start(LOOPBACK, bench.stand.listen, "a.test").unwrap().establish(LIMIT).unwrap();
    let stream = client.send(http3::Request::get("a.test", "/").encode()).unwrap();
    let accepted = client.wait(LIMIT, |_| bench.origin.0.accept().ok().map(Ok));
    let mut server = Peer::new(accepted.unwrap().0);
    server.serve(STREAMING);
    bench.pki.revoke(&[&anna]);
    bench.reload_files();
    server.expect_end();
    let result = client.wait(LIMIT, |client| client.response(stream));
    assert!(result.is_err_and(|error| !matches!(error, http3::Error::Timeout)));
}

#[test]
fn a_revocation_ends_the_busy_and_the_pooled_connections_to_a_server() {
    let server = "server = [{ name = 'a', address = SERVER, \
                  tls = { name = 'app.test', authorities = '@/root.pem', revocations = '@/revoked.crl' } }]";
    for (text, response) in [(SERVICE, STREAMING), (SITE, STREAMING), (SITE, OK)] {
        let keys = if text == SITE { "\ntls = false\nhttp.pool_timeout = '1h'" } else { "" };
        let bench = Bench::new(&text.replace("servers = [SERVER]", &format!("{server}{keys}")));
        let [old, renewed] = [(); 2].map(|()| bench.pki.leaf("app.test"));
        let mut clients = [(); 2].map(|()| bench.connect(2));
        let mut next = clients.iter_mut();
        let mut servers = [&old, &renewed].map(|identity| {
            let file = bench.pki.store_together("app.pem", identity);
            let mut acceptor = SslAcceptor::mozilla_intermediate(SslMethod::tls_server()).unwrap();
            acceptor.set_certificate_chain_file(&file).unwrap();
            acceptor.set_private_key_file(&file, SslFiletype::PEM).unwrap();
            next.next().unwrap().send(&format!("{REQUEST}\r\n"));
            let socket = Uninterrupted(bench.origin.accept().0.into_inner());
            Peer(BufReader::new(acceptor.build().accept(socket).unwrap()))
        });
        for (server, client) in servers.iter_mut().zip(&mut clients) {
            server.serve(response);
            client.head();
        }
        bench.pki.revoke(&[&old]);
        bench.reload_files();
        servers[0].expect_end();
        if response == OK {
            clients[1].send(&format!("{REQUEST}\r\n"));
            servers[1].message();
        } else {
            servers[1].send("open\r\n");
            assert_eq!(clients[1].line(), "open\r\n");
        }
    }
}

#[test]
fn another_process_can_review_the_clients() {
    let mut bench = Bench::new(&format!("{SITE}{VERIFIES}"));
    let [anna, bert] = ["anna", "bert"].map(|name| bench.pki.leaf(name));
    let _sessions =
        [&anna, &bert].map(|it| bench.open(bench.connect_tls(&bench.connector(it), None), Use::Tunnel, ""));
    let mut described = None;
    wait_for("the worker's reply", || {
        described = bench.stand.workers.admitted();
        described.is_some()
    });
    let clients: Vec<(u64, Admitted)> = serde_json::from_value(serde_json::json!(described)).unwrap();
    bench.pki.revoke(&[&anna]);
    bench.stand.registry = crate::plan::Registry::new(1);
    let (plan, now) = (bench.stand.plan(), bench.stand.workers.now());
    let reviews = clients.iter().map(|(_, admitted)| admitted.review(&plan, &mut Scratch::default(), now));
    let refusals: Vec<Review> = reviews.filter(|review| *review != Review::Admitted).collect();
    assert!(matches!(&refusals[..], [Review::Refused(why)] if why.contains("revoked")), "{refusals:?}");
}
