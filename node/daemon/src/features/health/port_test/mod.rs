//! Finds out when a UDP server without a health check stops refusing, at no cost to clients.
//!
//! The test is an empty datagram. Only a failed server gets one, so its program sees it only when it is
//! back. Without the test, a server whose clients have all moved would count as failed until a new client came.

pub mod schedule;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cygnet_netlink::sockets::udp::{Origin, Upstream};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::connect_test::{TestResult, test_host, test_port};
use schedule::PortResult;

/// A refusal takes one round trip.
pub(crate) const REFUSAL_TIMEOUT: Duration = Duration::from_millis(200);

pub(super) async fn test(address: SocketAddr, source: IpAddr) -> PortResult {
    match exchange(address, source).await {
        Ok(()) => PortResult::Responded,
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            PortResult::Refused { host_responds: is_alive(address, source).await == Some(true) }
        }
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => match is_alive(address, source).await {
            Some(true) => PortResult::Open,
            Some(false) => PortResult::Failed,
            None => PortResult::Unknown,
        },
        Err(_) => PortResult::Failed,
    }
}

async fn exchange(address: SocketAddr, source: IpAddr) -> io::Result<()> {
    let socket = UdpSocket::from_std(Upstream::connect(address, Origin::Own(source))?.into())?;
    socket.send(&[]).await?;
    // On a busy node the timeout can overtake the event, so the socket itself has the result.
    let _ = timeout(REFUSAL_TIMEOUT, socket.ready(Interest::READABLE | Interest::ERROR)).await;
    socket.into_std()?.recv(&mut [0]).map(drop)
}

/// A host that is off sends no error either. Behind a router, the reply to a SYN shows that it is alive.
async fn is_alive(address: SocketAddr, source: IpAddr) -> Option<bool> {
    match test_host(address.ip()).await {
        TestResult::Passed => Some(true),
        TestResult::Refused | TestResult::RefusedAt(_) | TestResult::Failed(_) => Some(false),
        TestResult::Skipped(_) => match test_port(address, source).await {
            TestResult::Passed | TestResult::Refused | TestResult::RefusedAt(_) => Some(true),
            TestResult::Failed(_) | TestResult::Skipped(_) => None,
        },
    }
}
