//! The addresses that a host name resolves to. Each has a number, from which its server is named: see
//! [`ResolvedAddresses::renewed`].

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// An address of a name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ResolvedAddress {
    /// The priority of the SRV record: the lowest comes first.
    pub priority: u16,
    /// The address.
    pub address: IpAddr,
    /// The port of the SRV record; else 0.
    pub port: u16,
    /// The weight of the SRV record.
    pub weight: u16,
    /// The host name in the SRV record.
    pub target: Option<Arc<str>>,
}

impl From<IpAddr> for ResolvedAddress {
    fn from(address: IpAddr) -> Self {
        Self { address, port: 0, priority: 0, weight: 0, target: None }
    }
}

/// The state of one number of a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Slot {
    /// The machine is in the response.
    Present(ResolvedAddress),
    /// The machine has left the response, and gets this number again when it returns.
    Absent(ResolvedAddress),
    /// No machine is known.
    Empty,
}

impl Slot {
    /// The machine that has the number now.
    #[must_use]
    pub fn present(&self) -> Option<&ResolvedAddress> {
        match self {
            Self::Present(place) => Some(place),
            Self::Absent(_) | Self::Empty => None,
        }
    }

    /// The machine that has the number, or had it last.
    #[must_use]
    pub fn owner(&self) -> Option<&ResolvedAddress> {
        match self {
            Self::Present(place) | Self::Absent(place) => Some(place),
            Self::Empty => None,
        }
    }
}

/// The addresses that a name resolves to. Cheap to share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedAddresses {
    /// By number, from 0.
    pub numbered: Arc<[Slot]>,
    /// The number of the address to use where only one is wanted.
    pub first: usize,
}

impl ResolvedAddresses {
    /// The address to use where only one is wanted.
    #[must_use]
    pub fn first(&self) -> Option<&ResolvedAddress> {
        self.numbered.get(self.first)?.present()
    }

    /// The addresses in the last response, with their numbers.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &ResolvedAddress)> {
        self.numbered.iter().enumerate().filter_map(|(number, slot)| Some((number, slot.present()?)))
    }

    /// Renumbers the addresses after a new DNS response.
    ///
    /// A known address keeps its number, whatever else has changed in its record, also after an absence. A new address takes the number
    /// of its SRV target, or else the lowest free one, but never a reserved one: a drain is kept by the number.
    #[must_use]
    pub fn renewed(&self, response: &[ResolvedAddress], is_reserved: impl Fn(usize) -> bool) -> Self {
        let mut renewal = Renewal {
            numbered: self
                .numbered
                .iter()
                .map(|slot| slot.owner().cloned().map_or(Slot::Empty, Slot::Absent))
                .collect(),
            unnumbered: response.iter().collect(),
        };
        renewal.match_by(|place| Some(place.clone()), |_| true);
        renewal.match_by(|place| Some((place.address, place.port)), |_| true);
        // Of several instances on one machine, one that is in service changes its port before one that has left returns.
        renewal.match_by(|place| Some(place.address), |number| self.numbered[number].present().is_some());
        renewal.match_by(|place| Some(place.address), |_| true);
        renewal.match_by(|place| place.target.clone(), |number| !is_reserved(number));
        let mut renewed = Self { numbered: renewal.fill(is_reserved).into(), first: self.first };
        if renewed.first().map(|place| place.address) != self.first().map(|place| place.address)
            || self.first().is_none()
        {
            let lowest = renewed.iter().next().map_or(0, |(number, _)| number);
            renewed.first = lowest;
        }
        renewed
    }
}

/// A response while its records get their numbers.
struct Renewal<'r> {
    numbered: Vec<Slot>,
    unnumbered: Vec<&'r ResolvedAddress>,
}

impl Renewal<'_> {
    /// Gives records the eligible numbers whose last owner has the same key.
    fn match_by<K: Ord>(
        &mut self,
        key: impl Fn(&ResolvedAddress) -> Option<K>,
        is_eligible: impl Fn(usize) -> bool,
    ) {
        let mut free: BTreeMap<K, Vec<usize>> = BTreeMap::new();
        for (number, slot) in self.numbered.iter().enumerate().rev() {
            if let Slot::Absent(owner) = slot
                && is_eligible(number)
                && let Some(key) = key(owner)
            {
                free.entry(key).or_default().push(number);
            }
        }
        self.unnumbered.retain(|place| {
            let Some(number) = key(place).and_then(|key| free.get_mut(&key)?.pop()) else { return true };
            self.numbered[number] = Slot::Present((*place).clone());
            false
        });
    }

    /// Gives the remaining records the lowest numbers that are free and not reserved.
    fn fill(mut self, is_reserved: impl Fn(usize) -> bool) -> Vec<Slot> {
        let mut number = 0;
        for place in self.unnumbered {
            while self.numbered.get(number).and_then(Slot::present).is_some() || is_reserved(number) {
                number += 1;
            }
            if self.numbered.len() <= number {
                self.numbered.resize(number + 1, Slot::Empty);
            }
            self.numbered[number] = Slot::Present(place.clone());
        }
        self.numbered
    }
}
