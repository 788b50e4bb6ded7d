//! Groups the servers of the cluster file by host name, and derives the constraints on each name's addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cygnet_base::resolved::{ResolvedAddress, ResolvedAddresses, Slot};
use cygnet_config::model::{ClusterConfig, DataPath, Server, Service};
use cygnet_config::{KERNEL_SERVERS_MAX, all_servers, expands_to_many, numbered_name};
use cygnet_ha::state::Admin;
use cygnet_ha::state::names::ADDRESSES_PER_NAME_MAX;

use super::Found;
use super::core::Agreed;
use super::validate::{OwnAddresses, validate};

/// The configured servers that share one host name.
#[derive(Default)]
pub(super) struct Uses<'c>(Vec<(&'c Service, &'c Server)>);

/// Groups the servers of `configured`, whose host names are still unresolved, by host name.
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

    /// Validates the result of a lookup, and returns the new addresses of the name.
    ///
    /// # Errors
    /// Why the response cannot be used.
    pub(super) fn accept(
        &self,
        found: &Found,
        before: &ResolvedAddresses,
        known: &OwnAddresses,
        agreed: Agreed<'_>,
    ) -> Result<ResolvedAddresses, String> {
        let count = found.resolved.len();
        if count > self.capacity() {
            return Err(format!("it has {count} addresses, and {} is the limit", self.capacity()));
        }
        validate(&found.resolved, found.is_own, &self.ports(), known)?;
        let resolved = self.renew(before, &found.resolved, agreed);
        let count = resolved.numbered.len();
        if count > ADDRESSES_PER_NAME_MAX {
            return Err(format!(
                "it has {count} addresses with the drained ones, and {ADDRESSES_PER_NAME_MAX} is the limit"
            ));
        }
        Ok(resolved)
    }

    /// The ports of the entries; SRV records have their own.
    fn ports(&self) -> Vec<u16> {
        self.0.iter().filter_map(|(_, server)| server.address.named()?.port).collect()
    }

    /// The number of addresses that the services can use.
    fn capacity(&self) -> usize {
        if self.pool_entries().any(|(service, _)| service.data_path() == DataPath::Kernel) {
            KERNEL_SERVERS_MAX
        } else {
            ADDRESSES_PER_NAME_MAX
        }
    }

    /// The addresses of the name after a lookup. The number of a drained machine is not reused.
    fn renew(
        &self,
        before: &ResolvedAddresses,
        response: &[ResolvedAddress],
        state: Agreed<'_>,
    ) -> ResolvedAddresses {
        let mut resolved = before.renewed(response, |number| {
            let owner = before.numbered.get(number).and_then(Slot::owner);
            let is_machine_drained = owner.is_some_and(|owner| state.machines.get(owner.address).is_some());
            self.pool_entries().any(|(service, entry)| {
                is_machine_drained
                    || state.servers.get(&service.name, &numbered_name(&entry.name, number)) == Admin::Drain
            })
        });
        // A server that must change its address anyway avoids drained machines.
        let address = |resolved: &ResolvedAddresses| resolved.first().map(|record| record.address);
        if address(&resolved) != address(before) {
            let in_service = resolved.iter().find(|(_, record)| state.machines.get(record.address).is_none());
            resolved.first = in_service.map_or(resolved.first, |(number, _)| number);
        }
        resolved
    }

    /// The servers that use just one of the name's addresses, as service and server name.
    pub(super) fn single_address_servers(&self) -> impl Iterator<Item = (&str, &str)> {
        let singles = self.0.iter().filter(|(_, server)| !expands_to_many(server));
        singles.map(|(service, server)| (service.name.as_str(), server.name.as_str()))
    }

    /// The servers of the entries that use all addresses: service and name.
    pub(super) fn numbered<'a>(
        &'a self,
        resolved: &'a ResolvedAddresses,
    ) -> impl Iterator<Item = (&'a str, String)> {
        self.pool_entries().flat_map(move |(service, entry)| {
            resolved
                .iter()
                .map(move |(number, _)| (service.name.as_str(), numbered_name(&entry.name, number)))
        })
    }

    /// All servers that have an address: service, name and address.
    pub(super) fn servers(&self, resolved: &ResolvedAddresses) -> Vec<(&str, String, IpAddr)> {
        let mut all = Vec::new();
        for (service, server) in self.single_address_servers() {
            all.extend(resolved.first().map(|first| (service, server.to_owned(), first.address)));
        }
        for (service, entry) in self.pool_entries() {
            for (number, record) in resolved.iter() {
                all.push((service.name.as_str(), numbered_name(&entry.name, number), record.address));
            }
        }
        all
    }

    /// The configured servers that expand to one server for each address.
    fn pool_entries(&self) -> impl Iterator<Item = (&Service, &Server)> {
        self.0.iter().copied().filter(|(_, server)| expands_to_many(server))
    }
}
