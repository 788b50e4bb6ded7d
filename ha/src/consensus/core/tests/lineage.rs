//! Disks that came back from backups.

use super::*;
use crate::consensus::store::Stored;
use crate::state::{AdoptMembers, EventBatch, SetServer, WireMember};

impl Group {
    fn backup(&self, id: u64) -> Option<Stored> {
        self.disk(id).stored()
    }

    /// Puts a backup onto the disk of a node that is down.
    pub(super) fn set_back(&mut self, id: u64, backup: Option<Stored>) {
        assert!(!self.is_up(id));
        self.set_back = true;
        self.disk(id).restore(backup);
    }

    fn text(&mut self, id: u64) -> String {
        let current = self.core(id).state().configuration().current().cloned();
        current.map(|version| version.text.to_string()).unwrap_or_default()
    }

    pub(super) fn agree_on(&mut self, text: &str) {
        let done = self.run_until(4 * SETTLED, |group| {
            if let Some(leader) = group.leader().filter(|_| !group.has(text)) {
                group.put(leader, text);
            }
            group.has(text)
        });
        assert!(done.is_some(), "{text} is agreed on");
    }

    fn has(&mut self, text: &str) -> bool {
        self.up().into_iter().all(|id| self.text(id) == text)
    }

    fn up(&self) -> Vec<u64> {
        (1..=3).filter(|id| self.is_up(*id)).collect()
    }

    /// Whether all running nodes know of a contradiction.
    fn is_known(&mut self) -> bool {
        self.up().into_iter().all(|id| !self.core(id).contradictions().is_empty())
    }
}

/// Two of three nodes are restored from a backup, and commit other entries than the third has.
fn two_of_three(seed: u64) -> Group {
    let mut group = Group::new(3, vec![3], seed);
    let member = |id: u64| {
        let (name, address) = (format!("lb{id}"), format!("10.0.0.{id}:7300"));
        WireMember { id, name, address, witness: id == 3, standing: 2, key: Vec::new(), more: Vec::new() }
    };
    group.run_until(SETTLED, |group| group.leader().is_some()).unwrap();
    let leader = group.leader().unwrap();
    group.propose(leader, Kind::AdoptMembers(AdoptMembers { members: (1..=3).map(member).collect() }));
    group.agree_on("first");
    let backups = [2, 3].map(|id| group.backup(id));
    group.agree_on("second");
    (1..=3).for_each(|id| group.stop(id));
    for (id, backup) in [2, 3].into_iter().zip(backups) {
        group.set_back(id, backup);
        group.start(id);
    }
    group.agree_on("third");
    group.start(1);
    group
}

#[test]
fn contradicting_logs_are_reported_on_every_node() {
    for seed in 0..40 {
        let mut group = two_of_three(seed);
        group.run_until(4 * SETTLED, Group::is_known).unwrap_or_else(|| panic!("seed {seed}"));
        // No node discards entries without an operator, and the two go on.
        group.run_until(8 * SETTLED, |_| false);
        assert!(group.is_known(), "seed {seed}");
        assert_eq!([1, 2, 3].map(|id| group.text(id)), ["second", "third", "third"], "seed {seed}");
        assert!([2, 3].into_iter().any(|id| group.core(id).is_leader()), "seed {seed}");
    }
}

#[test]
fn an_operator_decides_which_of_the_logs_is_kept() {
    for (seed, (keep, text)) in (0..40).zip([(1, "second"), (2, "third")].into_iter().cycle()) {
        let mut group = two_of_three(seed);
        group.run_until(4 * SETTLED, Group::is_known).unwrap();
        group.recover(keep);
        let epoch = group.core(keep).epoch();
        for id in (1..=3).filter(|id| *id != keep) {
            let discarded = group.adopt(id, epoch);
            let own = usize::from(keep == 1 || id == 1);
            assert_eq!(discarded.configurations.len(), own, "seed {seed}, node {id}: {discarded:?}");
        }
        group.run_until(4 * SETTLED, |group| group.has(text)).unwrap_or_else(|| panic!("seed {seed}"));
        assert!((1..=3).all(|id| group.core(id).contradictions().is_empty()));
    }
}

#[test]
fn logs_that_differ_only_in_soft_state_converge() {
    for seed in 0..40 {
        let mut group = Group::new(3, vec![3], seed);
        group.agree_on("first");
        let backups = [2, 3].map(|id| group.backup(id));
        // Events are logged all the time, but no operator changes anything.
        for sequence in 0..8 {
            let leader = group.run_until(SETTLED, |group| group.leader().is_some()).and(group.leader());
            let batch = EventBatch { life: sequence, ..EventBatch::default() };
            group.propose(leader.unwrap(), Kind::Events(batch));
            group.tick();
        }
        (1..=3).for_each(|id| group.stop(id));
        for (id, backup) in [2, 3].into_iter().zip(backups) {
            group.set_back(id, backup);
            group.start(id);
        }
        group.agree_on("second");
        group.start(1);
        let healed = group.run_until(8 * SETTLED, |group| group.has("second") && group.settled());
        assert!(healed.is_some(), "seed {seed}: {:?}", group.core(1).contradictions());
        group.agree_on("third");
    }
}

#[test]
fn restored_backup_never_causes_silent_divergence() {
    for seed in 0..400 {
        let nodes = 2 + seed % 2;
        let mut group = Group::new(nodes, if seed % 4 == 1 { vec![3] } else { vec![] }, seed);
        let mut backups = vec![None; 3];
        group.agree_on("first");
        for round in 0..12 {
            let id = 1 + group.random(nodes);
            match group.random(6) {
                0 | 1 => backups[id as usize - 1] = group.backup(id),
                2 if group.is_up(id) => group.stop(id),
                3 if !group.is_up(id) => group.start(id),
                4 => {
                    let backup = backups[id as usize - 1].clone();
                    if backup.is_some() {
                        group.stop(id);
                        group.set_back(id, backup);
                        group.start(id);
                    }
                }
                _ => {}
            }
            for _ in 0..40 {
                group.tick();
            }
            if let Some(leader) = group.leader() {
                group.put(leader, &format!("{round}"));
                let set = SetServer { service: format!("{round}"), ..SetServer::default() };
                group.propose(leader, Kind::SetServer(set));
            }
        }
        group.heal();
        let same = |group: &mut Group| {
            let first = group.core(1).state().clone();
            (2..=nodes).all(|id| *group.core(id).state() == first) && group.settled()
        };
        let done = group.run_until(12 * SETTLED, |group| same(group) || group.is_known());
        assert!(done.is_some(), "seed {seed}: {:?}", [1, 2].map(|id| group.text(id)));
    }
}
