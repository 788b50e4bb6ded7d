//! An address that a hook assigns.

use super::*;
use crate::vip::assignment::{Assignment, Delivery};
use crate::vip::takeover::{Blocker, Shortfall};

#[test]
fn a_failing_hook_lowers_the_rank_of_a_standby_and_never_that_of_the_holder() {
    for (mut bench, expected) in [(Bench::new(), Shortfall::Routes), (holder_with_peer(), Shortfall::Nothing)]
    {
        let blocker = Some(Blocker { address: None, what: "bad token".to_owned(), remedy: String::new() });
        let assignments = [("www".to_owned(), Assignment { delivery: Delivery::Pending, blocker })].into();
        bench.input(Input::Ready(Readiness { ready: true, assignments, ..Readiness::default() }));
        bench.input(Input::Time);
        assert_eq!(bench.core.routers()[0].rank().ranking.own.faults.shortfall, expected);
    }
}
