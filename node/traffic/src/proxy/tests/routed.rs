//! The restrictions of a service hold for the connections that it routes on.

use std::io::Read;
use std::net::Ipv4Addr;

use cygnet_config::model::{Acl, AclEntry, AclMatch, ClientRate, Route};
use openssl::ssl::{SslConnector, SslMethod};

use super::layers::blocking;
use super::*;

/// The ClientHello for `a.test`.
fn hello() -> Vec<u8> {
    let (ours, mut theirs) = std::os::unix::net::UnixStream::pair().unwrap();
    ours.set_nonblocking(true).unwrap();
    drop(SslConnector::builder(SslMethod::tls_client()).unwrap().build().connect("a.test", ours));
    let mut bytes = Vec::new();
    theirs.read_to_end(&mut bytes).unwrap();
    bytes
}

/// The name of the server that a client from 127.0.0.`host` reaches; empty if it is refused.
async fn reached(stand: &Stand, host: u8) -> String {
    let mut stream = stand.connect_from(IpAddr::from([127, 0, 0, host])).await;
    stream.write_all(&blocking(hello).await).await.unwrap();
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
    entry.routes = vec![Route { names: vec!["a.test".to_owned()], service: "inner".to_owned() }];
    entry.clients = Some("office".into());
    entry.client_rate = Some(ClientRate { connections: 1, within: Duration::from_secs(3600) });
    stand.apply();
    for (host, server) in [(3, ""), (2, "inner"), (2, "")] {
        assert_eq!(reached(&stand, host).await, server, "{host}");
    }
    assert_eq!(stand.stats().refused, 2);

    stand.service().abuse = Some(Server::new("abuse", greeting("abuse").await));
    stand.apply();
    for host in [3, 2] {
        assert_eq!(reached(&stand, host).await, "abuse", "{host}");
    }
}
