//! `cygnet switchover` on nodes that do not hold the address.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::figures::may_fail;
use cygnet_lab::pair::{BACK, SERVERS, VIP, WITNESS};
use cygnet_lab::peers::cygnet::{self, ClusterSettings, LIMIT};
use cygnet_lab::pen::said;
use cygnet_lab::process::in_node;
use cygnet_lab::scenario::{CygnetPair, STEADY};
use cygnet_lab::wait::{holds_for, until};

const MAIL: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 101));

/// Runs a switchover, checks its exit code, and returns its output.
fn switch(all: &CygnetPair, node: &str, options: &str, exit: i32) -> Result<String> {
    let words: Vec<&str> = ["switchover"].into_iter().chain(options.split_whitespace()).collect();
    let done = all.node(node)?.command(&words)?;
    ensure!(done.status.code() == Some(exit), "on {node}: {words:?}: {}: {}", done.status, said(&done));
    Ok(said(&done))
}

/// Waits until a dry run finds that all its addresses can move.
fn wait_movable(all: &CygnetPair, node: &str, options: &str) -> Result<()> {
    until(LIMIT, &format!("a dry run on {node} to pass"), || {
        Ok(switch(all, node, &format!("{options} --dry-run"), 3)
            .ok()
            .filter(|said| !said.contains("stays"))
            .map(drop))
    })
}

#[test]
fn the_standby_and_the_witness_move_the_address_and_fail_no_request() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start_with_witness(&ClusterSettings::default())?;
        for (node, options, to) in [
            ("lb2", "", "lb2"),
            (WITNESS, "", "lb1"),
            (WITNESS, "--to lb2 --vip www", "lb2"),
            ("lb1", "--to lb1", "lb1"),
        ] {
            wait_movable(&all, node, options)?;
            ensure!(switch(&all, node, options, 6)?.contains("add --yes"));
            let report = all.measure(&mut [&mut |all| {
                switch(all, node, &format!("{options} -y"), 0)?;
                // The reports between the nodes may not have the new holder yet.
                let again = switch(all, node, &format!("--to {to} -y"), 0)?;
                ensure!(again == format!("{to} holds www already\n"), "{again}");
                all.holder_is(to)
            }])?;
            ensure!(report.failures() <= may_fail(1), "{:?}", report.failed);
        }
        for node in ["lb1", "lb2", WITNESS] {
            ensure!(switch(&all, node, "--to lb9 -y", 1)?.contains("no node lb9"));
            ensure!(switch(&all, node, "--vip mail -y", 1)?.contains("there are: www"));
        }
        all.holder_is("lb1")
    })
}

#[test]
fn the_holder_checks_a_request_of_another_node_as_its_own() -> Result<()> {
    enter::lab(|| {
        let more = "[service.check]\ntype = \"tcp\"\ninterval = \"200ms\"\n".to_owned();
        let all = CygnetPair::start_with_witness(&ClusterSettings { more, ..ClusterSettings::default() })?;
        let (server, _) = SERVERS[0].1.split_once(':').context("an address")?;
        ensure!(in_node("lb2", "ip").args(["route", "add", "unreachable", server]).status()?.success());
        until(LIMIT, "lb2 to lose a server", || Ok(switch(&all, "lb1", "--dry-run", 6).ok()))?;
        for node in ["lb2", WITNESS] {
            let refusal = switch(&all, node, "-y", 6)?;
            ensure!(
                refusal.contains("on lb1: lb2 would serve worse") && refusal.contains("--force"),
                "{refusal}"
            );
        }
        all.holder_is("lb1")?;
        ensure!(switch(&all, WITNESS, "--force -y", 0)?.contains("moved"));
        Ok(())
    })
}

#[test]
fn addresses_on_different_holders_each_move_once() -> Result<()> {
    enter::lab(|| {
        let more = format!(
            "[[vip]]\nname = \"mail\"\naddress = \"{MAIL}\"\nprotocol = \"vrrp3\"\nid = 52\nmode = \"hold\"\ninterval = \"300ms\"\n"
        );
        let all = CygnetPair::start_with_witness(&ClusterSettings { more, ..ClusterSettings::default() })?;
        let are_on = |www: &str, mail: &str| {
            let is_so = || Ok(all.pair.lab.holders(VIP)? == [www] && all.pair.lab.holders(MAIL)? == [mail]);
            until(LIMIT, &format!("www on {www}, and mail on {mail}"), || Ok(is_so()?.then_some(())))?;
            holds_for(STEADY, "the addresses stay", is_so)
        };
        are_on("lb1", "lb1")?;
        for (node, options, www, mail) in [
            ("lb2", "--vip mail", "lb1", "lb2"),
            (WITNESS, "--vip www --vip mail", "lb2", "lb1"),
            ("lb1", "--vip www --vip mail", "lb1", "lb2"),
        ] {
            wait_movable(&all, node, options)?;
            switch(&all, node, &format!("{options} -y"), 0)?;
            are_on(www, mail)?;
        }
        ensure!(switch(&all, WITNESS, "-y", 6)?.contains("several holders"));
        wait_movable(&all, "lb2", "--to lb2")?;
        let done = all.node("lb2")?.json(&["switchover", "--to", "lb2", "-y"])?;
        ensure!(
            done["node"] == "lb1" && done["moved"][0]["vip"] == "www" && done["already"][0] == "mail",
            "{done}"
        );
        are_on("lb2", "lb2")
    })
}

#[test]
fn a_confirmation_that_comes_after_another_move_moves_nothing() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        // First the holder waits for the confirmation, then the standby.
        for to in ["lb2", "lb1"] {
            wait_movable(&all, "lb1", "")?;
            let line =
                format!("{} --api {} switchover", cygnet::program()?.display(), cygnet::api("lb1").display());
            // `script` provides the terminal.
            let mut command = in_node("lb1", "script");
            command.args(["-qec", &line, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut waiting = command.spawn()?;
            let (mut out, mut seen) = (waiting.stdout.take().context("a pipe")?, Vec::new());
            while !seen.ends_with(b"[y/N]") {
                let mut byte = [0];
                out.read_exact(&mut byte).with_context(|| String::from_utf8_lossy(&seen).into_owned())?;
                seen.extend(byte);
            }
            switch(&all, "lb2", "-y", 0)?;
            all.holder_is(to)?;
            waiting.stdin.as_mut().context("a pipe")?.write_all(b"y\n")?;
            let mut rest = String::new();
            out.read_to_string(&mut rest)?;
            ensure!(waiting.wait()?.code() == Some(6) && rest.contains("does not hold it"), "{rest}");
            all.holder_is(to)?;
        }
        Ok(())
    })
}

#[test]
fn a_holder_that_cannot_be_reached_is_named() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start_with_witness(&ClusterSettings::default())?;
        wait_movable(&all, WITNESS, "")?;
        all.pair.lab.link_down(WITNESS, BACK)?;
        ensure!(switch(&all, WITNESS, "-y", 6)?.contains("run the command on lb1"));
        all.holder_is("lb1")
    })
}
