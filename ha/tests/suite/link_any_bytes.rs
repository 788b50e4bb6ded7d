//! The bodies of the fuzz targets for the link between nodes, under proptest.

#[path = "../../../cluster-tests/fuzz/bodies/link.rs"]
#[allow(unreachable_pub, reason = "shared with the fuzz target, where it is a module of a binary")]
mod link;

use proptest::collection::vec;
use proptest::prelude::*;

proptest! {
    #[test]
    fn any_bytes_are_a_frame_or_an_error(kind in 0u8..40, body in vec(any::<u8>(), 0..120)) {
        let mut bytes = vec![kind];
        bytes.extend(body);
        link::node_frame(&bytes);
    }

    #[test]
    fn any_bytes_about_connections_are_understood_or_dropped(
        flags in any::<u8>(),
        head in vec(0u8..9, 11),
        parts in vec(prop_oneof![0u8..9, any::<u8>()], 0..300),
    ) {
        let bytes = [&[1, flags], head.as_slice(), parts.as_slice()].concat();
        link::connections(&bytes);
    }

    #[test]
    fn any_bytes_are_a_token_or_an_error(bytes in vec(any::<u8>(), 0..120)) {
        link::token(&bytes);
        let mut text = b"cyg1-".to_vec();
        text.extend(bytes);
        link::token(&text);
    }
}
