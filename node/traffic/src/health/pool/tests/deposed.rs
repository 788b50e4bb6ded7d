//! Former primaries, and primaries that are equal.

use super::*;

const GALERA: Rules = Rules { primaries: Primaries::OneOfMany, ..PRIMARY };

/// a has died, b has got the writers, and a is back as a primary.
fn after_failover() -> Node {
    let mut node = Node::new(PRIMARY, 2);
    assert_eq!(node.check("UR DR DU DU DU UU UU").admissions(), [Closed, Open]);
    node
}

fn refused(node: &Node) -> String {
    node.pool.refused().collect()
}

#[test]
fn a_deposed_primary_gets_no_writer_while_its_successor_is_down() {
    let mut node = after_failover();
    assert_eq!(refused(&node), "");
    assert_eq!(node.check("UD UD UD UD").admissions(), [Closed, Closed]);
    assert_eq!((node.decisions[0].cause, refused(&node)), (Cause::Deposed, "a".into()));
    node.rules.tries_failed = true;
    assert_eq!(node.check("DD DD DD").admissions(), [Closed, LastResort]);
    assert_eq!(node.check("UU UU").admissions(), [Closed, Open]);
}

#[test]
fn a_former_primary_that_has_been_a_replica_can_be_promoted() {
    assert_eq!(after_failover().check("RU UD UD UD UD").admissions(), [Open, Closed]);
    assert_eq!(Node::new(PRIMARY, 2).check("UR RU -U UR UR").admissions(), [Open, Closed], "a switchover");
}

#[test]
fn a_primary_that_the_sentinels_reject_is_no_replica() {
    let mut node = Node::new(PRIMARY, 2);
    assert_eq!((node.check("UR XU").admissions(), node.ending()), (vec![Closed, Closed], "a".into()));
    assert_eq!(node.check("XU").admissions(), [Closed, Open]);
    assert_eq!(node.check("UD UD UD UD").admissions(), [Closed, Closed], "the Sentinels have died too");
}

#[test]
fn a_promotion_and_a_stop_of_the_old_primary_move_the_writers() {
    let mut node = Node::new(PRIMARY, 2);
    assert_eq!(node.check("UR UU UU UU").admissions(), [Open, Closed]);
    assert_eq!(node.check("DU DU DU").admissions(), [Closed, Open]);
}

#[test]
fn the_operator_reinstates_a_deposed_primary_only_while_writers_are_refused() {
    let (mut holder, mut standby) = (after_failover(), Node::new(PRIMARY, 2));
    standby.stands_by = true;
    assert!(!holder.pool.reinstate("a", 0));
    holder.check("UD UD UD UD");
    assert_eq!(standby.hear(&holder).check("UD UD UD UD").admissions(), [Closed, Closed]);
    assert!(!standby.pool.reinstate("b", 0) && standby.pool.reinstate("a", 0));
    assert_eq!(holder.hear(&standby).admissions(), [Open, Closed]);
    assert_eq!(holder.check("UU UU DU DU DU DU").admissions(), [Closed, Closed], "b is deposed now");
}

#[test]
fn a_deposed_primary_stays_so_through_a_restart_and_an_exchange_of_names() {
    let mut node = Node::new(PRIMARY, 2);
    node.pool = Pool::resuming(after_failover().pool.claim());
    (node.servers[0].name, node.servers[1].name) = ("b".into(), "a".into());
    assert_eq!(node.check("UD UD UD UD").admissions(), [Closed, Closed]);
    assert_eq!(node.check("UU UU").admissions(), [Closed, Open]);
}

#[test]
fn a_host_name_can_return_to_a_former_primary() {
    let mut node = Node::new(PRIMARY, 1);
    for address in ["10.1.0.11:6379", "10.1.0.12:6379", "10.1.0.11:6379"] {
        (node.servers[0].address, node.servers[0].verdict) = (address.into(), CheckHistory::default());
        assert_eq!(node.check("U").admissions(), [Open]);
    }
}

#[test]
fn checks_from_before_another_nodes_promotion_do_not_undo_it() {
    let [mut quick, mut slow] = [0, 1].map(|_| Node::new(PRIMARY, 2));
    slow.check("UR");
    quick.check("UR RU RU");
    assert_eq!(slow.hear(&quick).pool.chosen(), Some("b"));
    assert_eq!(quick.hear(&slow).admissions(), [Closed, Open]);
}

#[test]
fn writers_use_one_of_equal_primaries_and_do_not_move_back() {
    let mut node = Node::new(GALERA, 3);
    assert_eq!(
        (node.check("MMM MMM").admissions(), node.states()),
        (vec![Open, Closed, Closed], vec![Health::Up; 3])
    );
    assert_eq!((node.check("SMM").admissions(), node.ending()), (vec![Closed, Open, Closed], "ac".into()));
    assert_eq!(node.check("MMM MMM MMM").admissions(), [Closed, Open, Closed]);
    node.servers[1].is_drained = true;
    assert_eq!((node.decide().admissions(), node.ending()), (vec![Open, Closed, Closed], "bc".into()));
}
