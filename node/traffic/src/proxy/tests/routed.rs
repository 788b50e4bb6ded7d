//! TLS routes: by protocol, and behind the restrictions of the service that has them.

use std::io::Read;
use std::net::Ipv4Addr;

use cygnet_config::model::{Acl, AclEntry, AclMatch, ClientRate, Route};
use openssl::ssl::{SslConnector, SslMethod};

use super::layers::blocking;
use super::*;

/// The ClientHello for `a.test`. `alpn` has the protocols in the wire format.
fn hello(alpn: &[u8]) -> Vec<u8> {
    let (ours, mut theirs) = std::os::unix::net::UnixStream::pair().unwrap();
    ours.set_nonblocking(true).unwrap();
    let mut connector = SslConnector::builder(SslMethod::tls_client()).unwrap();
    connector.set_alpn_protos(alpn).unwrap();
    drop(connector.build().connect("a.test", ours));
    let mut bytes = Vec::new();
    theirs.read_to_end(&mut bytes).unwrap();
    bytes
}

/// The name of the server that a client from 127.0.0.`host` reaches; empty if it is refused.
async fn reached(stand: &Stand, host: u8, alpn: &'static [u8]) -> String {
    let mut stream = stand.connect_from(IpAddr::from([127, 0, 0, host])).await;
    stream.write_all(&blocking(|| hello(alpn)).await).await.unwrap();
    let mut name = [0; 5];
    let count = stream.read_exact(&mut name).await.unwrap_or(0);
    String::from_utf8(name[..count].to_vec()).unwrap()
}

async fn greeting(name: &'static str) -> SocketAddr {
    backend(move |mut stream: TcpStream| async move {
        let _ = stream.write_all(name.as_bytes()).await;
        let _ = stream.read_to_end(&mut Vec::new()).await;
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_the_entry_service_denies_is_not_routed() {
    let mut stand = Stand::new(&[]);
    let mut inner = Service::new("inner");
    inner.servers.push(Server::new("s0", greeting("inner").await));
    stand.config.services.push(inner);
    let who = AclMatch::V4 { address: Ipv4Addr::new(127, 0, 0, 2), mask: Ipv4Addr::BROADCAST };
    stand.config.acls.push(Acl { name: "office".into(), entries: vec![AclEntry { permit: true, who }] });
    let entry = stand.service();
    entry.routes =
        vec![Route { names: vec!["a.test".to_owned()], alpn: Vec::new(), service: "inner".to_owned() }];
    entry.clients = Some("office".into());
    entry.client_rate = Some(ClientRate { connections: 1, within: Duration::from_secs(3600) });
    stand.apply();
    for (host, server) in [(3, ""), (2, "inner"), (2, "")] {
        assert_eq!(reached(&stand, host, b"").await, server, "{host}");
    }
    assert_eq!(stand.stats().refused, 2);

    stand.service().abuse = Some(Box::new(Server::new("abuse", greeting("abuse").await)));
    stand.apply();
    for host in [3, 2] {
        assert_eq!(reached(&stand, host, b"").await, "abuse", "{host}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_is_routed_by_the_protocols_that_it_offers() {
    let mut stand = Stand::new(&[greeting("plain").await]);
    let mut inner = Service::new("inner");
    inner.servers.push(Server::new("s0", greeting("inner").await));
    stand.config.services.push(inner);
    stand.service().routes =
        vec![Route { names: Vec::new(), alpn: vec!["xmpp-client".to_owned()], service: "inner".to_owned() }];
    stand.apply();
    assert_eq!(reached(&stand, 2, b"\x02h2\x0bxmpp-client").await, "inner");
    assert_eq!(reached(&stand, 2, b"\x02h2").await, "plain");
    assert_eq!(reached(&stand, 2, b"").await, "plain");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_route_without_conditions_takes_only_the_clients_that_speak_tls() {
    let mut stand = Stand::new(&[greeting("plain").await]);
    let mut inner = Service::new("inner");
    inner.servers.push(Server::new("s0", greeting("inner").await));
    stand.config.services.push(inner);
    stand.service().routes = vec![Route { service: "inner".to_owned(), ..Route::default() }];
    stand.apply();
    assert_eq!(reached(&stand, 2, b"").await, "inner");

    let mut stream = stand.connect_from(IpAddr::from([127, 0, 0, 2])).await;
    stream.write_all(b"SSH-2.0-a\r\n").await.unwrap();
    let mut name = [0; 5];
    stream.read_exact(&mut name).await.unwrap();
    assert_eq!(&name, b"plain");
}
