//! The chains of the spread addresses. Pure: a description in, rules out.
//!
//! | table | chain | effect |
//! |---|---|---|
//! | netdev | `from_INDEX` | at the ingress of an interface: selects packets that no node has sent on yet, and returns probes |
//! | netdev | `spread_ADDRESS` | sends those of proxied services to their owner |
//! | netdev | `rest_ADDRESS` | leaves all others to the holder, fragments too: one node must reassemble them |
//! | ip, ip6 | `arrive` | prerouting, before connection tracking |
//! | ip, ip6 | `here_ADDRESS` | sends reassembled datagrams to their owner, and ICMP errors to all nodes; drops SYNs for a missing holder |
//! | ip, ip6 | `whose_ADDRESS` | accepts a TCP packet for which there is a socket |
//! | ip, ip6 | `walk_DIGEST` | sends any other to the next node |
//! | ip, ip6 | `deliver`, `stray_ADDRESS` | input: drops the segments of the holder's connections, which this node would reset |
//! | all three | `owner_DIGEST` | sends a packet to its owner, unless that is this node |
//! | ip, ip6 | `members`, `mss` | with the tunnel: drops its packets from other hosts, and makes room for its header |
//! | arp | `ask`, `say` | ignores requests for the address, and keeps it out of our own requests |
//!
//! Chains with bucket maps are named after their contents, so addresses with equal maps share them.
//!
//! The TTL, or hop limit, tells how far a packet has come, and bounds the walk while nodes disagree. It is above 20 from
//! the network, 20 at the owner, 19 to 2 on the walk, and 1 on the way back. Each hop takes one off.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;

use super::step::Step::{self, *};
use super::{BucketMap, Spread, Tunnel};
use crate::netfilter::conntrack::Transport;
use crate::netfilter::nft::Family;
use crate::netfilter::nft::objects::{Hook, INPUT, OUTPUT, PREROUTING};

/// The TTL with which a packet reaches its owner.
const AT_OWNER: u8 = 20;
/// The TTL with which it returns there, when no node had a socket.
const RETURNED: u8 = 1;
/// The highest TTL towards the holder. Two nodes that take each other for the holder pass a packet on only a few times,
/// and enough is left for the way to a server.
const TO_HOLDER: u8 = 26;

/// After reassembly (-400), before connection tracking (-200).
const PRIORITY: i32 = -350;
/// Before the chains of direct server return.
const INGRESS_PRIORITY: i32 = -10;
/// NF_ARP_IN, NF_ARP_OUT.
const ARP_IN: u32 = 0;
const ARP_OUT: u32 = 1;

/// The prefixes of the counters' names.
pub(super) const RECEIVED: &str = "received";
pub(super) const KEPT: &str = "kept";
pub(super) const WALKED: &str = "walked";
pub(super) const UNKNOWN: &str = "unknown";

/// The interfaces that exist, by their names.
pub(super) type Interfaces = BTreeMap<String, Interface>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Interface {
    pub(super) index: u32,
    pub(super) mtu: u32,
}

/// The tables, by their families.
pub(super) type Plan = BTreeMap<Family, TablePlan>;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TablePlan {
    pub(super) counters: BTreeSet<String>,
    pub(super) chains: BTreeMap<String, Chain>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Chain {
    pub(super) entry: Entry,
    /// Each rule with the family of its packets.
    pub(super) rules: Vec<(Family, Vec<Step>)>,
}

/// How packets reach a chain.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Jump,
    Hook(Hook),
    Ingress { interface: String, priority: i32 },
}

impl TablePlan {
    fn chain(&mut self, name: &str, entry: Entry) -> &mut Chain {
        self.chains.entry(name.to_owned()).or_insert(Chain { entry, rules: Vec::new() })
    }

    fn hook(&mut self, name: &str, number: u32) -> &mut Chain {
        self.chain(name, Entry::Hook(Hook { kind: "filter", number, priority: PRIORITY }))
    }

    fn ingress(&mut self, interface: &str, index: u32) -> &mut Chain {
        let entry = Entry::Ingress { interface: interface.to_owned(), priority: INGRESS_PRIORITY };
        self.chain(&format!("from_{index}"), entry)
    }

    /// Adds a chain that other rules lead to, and returns its name.
    fn add(&mut self, name: String, family: Family, rules: Vec<Vec<Step>>) -> String {
        let rules = rules.into_iter().map(|steps| (family, steps)).collect();
        self.chains.insert(name.clone(), Chain { entry: Entry::Jump, rules });
        name
    }

    fn count(&mut self, what: &str, address: IpAddr) -> Step {
        self.counters.insert(named(what, address));
        Count(named(what, address))
    }
}

/// The name of a chain or a counter of an address.
pub(super) fn named(what: &str, address: IpAddr) -> String {
    // A colon would end the word in nft's syntax.
    format!("{what}_{address}").replace(':', "_")
}

/// Plans the tables. An address whose interfaces are missing gets no packets, and no rules.
pub(super) fn plan(all: &[Spread], tunnel: Option<&Tunnel>, interfaces: &Interfaces) -> Plan {
    let mut plan = Plan::new();
    for spread in all {
        let (Some(interface), Some(link)) = (interfaces.get(&spread.interface), interfaces.get(&spread.link))
        else {
            continue;
        };
        let (address, family) = (spread.address, Family::from(spread.address));
        let planner = Planner::new(spread, link.index);
        planner.add_ingress(plan.entry(Family::Netdev).or_default(), interface.index);
        if let Some(mac) = spread.echo {
            let chain = plan.entry(Family::Netdev).or_default().ingress(&spread.link, link.index);
            let rule = (Family::Netdev, vec![ProbeFor(mac), Echo(mac, link.index)]);
            if !chain.rules.contains(&rule) {
                chain.rules.push(rule);
            }
        }
        let table = plan.entry(family).or_default();
        planner.add_prerouting(table);
        planner.add_input(table);
        if let Some(tunnel) = tunnel.filter(|_| spread.link == super::TUNNEL) {
            let mss = tunnel.mss(address, interface.mtu);
            table.hook("mss", OUTPUT).rules.push((family, vec![From(address), SynAck, LimitMss(mss)]));
        }
        if let (IpAddr::V4(_), Some(own @ IpAddr::V4(_))) = (address, spread.suppress_arp) {
            let table = plan.entry(Family::Arp).or_default();
            table.hook("ask", ARP_IN).rules.push((Family::Arp, vec![ArpRequestFor(address), Drop]));
            table.hook("say", ARP_OUT).rules.push((Family::Arp, vec![ArpFrom(address), ArpAs(own)]));
        }
    }
    if let Some(tunnel) = tunnel {
        let family = Family::from(tunnel.own.address);
        let members = tunnel.reachable().chain([&tunnel.own]).map(|member| member.address).collect();
        let rule = vec![UdpPort(tunnel.port), NotFrom(members), Drop];
        plan.entry(family).or_default().hook("members", INPUT).rules.push((family, rule));
    }
    plan
}

/// Plans the chains of one address.
struct Planner<'s> {
    spread: &'s Spread,
    address: IpAddr,
    family: Family,
    /// The index of the interface to the other nodes.
    link: u32,
}

impl<'s> Planner<'s> {
    fn new(spread: &'s Spread, link: u32) -> Self {
        Self { spread, address: spread.address, family: spread.address.into(), link }
    }

    fn add_ingress(&self, table: &mut TablePlan, interface: u32) {
        let (address, family) = (self.address, self.family);
        let to_holder = self.spread.holder.into_iter().flat_map(|holder| {
            [
                vec![OfFamily, TtlAbove(TO_HOLDER), SetTtl(TO_HOLDER)],
                vec![OfFamily, Hop(holder), Forward(self.link)],
            ]
        });
        let rest = table.add(named("rest", address), family, to_holder.collect());
        let mut rules = vec![vec![OfFamily, Fragment, Goto(rest.clone())]];
        rules.extend(self.icmp_errors().map(|error| vec![OfFamily, error, Accept]));
        if let Some(ports) = self.ports(&[Transport::Tcp, Transport::Udp]) {
            let forward = self.hop(&self.spread.owner).map(|hop| vec![OfFamily, hop, Forward(self.link)]);
            let owner =
                table.add(self.shared("owner", &[&self.spread.owner]), family, Vec::from_iter(forward));
            let (received, kept) = (table.count(RECEIVED, address), table.count(KEPT, address));
            rules.push(vec![OfFamily, NotTo(ports), Goto(rest)]);
            rules.push(vec![OfFamily, received, SetTtl(AT_OWNER + 1), Jump(owner)]);
            rules.push(vec![kept]);
        } else {
            rules.push(vec![Goto(rest)]);
        }
        let chain = table.add(named("spread", address), family, rules);
        let rule = vec![OfFamily, ForThisHost, To(address), TtlAbove(AT_OWNER), Goto(chain)];
        table.ingress(&self.spread.interface, interface).rules.push((family, rule));
    }

    fn add_prerouting(&self, table: &mut TablePlan) {
        let (address, family) = (self.address, self.family);
        let copy = self.copy(&self.spread.owner, None);
        let owner = table.add(self.shared("owner", &[&self.spread.owner]), family, Vec::from_iter(copy));
        let mut rules = Vec::new();
        if let Some(ports) = self.ports(&[Transport::Tcp]) {
            rules.push(vec![ToAny(ports), Goto(self.add_whose(table, &owner))]);
        }
        if let Some(ports) = self.ports(&[Transport::Udp]) {
            // The ingress has left this datagram alone, as it does with fragments.
            rules.push(vec![TtlAbove(AT_OWNER + 1), ToAny(ports), SetTtl(AT_OWNER + 1), Goto(owner)]);
        }
        if self.spread.is_vacant {
            // The address is local, so kernel forwarding would begin a connection of which the next holder gets no copy.
            for ports in &self.spread.holder_ports {
                rules.push(vec![TtlAbove(AT_OWNER), TcpPorts(ports.clone()), Syn, Drop]);
            }
        }
        // The error may be about a connection of any node, and this node keeps the original.
        let copies = self.spread.others.iter().map(|other| vec![Hop(*other), Duplicate(self.link)]);
        let errors = table.add(named("errors", address), family, copies.collect());
        let to_all = |error| vec![TtlAbove(AT_OWNER), error, SetTtl(AT_OWNER + 1), Goto(errors.clone())];
        rules.extend(self.icmp_errors().map(to_all));
        let here = table.add(named("here", address), family, rules);
        table.hook("arrive", PREROUTING).rules.push((family, vec![To(address), NotFromLoopback, Goto(here)]));
    }

    /// Neighbours may still send the holder's packets here, for example if this node was the holder before a reboot. The
    /// address is local, and the rules of kernel forwarding may not exist yet, so the kernel would respond with a reset.
    fn add_input(&self, table: &mut TablePlan) {
        if self.spread.holder_ports.is_empty() {
            return;
        }
        let mut rules = vec![vec![HasSocket, Accept], vec![Syn, Accept]];
        rules.extend(self.spread.holder_ports.iter().map(|ports| vec![TcpPorts(ports.clone()), Drop]));
        let stray = table.add(named("stray", self.address), self.family, rules);
        table.hook("deliver", INPUT).rules.push((self.family, vec![To(self.address), Goto(stray)]));
    }

    fn add_whose(&self, table: &mut TablePlan, owner: &str) -> String {
        let (walked, unknown) = (table.count(WALKED, self.address), table.count(UNKNOWN, self.address));
        let mut rules = Vec::new();
        if !self.spread.syn_walk {
            rules.push(vec![TtlAbove(AT_OWNER - 1), Syn, Accept]);
        }
        rules.extend([
            vec![HasAcceptedSocket, Accept],
            vec![HasQueuedSocket, Accept],
            // The proxy may have accepted the connection between the two lookups.
            vec![HasAcceptedSocket, Accept],
            vec![TtlAbove(RETURNED), walked, Jump(self.add_walk(table, owner))],
            vec![unknown],
        ]);
        if self.spread.drops_unknown {
            rules.extend([vec![Syn, Accept], vec![Drop]]);
        }
        table.add(named("whose", self.address), self.family, rules)
    }

    /// Adds the chain of the walk, which returns only if the walk ends on this node.
    ///
    /// A packet that is in this chain while a transaction replaces it finds the maps empty. It is dropped then, because
    /// this node would respond to it with a reset.
    fn add_walk(&self, table: &mut TablePlan, owner_chain: &str) -> String {
        let Spread { owner, first, later, with_port, .. } = self.spread;
        let mut rules = vec![vec![TtlAbove(AT_OWNER), SetTtl(AT_OWNER)]];
        rules.extend(self.copy(first, Some(AT_OWNER - 1)));
        if first.iter().all(Option::is_some) {
            rules.push(vec![TtlAbove(AT_OWNER - 1), Drop]);
        }
        rules.extend(self.copy(later, Some(RETURNED + 1)));
        rules.push(vec![SetTtl(RETURNED + 1), Jump(owner_chain.to_owned())]);
        let ends_here = (0..).zip(owner.iter().zip(later.iter())).filter(|(_, next)| *next == (&None, &None));
        let ends_here: Vec<u32> = ends_here.map(|(bucket, _)| bucket).collect();
        if ends_here.is_empty() {
            rules.push(vec![Drop]);
        } else if ends_here.len() < owner.len() {
            rules.push(vec![NotInBuckets { with_port: *with_port, buckets: ends_here }, Drop]);
        }
        table.add(self.shared("walk", &[owner, first, later]), self.family, rules)
    }

    /// The rule that sends a packet to its next hop in `map`, if its TTL is above the limit.
    fn copy(&self, map: &BucketMap, above: Option<u8>) -> Option<Vec<Step>> {
        Some(above.map(TtlAbove).into_iter().chain([self.hop(map)?, Duplicate(self.link), Drop]).collect())
    }

    /// `None` for an empty map, whose listing nft could not parse.
    fn hop(&self, map: &BucketMap) -> Option<Step> {
        map.iter()
            .any(Option::is_some)
            .then(|| HopOfBucket { with_port: self.spread.with_port, map: map.clone() })
    }

    /// The services with these transports; `None` if there are none.
    fn ports(&self, transports: &[Transport]) -> Option<Vec<(IpAddr, Transport, u16)>> {
        let ports = self.spread.ports.iter().filter(|(transport, _)| transports.contains(transport));
        Some(Vec::from_iter(ports.map(|(transport, port)| (self.address, *transport, *port))))
            .filter(|all| !all.is_empty())
    }

    /// Destination unreachable, packet too big, and time exceeded.
    fn icmp_errors(&self) -> impl Iterator<Item = Step> {
        let types: &[(u8, u8)] = if self.family == Family::Ip6 { &[(1, 3)] } else { &[(3, 3), (11, 11)] };
        types.iter().map(|&(from, to)| Icmp(from, to))
    }

    /// The name of a chain that depends on these maps, but not on the address.
    fn shared(&self, what: &str, maps: &[&BucketMap]) -> String {
        let mut hasher = DefaultHasher::new();
        (self.family as u8, self.link, self.spread.with_port, maps).hash(&mut hasher);
        format!("{what}_{:016x}", hasher.finish())
    }
}
