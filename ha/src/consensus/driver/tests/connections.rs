//! Tests of the connection sync over the real transport.

use std::collections::BTreeSet;

use cygnet_base::time::Time;
use cygnet_netlink::netfilter::conntrack::{Connection, Transport};
use tokio::sync::mpsc::Receiver;

use super::*;
use crate::connections::{Connections, NodeFigures};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_about_connections_reach_nodes_with_traffic_in_order() {
    let mut cluster = Cluster::new(3, Some(3));
    cluster.settled().await;
    let mut told = cluster.handle(2).connection_frames().expect("not taken yet");
    assert!(cluster.handle(2).connection_frames().is_none(), "there is one listener");
    assert_eq!(cluster.handle(1).connected(), BTreeSet::from([2]), "the witness is told nothing");
    for byte in 0..20 {
        assert!(cluster.handle(1).send_connections(2, vec![byte; 60_000]));
        assert_eq!(told.recv().await, Some((1, vec![byte; 60_000])));
    }
    assert!(!cluster.handle(1).send_connections(2, vec![0; 70_000]), "the peer would close the connection");
    cluster.stop_all().await;
}

/// A node's driver, without a kernel.
async fn drive(
    handle: &Handle,
    mut machine: Connections,
    mut told: Receiver<(u64, Vec<u8>)>,
    until: impl Fn(&NodeFigures) -> bool,
) {
    let began = Instant::now();
    let now = || Time(1) + began.elapsed();
    machine.listed(now(), &[]);
    while !machine.figures(now()).nodes.iter().any(&until) {
        assert!(began.elapsed() < TIMEOUT, "{:?}", machine.figures(now()));
        machine.connected(now(), &handle.connected());
        for (node, frame) in machine.poll(now()).frames {
            handle.send_connections(node, frame);
        }
        let pause = machine.due().since(now()).min(Duration::from_millis(20));
        if let Ok(Some((from, frame))) = tokio::time::timeout(pause, told.recv()).await {
            machine.received(now(), from, &frame);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sync_of_a_hundred_thousand_connections_does_not_block_the_log() {
    const COUNT: u32 = 100_000;
    let mut cluster = Cluster::new(2, None);
    cluster.settled().await;
    let [mut holder, other] = [1, 2].map(Connections::new);
    for number in 0..COUNT {
        let [_, a, b, c] = number.to_be_bytes();
        let client = SocketAddr::from(([10, a, b, c], 4000));
        let service = SocketAddr::from(([10, 1, 0, 100], 443));
        let server = SocketAddr::from(([10, 1, 0, c % 4], 8080));
        let connection = Connection { transport: Transport::Tcp, client, service, server, source: client };
        holder.begun(Time(1), &connection);
    }
    let [to_holder, to_other] = [1, 2].map(|id| cluster.handle(id).connection_frames().unwrap());
    let before = Instant::now();
    let telling = async {
        let all = |node: &NodeFigures| node.knows_all && node.knows == u64::from(COUNT);
        tokio::select! {
            () = drive(cluster.handle(1), holder, to_holder, all) => {}
            () = drive(cluster.handle(2), other, to_other, |_| false) => {}
        }
        before.elapsed()
    };
    let change = async {
        cluster.handle(1).put_config(config("one")).await.unwrap();
        before.elapsed()
    };
    let (told, changed) = tokio::join!(telling, change);
    println!("all told after {told:?}, a change of the configuration agreed on after {changed:?}");
    cluster.stop_all().await;
}
