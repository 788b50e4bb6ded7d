//! Nodes with several addresses, and with changed ones.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::silent::start;
use super::*;
use crate::consensus::frame::{Frame, HEADER, decode, decode_header};

/// The next frame that the node under test sends; `None` at the end of the connection.
async fn next(stream: &mut TcpStream) -> Option<Frame> {
    let mut header = [0; HEADER];
    stream.read_exact(&mut header).await.ok()?;
    let (kind, length) = decode_header(header).unwrap();
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.ok()?;
    decode(kind, &body).unwrap()
}

/// A connection of the node under test, welcomed.
async fn called(listener: &TcpListener) -> TcpStream {
    let (mut stream, _) = listener.accept().await.unwrap();
    assert!(matches!(next(&mut stream).await, Some(Frame::Hello(_))));
    stream.write_all(&Frame::Welcome.encode()).await.unwrap();
    stream
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_fails_over_to_a_second_address_and_returns_to_the_first() {
    let (dir, mut members) = (tempfile::tempdir().unwrap(), silent::members(2));
    let (first, second) = (members[1].address, own_address());
    members[1].more = vec![second];
    let (here, there) = (TcpListener::bind(first).await.unwrap(), TcpListener::bind(second).await.unwrap());
    let handle = start(settings("demo", 1, &members, dir.path()), Seen::default());
    let via = || handle.status().members[1].via;
    let stream = called(&here).await;
    wait("the first address", || via() == Some(first)).await;
    // The peer becomes unreachable.
    drop((stream, here));
    let mut spare = called(&there).await;
    wait("the second address", || via() == Some(second)).await;
    let here = TcpListener::bind(first).await.unwrap();
    let back = called(&here);
    tokio::pin!(back);
    // Frames still sent over the old connection are read to its end.
    let mut stream = loop {
        tokio::select! {
            stream = &mut back => break stream,
            frame = next(&mut spare) => assert!(frame.is_some(), "it was left before there was another one"),
        }
    };
    let proof = async {
        while matches!(next(&mut stream).await, Some(Frame::Ping { .. })) && via() != Some(first) {}
    };
    let rest = async { while next(&mut spare).await.is_some() {} };
    let both = async { tokio::join!(rest, async { drop(tokio::time::timeout(TIMEOUT, proof).await) }) };
    tokio::time::timeout(TIMEOUT, both).await.expect("the old connection ends");
    wait("the first address again", || via() == Some(first)).await;
    handle.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_member_address_is_replicated_and_stored() {
    let (mut one, mut two) = members::pair().await;
    let known =
        |node: &members::Node| node.handle().status().members[1].addresses().collect::<Vec<SocketAddr>>();
    two.stop().await;
    let addresses = vec![own_address(), own_address()];
    two.start_on(&addresses);
    wait("the new addresses everywhere", || known(&one) == addresses && known(&two) == addresses).await;
    wait("a connection there", || one.handle().status().members[1].via == Some(addresses[0])).await;
    one.handle().put_config(config("one")).await.unwrap();
    one.stop().await;
    // The node restarts from its disk.
    one.start();
    wait("the pair", || one.handle().status().quorum && known(&one) == addresses).await;
    one.stop().await;
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_of_an_old_epoch_carry_no_new_messages() {
    let (dir, members) = (tempfile::tempdir().unwrap(), silent::members(2));
    let listener = TcpListener::bind(members[1].address).await.unwrap();
    let handle = start(settings("demo", 1, &members, dir.path()), Seen::default());
    let (mut stream, _) = listener.accept().await.unwrap();
    assert!(matches!(next(&mut stream).await, Some(Frame::Hello(hello)) if hello.epoch.unwrap().number == 0));
    assert_eq!(handle.recover().await, Ok(1));
    wait("a leader", || handle.status().leader == Some(1)).await;
    stream.write_all(&Frame::Welcome.encode()).await.unwrap();
    assert_eq!(next(&mut stream).await, None);
    handle.stop().await;
}
