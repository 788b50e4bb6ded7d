//! Tells an inner hop from a loop. A server may be another listener of the same node, if its clients get no further than that.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::model::{Endpoint, Service};
use crate::parse::listeners::wildcard;

/// Maximum number of services in one chain. A longer one counts as a loop.
const CHAIN_MAX: usize = 16;

pub(crate) struct Hops<'s> {
    /// The names of the services on each address, and on each range of ports.
    singles: BTreeMap<Endpoint, Vec<&'s str>>,
    ranges: Vec<(&'s Endpoint, &'s str)>,
    /// The services from which no chain leads into a loop.
    ending: HashSet<&'s str>,
}

impl<'s> Hops<'s> {
    pub(crate) fn new(services: &HashMap<&'s str, &'s Service>) -> Self {
        let mut hops = Self { singles: BTreeMap::new(), ranges: Vec::new(), ending: HashSet::new() };
        for (name, service) in services {
            for address in service.listeners() {
                match address {
                    Endpoint::Range(_) => hops.ranges.push((address, name)),
                    _ => hops.singles.entry(address.clone()).or_default().push(name),
                }
            }
        }
        let mut open: Vec<&Service> = services.values().copied().collect();
        for _ in 0..CHAIN_MAX {
            let ends = |service: &&Service| {
                let mut others =
                    service.targets().filter(|it| *it != service.name && services.contains_key(it));
                others.all(|name| hops.ending.contains(name))
                    && service.all_servers().all(|it| !is_local(&it.address) || hops.is_inner(&it.address))
            };
            let (ending, rest): (Vec<_>, Vec<_>) = open.into_iter().partition(ends);
            hops.ending.extend(ending.into_iter().map(|service| service.name.as_str()));
            open = rest;
        }
        hops
    }

    /// Whether a connection to this address stays on the node, and never returns there.
    pub(crate) fn is_inner(&self, address: &Endpoint) -> bool {
        let addresses = [Some(address.clone()), address.inet().map(wildcard)];
        is_local(address)
            && addresses.iter().flatten().all(|address| {
                let in_ranges = self.ranges.iter().filter(|(range, _)| range.includes(address));
                let singles = self.singles.get(address).into_iter().flatten();
                singles.chain(in_ranges.map(|(_, name)| name)).all(|name| self.ending.contains(name))
            })
    }
}

fn is_local(address: &Endpoint) -> bool {
    address.is_unix() || address.inet().is_some_and(|it| it.ip().is_loopback())
}
