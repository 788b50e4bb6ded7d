//! The replicated addresses of the servers' host names. One node resolves the names and proposes the changes; all
//! others take them from here, so that each has the same servers.
//!
//! `former` and `target` of [`WireResolvedAddress`] are hints for the next renewal and for display. No entry is applied differently because of
//! them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use cygnet_base::limits::HOST_MAX;
use cygnet_base::resolved::{ResolvedAddress, ResolvedAddresses, Slot};
use prost::Message;

use super::command::{CommandError, within};

/// How many host names one configuration may have.
pub const NAMES_MAX: usize = 1024;

/// The most addresses of one name.
pub const ADDRESSES_PER_NAME_MAX: usize = 1024;

/// How many names one entry may have.
pub const BATCH_NAMES_MAX: usize = 32;

/// Beyond this many names, those are evicted that neither the current configuration nor a rollback needs. Until then
/// an older configuration finds its addresses, even without a resolver.
pub const NAMES_KEPT: usize = 2 * NAMES_MAX;

/// The result of resolving a name.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NameResolution {
    /// The name, in ASCII.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The name's addresses, by number.
    #[prost(message, repeated, tag = "2")]
    pub places: Vec<WireResolvedAddress>,
    /// The number of the address to use where only one is wanted.
    #[prost(uint32, tag = "3")]
    pub first: u32,
}

/// An address of a name on the wire.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WireResolvedAddress {
    /// 4 or 16 bytes; none: no machine has this number now.
    #[prost(bytes = "vec", tag = "1")]
    pub address: Vec<u8>,
    /// The port; 0: that of the configuration.
    #[prost(uint32, tag = "2")]
    pub port: u32,
    /// The priority of an SRV record.
    #[prost(uint32, tag = "3")]
    pub priority: u32,
    /// The weight of an SRV record.
    #[prost(uint32, tag = "4")]
    pub weight: u32,
    /// Without `address`: the address that had this number last, to which the other fields belong.
    #[prost(bytes = "vec", tag = "5")]
    pub former: Vec<u8>,
    /// The host name in the SRV record.
    #[prost(string, tag = "6")]
    pub target: String,
}

impl WireResolvedAddress {
    fn new(slot: &Slot) -> Self {
        let Some(ResolvedAddress { address, port, priority, weight, target }) = slot.owner() else {
            return Self::default();
        };
        let octets = match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        let (address, former) =
            if slot.present().is_some() { (octets, Vec::new()) } else { (Vec::new(), octets) };
        Self {
            address,
            port: u32::from(*port),
            priority: u32::from(*priority),
            weight: u32::from(*weight),
            former,
            target: target.as_deref().unwrap_or_default().to_owned(),
        }
    }

    /// Decodes the slot; `None` if it is malformed. A malformed hint is only dropped.
    fn slot(&self) -> Option<Slot> {
        if self.address.is_empty() {
            return Some(self.place(&self.former).map_or(Slot::Empty, Slot::Absent));
        }
        self.place(&self.address).map(Slot::Present)
    }

    fn place(&self, octets: &[u8]) -> Option<ResolvedAddress> {
        let address = match octets.len() {
            4 => Ipv4Addr::from(<[u8; 4]>::try_from(octets).ok()?).into(),
            _ => Ipv6Addr::from(<[u8; 16]>::try_from(octets).ok()?).into(),
        };
        let small = |number: u32| u16::try_from(number).ok();
        let target = (1..=HOST_MAX).contains(&self.target.len()).then(|| Arc::from(self.target.as_str()));
        Some(ResolvedAddress {
            address,
            port: small(self.port)?,
            priority: small(self.priority)?,
            weight: small(self.weight)?,
            target,
        })
    }
}

/// The resolved addresses of several names.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetNames {
    /// Each name once.
    #[prost(message, repeated, tag = "1")]
    pub answers: Vec<NameResolution>,
}

/// Checks the host names of a configuration against the limits.
pub(super) fn check(names: &[String]) -> Result<(), CommandError> {
    within("the list of host names", names.len(), NAMES_MAX)?;
    within("a host name", names.iter().map(String::len).max().unwrap_or(0), HOST_MAX)
}

impl SetNames {
    /// For the log; the caller keeps to [`BATCH_NAMES_MAX`].
    pub fn new<'n>(answers: impl IntoIterator<Item = (&'n str, &'n ResolvedAddresses)>) -> Self {
        Self {
            answers: answers.into_iter().map(|(name, places)| NameResolution::new(name, places)).collect(),
        }
    }

    pub(super) fn check(&self) -> Result<(), CommandError> {
        within("the batch of names", self.answers.len(), BATCH_NAMES_MAX)?;
        for answer in &self.answers {
            within("a host name", answer.name.len(), HOST_MAX)?;
            within("the list of a name's addresses", answer.places.len(), ADDRESSES_PER_NAME_MAX)?;
        }
        Ok(())
    }
}

impl NameResolution {
    fn new(name: &str, places: &ResolvedAddresses) -> Self {
        let first = u32::try_from(places.first).unwrap_or(u32::MAX);
        Self {
            name: name.to_owned(),
            places: places.numbered.iter().map(WireResolvedAddress::new).collect(),
            first,
        }
    }

    /// Decodes the addresses; `None` if they are invalid, on every node alike.
    fn places(&self) -> Option<ResolvedAddresses> {
        let numbered = self.places.iter().map(WireResolvedAddress::slot).collect::<Option<_>>()?;
        let places = ResolvedAddresses { numbered, first: usize::try_from(self.first).ok()? };
        places.first().is_some().then_some(places)
    }
}

/// The resolved addresses of all host names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    known: BTreeMap<Arc<str>, ResolvedAddresses>,
}

impl Names {
    /// Whether no name was ever resolved.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// The names that have addresses.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.known.keys().map(|name| &**name)
    }

    /// The addresses of a name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&ResolvedAddresses> {
        self.known.get(name)
    }

    /// Stores resolved addresses. `needed`: the names of the current configuration, and of a possible rollback.
    pub(super) fn set(&mut self, set: &SetNames, needed: impl Fn(&str) -> bool) {
        for answer in &set.answers {
            if let Some(places) = answer.places() {
                self.known.insert(Arc::from(answer.name.as_str()), places);
            }
        }
        if self.known.len() > NAMES_KEPT {
            let is_new = |name: &str| set.answers.iter().any(|answer| answer.name == name);
            self.known.retain(|name, _| needed(name) || is_new(name));
        }
    }

    pub(super) fn to_wire(&self) -> Vec<NameResolution> {
        self.known.iter().map(|(name, places)| NameResolution::new(name, places)).collect()
    }

    /// `None` if a resolution is invalid.
    pub(super) fn from_wire(answers: &[NameResolution]) -> Option<Self> {
        let entry = |answer: &NameResolution| Some((Arc::from(answer.name.as_str()), answer.places()?));
        Some(Self { known: answers.iter().map(entry).collect::<Option<_>>()? })
    }
}

#[cfg(test)]
mod tests;
