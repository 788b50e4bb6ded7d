//! Any bytes as a word about a planned move: what is understood means the same when it is said again.

use cygnet_ha::vip::moves::TransferMessage;
use cygnet_ha::vip::peers::message::{PeerMessage, Transfer};

/// Reads `bytes` as a word of another node.
pub fn move_message(bytes: &[u8]) {
    let Some(transfer) = PeerMessage::decode(bytes).and_then(|message| message.transfer) else { return };
    let (Some(said), Some(own)) = (transfer.to_message(), transfer.own()) else { return };
    let again = Transfer::of(&transfer.vip, transfer.id, own, &said);
    assert_eq!((again.own(), again.id), (Some(own), transfer.id));
    match (said, again.to_message()) {
        // A long reason is shortened.
        (TransferMessage::Refuse(why), Some(TransferMessage::Refuse(told))) => {
            assert!(why.starts_with(&told));
        }
        (said, again) => assert_eq!(again, Some(said)),
    }
}
