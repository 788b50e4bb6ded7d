//! The ways to another node. It may have an address on each link between the nodes, so that one cut link does not part them.
//!
//! The first address is the one to use; another is used while that one is silent, and left again when the first has been well for a
//! while. What a node says of itself counts before what the log knows, for its addresses may be others since its restart.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use super::frame::Hello;
use super::shared::Member;
use crate::state::members::ADDRESSES_MAX;

/// With several ways, bytes that are not acknowledged for so long end the connection: five pings. TCP repeats them twice before.
pub(super) const SILENT: Duration = Duration::from_secs(1);

/// Each address has such a start before the next one: what a greeting takes in one building, many times over.
pub(super) const HEAD_START: Duration = Duration::from_millis(150);

/// An address that was silent is tried again after this ...
const BACK_FIRST: Duration = Duration::from_secs(3);

/// ... or later, up to this, if it was silent again soon after it had been taken back ...
const BACK_MOST: Duration = Duration::from_secs(600);

/// ... which is within this time.
const SOON: Duration = Duration::from_secs(60);

/// What is known of the ways to one peer.
#[derive(Default)]
pub(super) struct Ways {
    known: Mutex<Known>,
    /// It has said hello.
    pub(super) called: Notify,
    /// It is to hear a new hello of ours.
    pub(super) greet_anew: Notify,
}

#[derive(Default)]
struct Known {
    /// By the log, or by the node's file before there is one.
    agreed: Vec<SocketAddr>,
    /// By the list in this node's file, which another node's new address may stand in before it can say so.
    listed: Vec<SocketAddr>,
    /// By its own last word.
    said: Vec<SocketAddr>,
    /// The one in use.
    via: Option<SocketAddr>,
    /// How many connections there were.
    connections: u64,
}

impl Ways {
    pub(super) fn new(agreed: &Member, listed: Option<&Member>) -> Self {
        let listed = listed.map(|member| member.addresses().collect()).unwrap_or_default();
        let known = Known { agreed: agreed.addresses().collect(), listed, ..Known::default() };
        Self { known: Mutex::new(known), ..Self::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The log has them.
    pub(super) fn agree(&self, member: &Member) {
        self.lock().agreed = member.addresses().collect();
    }

    /// Stores the addresses that the peer advertises.
    pub(super) fn set_advertised(&self, said: Vec<SocketAddr>) {
        self.lock().said = said;
    }

    /// The addresses that the peer advertises, if any.
    pub(super) fn advertised(&self) -> Vec<SocketAddr> {
        self.lock().said.clone()
    }

    /// All of them, the best one first.
    pub(super) fn all(&self) -> Vec<SocketAddr> {
        let known = self.lock();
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

    /// There is another connection, or none.
    pub(super) fn take(&self, via: Option<SocketAddr>) {
        let mut known = self.lock();
        known.via = via;
        known.connections += u64::from(via.is_some());
    }

    pub(super) fn connections(&self) -> u64 {
        self.lock().connections
    }

    pub(super) fn via(&self) -> Option<SocketAddr> {
        self.lock().via
    }
}

/// The addresses that a hello names; none if one of them makes no sense.
pub(super) fn addresses_of(hello: &Hello) -> Vec<SocketAddr> {
    let one = std::slice::from_ref(&hello.address);
    let all = if hello.addresses.is_empty() { one } else { &hello.addresses };
    all.iter()
        .take(ADDRESSES_MAX)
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
    let chosen = chosen_by_the_kernel(target).filter(|ip| ours.contains(ip));
    // The first of those that are alike.
    chosen.or_else(|| ours.into_iter().rev().max_by_key(|ip| alike(*ip, target.ip())))
}

/// Connecting a socket for datagrams sends nothing.
fn chosen_by_the_kernel(target: SocketAddr) -> Option<IpAddr> {
    let any: SocketAddr = if target.is_ipv4() { ([0; 4], 0).into() } else { ([0; 16], 0).into() };
    let socket = UdpSocket::bind(any).ok()?;
    socket.connect(target).ok()?;
    socket.local_addr().ok().map(|own| own.ip())
}

/// Bits that two addresses begin with alike.
fn alike(one: IpAddr, other: IpAddr) -> u32 {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        (IpAddr::V6(one), IpAddr::V6(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        _ => 0,
    }
}

/// How long a way that was silent is left alone. One that comes and goes must not take the connection along each time.
pub(super) struct Doubt {
    pause: Duration,
    back_since: Option<Instant>,
}

impl Doubt {
    pub(super) fn new() -> Self {
        Self { pause: BACK_FIRST, back_since: None }
    }

    pub(super) fn pause(&self) -> Duration {
        self.pause
    }

    /// A better way was taken back.
    pub(super) fn back(&mut self, now: Instant) {
        self.back_since = Some(now);
    }

    /// The connection was lost.
    pub(super) fn lost(&mut self, now: Instant) {
        let again = self.back_since.take().is_some_and(|since| now.saturating_duration_since(since) < SOON);
        self.pause = if again { (self.pause * 2).min(BACK_MOST) } else { BACK_FIRST };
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
    fn a_way_that_comes_and_goes_is_left_alone_for_longer_each_time() {
        let (mut doubt, mut now) = (Doubt::new(), Instant::now());
        doubt.lost(now);
        assert_eq!(doubt.pause(), BACK_FIRST, "it was never taken back");
        for times in [2, 4, 8] {
            doubt.back(now);
            now += SOON / 2;
            doubt.lost(now);
            assert_eq!(doubt.pause(), BACK_FIRST * times);
        }
        doubt.back(now);
        doubt.lost(now + SOON);
        assert_eq!(doubt.pause(), BACK_FIRST);
    }

    #[test]
    fn what_a_node_says_of_itself_counts_before_what_others_know() {
        let member = |address: &str, more: &[&str]| Member {
            id: 2,
            name: "lb2".into(),
            address: at(address),
            more: more.iter().map(|address| at(address)).collect(),
            witness: false,
        };
        let agreed = member("10.0.0.2:7300", &["192.0.2.2:7300"]);
        let ways = Ways::new(&agreed, Some(&member("10.0.0.2:7300", &["10.9.0.2:7300"])));
        assert_eq!(ways.all(), [at("10.0.0.2:7300"), at("192.0.2.2:7300"), at("10.9.0.2:7300")]);
        let hello = |addresses: &[&str]| Hello {
            address: addresses[0].to_owned(),
            addresses: addresses.iter().map(|address| (*address).to_owned()).collect(),
            ..Hello::default()
        };
        ways.set_advertised(addresses_of(&hello(&["10.5.0.2:7300", "lb2"])));
        assert_eq!(ways.all().len(), 3, "what makes no sense does not count");
        ways.set_advertised(addresses_of(&hello(&["10.5.0.2:7300", "10.6.0.2:7300"])));
        assert_eq!(ways.all(), [at("10.5.0.2:7300"), at("10.6.0.2:7300")]);
        assert!(ways.has([10, 6, 0, 2].into()) && !ways.has([10, 0, 0, 2].into()));
    }
}
