//! The settings of a host under which a probe fares otherwise than a client's packet.

use std::io;
use std::net::{IpAddr, SocketAddr};

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::rule::RuleMessage;

use super::sources::{Selection, Selective};
use crate::base::dump::{self, attribute, attributes, messages};
use crate::netfilter::conntrack::Transport;
use crate::netfilter::forward::has_legacy_tables;
use crate::netfilter::nfnetlink::HEADER;
use crate::netfilter::nft::audit::generation;
use crate::netfilter::nft::message::{SUBSYSTEM, request};
use crate::netfilter::nft::rule::{Base, octets};
use crate::netfilter::nft::{Family, Kernel, MessageType, Table};
use crate::network::kernel::blocking::Rtnetlink;
use crate::network::routes::kept;
use crate::network::{local_clients, policy};
use crate::wire::transit::{TCP, UDP};

const NFT_MSG_GETRULE: u16 = 7;
/// NFPROTO_INET: both address families.
const BOTH: u8 = 1;

/// How the host's firewall examines the addresses of packets.
///
/// A rule that accepts only local destinations, as `ufw` has one, drops a probe for the virtual address on a standby. An
/// address of the node stands in for it then, which is as good unless another rule tells the two apart.
#[derive(Debug, Default)]
pub struct Ruleset {
    /// The generation of the ruleset that was read.
    generation: Option<u32>,
    /// Each test with the family of its table.
    tests: Vec<(u8, Test)>,
    /// Legacy iptables has rules, which cannot be read.
    has_legacy: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Test {
    /// Whether the destination is local.
    Type,
    /// Whether the destination, of this length, begins with `value` under `mask`.
    Network { length: usize, value: Vec<u8>, mask: Vec<u8> },
    /// Whether the destination is in a set or a range.
    Opaque,
    /// Who the client is.
    Source(Selective),
}

impl Ruleset {
    /// Reads the rules again if they have changed. Waits for the kernel.
    ///
    /// # Errors
    /// The kernel's.
    pub fn refresh(&mut self) -> io::Result<()> {
        // After an error the rules are unknown.
        let known = self.generation.take();
        let kernel = Kernel::connect(Table { name: "", mark: "" })?;
        let current = Some(generation(&kernel)?);
        self.refresh_legacy();
        if current == known {
            self.generation = known;
            return Ok(());
        }
        let mut tests = Vec::new();
        kernel.list(&request(NFT_MSG_GETRULE, dump::REQUEST_DUMP, 0, |_| {}), |responses| {
            messages(responses, &mut |kind, body| {
                if kind == SUBSYSTEM << 8 | MessageType::NewRule as u16 {
                    tests.extend(tests_of_rule(body).unwrap_or_default());
                }
            })
        })?;
        (self.generation, self.tests) = (current, tests);
        Ok(())
    }

    /// Updates only [`Ruleset::has_legacy`].
    pub fn refresh_legacy(&mut self) {
        self.has_legacy = has_legacy_tables();
    }

    /// Whether there are rules that cannot be read.
    #[must_use]
    pub fn has_legacy(&self) -> bool {
        self.has_legacy
    }

    /// Whether a rule may depend on the node's having this address.
    #[must_use]
    pub fn needs_local(&self, address: IpAddr) -> bool {
        self.of_family(address).any(|test| *test == Test::Type)
    }

    /// Whether a rule may treat these two destinations differently.
    #[must_use]
    pub fn distinguishes(&self, one: IpAddr, other: IpAddr) -> bool {
        self.of_family(one).any(|test| *test == Test::Opaque || test.matches(one) != test.matches(other))
    }

    /// By what the rules may tell the clients of a port apart.
    #[must_use]
    pub fn selection(&self, (transport, port): (Transport, SocketAddr)) -> Selection {
        if self.generation.is_none() || self.has_legacy {
            return Selection::ByClient;
        }
        let protocol = if transport == Transport::Tcp { TCP } else { UDP };
        let of_test = |test: &Test| match test {
            Test::Source(rule) => rule.selection(protocol, port.port()),
            _ => Selection::None,
        };
        self.of_family(port.ip()).map(of_test).max().unwrap_or_default()
    }

    fn of_family(&self, address: IpAddr) -> impl Iterator<Item = &Test> {
        let families = [BOTH, Family::Netdev as u8, Family::from(address) as u8];
        self.tests.iter().filter(move |(family, _)| families.contains(family)).map(|(_, test)| test)
    }
}

impl Test {
    fn matches(&self, address: IpAddr) -> bool {
        let (Self::Network { length, value, mask }, bytes) = (self, octets(address)) else { return false };
        let masks = mask.iter().copied().chain(std::iter::repeat(u8::MAX));
        bytes.len() == *length
            && bytes.iter().zip(masks).zip(value).all(|((it, mask), value)| it & mask == *value)
    }
}

pub(super) fn number(bytes: &[u8], kind: u16) -> Option<u32> {
    Some(u32::from_be_bytes(*attribute(bytes, kind)?.first_chunk()?))
}

fn tests_of_rule(body: &[u8]) -> Option<Vec<(u8, Test)>> {
    const NFT_FIB_RESULT_ADDRTYPE: u32 = 3;
    const NFTA_FIB_F_DADDR: u32 = 2;
    let (family, rule) = (*body.first()?, body.get(HEADER - dump::HEADER..)?);
    let table = attribute(rule, 1)?;
    // Docker tests the type in the table `nat`, which filters nothing.
    if table.starts_with(b"cygnet") || table == b"nat\0" {
        return None;
    }
    // The length of the destination and its mask, between its load and its comparison.
    let mut loaded: Option<(usize, Vec<u8>)> = None;
    let mut tests = Vec::from_iter(Selective::of(attribute(rule, 4)?).map(|it| (family, Test::Source(it))));
    for (_, expression) in attributes(attribute(rule, 4)?) {
        let data = attribute(expression, 2).unwrap_or_default();
        let value = |kind| attribute(data, kind).and_then(|it| attribute(it, 1)).unwrap_or_default().to_vec();
        let test = match attribute(expression, 1)? {
            b"payload\0" if number(data, 2) == Some(Base::Network as u32) => {
                match number(data, 3) {
                    Some(16) => loaded = Some((4, Vec::new())),
                    Some(24) => loaded = Some((16, Vec::new())),
                    _ => {}
                }
                None
            }
            b"bitwise\0" => {
                loaded = loaded.map(|(length, _)| (length, value(4)));
                None
            }
            b"cmp\0" => loaded.take().map(|(length, mask)| Test::Network { length, value: value(3), mask }),
            b"lookup\0" | b"range\0" => loaded.take().map(|_| Test::Opaque),
            b"match\0" => attribute(data, 1).is_some_and(|name| name == b"addrtype\0").then_some(Test::Type),
            b"fib\0" => {
                let is_destination = number(data, 3).is_some_and(|flags| flags & NFTA_FIB_F_DADDR != 0);
                (is_destination && number(data, 2) == Some(NFT_FIB_RESULT_ADDRTYPE)).then_some(Test::Type)
            }
            _ => None,
        };
        tests.extend(test.map(|test| (family, test)));
    }
    Some(tests)
}

/// Whether a routing rule leads to other tables than the usual three, so that a route may depend on the virtual address.
///
/// # Errors
/// The kernel's.
pub fn has_policy_routing() -> io::Result<bool> {
    const RT_TABLE_DEFAULT: u8 = 253;
    let mut found = false;
    Rtnetlink::open()?.dump(RouteNetlinkMessage::GetRule(RuleMessage::default()), |response| {
        if let RouteNetlinkMessage::NewRule(rule) = response {
            // A rule that drops or refuses names no table.
            found |= (1..RT_TABLE_DEFAULT).contains(&rule.header.table)
                && !policy::is_ours(&rule)
                && !kept::is_ours(&rule)
                && !local_clients::is_ours(&rule);
        }
    })?;
    Ok(found)
}
