//! The files of `examples/watch` move the address away from a node that cannot serve.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Result, ensure};
use cygnet_lab::pair::{BALANCERS, CLIENT, FRONT, SERVICE, VIP};
use cygnet_lab::peers::cygnet::{self, ClusterSettings, LIMIT};
use cygnet_lab::peers::keepalived::{Keepalived, Settings};
use cygnet_lab::peers::ucarp::Ucarp;
use cygnet_lab::probe::ask;
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{enter, wait};

use super::probes::{firewall, wait_for};

const CLUSTER: &str = include_str!("../../../examples/watch/cluster.toml");
const KEEPALIVED: &str = include_str!("../../../examples/watch/keepalived.conf");
const README: &str = include_str!("../../../examples/watch/README.md");
const UCARP: &str = include_str!("../../../examples/watch/ucarp.sh");

/// A command whose `cygnet` reaches the API of this node.
fn with_cygnet(node: &str, program: &str) -> Result<Command> {
    let folder = format!("{}/bin-{node}", enter::FILES);
    let (file, api) = (format!("{folder}/cygnet"), cygnet::api(node));
    fs::create_dir_all(&folder)?;
    fs::write(
        &file,
        format!("#!/bin/sh\nexec {} --api {} \"$@\"\n", cygnet::program()?.display(), api.display()),
    )?;
    fs::set_permissions(&file, fs::Permissions::from_mode(0o755))?;
    let mut command = in_node(node, program);
    command.env("PATH", format!("{folder}:{}", env::var("PATH")?));
    Ok(command)
}

fn start(cluster: &str) -> Result<CygnetPair> {
    let all = CygnetPair::start(&ClusterSettings { mode: "watch", ..ClusterSettings::default() })?;
    all.node("lb1")?.apply(cluster)?;
    Ok(all)
}

fn settles_on(all: &CygnetPair, node: &str) -> Result<()> {
    let serves = || Ok(all.pair.lab.holders(VIP)? == [node] && ask(CLIENT, SERVICE, None).is_ok());
    wait::until(2 * LIMIT, &format!("{node} to serve"), || Ok(serves()?.then_some(())))?;
    wait::holds_for(Duration::from_secs(6), &format!("{node} to go on serving"), serves)
}

fn follows_cygnet<D>(cluster: &str, daemon: fn(&str) -> Result<D>) -> Result<()> {
    let mut all = start(cluster)?;
    let _first = daemon("lb1")?;
    all.holder_is("lb1")?;
    let _second = daemon("lb2")?;
    firewall("lb1", "output", "tcp dport 8080 drop")?;
    settles_on(&all, "lb2")?;
    let events = all.node("lb2")?.json(&["events"])?.to_string();
    // ucarp does fall silent before the other node takes over.
    ensure!(!cluster.contains("vrrp3") || !events.contains("timed-out"), "{events}");
    firewall("lb1", "output", "accept")?;
    all.node_mut("lb2")?.stop()?;
    settles_on(&all, "lb1")
}

#[test]
fn keepalived_follows_the_check() -> Result<()> {
    enter::lab(|| {
        follows_cygnet(CLUSTER, |node| {
            Keepalived::start_command(node, KEEPALIVED, with_cygnet(node, "keepalived")?)
        })
    })
}

#[test]
fn ucarp_follows_the_check() -> Result<()> {
    enter::lab(|| {
        follows_cygnet(&CLUSTER.replace("\"vrrp3\"", "'carp'\npassword = 'cygnet'"), |node| {
            let mut command = with_cygnet(node, "sh")?;
            command.args(["-c", UCARP, "ucarp.sh", "www"]);
            Ucarp::start_command(node, command)
        })
    })
}

/// Runs the commands of the README, with their files in the lab's folder.
#[test]
fn ucarp_serves_as_printed_and_stays_on_a_drained_last_node() -> Result<()> {
    enter::once(|| {
        let mut all = start(&CLUSTER.replace("\"vrrp3\"", "'carp'\npassword = 'secret'"))?;
        let folder = format!("{}/bin-lb1/", enter::FILES);
        let printed = README.split("```").nth(1).unwrap_or_default();
        let script = printed
            .replace("apt-get", ": apt-get")
            .replace("/usr/local/sbin/", &folder)
            .replace("/etc/", &folder)
            .replace("eth0", FRONT);
        let mut command = with_cygnet("lb1", "sh")?;
        command.args(["-ec", &script]).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/watch"));
        let _ucarp = Process::start("ucarp-lb1", command)?;
        all.node_mut("lb2")?.stop()?;
        all.holder_is("lb1")?;
        all.node("lb1")?.json(&["node", "drain", "--yes"])?;
        settles_on(&all, "lb1")
    })
}

#[test]
fn a_holder_without_cygnet_is_down_and_a_node_without_keepalived_is_no_standby() -> Result<()> {
    enter::lab(|| {
        let mut all = start(CLUSTER)?;
        let _first = Keepalived::start(BALANCERS[0], &Settings::new(150))?;
        let mut second = Keepalived::start(BALANCERS[1], &Settings::new(100))?;
        settles_on(&all, "lb1")?;
        second.stop()?;
        wait_for(all.node("lb1")?, &["DEGRADED ", "lb2: it cannot take the watched addresses over"])?;
        all.node_mut("lb1")?.kill()?;
        wait_for(all.node("lb2")?, &["DOWN ", "where no Cygnet serves it"])
    })
}
