//! How Pen's rules change the connect to a server.

use std::net::Ipv4Addr;
use std::sync::atomic::AtomicU32;

use cygnet_config::model::{Algorithm, PenRules, Quirks};

use super::*;

/// An address that no machine has (RFC 5737).
pub(super) const NOWHERE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 77));
pub(super) const PEN: Algorithm =
    Algorithm::Pen(PenRules { round_robin: true, hash: false, weight: false, prio: false });

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_source_is_ignored_only_with_pens_rules() {
    let mut stand = Stand::new(&[named("s0").await]);
    stand.source = NOWHERE;
    stand.apply();
    assert_eq!(stand.ask().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    assert_eq!(
        (stand.server_stats(0).connected, stand.events_with("a source address that the kernel chooses")),
        (0, 0)
    );
    (stand.service().algorithm, stand.service().quirks) = (PEN, Quirks::PEN);
    stand.apply();
    assert_eq!(stand.ask().await.unwrap(), "s0");
    assert_eq!(stand.events_with("a source address that the kernel chooses"), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pens_rules_always_enable_client_keepalive() {
    let mut stand = Stand::new(&[named("s0").await]);
    stand.service().keepalive = false;
    stand.service().keepalive_time = None;
    (stand.service().algorithm, stand.service().quirks) = (PEN, Quirks::PEN);
    stand.apply();
    let client = stand.connect().await;
    until("a probe is due", || stand.is_probed(client.local_addr().unwrap())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_follow_a_slot_of_pen_to_its_new_address() {
    let counting = |count: &Arc<AtomicU32>| {
        let count = Arc::clone(count);
        backend(move |mut stream: TcpStream| {
            count.fetch_add(1, Ordering::Relaxed);
            async move {
                let _ = stream.read_to_end(&mut Vec::new()).await;
            }
        })
    };
    let (before, after) = (Arc::default(), Arc::default());
    let mut stand = Stand::new(&[counting(&before).await]);
    (stand.service().algorithm, stand.service().quirks) = (PEN, Quirks::PEN);
    stand.service().idlers = 2;
    stand.apply();
    until("two", || before.load(Ordering::Relaxed) == 2).await;
    stand.server(0).address = counting(&after).await.into();
    stand.apply();
    until("two at the new address", || after.load(Ordering::Relaxed) == 2).await;
}
