//! Evaluates a drill: the connections of the probes, and the verdict. Pure.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::types::drill::{DrillMove, DrillVerdict, Leg, ProbeResult, Vantage};

/// A failure this shortly before the address changes nodes is ignored, ms. While an address moves to or from the
/// probing node, that node may send a SYN before the move and miss the reply after it. A lost SYN is repeated after
/// this time.
const AMBIGUOUS_MS: u64 = 1_000;

/// The longest time without a new connection that clients do not notice, ms.
const GAP_MAX_MS: u64 = 1_000;

/// A connection attempt of a probe. Times are in ms since the probe began.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// A listener on the address.
    pub(crate) target: SocketAddr,
    /// Start of the attempt.
    pub(crate) began_ms: u64,
    /// When the connection was accepted, or failed.
    pub(crate) ended_ms: u64,
    pub(crate) end: End,
}

/// The outcome of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Accepted by the probing node itself.
    Here,
    /// Accepted by another node.
    There,
    /// The connection was not accepted; with the reason.
    Failed(String),
}

impl End {
    fn is_failure(&self) -> bool {
        matches!(self, Self::Failed(_))
    }
}

/// Summarises the attempts of one node.
pub(crate) fn summarize(node: &str, leg: Leg, vantage: Vantage, mut attempts: Vec<Attempt>) -> ProbeResult {
    attempts.sort_by_key(|attempt| attempt.began_ms);
    if vantage != Vantage::Outside {
        let ambiguous: Vec<bool> = (0..attempts.len()).map(|at| is_ambiguous(&attempts, at)).collect();
        let mut ambiguous = ambiguous.into_iter();
        attempts.retain(|_| ambiguous.next() == Some(false));
    }
    let count = |which: fn(&End) -> bool| attempts.iter().filter(|attempt| which(&attempt.end)).count();
    let mut accepted: BTreeMap<SocketAddr, Vec<u64>> = BTreeMap::new();
    for attempt in &attempts {
        let times = accepted.entry(attempt.target).or_default();
        times.extend((!attempt.end.is_failure()).then_some(attempt.ended_ms));
    }
    // If the service never accepts again, the gap lasts until the end.
    let last = attempts.last().map_or(0, |attempt| attempt.began_ms);
    let gap = |mut times: Vec<u64>| {
        times.push(last);
        times.sort_unstable();
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(last)
    };
    let error = attempts.iter().rev().find_map(|attempt| match &attempt.end {
        End::Failed(why) => Some(format!("{}: {why}", attempt.target)),
        End::Here | End::There => None,
    });
    ProbeResult {
        node: node.to_owned(),
        leg,
        vantage,
        attempts: attempts.len(),
        over_network: count(|end| *end == End::There),
        failed: count(End::is_failure),
        gap_ms: accepted.into_values().map(gap).max().unwrap_or_default(),
        error,
    }
}

/// Whether a failure only means that the address moved to or from this node during the attempt.
fn is_ambiguous(attempts: &[Attempt], at: usize) -> bool {
    let (before, rest) = attempts.split_at(at);
    let Some((attempt, after)) = rest.split_first().filter(|(attempt, _)| attempt.end.is_failure()) else {
        return false;
    };
    let accepted = |attempt: &&Attempt| !attempt.end.is_failure();
    let (last, next) = (before.iter().rfind(accepted), after.iter().find(accepted));
    last.zip(next)
        .is_some_and(|(last, next)| last.end != next.end && next.began_ms - attempt.began_ms <= AMBIGUOUS_MS)
}

/// Whether a node's probes count. They do not if the node is a bystander without a route to the address.
fn is_conclusive(result: &ProbeResult) -> bool {
    result.vantage != Vantage::Outside || result.failed < result.attempts
}

/// The services and addresses that a drill could not test.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Untested<'a> {
    /// The services that were down before the drill.
    pub(crate) down: &'a [String],
    /// The addresses that had left the node by themselves.
    pub(crate) departed: &'a [String],
}

/// Computes the verdict, with its reasons. `failed_clients` describes the real clients that the other node has failed.
pub(crate) fn evaluate(
    node: &str,
    moves: &[DrillMove],
    seen: &[ProbeResult],
    failed_clients: Vec<String>,
    untested: Untested<'_>,
) -> (DrillVerdict, Vec<String>) {
    let (verdict, mut reasons) = evaluate_moves(node, moves, seen, failed_clients);
    reasons.extend(untested.departed.iter().map(|vip| {
        format!("{vip} had left {node} by itself; repeat the drill on its holder, which `cygnet vip` shows")
    }));
    let is_complete = untested.down.is_empty() && untested.departed.is_empty();
    let verdict = match verdict {
        _ if moves.is_empty() => DrillVerdict::NotMoved,
        DrillVerdict::Passed if !is_complete => DrillVerdict::Incomplete,
        verdict => verdict,
    };
    (verdict, reasons)
}

/// The verdict on the part that was tested.
fn evaluate_moves(
    node: &str,
    moves: &[DrillMove],
    seen: &[ProbeResult],
    failed_clients: Vec<String>,
) -> (DrillVerdict, Vec<String>) {
    let stays = |leg: Leg| moves.iter().filter(move |one| one.leg == leg && one.stays.is_some());
    let describe = |one: &DrillMove| {
        format!("{} is on {}: {}", one.vip, one.from, one.stays.as_deref().unwrap_or_default())
    };
    let away: Vec<String> = stays(Leg::Back).map(describe).collect();
    if let Some(first) = stays(Leg::Back).next() {
        let remedy = format!("to bring it back, on {}: cygnet switchover --to {node}", first.from);
        return (DrillVerdict::NotBack, away.into_iter().chain([remedy]).collect());
    }
    let kept: Vec<String> = stays(Leg::There).map(describe).collect();
    if !kept.is_empty() {
        return (DrillVerdict::NotMoved, kept);
    }
    let broken = moves.iter().filter_map(|one| {
        let why = one.broken.as_ref().filter(|_| one.connections != Some(0))?;
        let count = one.connections.map_or_else(|| "its".to_owned(), |count| count.to_string());
        Some(format!("{}: {count} connections to {} were broken: {why}", one.vip, one.from))
    });
    let failed = seen.iter().filter(|result| is_conclusive(result) && result.failed > 0).map(|result| {
        let ProbeResult { node, failed, attempts, error, .. } = result;
        let error = error.as_deref().unwrap_or_default();
        format!("{failed} of {attempts} new connections from {node} failed: {error}")
    });
    let silent = [Leg::There, Leg::Back].into_iter().filter(|leg| {
        let accepted = |result: &ProbeResult| result.leg == *leg && result.attempts > result.failed;
        seen.iter().any(|result| result.leg == *leg) && !seen.iter().any(accepted)
    });
    let silent = silent.map(|_| "no probe reached the service".to_owned());
    let long = seen.iter().filter(|result| is_conclusive(result) && result.gap_ms > GAP_MAX_MS);
    let long =
        long.map(|one| format!("no new connection from {} was accepted for {} ms", one.node, one.gap_ms));
    let losses: Vec<String> = broken.chain(failed).chain(long).chain(silent).chain(failed_clients).collect();
    let verdict = if losses.is_empty() { DrillVerdict::Passed } else { DrillVerdict::WithLosses };
    (verdict, losses)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evaluate(node: &str, moves: &[DrillMove], seen: &[ProbeResult]) -> (DrillVerdict, Vec<String>) {
        super::evaluate(node, moves, seen, Vec::new(), Untested::default())
    }

    fn attempts(ends: &[(u64, End)]) -> Vec<Attempt> {
        let target = SocketAddr::from(([192, 0, 2, 100], 80));
        let attempt =
            |(at, end): &(u64, End)| Attempt { target, began_ms: *at, ended_ms: *at, end: end.clone() };
        ends.iter().map(attempt).collect()
    }

    fn refused() -> End {
        End::Failed("refused".into())
    }

    fn seen(ends: &[(u64, End)]) -> ProbeResult {
        summarize("w1", Leg::There, Vantage::Outside, attempts(ends))
    }

    fn moved(leg: Leg) -> DrillMove {
        let (from, to) = if leg == Leg::There { ("lb1", "lb2") } else { ("lb2", "lb1") };
        DrillMove {
            leg,
            vip: "www".into(),
            from: from.into(),
            to: to.into(),
            took_ms: Some(12),
            connections: Some(3),
            broken: None,
            stays: None,
        }
    }

    #[test]
    fn the_gap_is_the_longest_time_without_a_new_connection_also_at_the_end() {
        let steady = seen(&[(0, End::There), (40, End::There), (20, End::There)]);
        assert_eq!((steady.attempts, steady.over_network, steady.failed, steady.gap_ms), (3, 3, 0, 20));
        let gap =
            seen(&[(0, End::There), (20, refused()), (40, refused()), (60, End::There), (80, End::There)]);
        assert_eq!((gap.failed, gap.gap_ms), (2, 60));
        assert_eq!(gap.error.as_deref(), Some("192.0.2.100:80: refused"));
        let dead = seen(&[(0, End::There), (20, refused()), (900, refused())]);
        assert_eq!((dead.failed, dead.gap_ms), (2, 900));
    }

    #[test]
    fn a_probe_failure_on_a_node_during_its_own_move_is_not_a_service_failure() {
        let ends = [(0, End::There), (20, refused()), (40, End::Here), (60, refused()), (80, End::Here)];
        let involved = summarize("lb2", Leg::There, Vantage::NewHolder, attempts(&ends));
        assert_eq!((involved.attempts, involved.over_network, involved.failed), (4, 1, 1));
        assert_eq!(summarize("w1", Leg::There, Vantage::Outside, attempts(&ends)).failed, 2);
        // An outage counts all the same.
        let ends = [(0, End::Here), (20, refused()), (3_000, End::There)];
        let involved = summarize("lb1", Leg::There, Vantage::OldHolder, attempts(&ends));
        assert_eq!((involved.failed, involved.gap_ms), (1, 3_000));
    }

    #[test]
    fn a_drill_passes_when_all_addresses_are_back_and_nothing_was_lost() {
        let moves = [moved(Leg::There), moved(Leg::Back)];
        let well = seen(&[(0, End::There), (20, End::There)]);
        assert_eq!(evaluate("lb1", &moves, std::slice::from_ref(&well)), (DrillVerdict::Passed, Vec::new()));
        // A witness without a route to the address does not count.
        let blind = seen(&[(0, refused()), (20, refused())]);
        assert_eq!(evaluate("lb1", &moves, &[well, blind.clone()]).0, DrillVerdict::Passed);
        let (verdict, reasons) = evaluate("lb1", &moves, &[blind]);
        assert_eq!(
            (verdict, reasons[0].as_str()),
            (DrillVerdict::WithLosses, "no probe reached the service")
        );
    }

    #[test]
    fn a_drill_that_has_left_something_out_does_not_pass() {
        let names = ["mail".to_owned()];
        let departed = Untested { departed: &names, ..Untested::default() };
        let down = Untested { down: &names, ..Untested::default() };
        let judge = |moves: &[DrillMove], untested| super::evaluate("lb1", moves, &[], Vec::new(), untested);
        let reason = "mail had left lb1 by itself; repeat the drill on its holder, which `cygnet vip` shows";
        let moves = [moved(Leg::There), moved(Leg::Back)];
        assert_eq!(judge(&moves, down).0, DrillVerdict::Incomplete);
        assert_eq!(judge(&moves, departed), (DrillVerdict::Incomplete, vec![reason.to_owned()]));
        assert_eq!(judge(&[], departed), (DrillVerdict::NotMoved, vec![reason.to_owned()]));
        let broken = DrillMove { broken: Some("no nf_tables".into()), ..moved(Leg::There) };
        assert_eq!(judge(&[broken, moved(Leg::Back)], departed).0, DrillVerdict::WithLosses);
    }

    #[test]
    fn losses_are_reported_with_their_count() {
        let lossy = seen(&[(0, End::There), (20, refused()), (40, End::There)]);
        let (verdict, reasons) = evaluate("lb1", &[moved(Leg::There), moved(Leg::Back)], &[lossy]);
        assert_eq!(verdict, DrillVerdict::WithLosses);
        assert_eq!(reasons, ["1 of 3 new connections from w1 failed: 192.0.2.100:80: refused"]);
        let slow = seen(&[(0, End::There), (1_001, End::There)]);
        let (_, reasons) = evaluate("lb1", &[moved(Leg::There), moved(Leg::Back)], &[slow]);
        assert_eq!(reasons, ["no new connection from w1 was accepted for 1001 ms"]);
        let broken = DrillMove { broken: Some("no nf_tables".into()), ..moved(Leg::There) };
        let (verdict, reasons) = evaluate("lb1", &[broken.clone(), moved(Leg::Back)], &[]);
        assert_eq!(verdict, DrillVerdict::WithLosses);
        assert_eq!(reasons, ["www: 3 connections to lb1 were broken: no nf_tables"]);
        let none = DrillMove { connections: Some(0), ..broken };
        assert_eq!(evaluate("lb1", &[none, moved(Leg::Back)], &[]).0, DrillVerdict::Passed);
    }

    #[test]
    fn an_address_that_did_not_return_is_reported_with_its_holder_and_the_remedy() {
        let stays = |leg| DrillMove { stays: Some("no answer".into()), took_ms: None, ..moved(leg) };
        let (verdict, reasons) = evaluate("lb1", &[stays(Leg::There)], &[]);
        assert_eq!((verdict, reasons), (DrillVerdict::NotMoved, vec!["www is on lb1: no answer".to_owned()]));
        let (verdict, reasons) = evaluate("lb1", &[moved(Leg::There), stays(Leg::Back)], &[]);
        assert_eq!(verdict, DrillVerdict::NotBack);
        assert_eq!(
            reasons,
            ["www is on lb2: no answer", "to bring it back, on lb2: cygnet switchover --to lb1"]
        );
    }
}
