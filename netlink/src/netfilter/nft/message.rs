//! Encodes transactions of nf_tables (linux/netfilter/nf_tables.h). The kernel applies a batch completely or
//! not at all.

use std::net::IpAddr;

use super::Table;
use crate::netfilter::nfnetlink::{ACK, Attributes, CREATE, Header, REQUEST, append};

/// A family of nf_tables (NFPROTO).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Family {
    Ip = 2,
    Arp = 3,
    /// Packets as a network interface gets them.
    Netdev = 5,
    Ip6 = 10,
}

impl Family {
    /// The family with this number, if it is one of ours.
    pub(crate) fn of(number: u8) -> Option<Self> {
        [Self::Ip, Self::Arp, Self::Netdev, Self::Ip6].into_iter().find(|family| *family as u8 == number)
    }

    /// The name of the family in nft's syntax.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Ip => "ip",
            Self::Arp => "arp",
            Self::Netdev => "netdev",
            Self::Ip6 => "ip6",
        }
    }
}

impl From<IpAddr> for Family {
    fn from(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::Ip } else { Self::Ip6 }
    }
}

/// Message types of nf_tables (NFT_MSG).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageType {
    NewTable = 0,
    DeleteTable = 2,
    NewChain = 3,
    DeleteChain = 5,
    NewRule = 6,
    DeleteRule = 8,
    NewSet = 9,
    DeleteSet = 11,
    NewElements = 12,
    DeleteElements = 14,
    NewObject = 18,
    DeleteObject = 20,
}

/// NFNL_SUBSYS_NFTABLES.
pub(crate) const SUBSYSTEM: u16 = 10;
/// NFNL_MSG_BATCH_BEGIN and _END.
const BEGIN: u16 = 0x10;
const END: u16 = 0x11;

/// NLM_F_EXCL: fails if the object exists.
const EXCLUSIVE: u16 = 0x200;
const APPEND: u16 = 0x800;

/// One transaction.
#[derive(Debug)]
pub(crate) struct Batch {
    bytes: Vec<u8>,
    table: Table,
    sequence: u32,
    /// The offset of the last message.
    last: usize,
    within: Option<Family>,
}

impl Batch {
    /// Begins a transaction that concerns this table only, of any family.
    pub(crate) fn new(table: Table) -> Self {
        let mut batch = Self { bytes: Vec::new(), table, sequence: 0, last: 0, within: None };
        batch.message(BEGIN, REQUEST, 0, SUBSYSTEM, |_| {});
        batch
    }

    pub(crate) fn table(&self) -> Table {
        self.table
    }

    /// Directs the following messages to the table of this family, whatever the family of their packets. `None`: to the
    /// packets' own family.
    pub(crate) fn within(&mut self, family: Option<Family>) {
        self.within = family;
    }

    /// The sequence number of the last message.
    pub(crate) fn sequence(&self) -> u32 {
        self.sequence
    }

    /// Adds a message. Its first attribute is always the table; `fill` writes the others.
    pub(crate) fn push(
        &mut self,
        message_type: MessageType,
        family: Family,
        fill: impl FnOnce(&mut Attributes<'_>),
    ) {
        self.push_to(self.table.name, message_type, family, fill);
    }

    /// As [`Batch::push`], for the table with this name.
    pub(crate) fn push_to(
        &mut self,
        name: &str,
        message_type: MessageType,
        family: Family,
        fill: impl FnOnce(&mut Attributes<'_>),
    ) {
        let more = match message_type {
            MessageType::NewTable => CREATE | EXCLUSIVE,
            MessageType::NewChain
            | MessageType::NewSet
            | MessageType::NewElements
            | MessageType::NewObject => CREATE,
            MessageType::NewRule => CREATE | APPEND,
            MessageType::DeleteTable
            | MessageType::DeleteChain
            | MessageType::DeleteRule
            | MessageType::DeleteSet
            | MessageType::DeleteElements
            | MessageType::DeleteObject => 0,
        };
        let family = self.within.unwrap_or(family);
        self.message(SUBSYSTEM << 8 | message_type as u16, REQUEST | more, family as u8, 0, |it| {
            it.text(1, name);
            fill(it);
        });
    }

    fn message(
        &mut self,
        kind: u16,
        flags: u16,
        family: u8,
        resource: u16,
        fill: impl FnOnce(&mut Attributes<'_>),
    ) {
        self.last = self.bytes.len();
        self.sequence += 1;
        let header = Header { kind, flags, sequence: self.sequence, family, resource };
        append(&mut self.bytes, header, fill);
    }

    /// Returns the bytes, and the sequence number of the message whose acknowledgement confirms all of them.
    pub(crate) fn finish(mut self) -> (Vec<u8>, u32) {
        let flags = self.last + 6;
        if let Some(field) = self.bytes.get_mut(flags..flags + 2) {
            let with_ack = u16::from_ne_bytes([field[0], field[1]]) | ACK;
            field.copy_from_slice(&with_ack.to_ne_bytes());
        }
        let awaited = self.sequence;
        self.message(END, REQUEST, 0, SUBSYSTEM, |_| {});
        (self.bytes, awaited)
    }
}

/// Builds a single message outside of a batch, whose attributes `fill` writes.
pub(crate) fn request(kind: u16, flags: u16, family: u8, fill: impl FnOnce(&mut Attributes<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    append(&mut bytes, Header { kind: SUBSYSTEM << 8 | kind, flags, sequence: 1, family, resource: 0 }, fill);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_laid_out_as_the_kernel_reads_it() {
        let mut batch = Batch::new(Table { name: "ab", mark: "" });
        batch.push(MessageType::NewTable, Family::Ip, |it| it.nest(9, |inner| inner.number(1, 7)));
        let (bytes, awaited) = batch.finish();
        assert_eq!(awaited, 2);
        let begin = [20, 0, 0, 0, 0x10, 0, 1, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 10];
        let table = [
            40, 0, 0, 0, 0, 10, 5, 6, 2, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, // the header
            7, 0, 1, 0, b'a', b'b', 0, 0, // a text with its zero, filled up to four
            12, 0, 9, 0x80, 8, 0, 1, 0, 0, 0, 0, 7,
        ];
        let end = [20, 0, 0, 0, 0x11, 0, 1, 0, 3, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 10];
        assert_eq!(bytes, [&begin[..], &table[..], &end[..]].concat());
    }
}
