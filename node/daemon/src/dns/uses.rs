//! The entries of the cluster file that have a host name, and what follows from them for its addresses.

use std::collections::BTreeMap;

use cygnet_config::model::{ClusterConfig, DataPath, Server, Service};
use cygnet_config::{KERNEL_SERVERS_MAX, all_servers, expands_to_many, numbered_name};
use cygnet_ha::state::names::LARGE_POOL_MAX;
use cygnet_ha::state::{Admin, ResolvedAddress, ResolvedAddresses, Slot};

use crate::cluster::replica::Replicated;

/// The entries with one host name.
#[derive(Default)]
pub(super) struct Uses<'c>(Vec<(&'c Service, &'c Server)>);

/// `configured` has host names in the place of addresses.
pub(super) fn by_name(configured: &ClusterConfig) -> BTreeMap<&str, Uses<'_>> {
    let mut all: BTreeMap<&str, Uses<'_>> = BTreeMap::new();
    for service in &configured.services {
        for server in all_servers(service) {
            if let Some(host) = server.address.named() {
                all.entry(&host.name).or_default().0.push((service, server));
            }
        }
    }
    all
}

impl Uses<'_> {
    /// The key of the first entry's address in the file.
    pub(super) fn key(&self) -> String {
        let key = |(service, server): &(&Service, &Server)| {
            format!("service[{}].server[{}].address", service.name, server.name)
        };
        self.0.first().map(key).unwrap_or_default()
    }

    /// The ports of the entries; SRV records have their own.
    pub(super) fn ports(&self) -> Vec<u16> {
        self.0.iter().filter_map(|(_, server)| server.address.named()?.port).collect()
    }

    /// How many addresses the services can take.
    pub(super) fn capacity(&self) -> usize {
        if self.pools().any(|(service, _)| service.data_path() == DataPath::Kernel) {
            KERNEL_SERVERS_MAX
        } else {
            LARGE_POOL_MAX
        }
    }

    /// The name's addresses after a response. The number of a drained machine goes to no other.
    pub(super) fn renew(
        &self,
        before: &ResolvedAddresses,
        response: &[ResolvedAddress],
        state: &Replicated,
    ) -> ResolvedAddresses {
        let mut places = before.renewed(response, |number| {
            let owner = before.numbered.get(number).and_then(Slot::owner);
            let is_machine_drained = owner.is_some_and(|owner| state.machines.get(owner.address).is_some());
            self.pools().any(|(service, entry)| {
                is_machine_drained
                    || state.servers.get(&service.name, &numbered_name(&entry.name, number)) == Admin::Drain
            })
        });
        // A server that must change its address anyway avoids drained machines.
        let address = |places: &ResolvedAddresses| places.first().map(|place| place.address);
        if address(&places) != address(before) {
            let in_service = places.iter().find(|(_, place)| state.machines.get(place.address).is_none());
            places.first = in_service.map_or(places.first, |(number, _)| number);
        }
        places
    }

    /// The servers that are at one of the name's addresses alone: service and name.
    pub(super) fn singles(&self) -> impl Iterator<Item = (&str, &str)> {
        let singles = self.0.iter().filter(|(_, server)| !expands_to_many(server));
        singles.map(|(service, server)| (service.name.as_str(), server.name.as_str()))
    }

    /// The servers of the entries that use all addresses: service and name.
    pub(super) fn numbered<'a>(
        &'a self,
        places: &'a ResolvedAddresses,
    ) -> impl Iterator<Item = (&'a str, String)> {
        self.pools().flat_map(move |(service, entry)| {
            places.iter().map(move |(number, _)| (service.name.as_str(), numbered_name(&entry.name, number)))
        })
    }

    /// The entries that are a server at each address.
    fn pools(&self) -> impl Iterator<Item = (&Service, &Server)> {
        self.0.iter().copied().filter(|(_, server)| expands_to_many(server))
    }
}
