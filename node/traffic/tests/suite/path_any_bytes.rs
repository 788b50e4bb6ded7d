//! The readings of any path. The body is shared with the fuzz target.

#[path = "../../../../cluster-tests/fuzz/bodies/path.rs"]
#[allow(unreachable_pub, reason = "shared with the fuzz target, where it is a module of a binary")]
mod body;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

const PIECES: &[&str] = &[
    "/", "/", "\\", ".", "..", ";", "#", "%", "%2f", "%5C", "%2e", "%3b", "%00", "%25", "%20", "%c3", "%61",
    "a", "2f",
];

proptest! {
    #[test]
    fn any_bytes(bytes in vec(any::<u8>(), 0..64)) {
        body::path(&bytes);
    }

    #[test]
    fn paths_of_special_characters(pieces in vec(select(PIECES), 0..10)) {
        body::path(format!("/{}", pieces.concat()).as_bytes());
    }
}
