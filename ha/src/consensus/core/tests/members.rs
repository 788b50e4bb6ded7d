//! Nodes that come, leave, and lose their disk.

use super::group::Group;
use super::*;
use crate::state::{AddMember, CreateToken, MemberId, MemberRecord, Standing, Token, WireMember};

fn record(id: u64, standing: Standing) -> MemberRecord {
    MemberRecord {
        id,
        name: format!("lb{id}"),
        address: ([10, 0, 0, u8::try_from(id).unwrap()], 7300).into(),
        witness: false,
        standing,
        key: Vec::new(),
        more: Vec::new(),
    }
}

fn token(id: u64) -> CreateToken {
    let token = Token { id, hash: vec![7; 32], expires_unix_ms: 1000, ..Token::default() };
    CreateToken { token: Some(token), unix_ms: 0 }
}

fn add(id: u64) -> Kind {
    let member = WireMember::from(&record(id, Standing::Joining));
    Kind::AddMember(AddMember { member: Some(member), token: id, unix_ms: 1 })
}

/// A cluster of one, with tokens for the nodes 2 to 5.
pub(super) fn first(seed: u64) -> Group {
    let tokens: Vec<CreateToken> = (2..=5).map(token).collect();
    let state = State::begin([record(1, Standing::Voter)], &tokens).unwrap();
    Group::begin(state, seed)
}

/// Lets node `id` in and waits until it is a voter.
pub(super) fn join(group: &mut Group, id: u64) {
    let leader = group.leader().unwrap();
    group.propose(leader, add(id));
    group.run_until(SETTLED, |group| group.core(leader).state().members().get(id).is_some()).unwrap();
    group.join(id);
    group.run_until(SETTLED, |group| group.core(leader).has_caught_up(id)).expect("it catches up");
    assert!(!group.core(leader).voters().contains(&id), "a learner first");
    group.propose(leader, Kind::PromoteMember(MemberId { id }));
    group.run_until(SETTLED, |group| group.core(id).voters().contains(&id)).expect("it becomes a voter");
}

#[test]
fn a_cluster_grows_from_one_node_to_five_and_shrinks_again() {
    for seed in 0..10 {
        let mut group = first(seed);
        group.run_until(SETTLED, |group| group.leader().is_some()).unwrap();
        group.put(1, "before");
        for id in 2..=5 {
            join(&mut group, id);
        }
        let leader = group.leader().unwrap();
        group.put(leader, "after");
        group.run_until(SETTLED, |group| group.all_at_version(2)).expect("all five have it");
        for id in (2..=5).rev() {
            group.propose(1, Kind::RemoveMember(MemberId { id }));
            group.run_until(SETTLED, |group| !group.core(1).voters().contains(&id)).unwrap();
            group.stop(id);
        }
        group.put(1, "alone");
        group.run_until(SETTLED, |group| group.core(1).state().version() == 3).expect("alone again");
        group.propose(1, Kind::RemoveMember(MemberId { id: 1 }));
        group.run_until(20, |_| false);
        assert_eq!(group.core(1).voters(), [1], "the last voter stays");
    }
}

#[test]
fn restarted_member_remembers_the_member_list() {
    let mut group = first(3);
    group.run_until(SETTLED, |group| group.leader().is_some()).unwrap();
    join(&mut group, 2);
    join(&mut group, 3);
    for id in 1..=3 {
        group.stop(id);
    }
    for id in 1..=3 {
        group.start(id);
    }
    group.run_until(SETTLED, Group::settled).expect("they agree again");
    for id in 1..=3 {
        assert_eq!(group.core(id).voters(), [1, 2, 3]);
        assert_eq!(group.core(id).state().members().voters(), [1, 2, 3]);
    }
}

#[test]
fn leader_transfers_its_role_before_its_removal() {
    let mut group = first(5);
    group.run_until(SETTLED, |group| group.leader().is_some()).unwrap();
    join(&mut group, 2);
    join(&mut group, 3);
    let leaver = group.leader().unwrap();
    group.propose(leaver, Kind::RemoveMember(MemberId { id: leaver }));
    group
        .run_until(SETTLED, |group| group.leader().is_some_and(|leader| leader != leaver))
        .expect("handed over");
    let leader = group.leader().unwrap();
    group.propose(leader, Kind::RemoveMember(MemberId { id: leaver }));
    group.run_until(SETTLED, |group| !group.core(leader).voters().contains(&leaver)).expect("gone");
}

#[test]
fn voter_with_a_lost_disk_cannot_cause_loss_of_committed_entries() {
    for seed in 0..40 {
        let mut group = first(seed);
        group.run_until(SETTLED, |group| group.leader().is_some()).unwrap();
        join(&mut group, 2);
        join(&mut group, 3);
        // Node 3 is late: only 1 and 2 have what is acknowledged now.
        group.run_until(SETTLED, |group| {
            let leader = group.leader();
            if leader.is_some_and(|leader| leader != 1) {
                group.core(leader.unwrap()).transfer_leadership_to(Some(1));
            }
            leader == Some(1) && group.settled()
        });
        group.stop(3);
        group.put(1, "acknowledged");
        group.run_until(SETTLED, |group| group.core(2).state().version() == 1).unwrap();
        // 1 dies, 2 loses its disk, 3 comes back: if 2 voted for 3, the acknowledged change would be gone.
        group.stop(1);
        group.stop(2);
        if seed % 2 == 0 {
            group.lose_disk(2);
        } else {
            group.restore_without_log(2, vec![1, 2]);
        }
        group.start(3);
        assert!(
            group.run_until(SETTLED, |group| group.leader().is_some()).is_none(),
            "seed {seed}: a leader"
        );
        assert!(group.core(2).is_waiting());
        group.start(1);
        group.run_until(SETTLED, Group::settled).expect("with the one who knows, it goes on");
        assert!(group.all_at_version(1));
        assert!(!group.core(2).is_incomplete(), "it votes again");
        group.stop(1);
        group.run_until(SETTLED, |group| group.leader().is_some()).expect("now 2 and 3 are a quorum");
    }
}

#[test]
fn in_a_pair_a_voter_that_lost_its_disk_lets_the_other_lead() {
    let mut group = first(9);
    group.run_until(SETTLED, |group| group.leader().is_some()).unwrap();
    join(&mut group, 2);
    group.put(1, "acknowledged");
    group.run_until(SETTLED, |group| group.all_at_version(1)).unwrap();
    group.stop(1);
    group.stop(2);
    group.lose_disk(2);
    group.start(1);
    group.run_until(SETTLED, Group::settled).expect("the pair goes on");
    assert!(group.all_at_version(1));
}

#[test]
fn a_node_without_its_log_confirms_a_read_only_if_both_sides_count_a_pair() {
    for (own, of_leader, confirms) in [(2, 2, true), (2, 3, false), (3, 2, false), (3, 3, false)] {
        let settings = CoreSettings::new(2, (1..=own).collect(), Vec::new());
        let settings = CoreSettings { begin: Begin::Fetch, ..settings };
        let mut core = Core::open(settings, MemoryStore::default()).unwrap();
        let mut heartbeat = Message { from: 1, to: 2, term: 2, reject_hint: of_leader, ..Message::default() };
        heartbeat.set_msg_type(MessageType::MsgHeartbeat);
        heartbeat.context = vec![7; 16];
        core.step(1, heartbeat).unwrap();
        let sent = core.advance().unwrap().messages;
        let response = sent.iter().find(|it| it.get_msg_type() == MessageType::MsgHeartbeatResponse).unwrap();
        assert_eq!(!response.context.is_empty(), confirms, "{own} voters here, {of_leader} there");
    }
}

#[test]
fn waiting_node_fetches_the_log_from_a_leader_that_joined_later() {
    let settings = CoreSettings { begin: Begin::Fetch, ..CoreSettings::new(3, vec![1, 2, 3], Vec::new()) };
    let mut core = Core::open(settings, MemoryStore::default()).unwrap();
    let mut message = Message { from: 4, to: 3, term: 2, ..Message::default() };
    message.set_msg_type(MessageType::MsgHeartbeat);
    core.step(4, message).expect("it may lead");
    assert_eq!(core.leader(), Some(4));
}

#[test]
fn old_two_voter_snapshot_does_not_let_an_incomplete_node_vote() {
    let settings = CoreSettings { begin: Begin::Fetch, ..CoreSettings::new(2, vec![1, 2, 3], vec![3]) };
    let mut core = Core::open(settings, MemoryStore::default()).unwrap();
    let mut state = State::begin([1, 2].map(|id| record(id, Standing::Voter)), &[]).unwrap();
    state.skip_to(5);
    let mut snapshot = Snapshot { data: state.snapshot(), ..Snapshot::default() };
    (snapshot.mut_metadata().index, snapshot.mut_metadata().term) = (5, 2);
    snapshot.mut_metadata().set_conf_state(ConfState::from((vec![1, 2], Vec::new())));
    let msg_type = MessageType::MsgSnapshot as i32;
    let message =
        Message { msg_type, from: 1, to: 2, term: 2, snapshot: Some(snapshot), ..Message::default() };
    core.step(1, message).unwrap();
    core.advance().unwrap();
    assert_eq!(core.voters(), [1, 2], "the third comes with a later entry");
    let msg_type = MessageType::MsgRequestPreVote as i32;
    let ask = Message { msg_type, from: 3, to: 2, term: 3, index: 9, log_term: 2, ..Message::default() };
    core.step(3, ask).expect_err("what it acknowledged to the first, the third may not have");
}

#[test]
fn a_snapshot_from_before_the_second_voter_lets_an_incomplete_node_vote_but_not_lead() {
    for founder in [1, 2] {
        let settings = CoreSettings { begin: Begin::Fetch, ..CoreSettings::new(2, vec![1, 2], Vec::new()) };
        let mut core = Core::open(settings, MemoryStore::default()).unwrap();
        let members = [record(founder, Standing::Voter), record(3 - founder, Standing::Learner)];
        let mut state = State::begin(members, &[]).unwrap();
        state.skip_to(5);
        let mut snapshot = Snapshot { data: state.snapshot(), ..Snapshot::default() };
        (snapshot.mut_metadata().index, snapshot.mut_metadata().term) = (5, 2);
        snapshot.mut_metadata().set_conf_state(ConfState::from((vec![founder], vec![3 - founder])));
        let from_peer = |kind: MessageType| Message {
            msg_type: kind as i32,
            from: 1,
            to: 2,
            term: 2,
            ..Message::default()
        };
        core.step(1, Message { snapshot: Some(snapshot), ..from_peer(MessageType::MsgSnapshot) }).unwrap();
        for _ in 0..200 {
            core.advance().unwrap();
            core.tick().unwrap();
            assert!(!core.is_leader() && core.is_incomplete());
        }
        let request = Message { term: 3, index: 9, log_term: 2, ..from_peer(MessageType::MsgRequestPreVote) };
        core.step(1, request).unwrap();
        let is_granted =
            |it: &Message| it.get_msg_type() == MessageType::MsgRequestPreVoteResponse && !it.reject;
        assert!(core.advance().unwrap().messages.iter().any(is_granted), "founder {founder}");
    }
}

#[test]
fn an_incomplete_node_of_a_pair_is_complete_once_it_is_elected() {
    let settings = CoreSettings { begin: Begin::Fetch, ..CoreSettings::new(2, vec![1, 2], Vec::new()) };
    let mut core = Core::open(settings, MemoryStore::default()).unwrap();
    let mut state = State::begin([1, 2].map(|id| record(id, Standing::Voter)), &[]).unwrap();
    state.skip_to(5);
    let mut snapshot = Snapshot { data: state.snapshot(), ..Snapshot::default() };
    (snapshot.mut_metadata().index, snapshot.mut_metadata().term) = (5, 2);
    snapshot.mut_metadata().set_conf_state(ConfState::from((vec![1, 2], Vec::new())));
    let from_peer = |kind: MessageType, term| Message {
        msg_type: kind as i32,
        from: 1,
        to: 2,
        term,
        ..Message::default()
    };
    core.step(1, Message { snapshot: Some(snapshot), ..from_peer(MessageType::MsgSnapshot, 2) }).unwrap();
    for _ in 0..200 {
        core.tick().unwrap();
        for request in core.advance().unwrap().messages {
            let kind = match request.get_msg_type() {
                MessageType::MsgRequestPreVote => MessageType::MsgRequestPreVoteResponse,
                MessageType::MsgRequestVote => MessageType::MsgRequestVoteResponse,
                _ => continue,
            };
            assert!(core.is_incomplete());
            core.step(1, from_peer(kind, request.term)).unwrap();
        }
        if core.is_leader() {
            core.advance().unwrap();
            return assert!(!core.is_incomplete());
        }
    }
    panic!("it was not elected");
}

#[test]
fn stopped_learner_is_not_promoted_through_any_node() {
    let mut group = first(6);
    group.run_until(SETTLED, |group| group.leader().is_some()).unwrap();
    group.propose(1, add(2));
    group.run_until(SETTLED, |group| group.core(1).state().members().get(2).is_some()).unwrap();
    group.propose(1, Kind::PromoteMember(MemberId { id: 2 }));
    group.run_until(20, |_| false);
    assert_eq!(group.core(1).voters(), [1]);
    group.put(1, "still a quorum");
    group.run_until(SETTLED, |group| group.core(1).state().version() == 1).expect("changes go on");
}
