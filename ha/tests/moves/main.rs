//! The simulator of moves: it tries every fault at every step, instead of random ones.
//!
//! Two production cores move an address while clients use it. Each message between them is a step. A run without faults
//! gives the steps, and a run with one fault gives those at which a second fault can strike.
//!
//! | file | job |
//! |---|---|
//! | `schedule` | the operations, the faults, and all their combinations |
//! | `world` | the clock, the network, the operator and the upgrades |
//! | `process`, `kernel` | a core with its driver, and the addresses, rules and sockets of a machine |
//! | `clients` | sends packets through those rules |
//! | `promises` | what must hold |

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod clients;
mod kernel;
mod process;
mod promises;
mod schedule;
mod world;

use cygnet_base::vip::Protocol;

use schedule::{Operation, Scenario, Tally, Target};

const SCENARIOS: [Scenario; 8] = [
    Scenario::new(Operation::Switchover, Target::Worse, Protocol::Vrrp3),
    Scenario::new(Operation::Switchover, Target::Better, Protocol::Vrrp3),
    Scenario::new(Operation::Switchover, Target::Worse, Protocol::Carp),
    Scenario::new(Operation::Drain, Target::Worse, Protocol::Vrrp3),
    Scenario::new(Operation::Stop, Target::Worse, Protocol::Vrrp3),
    Scenario::new(Operation::Preemption, Target::Better, Protocol::Vrrp3),
    Scenario::new(Operation::Preemption, Target::Better, Protocol::Carp),
    Scenario::new(Operation::SwitchoverDuringUpgrade, Target::Worse, Protocol::Vrrp3),
];

fn check(explore: impl Fn(Scenario) -> Tally + Sync) {
    let tallies: Vec<Tally> = std::thread::scope(|scope| {
        let threads = SCENARIOS.map(|scenario| {
            scope.spawn({
                let explore = &explore;
                move || explore(scenario)
            })
        });
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    for (scenario, tally) in SCENARIOS.iter().zip(&tallies) {
        println!("{scenario:?}: {tally}");
    }
    for (scenario, tally) in SCENARIOS.iter().zip(&tallies) {
        print!("{}", tally.traces(*scenario));
    }
    assert!(!tallies.iter().any(Tally::has_failures), "a promise was broken");
}

#[test]
fn no_single_fault_breaks_a_move() {
    check(schedule::single_faults);
}

/// `CYGNET_SAMPLE=N` tries only every Nth pair.
#[test]
#[ignore = "takes minutes: make move-faults"]
fn no_pair_of_faults_breaks_a_move() {
    let sample = std::env::var("CYGNET_SAMPLE").map_or(1, |text| text.parse().unwrap());
    check(|scenario| schedule::pairs_of_faults(scenario, sample));
}
