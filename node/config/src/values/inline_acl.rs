//! Networks that stand in place of the name of an access list, as in `clients = "10.0.0.0/8"`.
//!
//! The model gets a list whose name is those networks, so the data path knows only named lists.

use std::collections::BTreeSet;

use ipnet::IpNet;
use toml::Value;
use toml::de::DeValue;

use crate::model::{Acl, AclEntry, AclMatch, ClusterConfig, LIST_FILE, SharedFile};
use crate::text::problem::Fault;
use crate::values::http_values::{self, LIST_ENTRIES_MAX, network};
use crate::values::{self, PATH_BYTES_MAX};

const SEPARATOR: &str = ", ";

/// Parses the name of a list, or networks, into a name. A single IPv4 address is a valid name too, so an `[[acl]]` that has
/// this name takes precedence.
pub(crate) fn reference(value: &DeValue<'_>) -> Result<String, Fault> {
    if !value.is_array() && !value.as_str().is_some_and(|text| text.contains([':', '/'])) {
        return values::name(value);
    }
    let networks = http_values::list(value, LIST_ENTRIES_MAX, |element| {
        let given = values::text_of(element, PATH_BYTES_MAX, "\"10.0.0.0/8\"")?;
        if given.starts_with(LIST_FILE) || given.starts_with(SharedFile::PREFIX) {
            let remedy = "write rule = [{ unless_clients = \"file:/PATH\", respond = 403 }], or the networks themselves";
            return Err(Fault::new("only rules read clients from a file", remedy));
        }
        Ok(network(&given)?.to_string())
    })?;
    Ok(networks.join(SEPARATOR))
}

/// The inverse of [`reference()`].
pub(crate) fn show(name: &str) -> Value {
    if name.contains(SEPARATOR) { name.split(SEPARATOR).collect::<Vec<_>>().into() } else { name.into() }
}

/// The list that permits only the networks in `name`; `None` for any other name.
pub(crate) fn from_name(name: &str) -> Option<Acl> {
    let mut entries = Vec::new();
    for given in name.split(SEPARATOR) {
        let who = match network(given).ok()? {
            IpNet::V4(network) => AclMatch::V4 { address: network.addr(), mask: network.netmask() },
            IpNet::V6(network) => AclMatch::V6 { address: network.addr(), prefix: network.prefix_len() },
        };
        entries.push(AclEntry { permit: true, who });
    }
    entries.push(AclEntry { permit: false, who: AclMatch::All });
    Some(Acl { name: name.to_owned(), entries })
}

/// Whether a list follows from its name, and so needs no `[[acl]]`.
pub(crate) fn is_inline(acl: &Acl) -> bool {
    from_name(&acl.name).as_ref() == Some(acl)
}

/// The lists that need an `[[acl]]`.
pub(crate) fn declared(cluster: &ClusterConfig) -> Vec<&Acl> {
    cluster.acls.iter().filter(|acl| !is_inline(acl)).collect()
}

/// The names in all keys that [`reference()`] parses.
pub(crate) fn references(cluster: &ClusterConfig) -> BTreeSet<&String> {
    let mut names: BTreeSet<&String> = cluster.page.iter().flat_map(|page| &page.clients).collect();
    for service in &cluster.services {
        names.extend(service.clients.iter().chain(&service.accept_proxy));
        names.extend(service.dsr.iter().flat_map(|dsr| &dsr.tarpit));
        names.extend(service.servers.iter().flat_map(|server| &server.acl));
    }
    names
}

/// Adds the lists that the keys of a file spell out.
pub(crate) fn add_lists(cluster: &mut ClusterConfig) {
    let mut names = references(cluster);
    for acl in &cluster.acls {
        names.remove(&acl.name);
    }
    let lists: Vec<Acl> = names.into_iter().filter_map(|name| from_name(name)).collect();
    cluster.acls.extend(lists);
}
