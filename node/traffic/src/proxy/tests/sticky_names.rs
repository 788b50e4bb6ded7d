//! Clients that are remembered by a name of theirs.

use std::io::{Read as _, Write as _};

use cygnet_config::model::{StickyBy, TlsListen};

use super::layers::{blocking, certificate, client};
use super::*;

/// A CONNECT packet of MQTT 3.1.1.
fn packet(device: &str) -> Vec<u8> {
    let length = u8::try_from(device.len()).unwrap();
    [&[0x10, 12 + length], b"\0\x04MQTT\x04\x02\0\x3c\0".as_slice(), &[length], device.as_bytes()].concat()
}

/// A broker that responds to a complete packet with its name.
async fn broker(name: &'static str) -> SocketAddr {
    backend(move |mut stream: TcpStream| async move {
        let mut head = [0; 2];
        if stream.read_exact(&mut head).await.is_err() {
            return;
        }
        let mut rest = vec![0; usize::from(head[1])];
        if stream.read_exact(&mut rest).await.is_ok() && head[0] == 0x10 && rest.starts_with(b"\0\x04MQTT") {
            let _ = stream.write_all(name.as_bytes()).await;
        }
    })
    .await
}

async fn brokers() -> Stand {
    let mut stand = Stand::new(&[broker("s0").await, broker("s1").await, broker("s2").await]);
    stand.service().sticky = Some(Duration::from_secs(600));
    stand.service().sticky_by = StickyBy::MqttClient;
    stand
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_mqtt_client_finds_its_broker_again_from_another_address() {
    let stand = brokers().await;
    stand.apply();
    let ask = async |last: u8, device: &str| {
        let mut stream = stand.connect_from([127, 0, 0, last].into()).await;
        let packet = packet(device);
        let (begin, end) = packet.split_at(13);
        stream.write_all(begin).await.unwrap();
        tokio::task::yield_now().await;
        stream.write_all(end).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    };
    let mut used = std::collections::BTreeSet::new();
    for device in ["dev-1", "dev-2", "dev-3", "dev-4", "dev-5", "dev-6"] {
        let first = ask(1, device).await;
        for last in 2..5 {
            assert_eq!(ask(last, device).await, first, "{device}");
        }
        used.insert(first);
    }
    assert_eq!(used.len(), 3, "devices behind one address share the brokers");
    // Clients without an identifier are sticky by address.
    let nameless = ask(9, "").await;
    for _ in 0..3 {
        assert_eq!(ask(9, "").await, nameless);
    }
    assert_eq!(stand.clients.len(), 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_name_is_found_within_tls_too() {
    let (_folder, path) = certificate();
    let mut stand = brokers().await;
    stand.service().tls = Some(TlsListen::new(path));
    stand.apply();
    let listen = stand.listen;
    let ask = |device: &'static str| {
        blocking(move || {
            let mut stream = client(listen, "web.test");
            stream.write_all(&packet(device)).unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).unwrap();
            answer
        })
    };
    let first = [ask("a").await, ask("b").await, ask("c").await];
    for _ in 0..3 {
        assert_eq!([ask("a").await, ask("b").await, ask("c").await], first);
    }
    assert_eq!(stand.clients.len(), 3);
    // The TLS server name also works as an identifier.
    stand.service().sticky_by = StickyBy::TlsName;
    stand.apply();
    let first = ask("a").await;
    assert_eq!([ask("b").await, ask("c").await], [first.clone(), first]);
}
