//! Planned moves whose packets cannot take the usual way: behind filtering switch ports, and with `transparent`.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::net::nft;
use cygnet_lab::pair::{BACK, BALANCERS, CLIENT, Pair, SERVERS, SERVICE, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, NodeSettings};
use cygnet_lab::probe::{self, Probe, ask};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{enter, inside, switch, wait};

use super::probes::{firewall, is_refused, wait_for};

struct Session(BufReader<TcpStream>);

impl Session {
    fn open() -> Result<Self> {
        let stream = inside::call(CLIENT, || Ok(TcpStream::connect_timeout(&SERVICE, LIMIT)?))?;
        stream.set_read_timeout(Some(LIMIT))?;
        let mut session = Self(BufReader::new(stream));
        session.0.get_mut().write_all(b"SESSION s\n")?;
        session.0.read_line(&mut String::new())?;
        Ok(session)
    }

    /// Sends full-sized packets, for longer than the former holder keeps the address on its interface.
    fn goes_on(&mut self) -> Result<()> {
        let lines = "some text\n".repeat(2000);
        wait::holds_for(Duration::from_secs(3), "the session goes on", || {
            self.0.get_mut().write_all(lines.as_bytes())?;
            let mut echo = vec![0; lines.len()];
            self.0.read_exact(&mut echo)?;
            Ok(echo == lines.as_bytes())
        })
    }
}

fn behind_anti_spoofing(settings: &ClusterSettings) -> Result<CygnetPair> {
    let pair = Pair::build()?;
    BALANCERS.iter().try_for_each(|node| switch::filter_sources(node, &[VIP]))?;
    switch::track_connections(&pair.lab)?;
    CygnetPair::start_on(pair, &NodeSettings::pair(), settings)
}

#[test]
fn sessions_survive_a_switchover_and_a_preemption_behind_anti_spoofing() -> Result<()> {
    enter::lab(|| {
        let mut all = behind_anti_spoofing(&ClusterSettings::default())?;
        let mut first = Session::open()?;
        all.node("lb1")?.json(&["switchover", "--yes"])?;
        first.goes_on()?;
        all.node("lb2")?.wait_event("1 connections go on through lb1")?;
        drop(first);
        let mut second = Session::open()?;
        all.node_mut("lb1")?.stop()?;
        all.restart("lb1")?;
        all.holder_is("lb1")?;
        second.goes_on()
    })
}

#[test]
fn a_former_holder_whose_responses_take_the_tunnel_stays_ready() -> Result<()> {
    enter::lab(|| {
        let (node, address) = ("backend1", "10.1.0.11:5353");
        let more = format!(
            "[[service]]\nname = 'echo'\ntransport = 'udp'\nlisten = ['{VIP}:53']\nservers = ['{address}']\n"
        );
        let all = behind_anti_spoofing(&ClusterSettings { more, ..ClusterSettings::default() })?;
        let server = inside::call(node, || Ok(UdpSocket::bind(address)?))?;
        let client = inside::call(CLIENT, || Ok(UdpSocket::bind("0.0.0.0:0")?))?;
        std::thread::spawn(move || {
            while let Ok((_, peer)) = server.recv_from(&mut [0; 16]) {
                let _ = server.send_to(b"pong", peer);
            }
        });
        let (lb1, _session) = (all.node("lb1")?, Session::open()?);
        lb1.json(&["switchover", "--yes"])?;
        wait::holds_for(Duration::from_secs(20), "the probes of lb1 pass", || {
            client.send_to(b"ping", (VIP, 53))?;
            Ok(!lb1.json(&["events"])?.to_string().contains("does not route"))
        })
    })
}

#[test]
fn a_closed_port_is_found_on_a_former_holder_that_gets_its_connections_through_the_tunnel() -> Result<()> {
    enter::lab(|| {
        let all = behind_anti_spoofing(&ClusterSettings::default())?;
        let mut session = Session::open()?;
        all.node("lb1")?.json(&["switchover", "--yes"])?;
        session.goes_on()?;
        firewall("lb1", "input", "tcp dport 80 tcp flags syn drop")?;
        let (lb2, cause) = (all.node("lb2")?, "lb1 drops TCP to 192.0.2.100:80 in its firewall (input)");
        wait_for(lb2, &["DEGRADED ", cause])?;
        is_refused(lb2, &["switchover", "--yes"], cause)?;
        firewall("lb1", "input", "accept")?;
        wait_for(lb2, &["OK "])?;
        session.goes_on()
    })
}

#[test]
fn a_switchover_that_finds_a_new_filter_waits_for_the_tunnel() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let mut session = Session::open()?;
        wait_for(all.node("lb1")?, &["probes: verified lb1", "ago, lb2"])?;
        BALANCERS.iter().try_for_each(|node| switch::filter_sources(node, &[VIP]))?;
        all.node("lb1")?.json(&["switchover", "--yes"])?;
        session.goes_on()
    })
}

#[test]
fn a_port_that_passes_only_a_syn_needs_the_tunnel_and_its_fragments() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let mut session = Session::open()?;
        wait_for(all.node("lb1")?, &["probes: verified lb1", "ago, lb2"])?;
        BALANCERS.iter().try_for_each(|node| switch::pass_only_syn(node, VIP))?;
        all.node("lb1")?.json(&["switchover", "--yes"])?;
        session.goes_on()?;
        firewall("lb1", "input", "udp dport 7301 udp length > 1480 drop")?;
        wait_for(all.node("lb2")?, &["a move would reset its connections"])?;
        Ok(())
    })
}

#[test]
fn a_tunnelled_session_outlasts_the_upgrades_of_both_nodes() -> Result<()> {
    enter::lab(|| {
        let all = behind_anti_spoofing(&ClusterSettings { preempt: false, ..ClusterSettings::default() })?;
        let mut session = Session::open()?;
        all.node("lb1")?.json(&["switchover", "--yes"])?;
        for node in BALANCERS {
            all.node(node)?.json(&["upgrade"])?;
        }
        session.goes_on()
    })
}

#[test]
fn without_any_path_sessions_are_reset_and_the_command_says_so_beforehand() -> Result<()> {
    enter::lab(|| {
        let all = behind_anti_spoofing(&ClusterSettings::default())?;
        firewall("lb1", "input", "udp dport 7301 drop")?;
        let (lb1, mut session) = (all.node("lb1")?, Session::open()?);
        wait::until(LIMIT, "the dry run to announce the reset", || {
            let output = String::from_utf8(lb1.command(&["switchover", "--dry-run", "-o", "wide"])?.stdout)?;
            Ok((output.contains("1 connections will be reset") && output.contains("7301")).then_some(()))
        })?;
        wait_for(lb1, &["OK ", "a move would reset its connections"])?;
        let moved = &lb1.json(&["switchover", "--yes"])?["moved"][0];
        ensure!(moved["reset"] == true && moved["connections"] == 1, "{moved}");
        // The client learns it without sending anything.
        let error = session.0.fill_buf().err().map(|error| error.kind());
        ensure!(error == Some(ErrorKind::ConnectionReset), "{error:?}");
        ask(CLIENT, SERVICE, None).map(drop)
    })
}

#[test]
fn a_standby_that_may_not_use_the_address_fails_the_drill_and_a_move_to_it_is_undone() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        switch::filter_sources("lb2", &[])?;
        let (lb1, _clients) = (all.node("lb1")?, Probe::start_warm(CLIENT, &probe::Settings::new(SERVICE))?);
        wait_for(lb1, &["probes: verified lb1", "ago, lb2"])?;
        let cause = "the network drops what lb2 sends from 192.0.2.100";
        is_refused(lb1, &["drill", "--yes"], cause)?;
        let moved = lb1.json(&["switchover", "--yes"])?;
        ensure!(moved["warnings"].to_string().contains(cause), "{moved}");
        all.node("lb2")?.wait_event("no client has followed it")?;
        wait_for(lb1, &["OK  active=lb1"])?;
        ask(CLIENT, SERVICE, None).map(drop)
    })
}

#[test]
fn transparent_needs_no_rules_of_the_user_and_survives_moves() -> Result<()> {
    enter::lab(|| {
        let nodes = NodeSettings::pair()
            .map(|it| NodeSettings { more: format!("[vip.inside]\ninterface = '{BACK}'\n"), ..it });
        let more = "[[vip]]\nname = 'inside'\naddress = '10.1.0.100'\nid = 52\ninterval = '300ms'\nsync_group = 'edge'\n";
        let settings = ClusterSettings {
            vip_lines: "sync_group = 'edge'",
            more: more.into(),
            ..ClusterSettings::default()
        };
        let mut all = CygnetPair::start_with(&nodes, &settings)?;
        all.node("lb1")?.apply(&settings.text().replace("blacklist =", "transparent = true\nblacklist ="))?;
        for (server, _) in SERVERS {
            all.pair.lab.ip(server, "route add 192.0.2.0/24 via 10.1.0.100")?;
        }
        let mut sessions = Vec::new();
        wait::until(LIMIT, "the routing rule", || Ok(all.pair.lab.ip("lb1", "rule del fwmark 0x20c7").ok()))?;
        nft("lb2", "flush ruleset")?;
        for node in BALANCERS {
            let (_, peer) = wait::until(LIMIT, "a response", || Ok(ask(CLIENT, SERVICE, None).ok()))?;
            ensure!(peer.starts_with("192.0.2.10:"), "the server sees {peer}");
            sessions.push(Session::open()?);
            all.node(node)?.json(&["switchover", "--yes"])?;
            sessions.iter_mut().try_for_each(Session::goes_on)?;
        }
        all.node_mut("lb2")?.stop()?;
        let left = nft("lb2", "list tables")? + &all.pair.lab.ip("lb2", "rule")?;
        ensure!(!left.contains("cygnet") && !left.contains("fwmark"), "{left}");
        Ok(())
    })
}
