//! The clock of a simulated node.

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_sim::clock::Clock;

#[test]
fn clock_reaches_the_time_that_it_predicted() {
    let mut clock = Clock::default();
    let mut now = Time::ZERO;
    for step in 1..100u64 {
        clock.set_rate(now, if step % 2 == 0 { 20_000 } else { -35_000 });
        clock.jump(now, Duration::from_millis(step % 7));
        let local = clock.at(now) + Duration::from_nanos(step * 1_234_567);
        let due = clock.when(local, now);
        assert!(clock.at(due) >= local && clock.at(Time(due.0 - 2)) < local);
        now = due;
    }
}
