//! The promise about the site's idle connections.

use super::{Class, Promise};
use crate::chaos::excuses::{Excuse, Finding, excused_by};
use crate::chaos::history::{At, Fact, Time, Timeline};
use crate::chaos::topology::{DEPARTURE, KEEP_ALIVE, Name, SLACK};
use crate::chaos::world::browsers::Idle;

pub(super) const LEAVE: Promise = Promise {
    name: "idle-clients",
    text: "An idle HTTP client was closed within seconds of a move or an upgrade, and otherwise after `keep_alive`.",
    class: Class::Safety,
    check: |scene| scene.accept(scene.browsing.idle.iter().map(|idle| ended_in_time(&scene.timeline, idle))),
};

fn ended_in_time(timeline: &Timeline, idle: &Idle) -> Finding {
    let Idle { link, since, until, .. } = *idle;
    let Some(node) = link.node else { return Ok(None) };
    // Holders are sampled, so a client may notice a move before the history does.
    let (from, noticed) = (link.opened.saturating_sub(DEPARTURE), until + SLACK / 2);
    let has = |which: &dyn Fn(Fact) -> bool| {
        timeline.around(from, noticed, Time::ZERO).any(|span| which(span.fact))
    };

    let deadline = departures(timeline, node, since)
        .fold(since + KEEP_ALIVE + SLACK, |deadline, departure| {
            deadline.min(departure.saturating_add(DEPARTURE))
        });
    if until > deadline {
        let excuse = Excuse::first([
            (Excuse::NodeDown, has(&|fact| fact == Fact::NodeDown(node))),
            (Excuse::UnplannedMove, has(&Fact::separates_nodes)),
            (Excuse::Flush, has(&|fact| matches!(fact, Fact::Reloading(_)))),
        ]);
        return excused_by(excuse, || {
            format!("{link} was still open at {}, instead of {}", At(until), At(deadline))
        });
    }
    if until + SLACK >= since + KEEP_ALIVE {
        return Ok(None);
    }

    // With `spread`, a node sends its clients away when it loses its buckets, which most faults can cause.
    let may_have_left = match timeline.is_spread() {
        true => has(&Fact::may_degrade),
        false => timeline.steady_holder(from, noticed) != Some(node),
    };
    let may_end_early = may_have_left
        || has(&|fact| [Fact::Upgrading(node), Fact::NodeDown(node), Fact::Starved].contains(&fact));
    excused_by(Excuse::AddressLeft.when(may_end_early), || {
        format!("{link} was closed at {} without a cause", At(until))
    })
}

/// The times after `since` at which `node` was upgraded, or lost its addresses and did not get them back soon.
fn departures(timeline: &Timeline, node: Name, since: Time) -> impl Iterator<Item = Time> {
    let returns = move |lost: Time| {
        let mut later = timeline.around(lost, lost.saturating_add(DEPARTURE), Time::ZERO);
        later.any(|span| span.fact == Fact::Holds(node) && span.from > lost)
    };
    let spans = timeline.spans.iter().filter(move |span| {
        span.fact == Fact::Upgraded(node) && span.from >= since
            || span.fact == Fact::Holds(node)
                && !timeline.is_spread()
                && span.until >= since
                && !returns(span.until)
    });
    spans.map(|span| span.until)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::world::browsers::{Exchange, Kind};

    /// Whether a connection to lb1 that is idle from 10 s on may end at `until`.
    fn may_end_at(until: u64, facts: &[(Fact, u64, u64)]) -> bool {
        let link = Exchange::failed(Kind::Page).link;
        let idle = Idle { link, not_after: Time::MAX, since: link.opened, until: Time::from_secs(until) };
        ended_in_time(&Timeline::of(facts), &idle).is_ok()
    }

    #[test]
    fn an_idle_client_stays_for_keep_alive_unless_its_process_or_address_is_replaced() {
        let steady = (Fact::Holds("lb1"), 0, 99);
        assert!(may_end_at(22, &[steady]) && !may_end_at(15, &[steady]) && !may_end_at(26, &[steady]));
        let moved = [(Fact::Holds("lb1"), 0, 11), (Fact::Holds("lb2"), 11, 99)];
        let upgraded = [steady, (Fact::Upgrading("lb1"), 11, 12), (Fact::Upgraded("lb1"), 11, 12)];
        for facts in [&moved[..], &upgraded] {
            assert!(may_end_at(15, facts) && !may_end_at(22, facts), "{facts:?}");
        }
        assert!(
            may_end_at(26, &[moved[0], moved[1], (Fact::NodeDown("lb1"), 11, 20)]),
            "a dead node closes nothing"
        );
    }
}
