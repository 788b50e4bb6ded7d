//! The listening addresses of a cluster file, and the conflicts between them.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::model::{Endpoint, Service, Transport};
use crate::text::problem::Fault;

/// The listeners by their ports. Of the sites that share an address, the first and the latest are kept.
#[derive(Default)]
pub(crate) struct Listeners(HashMap<Option<u16>, BTreeMap<Endpoint, Vec<Listener>>>);

impl Listeners {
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
        let known = self.0.entry(port(&new.address)).or_default().entry(new.address.clone()).or_default();
        let mut sites = known.iter_mut().filter(|it| it.sharing != Sharing::None);
        match sites.nth(1).filter(|_| new.sharing != Sharing::None) {
            Some(latest) => *latest = new,
            None => known.push(new),
        }
        Ok(())
    }

    /// The first listener with exactly this address.
    pub(crate) fn at(&self, address: &Endpoint) -> Option<&Listener> {
        self.0.get(&port(address))?.get(address)?.first()
    }

    /// The listeners that overlap this address.
    pub(crate) fn clashing(
        &self,
        transport: Transport,
        address: &Endpoint,
    ) -> impl Iterator<Item = &Listener> {
        let on_port = self.0.get(&port(address));
        let candidates: Vec<_> = match address.inet() {
            Some(at) if at.ip().is_unspecified() => on_port.into_iter().flat_map(BTreeMap::values).collect(),
            inet => {
                let own = [Some(address.clone()), inet.map(wildcard)];
                own.iter().flatten().filter_map(|at| on_port?.get(at)).collect()
            }
        };
        candidates.into_iter().flatten().filter(move |it| it.clashes(transport, address))
    }
}

fn port(address: &Endpoint) -> Option<u16> {
    address.inet().map(|at| at.port())
}

fn wildcard(at: SocketAddr) -> Endpoint {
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

    /// Whether two listeners conflict: they have the same port and family, and either the same address or a wildcard. IPv6
    /// listeners do not accept IPv4 connections.
    pub(crate) fn clashes(&self, transport: Transport, other: &Endpoint) -> bool {
        let (Some(own), Some(inet)) = (self.address.inet(), other.inet()) else {
            return self.address == *other;
        };
        let wildcard = own.ip().is_unspecified() || inet.ip().is_unspecified();
        self.transport == transport
            && own.port() == inet.port()
            && own.is_ipv4() == inet.is_ipv4()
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
    Fault::new(what, "a wildcard takes the whole port: write the addresses one by one")
}
