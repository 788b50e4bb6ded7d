//! The protocol between node and guard. Pure: bytes in, the set of guarded things out.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};

use super::HELD_MAX;
use super::death_notice::{DeathNotice, PEERS_MAX};
use crate::wire::Mac;

/// The longest advertisement that is accepted, bytes. Whatever fits an Ethernet frame is shorter, and so is
/// an advertisement of 255 IPv4 addresses.
pub const RESIGNATION_MAX: usize = 1900;

/// How many advertisements a guard can hold, as many as there can be virtual routers.
pub const RESIGNATIONS_MAX: usize = 256;

/// Total length of the resignation lines, bytes. Together with all addresses and links (120 KiB) and a death notice,
/// they fit into an unread pipe ([`super::PIPE`]). 256 resignations with one IPv4 address each (about 80 bytes) take
/// 20 KiB.
pub(super) const RESIGNATION_LINES_MAX: usize = 100_000;

/// The longest line, bytes. It is a resignation: two digits for each byte, and some 120 bytes for its
/// destination. This is below PIPE_BUF (4096), so that a line is written whole or not at all.
const LINE_MAX: usize = 4000;

pub(super) const BYE: &str = "bye\n";

pub(super) const CEDE: &str = "cede\n";

pub(super) const RULES: &str = "rules\n";

pub(super) const ROUTES: &str = "routes\n";

pub(super) fn parent(pid: u32) -> String {
    format!("parent {pid}\n")
}

pub(super) fn hold(interface: u32, address: IpAddr) -> String {
    format!("hold {interface} {address}\n")
}

pub(super) fn release(interface: u32, address: IpAddr) -> String {
    format!("release {interface} {address}\n")
}

pub(super) fn link(name: &str) -> String {
    format!("link {name}\n")
}

pub(super) fn unlink(name: &str) -> String {
    format!("unlink {name}\n")
}

pub(super) fn lease(time: Duration) -> String {
    format!("lease {}\n", time.as_millis())
}

pub(super) fn notice(notice: &DeathNotice, own: SocketAddr, peers: &[SocketAddr]) -> String {
    let peers: String = peers.iter().take(PEERS_MAX).map(|peer| format!(" {peer}")).collect();
    format!("word {} {own}{peers}\n", notice.to_hex())
}

pub(super) fn resign(resignation: &Resignation) -> String {
    format!("resign {}\n", resignation.to_words())
}

pub(super) fn unresign(resignation: &Resignation) -> String {
    format!("unresign {}\n", resignation.to_words())
}

/// An advertisement that gives up an address (VRRP: priority 0; CARP: a bow-out).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Resignation {
    /// The name of the interface.
    pub interface: String,
    /// The address of this node from which it is sent.
    pub source: IpAddr,
    /// The multicast group, or a peer.
    pub destination: IpAddr,
    /// From the VRRP or CARP header on, at most [`RESIGNATION_MAX`] bytes.
    pub payload: Vec<u8>,
    /// The source MAC for an advertisement to the group. `None`: that of the interface.
    pub mac: Option<Mac>,
}

impl Resignation {
    fn to_words(&self) -> String {
        let mac = self.mac.map(|mac| format!(" {}", HEXLOWER.encode(&mac.0))).unwrap_or_default();
        let payload = HEXLOWER.encode(&self.payload);
        format!("{} {} {} {payload}{mac}", self.interface, self.source, self.destination)
    }

    /// Parses the words of [`Resignation::to_words`].
    fn from_words<'a>(words: &mut impl Iterator<Item = &'a str>) -> Option<Self> {
        let interface = words.next()?.to_owned();
        let (source, destination) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        let payload = octets(words.next()?)?;
        let mac = match words.next() {
            Some(word) => Some(Mac(octets(word)?.try_into().ok()?)),
            None => None,
        };
        Some(Self { interface, source, destination, payload, mac })
    }
}

/// Parses a word of hexadecimal digits, at least one byte and at most [`RESIGNATION_MAX`].
fn octets(digits: &str) -> Option<Vec<u8>> {
    if digits.is_empty() || digits.len() > 2 * RESIGNATION_MAX {
        return None;
    }
    HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()
}

/// The death notice, which the guard sends when the node has died and its addresses are gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Notice {
    pub(super) notice: DeathNotice,
    /// The address of this node.
    pub(super) own: SocketAddr,
    /// At most [`PEERS_MAX`].
    pub(super) peers: Vec<SocketAddr>,
}

/// Everything that the node has registered with the guard.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct GuardState {
    /// The node's process.
    pub(super) parent: Option<u32>,
    /// Interfaces and addresses to remove if the node dies. At most [`HELD_MAX`].
    pub(super) held: BTreeSet<(u32, IpAddr)>,
    /// Links with virtual MACs to remove then ([`crate::network::virtual_mac`]). With the addresses at most
    /// [`HELD_MAX`].
    pub(super) links: BTreeSet<String>,
    /// Duration of the last lease, from the moment it was received.
    pub(super) lease: Option<Duration>,
    /// Number of leases received, so that a new one is noticed.
    pub(super) leases: u64,
    /// The death notice; a newer one replaces it.
    pub(super) notice: Option<Notice>,
    /// Advertisements to send if the node dies. At most [`RESIGNATIONS_MAX`].
    pub(super) resignations: BTreeSet<Resignation>,
    /// The node has packet steering rules in the kernel, or may have.
    pub(super) rules: bool,
    /// The node has routes in the kernel, or may have.
    pub(super) routes: bool,
    /// The node has handed its addresses over to a new process.
    pub(super) has_ceded: bool,
    /// The node ends in good order.
    pub(super) bye: bool,
    /// The line that has not ended yet. At most [`LINE_MAX`] bytes; a longer one is discarded.
    line: Vec<u8>,
    too_long: bool,
}

impl GuardState {
    /// Processes what was read, in pieces of any size. A malformed line is skipped: there is no place to report it,
    /// and the other lines still count.
    pub(super) fn receive(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            match byte {
                b'\n' => {
                    let line = std::mem::take(&mut self.line);
                    if !std::mem::take(&mut self.too_long) {
                        let _ = std::str::from_utf8(&line).ok().and_then(|line| self.line(line));
                    }
                }
                _ if self.line.len() < LINE_MAX => self.line.push(byte),
                _ => self.too_long = true,
            }
        }
    }

    /// Returns `None` for a malformed line.
    fn line(&mut self, line: &str) -> Option<()> {
        let mut words = line.split(' ');
        match words.next()? {
            "parent" => self.parent = Some(number(&mut words)?),
            "hold" => {
                let entry = (number(&mut words)?, words.next()?.parse().ok()?);
                if self.held.len() + self.links.len() < HELD_MAX {
                    self.held.insert(entry);
                }
            }
            "release" => {
                self.held.remove(&(number(&mut words)?, words.next()?.parse().ok()?));
            }
            "link" => {
                let name = words.next()?.to_owned();
                if self.held.len() + self.links.len() < HELD_MAX {
                    self.links.insert(name);
                }
            }
            "unlink" => {
                self.links.remove(words.next()?);
            }
            "lease" => {
                let time = Duration::from_millis(number(&mut words)?.into());
                self.lease = Some(time).filter(|time| !time.is_zero());
                self.leases = self.leases.wrapping_add(1);
            }
            "word" => {
                let notice = DeathNotice::from_hex(words.next()?)?;
                let own = words.next()?.parse().ok()?;
                let peers = words.take(PEERS_MAX).map(|word| word.parse().ok()).collect::<Option<_>>()?;
                self.notice = Some(Notice { notice, own, peers });
            }
            "resign" => {
                let resignation = Resignation::from_words(&mut words)?;
                if self.resignations.len() < RESIGNATIONS_MAX {
                    self.resignations.insert(resignation);
                }
            }
            "unresign" => {
                self.resignations.remove(&Resignation::from_words(&mut words)?);
            }
            "rules" => self.rules = true,
            "routes" => self.routes = true,
            "cede" => (self.has_ceded, self.lease, self.leases) = (true, None, self.leases.wrapping_add(1)),
            "bye" => self.bye = true,
            _ => return None,
        }
        Some(())
    }
}

fn number<'a>(words: &mut impl Iterator<Item = &'a str>) -> Option<u32> {
    words.next()?.parse().ok()
}
