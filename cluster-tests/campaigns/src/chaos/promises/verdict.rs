//! The promise about `cygnet status`.

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use super::service::{has_server, is_down, is_member, is_served};
use super::{Class, Promise, Scene, readers};
use crate::chaos::excuses::Excuse;
use crate::chaos::history::Fact;
use crate::chaos::topology::{ASSETS, DATABASES, Name, address, listening_services, machines};
use crate::chaos::world::hooks;
use crate::chaos::world::nodes::ListedServer;

pub(super) const VERDICT: Promise = Promise {
    name: "verdict",
    text: "The verdict is OK only if every service is served. Whatever is broken is named, and nothing else.",
    class: Class::Liveness,
    check: |scene| {
        scene.running().try_for_each(|node| {
            let status = Status::of(scene, node)?;
            let outcome = check_disks(scene, node, &status).and_then(|()| match scene.skips_state_of(node) {
                true => Ok(()),
                false => check_verdict(scene, &status).and_then(|()| check_names(scene, &status)),
            });
            outcome.with_context(|| format!("{node} reports {} {:?}", status.verdict, status.problems))
        })
    },
};

/// A node's view.
struct Status {
    verdict: String,
    /// The reasons that lower the verdict.
    problems: Vec<String>,
    /// The members that the node is not connected to.
    lost: Vec<String>,
    servers: Vec<ListedServer>,
}

impl Status {
    fn of(scene: &Scene<'_>, node: Name) -> Result<Self> {
        #[derive(Deserialize)]
        struct Response {
            verdict: String,
            reasons: Vec<Reason>,
            members: Vec<Member>,
        }
        #[derive(Deserialize)]
        struct Reason {
            verdict: String,
            what: String,
        }
        #[derive(Deserialize)]
        struct Member {
            name: String,
            connected: bool,
        }
        let Response { verdict, reasons, members } = serde_json::from_value(scene.world.nodes.status(node)?)?;
        Ok(Self {
            verdict,
            problems: reasons
                .into_iter()
                .filter(|reason| reason.verdict != "OK")
                .map(|reason| reason.what)
                .collect(),
            lost: members.into_iter().filter(|member| !member.connected).map(|member| member.name).collect(),
            servers: scene.world.nodes.servers(node)?,
        })
    }

    fn mentions(&self, name: &str) -> bool {
        let words = self.problems.iter().flat_map(|text| text.split(|c: char| " ,;:()`".contains(c)));
        words.into_iter().any(|word| word == name)
    }

    /// Whether a problem has the machine's address, or the name of one of its servers.
    fn names_machine(&self, machine: Name) -> bool {
        let mut servers = self.servers.iter().filter(|server| server.machine() == Some(machine));
        self.mentions(&address(machine).to_string()) || servers.any(|server| self.mentions(&server.name))
    }
}

/// Each node reports a log that cannot be written, and the others name its node.
fn check_disks(scene: &Scene<'_>, reporter: Name, status: &Status) -> Result<()> {
    let timeline = &scene.timeline;
    for &node in scene.world.nodes.members.iter().filter(|node| timeline.is(Fact::Unwritable(node))) {
        let is_reported = if node == reporter { status.verdict != "OK" } else { status.mentions(node) };
        let excuse = Excuse::Partitioned.when(scene.is_partitioned());
        ensure!(
            is_reported || scene.excuses(excuse),
            "{node} cannot write its log, and that is not reported"
        );
    }
    Ok(())
}

fn check_verdict(scene: &Scene<'_>, status: &Status) -> Result<()> {
    if status.verdict == "OK" {
        ensure!(!scene.is_partitioned(), "a link is broken");
        return listening_services().try_for_each(|service| is_served(scene, service));
    }
    ensure!(scene.timeline.facts().any(Fact::may_degrade), "nothing is broken");
    let is_all_served =
        !scene.is_partitioned() && listening_services().all(|service| has_server(scene, service));
    ensure!(status.verdict != "DOWN" || !is_all_served, "every service has a working server");
    Ok(())
}

fn check_names(scene: &Scene<'_>, status: &Status) -> Result<()> {
    if scene.skips_views() {
        return Ok(());
    }
    let timeline = &scene.timeline;
    for node in &scene.world.nodes.members {
        let (is_down, is_lost) =
            (timeline.is(Fact::NodeDown(node)), status.lost.iter().any(|lost| lost == node));
        ensure!(!is_down || status.mentions(node), "{node} is down, and not named");
        ensure!(is_down || !is_lost, "{node} runs, but counts as not connected");
        let names_firewall = status.problems.iter().any(|problem| problem.contains("firewall"));
        let is_blocked = !is_down && timeline.is(Fact::Firewalled(node));
        ensure!(!is_blocked || names_firewall, "a firewall on {node} blocks forwarding, and is not named");
    }
    let has_two_primaries = timeline.facts().any(|fact| matches!(fact, Fact::SecondPrimary(_)));
    let services = || listening_services().chain([&ASSETS]);
    for machine in machines() {
        let is_named = status.names_machine(machine);
        let is_drained = timeline.is(Fact::Draining(machine));
        let is_needed = !is_drained && services().any(|service| is_member(scene, service, machine));
        let is_broken = is_down(scene, machine) && is_needed || timeline.is(Fact::SecondPrimary(machine));
        ensure!(is_named || !is_broken, "{machine} is broken, and not named");
        let is_suspect = is_drained
            || readers::may_be_starting(timeline, machine)
            || has_two_primaries && DATABASES.contains(&machine)
            || timeline.facts().any(|fact| fact.fails_checks_of(machine));
        ensure!(is_suspect || !is_named, "{machine} is healthy, but named");
    }
    let is_failing = timeline.is(Fact::CloudDown) && hooks::cloud_has_failed();
    ensure!(!is_failing || status.mentions(hooks::CLOUD), "the address hook fails, and is not named");
    Ok(())
}
