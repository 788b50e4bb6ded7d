//! The network paths to a peer. It may have an address on each link between the nodes, so that one cut link does not
//! split them.
//!
//! The first address is preferred. Another is used while it fails, until it has worked again for a while. The
//! addresses that a peer announces override those in the log, because they may have changed at its restart.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use cygnet_base::limits::MEMBER_ADDRESSES_MAX;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::frame::Hello;
use super::shared::Member;

/// With several paths, a connection ends if data is unacknowledged for this long: about a second after its path has
/// failed, since the next frame is sent within 200 ms. TCP retransmits twice before.
pub(super) const SILENT: Duration = Duration::from_millis(900);

/// The head start of each address over the next: many times a handshake on a LAN.
pub(super) const HEAD_START: Duration = Duration::from_millis(150);

/// The delay before a failed address is tried again.
const BACKOFF_FIRST: Duration = Duration::from_secs(3);

/// The longest such delay. It grows if the address fails again within [`FLAP_WINDOW`].
const BACKOFF_MAX: Duration = Duration::from_secs(600);

/// An address that fails within this time after its return counts as flapping.
const FLAP_WINDOW: Duration = Duration::from_secs(60);

/// The addresses of one peer, and the one in use.
#[derive(Default)]
pub(super) struct Paths {
    known: Mutex<Known>,
    /// Signals a hello from the peer.
    pub(super) called: Notify,
    /// Signals that the peer needs a new hello from this node.
    pub(super) greet_anew: Notify,
}

#[derive(Default)]
struct Known {
    /// The addresses in the log, or in the node's file before there is a log.
    agreed: Vec<SocketAddr>,
    /// The addresses in this node's file, which may have a peer's new address before the peer can announce it.
    listed: Vec<SocketAddr>,
    /// The addresses that the peer last announced.
    said: Vec<SocketAddr>,
    /// The address in use.
    via: Option<SocketAddr>,
    /// The number of connections so far.
    connections: u64,
}

impl Paths {
    pub(super) fn new(agreed: &Member, listed: Option<&Member>) -> Self {
        let listed = listed.map(|member| member.addresses().collect()).unwrap_or_default();
        let known = Known { agreed: agreed.addresses().collect(), listed, ..Known::default() };
        Self { known: Mutex::new(known), ..Self::default() }
    }

    /// Stores the addresses from the log.
    pub(super) fn agree(&self, member: &Member) {
        self.known.lock().agreed = member.addresses().collect();
    }

    /// Stores the addresses that the peer advertises.
    pub(super) fn set_advertised(&self, said: Vec<SocketAddr>) {
        self.known.lock().said = said;
    }

    /// The addresses that the peer advertises, if any.
    pub(super) fn advertised(&self) -> Vec<SocketAddr> {
        self.known.lock().said.clone()
    }

    /// All addresses, the preferred one first.
    pub(super) fn all(&self) -> Vec<SocketAddr> {
        let known = self.known.lock();
        if !known.said.is_empty() {
            return known.said.clone();
        }
        let mut all: Vec<SocketAddr> = Vec::new();
        for address in known.agreed.iter().chain(&known.listed) {
            if !all.contains(address) {
                all.push(*address);
            }
        }
        all
    }

    pub(super) fn has(&self, ip: IpAddr) -> bool {
        self.all().iter().any(|address| address.ip() == ip)
    }

    /// Records the address of a new connection, or the loss of the connection.
    pub(super) fn take(&self, via: Option<SocketAddr>) {
        let mut known = self.known.lock();
        known.via = via;
        known.connections += u64::from(via.is_some());
    }

    pub(super) fn connections(&self) -> u64 {
        self.known.lock().connections
    }

    pub(super) fn via(&self) -> Option<SocketAddr> {
        self.known.lock().via
    }
}

/// The addresses in a hello; none if one of them is invalid.
pub(super) fn addresses_of(hello: &Hello) -> Vec<SocketAddr> {
    hello
        .addresses
        .iter()
        .take(MEMBER_ADDRESSES_MAX)
        .map(|address| address.parse().ok())
        .collect::<Option<_>>()
        .unwrap_or_default()
}

/// Which of our own addresses a connection to `target` starts from. Never a virtual one: it moves, and the connection would not. With
/// several, the one on the same link: the kernel's choice if that is ours, else the most similar one.
pub(super) fn source(own: &[SocketAddr], target: SocketAddr) -> Option<IpAddr> {
    let fits = |ip: &IpAddr| ip.is_ipv4() == target.is_ipv4() && !ip.is_unspecified();
    let ours: Vec<IpAddr> = own.iter().map(SocketAddr::ip).filter(fits).collect();
    if ours.len() < 2 {
        return ours.first().copied();
    }
    let chosen = kernel_source(target).filter(|ip| ours.contains(ip));
    // Of equally similar addresses, the first.
    chosen.or_else(|| ours.into_iter().rev().max_by_key(|ip| common_prefix_bits(*ip, target.ip())))
}

/// Connecting a socket for datagrams sends nothing.
fn kernel_source(target: SocketAddr) -> Option<IpAddr> {
    let any: SocketAddr = if target.is_ipv4() { ([0; 4], 0).into() } else { ([0; 16], 0).into() };
    let socket = UdpSocket::bind(any).ok()?;
    socket.connect(target).ok()?;
    socket.local_addr().ok().map(|own| own.ip())
}

/// The length of the common prefix of two addresses, bits.
fn common_prefix_bits(one: IpAddr, other: IpAddr) -> u32 {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        (IpAddr::V6(one), IpAddr::V6(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        _ => 0,
    }
}

/// The backoff before a failed address is tried again, so that a flapping one does not move the connection each time.
pub(super) struct Backoff {
    pause: Duration,
    back_since: Option<Instant>,
}

impl Backoff {
    pub(super) fn new() -> Self {
        Self { pause: BACKOFF_FIRST, back_since: None }
    }

    pub(super) fn pause(&self) -> Duration {
        self.pause
    }

    /// Records the return to a preferred address.
    pub(super) fn back(&mut self, now: Instant) {
        self.back_since = Some(now);
    }

    /// Records the loss of the connection.
    pub(super) fn lost(&mut self, now: Instant) {
        let again =
            self.back_since.take().is_some_and(|since| now.saturating_duration_since(since) < FLAP_WINDOW);
        self.pause = if again { (self.pause * 2).min(BACKOFF_MAX) } else { BACKOFF_FIRST };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn a_connection_starts_from_our_address_on_the_link_of_its_target() {
        let own = [at("10.77.0.1:7300"), at("10.78.0.1:7300"), at("[fd77::1]:7300")];
        let from = |target: &str| source(&own, at(target)).map(|ip| ip.to_string());
        assert_eq!(from("10.77.0.2:7300").as_deref(), Some("10.77.0.1"));
        assert_eq!(from("10.78.0.2:7300").as_deref(), Some("10.78.0.1"));
        assert_eq!(from("[fd77::2]:7300").as_deref(), Some("fd77::1"));
        assert_eq!(source(&own[..1], at("[fd77::2]:7300")), None, "the kernel's");
        assert_eq!(source(&[at("0.0.0.0:7300")], at("10.77.0.2:7300")), None);
        assert_eq!(from("127.0.0.1:7300").as_deref(), Some("10.77.0.1"), "the first of those that are alike");
    }

    #[test]
    fn flapping_address_gets_a_growing_backoff() {
        let (mut backoff, mut now) = (Backoff::new(), Instant::now());
        backoff.lost(now);
        assert_eq!(backoff.pause(), BACKOFF_FIRST, "it was never taken back");
        for times in [2, 4, 8] {
            backoff.back(now);
            now += FLAP_WINDOW / 2;
            backoff.lost(now);
            assert_eq!(backoff.pause(), BACKOFF_FIRST * times);
        }
        backoff.back(now);
        backoff.lost(now + FLAP_WINDOW);
        assert_eq!(backoff.pause(), BACKOFF_FIRST);
    }

    #[test]
    fn announced_addresses_take_precedence_over_the_log() {
        let member = |address: &str, more: &[&str]| Member {
            id: 2,
            name: "lb2".into(),
            address: at(address),
            more: more.iter().map(|address| at(address)).collect(),
            witness: false,
        };
        let agreed = member("10.0.0.2:7300", &["192.0.2.2:7300"]);
        let paths = Paths::new(&agreed, Some(&member("10.0.0.2:7300", &["10.9.0.2:7300"])));
        assert_eq!(paths.all(), [at("10.0.0.2:7300"), at("192.0.2.2:7300"), at("10.9.0.2:7300")]);
        let hello = |addresses: &[&str]| Hello {
            addresses: addresses.iter().map(|address| (*address).to_owned()).collect(),
            ..Hello::default()
        };
        paths.set_advertised(addresses_of(&hello(&["10.5.0.2:7300", "lb2"])));
        assert_eq!(paths.all().len(), 3, "what makes no sense does not count");
        paths.set_advertised(addresses_of(&hello(&["10.5.0.2:7300", "10.6.0.2:7300"])));
        assert_eq!(paths.all(), [at("10.5.0.2:7300"), at("10.6.0.2:7300")]);
        assert!(paths.has([10, 6, 0, 2].into()) && !paths.has([10, 0, 0, 2].into()));
    }
}
