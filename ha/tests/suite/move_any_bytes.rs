//! The body of the fuzz target for messages about planned moves, under proptest.

#[path = "../../../cluster-tests/fuzz/bodies/move_message.rs"]
#[allow(unreachable_pub, reason = "shared with the fuzz target, where it is a module of a binary")]
mod move_message;

use cygnet_ha::vip::peers::message::{PeerMessage, WireMove};
use cygnet_ha::vip::peers::move_message::{Flows, WireHop};
use proptest::collection::vec;
use proptest::prelude::*;

/// A nearly valid message with flows and other fields, perhaps with one byte changed.
fn nearly_a_word() -> impl Strategy<Value = Vec<u8>> {
    let flows = (0u64..3, any::<bool>(), any::<bool>(), vec(any::<u8>(), 0..5), 0usize..4);
    let flows = flows.prop_map(|(number, last, v6, add, times)| {
        let bytes = if v6 { 36 } else { 12 };
        let remove: Vec<u8> =
            add.iter().cycle().take(if add.is_empty() { 0 } else { times * bytes }).copied().collect();
        Flows { number, last, v6, add, remove: remove.clone(), add_udp: remove, remove_udp: Vec::new() }
    });
    let flags = (any::<bool>(), any::<bool>(), any::<bool>());
    let rest = (flags, any::<Option<u64>>(), proptest::option::of(".{0,80}"));
    let flip = (any::<prop::sample::Index>(), prop_oneof![3 => Just(0u8), 1 => any::<u8>()]);
    (proptest::option::of(flows), rest, flip).prop_map(
        |(flows, ((prepare, lost, abort), confirm, refuse), (at, flip))| {
            let (vip, source, mac) = ("www".to_owned(), "192.0.2.1".to_owned(), vec![2; 6]);
            let hops = vec![WireHop {
                serves: "10.1.0.100".to_owned(),
                address: "10.1.0.1".to_owned(),
                mac: mac.clone(),
            }];
            let transfer = WireMove {
                vip,
                id: 7,
                source,
                mac,
                prepare,
                flows,
                abort,
                confirm,
                refuse,
                lost,
                hops,
                ..WireMove::default()
            };
            let mut bytes = PeerMessage::move_message(transfer).encode();
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
            bytes
        },
    )
}

proptest! {
    #[test]
    fn decoding_any_bytes_as_a_peer_message_never_panics(bytes in vec(any::<u8>(), 0..120)) {
        move_message::move_message(&bytes);
    }

    #[test]
    fn garbled_transfer_message_never_panics(bytes in nearly_a_word()) {
        move_message::move_message(&bytes);
    }
}
