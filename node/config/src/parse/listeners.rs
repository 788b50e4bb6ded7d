//! The listening addresses of a cluster file, and the conflicts between them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::limits::{PROXIED_RANGE_PORTS_MAX, RANGES_MAX};
use crate::model::{Endpoint, Forward, PortRange, Service, Transport};
use crate::text::problem::Fault;

/// The listeners that were read so far.
#[derive(Default)]
pub(crate) struct Listeners {
    /// Those without a range, by their ports. Of the sites that share an address, the first and the latest are kept.
    singles: BTreeMap<Option<u16>, BTreeMap<Endpoint, Vec<Listener>>>,
    ranges: Vec<Listener>,
    /// The number of ports in the ranges of proxied services.
    proxied_range_ports: usize,
}

impl Listeners {
    /// Counts a range against the limits, unless its service cannot have it.
    pub(crate) fn admit_range(&mut self, range: PortRange, service: &Service) -> Result<(), Fault> {
        if service.site.is_some() {
            let what = format!("{range} is a range of ports, which a site cannot have");
            return Err(Fault::new(what, "write the ports one by one, or write a [[service]]"));
        }
        if self.ranges.len() >= RANGES_MAX {
            let what = format!("the file has more than {RANGES_MAX} ranges of ports, which is the limit");
            return Err(Fault::new(what, "join adjacent ranges, or split them over several clusters"));
        }
        if service.forward == Forward::Kernel {
            return Ok(());
        }
        let (own, earlier) = (range.ports().len(), self.proxied_range_ports);
        if own + earlier > PROXIED_RANGE_PORTS_MAX {
            let others =
                if earlier > 0 { format!(" and earlier ranges have {earlier}") } else { String::new() };
            let what = format!(
                "{range} has {own} ports{others}, but the proxy's limit for all ranges is {PROXIED_RANGE_PORTS_MAX}"
            );
            return Err(Fault::new(
                what,
                "use fewer ports; or listen on a virtual address with forward = \"kernel\", which takes any range \
                 (`cygnet cluster grow` gives a standalone node such an address)",
            ));
        }
        self.proxied_range_ports += own;
        Ok(())
    }

    /// Adds a listener, unless it conflicts with an earlier one.
    pub(crate) fn claim(&mut self, new: Listener) -> Result<(), Fault> {
        let can_share = |earlier: &Listener| {
            new.sharing != Sharing::None
                && (new.sharing, &new.address) == (earlier.sharing, &earlier.address)
                && new.service != earlier.service
        };
        if let Some(earlier) = self.clashing(new.transport, &new.address).find(|it| !can_share(it)) {
            return Err(clash(&new, earlier));
        }
        if matches!(new.address, Endpoint::Range(_)) {
            self.ranges.push(new);
            return Ok(());
        }
        let known =
            self.singles.entry(port(&new.address)).or_default().entry(new.address.clone()).or_default();
        let mut sites = known.iter_mut().filter(|it| it.sharing != Sharing::None);
        match sites.nth(1).filter(|_| new.sharing != Sharing::None) {
            Some(latest) => *latest = new,
            None => known.push(new),
        }
        Ok(())
    }

    /// The first listener with exactly this address, or with a range that has it.
    pub(crate) fn at(&self, address: &Endpoint) -> Option<&Listener> {
        let single = self.singles.get(&port(address)).and_then(|on_port| on_port.get(address)?.first());
        single.or_else(|| self.ranges.iter().find(|it| it.address.includes(address)))
    }

    /// The listeners that overlap this address.
    pub(crate) fn clashing(
        &self,
        transport: Transport,
        address: &Endpoint,
    ) -> impl Iterator<Item = &Listener> {
        let last_port = address.range().map(PortRange::last_port);
        let mut candidates = Vec::new();
        for (number, on_port) in self.singles.range(port(address)..=last_port) {
            match address.inet().zip(*number).map(|(at, port)| SocketAddr::new(at.ip(), port)) {
                Some(at) if at.ip().is_unspecified() => candidates.extend(on_port.values()),
                Some(at) => {
                    let own = if matches!(address, Endpoint::Range(_)) { at.into() } else { address.clone() };
                    candidates.extend([own, wildcard(at)].iter().filter_map(|at| on_port.get(at)));
                }
                None => candidates.extend(on_port.get(address)),
            }
        }
        candidates.into_iter().flatten().chain(&self.ranges).filter(move |it| it.clashes(transport, address))
    }
}

fn port(address: &Endpoint) -> Option<u16> {
    address.inet().map(|at| at.port())
}

pub(crate) fn wildcard(at: SocketAddr) -> Endpoint {
    let any = if at.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    Endpoint::Inet(SocketAddr::new(any, at.port()))
}

/// A listening address and the service that has it.
pub(crate) struct Listener {
    pub(crate) transport: Transport,
    pub(crate) address: Endpoint,
    pub(crate) service: String,
    pub(crate) sharing: Sharing,
}

/// The other listeners with which a listener can share its address.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sharing {
    /// None: it belongs to a service.
    None,
    /// Those of sites, without TLS.
    Http,
    /// Those of sites, with TLS.
    Https,
}

impl Listener {
    pub(crate) fn new(service: &Service, address: Endpoint, sharing: Sharing) -> Self {
        let name = if service.name.is_empty() { "another" } else { &service.name };
        Self { transport: service.transport, address, service: name.to_owned(), sharing }
    }

    /// Whether two listeners conflict: they have a port and the family in common, and either the same address or a wildcard. IPv6
    /// listeners do not accept IPv4 connections.
    pub(crate) fn clashes(&self, transport: Transport, other: &Endpoint) -> bool {
        let (Some(own), Some(inet)) = (self.address.range(), other.range()) else {
            return self.address == *other;
        };
        let wildcard = own.ip().is_unspecified() || inet.ip().is_unspecified();
        self.transport == transport
            && own.with_ip(inet.ip()).overlaps(inet)
            && own.ip().is_ipv4() == inet.ip().is_ipv4()
            && (wildcard || own.ip() == inet.ip())
    }
}

fn clash(Listener { address, service, sharing, .. }: &Listener, earlier: &Listener) -> Fault {
    let table = if earlier.sharing == Sharing::None { "service" } else { "site" };
    let owner = if earlier.service == *service {
        format!("this {table}")
    } else {
        format!("{table} {}", earlier.service)
    };
    if *sharing != Sharing::None && earlier.sharing == Sharing::None {
        let what =
            format!("{owner} already listens on {}, and cannot share a port with sites", earlier.address);
        return Fault::new(
            what,
            format!("rewrite {} as a [[site]], or give it another port or address", earlier.service),
        );
    }
    if earlier.address == *address {
        let how = match earlier.sharing {
            Sharing::None => "",
            Sharing::Http => " without TLS",
            Sharing::Https => " with TLS",
        };
        let remedy = match *sharing == earlier.sharing || earlier.service == *service {
            true => "remove one of the two",
            false => "give one of the two another port",
        };
        return Fault::new(format!("{owner} already listens on {address}{how}"), remedy);
    }
    let what = format!("{address} overlaps {} of {owner}", earlier.address);
    if [address, &earlier.address].iter().any(|it| matches!(it, Endpoint::Range(_))) {
        return Fault::new(what, "a port can have only one listener: shorten or split the range");
    }
    Fault::new(what, "a wildcard takes the whole port: write the addresses one by one")
}
