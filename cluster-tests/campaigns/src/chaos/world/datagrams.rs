//! The socket of a UDP client.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Result;
use tokio::net::UdpSocket;

use super::clients::{Response, parse_response};
use crate::chaos::topology::PUBLIC;

pub(super) struct Datagrams {
    socket: UdpSocket,
    pub client: SocketAddr,
}

impl Datagrams {
    /// The socket is connected, so it accepts responses only from the address and port that it sends to.
    pub(super) async fn open(from: Ipv4Addr, port: u16) -> Result<Self> {
        let socket = UdpSocket::bind((from, 0)).await?;
        socket.connect((PUBLIC.address, port)).await?;
        Ok(Self { client: socket.local_addr()?, socket })
    }

    /// Sends a datagram, and waits for a response.
    pub(super) async fn exchange(&self) -> Result<Response> {
        let mut buffer = [0; 128];
        // A frozen server responds to many datagrams at once, and the client would lag behind from then on.
        while self.socket.try_recv(&mut buffer).is_ok() {}
        self.socket.send(b"?").await?;
        let length = self.socket.recv(&mut buffer).await?;
        parse_response(&String::from_utf8_lossy(&buffer[..length]), true)
    }
}
