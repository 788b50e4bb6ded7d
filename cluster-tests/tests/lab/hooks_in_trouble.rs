//! One node's trouble neither blocks nor floods the hooks, and is reported to them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::pair::{BALANCERS, FRONT, WITNESS};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, LIMIT, NodeSettings};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::wait::{holds_for, until};

fn log() -> PathBuf {
    Path::new(enter::FILES).join("hook.log")
}

fn written() -> String {
    std::fs::read_to_string(log()).unwrap_or_default()
}

fn wait_for(text: &str) -> Result<()> {
    until(2 * LIMIT, text, || Ok(written().contains(text).then_some(()))).with_context(written)
}

/// Applies a hook that runs `script`, and then writes its event down. Waits until both balancers have it.
fn apply_hook(all: &CygnetPair, keys: &str, script: &str) -> Result<()> {
    let line = "echo $CYGNET_EVENT_NODE $CYGNET_EVENT_KIND $CYGNET_EVENT_SUBJECT: $CYGNET_EVENT_WHAT";
    let script = format!("{script} && {line} >> {}", log().display());
    let more = format!("[[hook]]\nname = \"chat\"\n{keys}\ncommand = [\"/bin/sh\", \"-c\", {script:?}]\n");
    all.node("lb1")?.apply(&ClusterSettings { more, ..ClusterSettings::default() }.text())?;
    until(LIMIT, "the hook on both nodes", || {
        let members = &all.node("lb1")?.get("/v1/status")?["members"];
        Ok((0..2).all(|at| members[at]["report"]["hooks"].is_object()).then_some(()))
    })
}

#[test]
fn a_standby_that_boots_without_its_interface_is_reported_by_the_holder() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        // Like a chat in the clients' network, the hook works only through that interface.
        apply_hook(&all, "events = [\"warning\"]", &format!("ip link show {FRONT}"))?;
        let rename = |all: &CygnetPair, from: &str, to: &str| {
            all.pair.lab.ip("lb2", &format!("link set {from} down"))?;
            all.pair.lab.ip("lb2", &format!("link set {from} name {to} up"))
        };
        all.node_mut("lb2")?.stop()?;
        rename(&all, FRONT, "ens3")?;
        all.restart("lb2")?;
        wait_for("lb2 cannot-hold node lb2: lb2 cannot hold vip www")?;
        rename(&all, "ens3", FRONT)?;
        wait_for("lb2 cannot-hold-cleared node lb2")?;
        ensure!(written().matches("cannot-hold").count() == 2, "{}", written());
        Ok(())
    })
}

#[test]
fn a_removed_node_and_a_refused_one_that_keep_calling_run_the_hook_a_few_times() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start_with(&NodeSettings::encrypted_pair(), &ClusterSettings::default())?;
        let witness = NodeSettings { encrypted: true, ..NodeSettings::new(WITNESS, &BALANCERS) };
        let token = all.node("lb1")?.token(&["--witness"])?;
        ensure!(Cygnet::join(&witness, "lb1", &token)?.status.success());
        let mut removed = Cygnet::start(&witness)?;
        all.node("lb1")?.wait_voters(3)?;
        apply_hook(&all, "events = [\"warning\"]", "true")?;
        removed.stop()?;
        ensure!(all.node("lb1")?.command(&["cluster", "remove", WITNESS, "--yes"])?.status.success());
        all.nodes.push(Cygnet::start(&witness)?);
        wait_for("w1 was removed and came back")?;

        let stranger = NodeSettings { name: "backend1".to_owned(), ..witness };
        for _ in 0..12 {
            ensure!(!Cygnet::join(&stranger, "lb1", &token)?.status.success(), "the token was used");
        }
        let count = |text| written().matches(text).count();
        until(LIMIT, "the first refusals", || Ok((count("to join was refused") >= 5).then_some(())))?;
        holds_for(Duration::from_secs(3), "no flood", || {
            Ok(count("was removed and came back") <= BALANCERS.len() && count("to join was refused") == 5)
        })
        .with_context(written)
    })
}

#[test]
fn a_stop_during_a_slow_run_of_a_local_hook_still_runs_it_with_down() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        let keys = "events = [\"active\", \"down\"]\nlocal = true";
        apply_hook(&all, keys, "{ [ $CYGNET_EVENT_KIND = down ] || sleep 25; }")?;
        ensure!(all.node("lb1")?.command(&["switchover", "--yes"])?.status.success());
        until(LIMIT, "the run for `active`", || {
            Ok(all.node("lb2")?.get("/v1/hooks")?["hooks"][0]["running_ms"].as_u64())
        })?;
        all.node_mut("lb2")?.stop()?;
        ensure!(
            written().starts_with("lb2 down vip www") && !written().contains(" active "),
            "{}",
            written()
        );
        Ok(())
    })
}
