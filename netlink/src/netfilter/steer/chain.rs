//! Which addresses are in which chain, and the messages that change that; pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::effect::{Effect, Part, Translation, arp_request_chain, sent_chain};
use crate::netfilter::nft::objects::delete_chain;
use crate::netfilter::nft::rule::octets;
use crate::netfilter::nft::set::{Type, change_named, delete_named, new_named};
use crate::netfilter::nft::{Batch, Family, MessageType};

/// A chain in the kernel, with the addresses that it applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Chain {
    pub(super) part: Part,
    pub(super) family: Family,
    /// The end of its name. Its addresses are in a set of the same name.
    pub(super) id: u32,
    /// `None` in a chain of the previous process. No address joins such a chain, and it cannot be restored.
    pub(super) rules: Option<(Effect, Translation)>,
    pub(super) addresses: BTreeSet<IpAddr>,
}

/// Reads the part and the number in the name of a chain.
pub(super) fn parse_name(name: &str) -> Option<(Part, u32)> {
    let (prefix, number) = name.split_once('_')?;
    let part = Part::ALL.into_iter().find(|part| part.prefix() == prefix)?;
    Some((part, number.parse().ok()?))
}

impl Chain {
    pub(super) fn name(&self) -> String {
        format!("{}_{}", self.part.prefix(), self.id)
    }

    /// Its names in the kernel: two parts need two hooks.
    pub(super) fn names(&self) -> Vec<String> {
        match self.part {
            Part::Arp => vec![arp_request_chain(&self.id.to_string()), self.name()],
            Part::Keep => vec![self.name(), sent_chain(&self.id.to_string())],
            _ => vec![self.name()],
        }
    }

    pub(super) fn write_creation(&self, batch: &mut Batch) {
        let Some((effect, translation)) = &self.rules else {
            return debug_assert!(false, "an inherited chain is never created");
        };
        new_named(batch, self.family, &self.name(), Type::Address);
        self.write_addresses(batch, MessageType::NewElements, self.addresses.iter());
        effect.write(batch, self.family, &self.id.to_string(), *translation);
    }

    fn write_deletion(&self, batch: &mut Batch) {
        self.names().iter().for_each(|name| delete_chain(batch, self.family, name));
        delete_named(batch, self.family, &self.name());
    }

    fn write_addresses<'a>(
        &self,
        batch: &mut Batch,
        change: MessageType,
        addresses: impl Iterator<Item = &'a IpAddr>,
    ) {
        let keys: Vec<Vec<u8>> = addresses.copied().map(octets).collect();
        change_named(batch, self.family, change, &self.name(), &keys);
    }
}

/// The chains of one part after each of the `wanted` addresses has got its effect, or none.
pub(super) fn assign(
    before: &[Chain],
    wanted: &BTreeMap<IpAddr, Option<Effect>>,
    translation: Translation,
) -> Vec<Chain> {
    let mut chains = before.to_vec();
    for chain in &mut chains {
        chain.addresses.retain(|address| !wanted.contains_key(address));
    }
    for (address, effect) in wanted.iter().filter_map(|(address, effect)| Some((*address, effect.as_ref()?)))
    {
        let part = effect.part();
        let family = part.family(address);
        let rules = Some((effect.clone(), translation));
        if let Some(chain) = chains.iter_mut().find(|chain| chain.family == family && chain.rules == rules) {
            chain.addresses.insert(address);
            continue;
        }
        // A chain that ends in this change keeps its number until then.
        let is_free = |id: &u32| chains.iter().all(|chain| (chain.family, chain.id) != (family, *id));
        let id = (1..u32::MAX).find(is_free).unwrap_or(0);
        chains.push(Chain { part, family, id, rules, addresses: BTreeSet::from([address]) });
    }
    chains.retain(|chain| !chain.addresses.is_empty());
    chains
}

/// Writes the messages that turn the chains of one part from `before` into `after`.
pub(super) fn write_difference(batch: &mut Batch, before: &[Chain], after: &[Chain]) {
    let mut ended: BTreeMap<(Family, u32), &Chain> =
        before.iter().map(|chain| ((chain.family, chain.id), chain)).collect();
    for chain in after {
        let Some(earlier) = ended.remove(&(chain.family, chain.id)) else {
            chain.write_creation(batch);
            continue;
        };
        chain.write_addresses(
            batch,
            MessageType::DeleteElements,
            earlier.addresses.difference(&chain.addresses),
        );
        chain.write_addresses(
            batch,
            MessageType::NewElements,
            chain.addresses.difference(&earlier.addresses),
        );
    }
    ended.values().for_each(|chain| chain.write_deletion(batch));
}
