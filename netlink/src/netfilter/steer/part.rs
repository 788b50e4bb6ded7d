//! The parts of the rules for an address, with the names of their sets and chains.

use std::net::IpAddr;

use crate::netfilter::nft::objects::delete_chain;
use crate::netfilter::nft::{Batch, Family, MessageType};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Keep,
    Hand,
    Still,
    Reset,
    Upstream,
    Mirror,
    /// The filter of the tunnel, under this node's own address.
    Members,
    /// Two chains: one for ARP requests from others, one for our own.
    Quiet,
}

impl Part {
    /// The name of the chain and of the set.
    pub(super) fn name(self, address: IpAddr) -> String {
        let part = match self {
            Self::Keep => "keep",
            Self::Hand => "hand",
            Self::Still => "still",
            Self::Reset => "reset",
            Self::Upstream => "upstream",
            Self::Mirror => "mirror",
            Self::Members => "members",
            Self::Quiet => "say",
        };
        named(part, address)
    }

    /// The names of all chains.
    pub(super) fn chains(self, address: IpAddr) -> Vec<String> {
        match self {
            Self::Quiet => vec![arp_request_chain(address), self.name(address)],
            Self::Keep
            | Self::Hand
            | Self::Still
            | Self::Reset
            | Self::Upstream
            | Self::Mirror
            | Self::Members => {
                vec![self.name(address)]
            }
        }
    }

    /// The names of all sets.
    fn sets(self, address: IpAddr) -> Vec<String> {
        match self {
            Self::Keep => vec![self.name(address), reconnected_set(address)],
            Self::Hand => vec![self.name(address)],
            Self::Still | Self::Reset | Self::Upstream | Self::Mirror | Self::Members | Self::Quiet => {
                Vec::new()
            }
        }
    }

    pub(super) fn family(self, address: IpAddr) -> Family {
        match self {
            Self::Quiet => Family::Arp,
            Self::Keep
            | Self::Hand
            | Self::Still
            | Self::Reset
            | Self::Upstream
            | Self::Mirror
            | Self::Members => address.into(),
        }
    }
}

fn named(what: &str, address: IpAddr) -> String {
    // A colon would end the word in nft's syntax.
    format!("{what}_{address}").replace(':', "_")
}

/// The name of the set of flows whose clients have reconnected to this host.
pub(super) fn reconnected_set(address: IpAddr) -> String {
    named("anew", address)
}

/// The name of the chain for incoming ARP requests.
pub(super) fn arp_request_chain(address: IpAddr) -> String {
    named("ask", address)
}

/// Deletes the chains with their rules.
pub(super) fn delete_chains(batch: &mut Batch, part: Part, address: IpAddr) {
    for chain in part.chains(address) {
        delete_chain(batch, part.family(address), &chain);
    }
}

/// Deletes the sets; the chains that use them must be deleted first.
pub(super) fn delete_sets(batch: &mut Batch, part: Part, address: IpAddr) {
    for set in part.sets(address) {
        batch.push(MessageType::DeleteSet, part.family(address), |it| it.text(2, &set));
    }
}
