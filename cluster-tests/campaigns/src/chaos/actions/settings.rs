//! Rows of the table of settings: harmless ones beside other faults, and any one at the end of a run.

use anyhow::{Context, Result};
use cygnet_lab::pair::{BALANCERS, MANY_CLIENTS};

use super::{Action, Lasts, Turn};
use crate::chaos::config;
use crate::chaos::history::Fact;
use crate::chaos::topology::{API, Name, PUBLIC, REACTION, SHOP};
use crate::chaos::world::{World, lock};
use crate::settings::{Case, Clients, Listener, Protocol, Subject, Table, Variables, cygnet_report};

const VARIABLES: Variables = Variables { port: API.port, kernel_port: SHOP.port, uplink: MANY_CLIENTS };
const HARMLESS: &[Name] = &["only-some-clients:both", "half-open-connections:both", "port-scan:both"];

pub(super) const ACTIONS: &[Action] =
    &[Action::new("harmless-setting", 3, HARMLESS, Lasts::Freely, harmless)];

/// Records no fact, so all promises must hold as without it.
fn harmless(turn: &Turn<'_>) -> Result<()> {
    let case = Table::built_in().case(turn.step.target)?;
    // Only the firewall is on the nodes, but all scripts on one host share their repair.
    let hosts: &[Name] = if turn.step.target == HARMLESS[0] { &BALANCERS } else { &["the clients"] };
    let _claims = hosts.iter().map(|host| turn.claim("firewall", host)).collect::<Result<Vec<_>>>()?;
    case.apply(BALANCERS[0], &VARIABLES)?;
    turn.hold();
    case.repair(BALANCERS[0], &VARIABLES)
}

/// Tries a setting on the cluster that the rounds have left, after all other promises about clients were judged.
pub(in crate::chaos) fn try_setting(world: &World, case: Case) -> Result<()> {
    let timeline = world.history.timeline();
    if let Some(fact) = timeline.facts().find(|fact| fact.may_degrade()) {
        lock(&world.skipped).push(format!("{case}: {fact:?}"));
        return Ok(());
    }
    // The rows describe a cluster with probes. After a rollback or a failed apply, the variant is unknown.
    if !timeline.facts().any(|fact| matches!(fact, Fact::Committed(variant) if variant != config::UNPROBED)) {
        world.nodes.apply_until_committed(&config::text("plain", world.mode, &world.authority))?;
    }
    let listeners = [
        Listener::on_all_nodes(PUBLIC.address, API.port, timeline.is_spread()),
        Listener::new(PUBLIC.address, SHOP.port, Protocol::Http),
    ];
    let clients = Clients::start(&listeners)?;
    let address = world.held_addresses().next().context("no address")?.address;
    let holds = |node: Name| world.network.has(node, address);
    let subject = Subject { clients: &clients, variables: VARIABLES, holds: &holds, report: cygnet_report };
    if let Err(error) = subject.settle(REACTION) {
        *lock(&world.setting_breach) = Some(format!("before {case}: {error}"));
        return Ok(());
    }
    let holder = world.holder().context("no node holds the address")?;
    world.history.log(format_args!("> {case}, while {holder} holds the address"));
    let mut observation = subject.watch(case, holder)?;
    subject.repair(case, holder, &mut observation)?;
    world.history.log(format_args!("{observation:?}"));
    *lock(&world.setting_breach) =
        observation.breach.map(|(breach, evidence)| format!("{case}: {breach:?}: {evidence}"));
    Ok(())
}
