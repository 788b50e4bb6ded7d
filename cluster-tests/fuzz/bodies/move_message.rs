//! Any bytes as a word about a planned move: what is understood means the same when it is said again.

use cygnet_ha::vip::peers::message::{PeerMessage, WireMove};
use cygnet_ha::vip::peers::move_message::MoveMessage;

/// Reads `bytes` as a word of another node.
pub fn move_message(bytes: &[u8]) {
    let Some(move_message) = PeerMessage::decode(bytes).and_then(|message| message.move_message) else {
        return;
    };
    let (Some(said), Some(own)) = (move_message.to_message(), move_message.own()) else { return };
    let again = WireMove::of(&move_message.vip, move_message.id, own, &said);
    assert_eq!((again.own(), again.id), (Some(own), move_message.id));
    match (said, again.to_message()) {
        // A long reason is shortened.
        (MoveMessage::Refuse(why), Some(MoveMessage::Refuse(told))) => {
            assert!(why.starts_with(&told));
        }
        (said, again) => assert_eq!(again, Some(said)),
    }
}
