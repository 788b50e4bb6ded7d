//! Listing open connections and flows, and ending those that are meant.

use cygnet_config::model::Transport;
use tokio::net::UdpSocket;

use super::*;
use crate::proxy::ConnectionFilter;

#[tokio::test]
async fn connections_are_listed_and_closed_by_client_service_and_server() {
    let server = backend(|mut stream| async move { drop(stream.read_to_end(&mut Vec::new()).await) });
    let stand = Stand::running(&[server.await]);
    let mut stays = stand.connect().await;
    let mut goes = stand.connect_from(IpAddr::from([127, 0, 0, 9])).await;
    for client in [&mut stays, &mut goes] {
        client.write_all(b"?").await.unwrap();
    }
    let list = |which: &ConnectionFilter| stand.workers.list(which, 9);
    let all = ConnectionFilter::default();
    until("both", || list(&all).iter().filter(|one| one.from_client == 1).count() == 2).await;
    for (service, server, count) in [("web", "s0", 2), ("web", "s1", 0), ("other", "s0", 0)] {
        let which =
            ConnectionFilter { service: Some(service.into()), server: Some(server.into()), ..all.clone() };
        assert_eq!(list(&which).len(), count, "{which:?}");
    }
    let found = list(&ConnectionFilter { client: Some("127.0.0.8/30".parse().unwrap()), ..all.clone() });
    assert_eq!((found.len(), found[0].client), (1, goes.local_addr().unwrap()));
    assert_eq!(stand.workers.close_matching(&ConnectionFilter { id: found[0].id, ..all.clone() }), 1);
    assert!(goes.read_u8().await.is_err());
    until("the end", || list(&all).len() == 1).await;
    assert_eq!(list(&all)[0].client, stays.local_addr().unwrap());
}

#[tokio::test]
async fn a_connection_from_before_a_rename_is_found_by_the_new_names() {
    let server = backend(|mut stream| async move { drop(stream.read_to_end(&mut Vec::new()).await) });
    let mut stand = Stand::running(&[server.await]);
    let mut client = stand.connect().await;
    client.write_all(b"?").await.unwrap();
    let all = ConnectionFilter::default();
    until("the session", || stand.workers.list(&all, 9).iter().any(|one| one.from_client == 1)).await;
    stand.service().name = "shop".into();
    stand.service().servers[0].name = "first".into();
    stand.apply();
    assert_eq!(stand.workers.list(&ConnectionFilter { service: Some("web".into()), ..all.clone() }, 9), []);
    let renamed = ConnectionFilter { service: Some("shop".into()), server: Some("first".into()), ..all };
    assert_eq!(&*stand.workers.list(&renamed, 9)[0].service, "shop");
    assert_eq!(stand.workers.close_matching(&renamed), 1);
    assert!(client.read_u8().await.is_err());
}

#[tokio::test]
async fn flows_of_datagrams_are_listed_and_ended_as_well() {
    let server = UdpSocket::bind((LOOPBACK, 0)).await.unwrap();
    let mut stand = Stand::new(&[server.local_addr().unwrap()]);
    stand.service().transport = Transport::Udp;
    stand.apply();
    let client = UdpSocket::bind((LOOPBACK, 0)).await.unwrap();
    client.send_to(b"what?", stand.listen).await.unwrap();
    server.recv_from(&mut [0; 64]).await.unwrap();
    let all = ConnectionFilter::default();
    let found = stand.workers.list(&all, 9);
    assert_eq!((found.len(), found[0].id, found[0].from_client), (1, None, 5));
    assert_eq!(
        stand.workers.close_matching(&ConnectionFilter { server: Some("s1".into()), ..all.clone() }),
        0
    );
    assert_eq!(
        stand.workers.close_matching(&ConnectionFilter { server: Some("s0".into()), ..all.clone() }),
        1
    );
    assert_eq!(stand.workers.list(&all, 9), []);
}
