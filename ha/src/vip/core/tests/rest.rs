//! A core at rest sleeps between its statuses, and still ends each delay in time.

use super::*;
use crate::vip::peers::STATUS_MAX_AGE;

/// Lets the peer report as a standby for some time, and returns the number of the core's own wake-ups.
fn run_with_peer(bench: &mut Bench, time: Duration) -> u32 {
    let router = RouterStatus { name: "www".to_owned(), standby: true, ..RouterStatus::default() };
    let status = PeerStatus { ready: true, vips: vec![router], ..PeerStatus::default() };
    let end = bench.now + time;
    let mut next_status = bench.now + STATUS_INTERVAL / 3;
    let mut wake_ups = 0;
    while bench.now < end {
        bench.now = bench.core.poll_timeout().min(next_status);
        if bench.now == next_status {
            next_status = next_status + STATUS_INTERVAL;
            let message = Box::new(PeerMessage::status(status.clone()));
            bench.input(Input::PeerMessage { from: 2, message });
        } else {
            wake_ups += 1;
        }
        bench.input(Input::Time);
    }
    wake_ups
}

#[test]
fn a_holder_at_rest_wakes_for_its_statuses_and_adverts_until_its_peer_is_late() {
    let mut bench = holder_with_peer();
    run_with_peer(&mut bench, Duration::from_secs(60));
    let wake_ups = run_with_peer(&mut bench, Duration::from_secs(10));
    assert!(wake_ups <= 10 * 3 + 1, "{wake_ups}");

    let silence = |bench: &Bench| bench.core.peers().age(bench.now, 2).unwrap();
    while silence(&bench) <= STATUS_MAX_AGE {
        bench.now = bench.core.poll_timeout();
        bench.input(Input::Time);
    }
    assert!(silence(&bench) <= STATUS_MAX_AGE + UPDATE_INTERVAL);
}
