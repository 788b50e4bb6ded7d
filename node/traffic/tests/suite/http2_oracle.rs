//! Our HTTP/2 frames beside those of `h2`. The body is shared with the fuzz target.

#[path = "../../../../cluster-tests/fuzz/bodies/http2_oracle/mod.rs"]
mod oracle;

use std::cell::Cell;

use proptest::collection::vec;
use proptest::prelude::*;

#[test]
fn both_servers_read_the_same_requests_however_the_input_is_split() {
    let compared = Cell::new(0);
    proptest!(ProptestConfig::with_cases(2000), |(bytes in vec(any::<u8>(), 0..600))| {
        compared.set(compared.get() + oracle::requests::compare(&bytes));
    });
    assert!(compared.get() > 1000, "the scripts have only {} valid requests", compared.get());
}

proptest! {
    #[test]
    fn a_client_of_h2_gets_the_responses_that_were_sent(bytes in vec(any::<u8>(), 0..300)) {
        oracle::responses::compare(&bytes);
    }
}
