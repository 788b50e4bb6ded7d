//! Direct server return: clients' packets are forwarded unchanged at the ingress of an interface, and servers respond
//! to clients directly. The table is of the family `netdev`, and tracks no connections.
//!
//! | chain | hook | effect |
//! |---|---|---|
//! | `from_LINK` | ingress of the interface | goes to the chain of the packet's service |
//! | `NAME_FAMILY_LINK` | | applies the access list and the rate limit, and chooses the server |
//!
//! A router sends its ICMP "too big" about a response to the virtual address. The message quotes the response's header, so
//! the same hash finds the server that must send smaller packets (RFC 7690).
//!
//! A packet that is not forwarded reaches this host itself, which refuses it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;

use super::access::permitted;
use super::endpoint::{Endpoint, new_branches};
use super::plan::{RuleSpec, buckets, counters, names, rate_set};
use super::rate::new_clients;
use super::rules::{protocol, write_rule};
use super::{OURS, Service};
use crate::base::sys::interface_index;
use crate::netfilter::conntrack::Transport;
use crate::netfilter::nft::counter::new_counter;
use crate::netfilter::nft::objects::{delete_table, new_chain, new_ingress_chain, new_rule, new_table};
use crate::netfilter::nft::rule::{ACK, Base, End, FIN, FIRST, Is, RST, SECOND, SYN, WORDS, octets};
use crate::netfilter::nft::set::{Type, new_map};
use crate::netfilter::nft::{Batch, Family, Kernel, Rule, Verdict};
use crate::network::kernel::LOOPBACK;
use crate::wire::PortRange;

const FAMILIES: [Family; 2] = [Family::Ip, Family::Ip6];

/// An interface's name and index. The index changes when the interface is recreated.
type Link = (String, u32);

/// The table has these services, with their names, on the interfaces over which their clients come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Wanted {
    services: Vec<(String, Service)>,
    links: Vec<Link>,
}

impl Wanted {
    /// Selects the services with direct server return.
    pub(super) fn of(services: &[Service]) -> Self {
        // This runs several times a second, and cloning the buckets is expensive.
        if services.iter().all(|service| service.direct.is_none()) {
            return Self::default();
        }
        let named = names(services).into_iter().zip(services);
        let direct = named.filter(|(_, service)| service.direct.is_some());
        let services: Vec<(String, Service)> =
            direct.map(|(name, service)| (name, service.clone())).collect();
        let links: BTreeSet<&String> =
            services.iter().flat_map(|(_, service)| &service.direct).flatten().collect();
        let links = links.into_iter().filter_map(|name| Some((name.clone(), interface_index(name).ok()?)));
        Self { links: links.collect(), services }
    }

    /// With the loopback interface, which every host has.
    pub(super) fn trial(services: &[Service]) -> Self {
        Self { links: vec![("lo".to_owned(), LOOPBACK)], ..Self::of(services) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.services.is_empty()
    }
}

/// Replaces the table, which the kernel has if `there`.
pub(super) fn install(kernel: &Kernel, wanted: &Wanted, there: bool) -> io::Result<()> {
    let mut batch = Batch::new(OURS);
    if there {
        delete_table(&mut batch, Family::Netdev);
    }
    if !wanted.is_empty() {
        write(&mut batch, wanted)?;
    }
    kernel.apply(&batch.finish())
}

/// Writes the whole table.
pub(super) fn write(batch: &mut Batch, wanted: &Wanted) -> io::Result<()> {
    new_table(batch, Family::Netdev);
    batch.within(Some(Family::Netdev));
    for (name, service) in &wanted.services {
        let (begun, refused) = counters(name);
        [begun, refused].iter().for_each(|counter| new_counter(batch, Family::Netdev, counter));
        for (family, rate) in FAMILIES.into_iter().zip([service.rate; 2]) {
            rate.into_iter().for_each(|rate| new_clients(batch, family, &rate_set_of(name, family), rate));
        }
    }
    for (link, index) in &wanted.links {
        let mut targets: [BTreeMap<Endpoint, String>; 2] = Default::default();
        let mut too_big = Vec::new();
        for (name, service) in &wanted.services {
            for (family, targets) in FAMILIES.into_iter().zip(&mut targets) {
                let listen = service.listen.iter().filter(|range| Family::from(range.ip()) == family);
                let keys: Vec<Endpoint> = listen.map(|range| (service.transport, *range)).collect();
                if keys.is_empty() {
                    continue;
                }
                let chain = format!("{name}_{}_{index}", family.word());
                write_service(batch, service, name, family, (&chain, *index))?;
                too_big.push((*index, service, family));
                targets.extend(keys.into_iter().map(|key| (key, chain.clone())));
            }
        }
        let from = format!("from_{index}");
        new_ingress_chain(batch, &from, link, 0);
        for (family, targets) in FAMILIES.into_iter().zip(&targets) {
            for branch in new_branches(batch, family, targets) {
                new_rule(batch, family, &from, |it| _ = it.of_family().is_for_this_host().branch(branch));
            }
        }
        write_too_big(batch, &from, &too_big)?;
    }
    batch.within(None);
    Ok(())
}

/// The name of a service's rate set. One table holds those of both families.
fn rate_set_of(name: &str, family: Family) -> String {
    rate_set(&format!("{name}_{}", family.word()))
}

fn write_service(
    batch: &mut Batch,
    service: &Service,
    name: &str,
    family: Family,
    (chain, link): (&str, u32),
) -> io::Result<()> {
    new_chain(batch, family, chain, None);
    let (begun, refused) = counters(name);
    if let Some(access) = &service.clients {
        write_rule(batch, family, chain, &RuleSpec::Permit(permitted(access, family), refused.clone()));
    }
    if let Some(rate) = service.rate.filter(|_| service.transport == Transport::Tcp) {
        let clients = rate_set_of(name, family);
        new_rule(batch, family, chain, |it| {
            it.of_family().flags(FIN | SYN | RST | ACK, SYN).exceeds_rate(&clients, rate);
            it.count(&refused).verdict(Verdict::Accept);
        });
    }
    let buckets = buckets(service, family)?;
    if buckets.is_empty() {
        if service.is_pending {
            write_rule(batch, family, chain, &RuleSpec::DropTcp);
        }
        write_rule(batch, family, chain, &RuleSpec::Count(refused));
        return Ok(());
    }
    if service.transport == Transport::Tcp {
        new_rule(batch, family, chain, |it| _ = it.flags(FIN | SYN | RST | ACK, SYN).count(&begun));
    }
    write_forward(batch, family, (chain, link), &buckets, |it| {
        // nft can parse its own listing of the rule only if the protocol comes first.
        it.of_family().bucket(service.transport, service.with_port);
    });
    Ok(())
}

/// Adds the rule that sends a packet to the server of the bucket that `select` loads.
fn write_forward(
    batch: &mut Batch,
    family: Family,
    (chain, link): (&str, u32),
    buckets: &[SocketAddr],
    select: impl FnOnce(&mut Rule<'_, '_>),
) {
    let bucket = |(number, server): (u32, &SocketAddr)| (number.to_ne_bytes().to_vec(), octets(server.ip()));
    let buckets: Vec<(Vec<u8>, Vec<u8>)> = (0..).zip(buckets).map(bucket).collect();
    let map = new_map(batch, family, (Type::Number, Type::Address), &buckets);
    new_rule(batch, family, chain, |it| {
        select(it);
        it.map(map, FIRST, FIRST).forward(link);
    });
}

/// Adds the rules for ICMP "too big" to the chain of an interface. `services`: each with that interface and a family.
fn write_too_big(batch: &mut Batch, from: &str, services: &[(u32, &Service, Family)]) -> io::Result<()> {
    for family in FAMILIES {
        let chain = format!("too_big_{}_{from}", family.word());
        let mut of_family = services.iter().filter(|(.., other)| *other == family).peekable();
        if of_family.peek().is_none() {
            continue;
        }
        new_chain(batch, family, &chain, None);
        new_rule(batch, family, from, |it| _ = it.of_family().is_for_this_host().is_too_big().go_to(&chain));
        for (link, service, _) in of_family {
            let buckets = buckets(service, family)?;
            for at in service.listen.iter().filter(|at| !buckets.is_empty() && family == at.ip().into()) {
                write_forward(batch, family, (&chain, *link), &buckets, |it| {
                    it.of_family().address(End::Destination, at.ip()).quoted_bucket(service, *at);
                });
            }
        }
    }
    Ok(())
}

impl Rule<'_, '_> {
    /// Matches ICMP "fragmentation needed" or ICMPv6 "packet too big".
    fn is_too_big(&mut self) -> &mut Self {
        let (icmp, kind, code) = if self.family == Family::Ip6 {
            (libc::IPPROTO_ICMPV6, 2, 0)
        } else {
            (libc::IPPROTO_ICMP, 3, 4)
        };
        self.protocol(icmp as u8).load(Base::Transport, 0, 1, FIRST).compare(Is::Equal, &[kind]);
        self.load(Base::Transport, 1, 1, FIRST).compare(Is::Equal, &[code])
    }

    /// Matches an ICMP error that quotes a response from `ports`, and loads the bucket of that response's client. The quoted
    /// packet is taken to have neither options nor extension headers.
    fn quoted_bucket(&mut self, service: &Service, ports: PortRange) -> &mut Self {
        const QUOTE: u32 = 8;
        let (protocol_at, ports_at) = if self.family == Family::Ip6 { (6, 40) } else { (9, 20) };
        let (client_at, length) = self.address_at(End::Destination);
        self.load(Base::Transport, QUOTE + protocol_at, 1, FIRST)
            .compare(Is::Equal, &[protocol(service.transport)]);
        self.port_in(QUOTE + ports_at, ports.ports());
        self.load(Base::Transport, QUOTE + client_at, length, SECOND);
        if service.with_port {
            self.load(Base::Transport, QUOTE + ports_at + 2, 2, WORDS + 4 + length / 4);
        }
        self.hash_client(service.with_port)
    }
}
