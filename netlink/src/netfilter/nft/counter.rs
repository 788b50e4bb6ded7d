//! Named counters, which outlive the rules that use them.

use std::collections::BTreeMap;
use std::io;

use super::message::{SUBSYSTEM, request};
use super::{Batch, Family, Kernel, MessageType};
use crate::base::dump::{self, attribute};
use crate::netfilter::nfnetlink::HEADER;

/// NFT_OBJECT_COUNTER.
pub(super) const COUNTER: u32 = 1;
/// NFT_MSG_GETOBJ.
const GET_OBJECTS: u16 = 19;

pub(crate) fn new_counter(batch: &mut Batch, family: Family, name: &str) {
    batch.push(MessageType::NewObject, family, |it| {
        it.text(2, name);
        it.number(3, COUNTER);
        it.nest(4, |data| {
            data.bytes(1, &0_u64.to_be_bytes());
            data.bytes(2, &0_u64.to_be_bytes());
        });
    });
}

pub(crate) fn delete_counter(batch: &mut Batch, family: Family, name: &str) {
    batch.push(MessageType::DeleteObject, family, |it| {
        it.text(2, name);
        it.number(3, COUNTER);
    });
}

/// Reads the packets of each counter in our table of this family.
pub(crate) fn read(kernel: &Kernel, family: Family) -> io::Result<BTreeMap<String, u64>> {
    let wanted = request(GET_OBJECTS, dump::REQUEST_DUMP, family as u8, |it| {
        it.text(1, kernel.table().name);
        it.number(3, COUNTER);
    });
    let mut all = BTreeMap::new();
    kernel.list(&wanted, |responses| {
        packets(responses, &mut |name, packets| _ = all.insert(name.to_owned(), packets))
    })?;
    Ok(all)
}

/// Passes the name and the packets of each counter in a datagram to `each`. Returns true at the end of the
/// list.
fn packets(bytes: &[u8], each: &mut impl FnMut(&str, u64)) -> io::Result<bool> {
    /// NFTA_OBJ_NAME, NFTA_OBJ_DATA, and in it NFTA_COUNTER_PACKETS.
    const NAME: u16 = 2;
    const DATA: u16 = 4;
    const PACKETS: u16 = 2;
    dump::messages(bytes, &mut |kind, body| {
        let counter = || {
            let body = body.get(HEADER - dump::HEADER..)?;
            let name = std::str::from_utf8(attribute(body, NAME)?).ok()?;
            let packets = attribute(attribute(body, DATA)?, PACKETS)?.first_chunk()?;
            Some((name.trim_end_matches('\0'), u64::from_be_bytes(*packets)))
        };
        if kind == SUBSYSTEM << 8 | MessageType::NewObject as u16
            && let Some((name, packets)) = counter()
        {
            each(name, packets);
        }
    })
}
