//! Commands that change the configuration, the certificate, the program or the holder. None of them may end a session.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use super::{Action, BALANCER, Lasts, Turn};
use crate::chaos::config;
use crate::chaos::excuses::Excuse;
use crate::chaos::history::Fact;
use crate::chaos::topology::{Name, PORTAL, REACTION, WEB_SERVERS, other_balancer};
use crate::chaos::world::{World, hooks};

pub(super) const ACTIONS: &[Action] = &[
    Action::new("apply", 5, config::VARIANTS, Lasts::No, apply),
    Action::new("apply-typo", 1, BALANCER, Lasts::No, apply_typo),
    Action::new("rename-services", 3, &[], Lasts::Freely, rename_services),
    Action::new("rollback", 2, BALANCER, Lasts::No, rollback),
    Action::new("renew", 5, BALANCER, Lasts::No, renew),
    Action::new("upgrade", 7, BALANCER, Lasts::No, upgrade),
    Action::new("switchover", 4, &["holder", "standby", "witness"], Lasts::No, switchover),
    Action::new("fail-cloud", 1, &[], Lasts::Freely, fail_cloud),
    Action::new("fail-chat", 2, BALANCER, Lasts::Exclusively, fail_chat),
];

const SWITCHOVER: &[&str] = &["switchover", "--yes"];

fn apply(turn: &Turn<'_>) -> Result<()> {
    let _config = turn.claim("configuration", "the cluster")?;
    commit(turn, other_balancer(turn.holder()), turn.step.target).map(drop)
}

/// Applies a variant, and returns whether that succeeded.
pub(super) fn commit(turn: &Turn<'_>, node: Name, variant: Name) -> Result<bool> {
    commit_with_comment(turn, node, variant, "")
}

pub(super) fn commit_with_comment(turn: &Turn<'_>, node: Name, variant: Name, comment: &str) -> Result<bool> {
    let World { nodes, history, mode, authority, .. } = turn.world;
    forget_variant(turn);
    let text = config::text(variant, *mode, authority) + comment;
    // 3: it is committed, but another action has broken a local file.
    let succeeded = matches!(nodes.apply(node, &text)?.status.code(), Some(0 | 3));
    history.set(Fact::Committed(variant), succeeded);
    Ok(succeeded)
}

/// Records that the committed variant is unknown. It stays so after a failure, because a command that timed out may take effect.
fn forget_variant(turn: &Turn<'_>) {
    let history = &turn.world.history;
    for fact in history.timeline().facts().filter(|fact| matches!(fact, Fact::Committed(_))) {
        history.set(fact, false);
    }
}

/// Applies a check that fails on healthy servers. The node must try it, and refuse the file.
fn apply_typo(turn: &Turn<'_>) -> Result<()> {
    let _config = turn.claim("configuration", "the cluster")?;
    let history = &turn.world.history;
    let start = history.now();
    if !commit(turn, turn.target()?, config::TYPO)? {
        return Ok(());
    }
    // A node cannot try the check on a server that fails anyway.
    let timeline = history.timeline();
    let was_failing = |machine| {
        timeline.around(start, timeline.now, REACTION).any(|span| span.fact.fails_checks_of(machine))
    };
    let excuse = Excuse::CheckUntried.when(WEB_SERVERS.into_iter().all(was_failing));
    turn.wrong_result_unless(excuse, "a check that every healthy server fails was committed");
    let _typo = turn.during(Fact::Misconfigured);
    restore(turn)
}

fn rename_services(turn: &Turn<'_>) -> Result<()> {
    let World { nodes, mode, authority, .. } = turn.world;
    let _config = turn.claim("configuration", "the cluster")?;
    let _renamed = turn.during(Fact::Renamed);
    forget_variant(turn);
    nodes.apply(turn.holder(), &config::with_other_names(&config::text("plain", *mode, authority)))?;
    turn.hold();
    restore(turn)
}

/// Commits two variants, so that a rollback does not return to the configuration before them.
fn restore(turn: &Turn<'_>) -> Result<()> {
    for variant in ["timeouts", "plain"] {
        turn.repair_until_done(|| commit(turn, turn.holder(), variant))?;
    }
    Ok(())
}

fn rollback(turn: &Turn<'_>) -> Result<()> {
    let _config = turn.claim("configuration", "the cluster")?;
    forget_variant(turn);
    turn.command(turn.target()?, &["config", "rollback", "--yes"]).map(drop)
}

fn renew(turn: &Turn<'_>) -> Result<()> {
    let start = turn.world.history.now();
    let succeeded = turn.command(turn.target()?, &["certificate", "renew", PORTAL.name])?;
    turn.world.history.since(start, Fact::RenewCommand { succeeded });
    Ok(())
}

fn upgrade(turn: &Turn<'_>) -> Result<()> {
    let node = turn.target()?;
    let _process = turn.claim("process", node)?;
    let _upgrading = turn.during(Fact::Upgrading(node));
    let program = turn.world.nodes.programs.current.display().to_string();
    let mut refusal = String::new();
    for _ in 0..5 {
        let start = turn.world.history.now();
        let output = turn.world.nodes.command(node, &["upgrade", "--binary", &program])?;
        if output.status.success() {
            turn.world.history.since(start, Fact::Upgraded(node));
            turn.world.history.set(Fact::Older(node), false);
            return Ok(());
        }
        refusal = String::from_utf8_lossy(&output.stderr).into_owned();
        sleep(Duration::from_millis(1_500));
    }
    turn.wrong_result(&format!("it was refused: {refusal}"));
    Ok(())
}

fn switchover(turn: &Turn<'_>) -> Result<()> {
    turn.command(turn.target()?, SWITCHOVER).map(drop)
}

/// Moves the address while the address hook fails.
fn fail_cloud(turn: &Turn<'_>) -> Result<()> {
    let _cloud = turn.claim("API", "the cloud")?;
    let _down = turn.during(Fact::CloudDown);
    hooks::set_cloud_down(true)?;
    turn.command(turn.holder(), SWITCHOVER)?;
    turn.hold();
    hooks::set_cloud_down(false)?;
    // A standby stays the last resort until the hook has succeeded there.
    turn.command(turn.holder(), &["drill", "--yes"]).map(drop)
}

/// One node cannot reach the chat, so the other one must deliver its alerts.
fn fail_chat(turn: &Turn<'_>) -> Result<()> {
    let node = turn.target()?;
    let _chat = turn.claim("API", "the chat")?;
    let _down = turn.during(Fact::ChatDown(node));
    hooks::break_chat(node)?;
    turn.hold();
    hooks::repair_chat()?;
    // The remedy of `failing-hook`.
    turn.command(node, &["hook", "test", hooks::CHAT]).map(drop)
}
