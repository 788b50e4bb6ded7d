//! Servers whose real requests fail.

use super::*;
use crate::plan::Streak::{Clean, Ejected, Failing, Short};

impl Node {
    /// Decides with these streaks, and returns the names of the ejected servers.
    fn ejected(&mut self, streaks: &[Streak]) -> String {
        self.servers.iter_mut().zip(streaks).for_each(|(server, streak)| server.streak = *streak);
        self.decide();
        let ejected = self.servers.iter().zip(&self.decisions).filter(|(_, it)| it.cause == Cause::Requests);
        ejected.map(|(server, _)| &*server.name).collect()
    }
}

#[test]
fn a_server_leaves_while_another_succeeds_and_stays_out_while_another_is_left() {
    let mut node = Node::new(CHECKED, 2);
    node.check("UU");
    assert_eq!(node.ejected(&[Short, Clean]), "");
    assert_eq!(node.ejected(&[Failing, Short]), "", "the failure may be common to both");
    assert_eq!(node.ejected(&[Failing, Clean]), "a");
    assert_eq!((node.states(), node.ending()), (vec![Health::Down, Health::Up], String::new()));
    assert_eq!(node.ejected(&[Ejected, Failing]), "a");
    node.check("UD UD UD");
    assert_eq!(node.ejected(&[Ejected, Clean]), "");
}

#[test]
fn a_backup_takes_over_and_the_ejected_server_stays_open_for_trials() {
    let mut node = Node::new(CHECKED, 2);
    node.servers[1].tier = 1;
    assert_eq!(node.check("UU").admissions(), [Open, Closed]);
    assert_eq!(node.ejected(&[Failing, Clean]), "a");
    assert_eq!(node.admissions(), [Open, Open]);
}

#[test]
fn failed_requests_do_not_move_the_writers() {
    let mut node = Node::new(Rules { primaries: Primaries::OneOfMany, ..PRIMARY }, 2);
    node.check("UU");
    assert_eq!(node.ejected(&[Failing, Clean]), "");
}

#[test]
fn the_last_server_never_leaves() {
    const STREAKS: [Streak; 4] = [Clean, Short, Failing, Ejected];
    for checks in ["UUU", "UUD", "UDD"] {
        for case in 0..512_usize {
            let mut node = Node::new(CHECKED, 3);
            node.servers[0].tier = u32::from(case & 64 != 0);
            node.servers[1].is_drained = case & 128 != 0;
            node.servers[2].is_blacklisted = case & 256 != 0;
            let streaks = [0, 2, 4].map(|shift| STREAKS[(case >> shift) & 3]);
            node.check(checks).ejected(&streaks);
            let serves = |it: &Decision| it.health == Health::Up && it.admission == Open;
            assert!(node.decisions.iter().any(serves), "{checks} {case}: {:?}", node.decisions);
        }
    }
}
