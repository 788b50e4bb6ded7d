//! Clusters that lose their quorum, and continue in a new epoch.

use super::group::Group;
use super::members::{first, join};
use super::*;
use crate::state::{Admin, MemberId, SetServer};

/// Hands leadership to `id`.
fn lead(group: &mut Group, id: u64) {
    let leads = group.run_until(SETTLED, |group| {
        if let Some(leader) = group.leader().filter(|leader| *leader != id) {
            group.core(leader).transfer_leadership_to(Some(id));
        }
        group.leader() == Some(id)
    });
    leads.expect("it leads");
}

#[test]
fn recovered_survivor_continues_and_its_peer_discards_unshared_entries() {
    for seed in 0..20 {
        let mut group = first(seed);
        group.run_until(SETTLED, |group| group.leader().is_some()).unwrap();
        join(&mut group, 2);
        group.put(1, "both have it");
        group.run_until(SETTLED, |group| group.all_at_version(1)).unwrap();
        // Node 1 leads, is alone, and appends an entry that no other node gets.
        group.run_until(SETTLED, |group| {
            group.core(2).transfer_leadership_to(Some(1));
            group.leader() == Some(1)
        });
        group.stop(2);
        group.put(1, "nobody else has it");
        group.stop(1);
        group.start(2);
        assert!(group.run_until(40, |group| group.core(2).is_leader()).is_none(), "no quorum");
        group.recover(2);
        group.run_until(SETTLED, |group| group.core(2).is_leader()).expect("the survivor leads alone");
        group.put(2, "after the recovery");
        group.run_until(SETTLED, |group| group.core(2).state().version() == 2).unwrap();
        // The other node comes back into a new epoch.
        let epoch = group.core(2).epoch();
        group.start(1);
        let discarded = group.adopt(1, epoch);
        assert_eq!(discarded.configurations.len(), 1, "seed {seed}: {discarded:?}");
        assert_eq!(discarded.configurations[0].text, "nobody else has it");
        assert_eq!(
            group.core(1).state().version(),
            1,
            "until the leader's snapshot comes, the last state stays"
        );
        group.run_until(SETTLED, Group::settled).expect("it has caught up");
        assert_eq!(group.core(1).epoch(), epoch);
        group.propose(2, Kind::PromoteMember(MemberId { id: 1 }));
        group.run_until(SETTLED, |group| group.core(1).voters() == [1, 2]).expect("a voter again");
        group.stop(1);
        group.start(1);
        assert_eq!(group.core(1).epoch(), epoch, "it is on its disk");
    }
}

#[test]
fn crash_during_an_epoch_change_keeps_the_old_log() {
    let mut group = first(2);
    group.run_until(SETTLED, |group| group.leader().is_some()).unwrap();
    join(&mut group, 2);
    group.put(1, "kept");
    group.run_until(SETTLED, |group| group.all_at_version(1)).unwrap();
    group.stop(1);
    group.recover(2);
    let epoch = group.core(2).epoch();
    group.run_until(SETTLED, |group| group.core(2).is_leader()).unwrap();
    group.stop(2);
    group.start(1);
    group.adopt(1, epoch);
    group.run_until(30, |_| false);
    group.stop(1);
    group.start(1);
    group.advance(1);
    assert_eq!(group.core(1).state().version(), 1);
    assert_eq!(group.core(1).epoch(), Epoch::default());
}

#[test]
fn a_voter_that_lost_its_disk_lets_the_other_of_a_pair_lead_also_after_a_recovery() {
    let mut group = first(9);
    group.run_until(SETTLED, |group| group.leader().is_some()).unwrap();
    join(&mut group, 2);
    group.stop(1);
    group.recover(2);
    group.run_until(SETTLED, |group| group.core(2).is_leader()).unwrap();
    let epoch = group.core(2).epoch();
    group.start(1);
    group.adopt(1, epoch);
    group.run_until(SETTLED, |group| group.core(2).has_caught_up(1)).unwrap();
    group.propose(2, Kind::PromoteMember(MemberId { id: 1 }));
    group.run_until(SETTLED, |group| group.core(1).voters() == [1, 2]).expect("a pair again");
    group.stop(1);
    group.stop(2);
    group.lose_disk(1);
    // The node first learns that the cluster is in another epoch.
    group.adopt(1, epoch);
    group.start(2);
    group.run_until(SETTLED, Group::settled).expect("the pair goes on");
}

#[test]
fn entries_discarded_by_a_recovery_are_reported() {
    // The number of later entries; with 60, the log is compacted beyond it.
    for later in [0, 60] {
        let mut group = first(4);
        group.run_until(SETTLED, |group| group.leader().is_some()).unwrap();
        join(&mut group, 2);
        join(&mut group, 3);
        lead(&mut group, 1);
        // Node 1 is cut off, with an entry that no other node gets; the others go on.
        group.stop(2);
        group.stop(3);
        group.put(1, "nobody else has it");
        group.stop(1);
        group.start(2);
        group.start(3);
        lead(&mut group, 2);
        group.put(2, "agreed on");
        for n in 0..later {
            let (service, server) = ("web".to_owned(), format!("s{n}"));
            group.propose(2, Kind::SetServer(SetServer { service, server, state: Admin::Drain as i32 }));
            group.tick();
        }
        group.run_until(SETTLED, |group| group.core(2).commit() == group.core(2).last()).unwrap();
        group.stop(2);
        group.stop(3);
        // An operator believes that they are gone for good.
        group.start(1);
        group.recover(1);
        let epoch = group.core(1).epoch();
        group.start(2);
        let (last, is_cut) = (group.core(2).last(), group.core(2).truncated().index > epoch.index);
        assert_eq!(is_cut, later > 0);
        let discarded = group.adopt(2, epoch);
        let named: Vec<&str> = discarded.configurations.iter().map(|put| put.text.as_str()).collect();
        assert_eq!(named, ["agreed on"], "{later} later: {discarded:?}");
        assert!(discarded.entries >= last - epoch.index, "{later} later: {discarded:?}");
    }
}
