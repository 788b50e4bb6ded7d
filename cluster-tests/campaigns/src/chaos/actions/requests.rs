//! Trouble that only the site's real requests meet. Each action commits the variant that it needs, and judges its own effect.

use std::thread::sleep;

use anyhow::Result;
use cygnet_lab::pair::CLIENT;

use super::operator::commit;
use super::{Action, Lasts, Turn, require};
use crate::chaos::config;
use crate::chaos::excuses::Excuse;
use crate::chaos::history::{At, Fact, Time};
use crate::chaos::topology::{ASSETS, Name, PORTAL, REACTION, SLACK};
use crate::chaos::world::servers;

pub(super) const ACTIONS: &[Action] = &[
    Action::new("fail-requests", 2, PORTAL.machines, Lasts::No, fail_requests),
    Action::new("queue-uploads", 2, &[], Lasts::No, queue_uploads),
];

/// A server passes its checks, and responds with 500 to the site. Passive checks must send its clients to the other one.
fn fail_requests(turn: &Turn<'_>) -> Result<()> {
    let machine = turn.target()?;
    let _claims = (turn.claim("configuration", "the cluster")?, turn.claim("process", machine)?);
    let start = prepare(turn, config::PASSIVE)?;
    let _failing = turn.during(Fact::Failing(machine));
    servers::set_failing(machine, true)?;
    sleep(REACTION + SLACK);
    servers::set_failing(machine, false)?;
    let exchanges = turn.world.browsers.browsing().exchanges;
    let mut failed = exchanges.iter().filter(|exchange| {
        exchange.sent > start && exchange.outcome.as_ref().is_err_and(|error| error.starts_with("status 500"))
    });
    let all: Vec<_> = failed.clone().collect();
    let lasting = failed.find(|first| {
        all.iter().any(|later| later.link.client == first.link.client && later.sent > first.sent + REACTION)
    });
    if let Some(first) = lasting {
        let others: Vec<Name> = PORTAL.machines.iter().copied().filter(|other| *other != machine).collect();
        let evidence =
            format!("{first} got status 500, and its client still did at {}", At(first.sent + REACTION));
        turn.wrong_result_unless(interference(turn, start, &others), &evidence);
    }
    Ok(())
}

/// One HTTP/2 client sends more uploads at once than the servers take, so that most of them wait in the queue.
fn queue_uploads(turn: &Turn<'_>) -> Result<()> {
    let _configuration = turn.claim("configuration", "the cluster")?;
    let start = prepare(turn, config::QUEUED)?;
    if let Err(error) = turn.world.browsers.upload() {
        // Some facts are sampled.
        sleep(SLACK / 2);
        turn.wrong_result_unless(
            interference(turn, start, ASSETS.machines),
            &format!("an upload failed: {error:#}"),
        );
    }
    Ok(())
}

/// Commits a variant, and gives the nodes time to run it. Returns the time of the commit.
fn prepare(turn: &Turn<'_>, variant: Name) -> Result<Time> {
    require(commit(turn, turn.holder(), variant)?, "the variant was refused")?;
    let committed = turn.world.history.now();
    sleep(SLACK);
    Ok(committed)
}

/// Another step since `start` that may have failed requests for `machines`.
fn interference(turn: &Turn<'_>, start: Time, machines: &[Name]) -> Option<Excuse> {
    let timeline = turn.world.history.timeline();
    let has = |which: &dyn Fn(Fact) -> bool| {
        timeline.around(start, timeline.now, REACTION).any(|span| which(span.fact))
    };
    let is_out = |fact: Fact| {
        machines
            .iter()
            .any(|it| fact.fails_checks_of(it) || fact == Fact::Draining(it) || fact == Fact::Slow(it))
    };
    let may_have_moved = timeline.steady_holder(start, timeline.now).is_none()
        || has(&|fact| matches!(fact, Fact::NodeDrained(_)));
    Excuse::first([
        (Excuse::NoServer, has(&is_out)),
        (Excuse::NotReplicated, has(&Fact::delays_replication)),
        (Excuse::LinkDown, has(&|fact| matches!(fact, Fact::Unreachable(_, CLIENT)))),
        (Excuse::AddressLeft, may_have_moved),
    ])
}
