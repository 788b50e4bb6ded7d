//! Any bytes as what two processes of a node say in a hand-over: what is understood is said again in the same way.

use cygnet_daemon::shared::upgrade_protocol::message::{Decoder, SOCKETS_PER_MESSAGE};

/// Reads `bytes` as words of the other process.
pub fn upgrade(bytes: &[u8]) {
    let mut decoder = Decoder::default();
    for piece in bytes.chunks(7) {
        decoder.feed(piece);
        while let Ok(Some(word)) = decoder.message() {
            assert!(word.sockets() <= SOCKETS_PER_MESSAGE);
            let mut again = Decoder::default();
            again.feed(&word.encode().expect("it was not too long"));
            assert_eq!(again.message(), Ok(Some(word)));
        }
    }
}
