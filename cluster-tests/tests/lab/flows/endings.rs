//! How the flows on a former holder are listed and ended. Their clients keep sending from the same ports.

use std::net::TcpListener;
use std::time::Instant;

use cygnet_lab::command::Signal;
use cygnet_lab::figures::{figure, is_benchmark};
use cygnet_lab::inside;
use cygnet_lab::pair::{CLIENT, FRONT, SERVICE};

use super::*;
use crate::moves::in_node;
use crate::moves::session::Session;
use crate::probes::firewall;

/// A flow whose path is broken starts again within this time.
const LEASE: Duration = Duration::from_secs(5);

/// Starts a pair, and leaves flows on lb1 by a switchover.
fn flows_after_a_move(cluster: &ClusterSettings) -> Result<(CygnetPair, Server, Vec<Flow>)> {
    let (all, server) = start(cluster)?;
    let flows = Flow::open(&BOTH_FAMILIES, 3)?;
    switch_over(&all, "lb1")?;
    std::thread::sleep(SETTLING);
    server.ensure_sources(&flows, &["lb1"]).context("after the switchover")?;
    Ok((all, server, flows))
}

fn ensure_restart(server: &Server, flows: &[Flow], cause: &str) -> Result<()> {
    ensure_restart_within(Duration::from_secs(2), server, flows, cause)
}

/// Checks that the flows start again on lb2, and stay there. A busy machine gets twice the promised time.
fn ensure_restart_within(promised: Duration, server: &Server, flows: &[Flow], cause: &str) -> Result<()> {
    let limit = if is_benchmark() { promised } else { 2 * promised };
    let took = server.wait_until_through(flows, "lb2").with_context(|| format!("after {cause}"))?;
    figure(&format!("UDP flows after {cause}"), &format!("reach the new holder in {took:.1?}"));
    ensure!(took <= limit, "after {cause}, the flows needed {took:?} to reach the new holder");
    server.ensure_restarted(flows, "lb1", "lb2")
}

fn count_listed(shown: &Value, protocol: &str) -> usize {
    let listed = shown["drains"][0]["connections"].as_array().into_iter().flatten();
    listed.filter(|entry| entry["protocol"] == protocol && entry["service"].is_string()).count()
}

#[test]
fn remaining_lists_flows_but_waits_for_them_only_on_request_and_close_ends_them() -> Result<()> {
    enter::lab(|| {
        let (all, server) = start(&cluster())?;
        let flows = Flow::open(&BOTH_FAMILIES, 3)?;
        let session = Session::open(CLIENT, SERVICE)?;
        let drained = all.node("lb1")?.json(&["node", "drain", "--yes"])?;
        std::thread::sleep(SETTLING);
        server.ensure_sources(&flows, &["lb1"])?;
        let moved = &drained["moved"][0];
        ensure!(moved["connections"] == 1 && moved["flows"] == flows.len(), "{drained}");

        let (status, shown) = remaining(&all, "lb1", &[])?;
        let drain = &shown["drains"][0];
        ensure!(
            status == Some(3) && drain["left"] == 1 && drain["flows"] == flows.len(),
            "{status:?}: {shown}"
        );
        ensure!(count_listed(&shown, "tcp") == 1 && count_listed(&shown, "udp") == flows.len(), "{shown}");

        drop(session);
        let shown = wait::until(LIMIT, "the exit status 0", || {
            let (status, shown) = remaining(&all, "lb1", &[])?;
            Ok((status == Some(0)).then_some(shown))
        })?;
        ensure!(shown["drains"][0]["left"] == 0 && count_listed(&shown, "udp") == flows.len(), "{shown}");
        ensure!(remaining(&all, "lb1", &["--flows"])?.0 == Some(3), "--flows does not wait");
        server.ensure_sources(&flows, &["lb1"]).context("after the last connection")?;

        // The client's IPv4 address selects half of the flows.
        text_of(&all, "lb1", &["connections", "close", "--client", "192.0.2.10", "--yes"])?;
        let (closed, kept): (Vec<_>, Vec<_>) = flows.into_iter().partition(Flow::is_ipv4);
        ensure_restart(&server, &closed, "connections close")?;
        server.ensure_sources(&kept, &["lb1"]).context("the flows of another client")?;
        close_flows(&all, "lb1")?;
        ensure_restart(&server, &kept, "the close of the last one")
    })
}

#[test]
fn the_drain_deadline_ends_flows_that_have_traffic() -> Result<()> {
    const DEADLINE: Duration = Duration::from_secs(8);
    enter::lab(|| {
        let (all, server) = start(&cluster())?;
        set_vip_key(&all, &format!("drain_deadline = '{}s'", DEADLINE.as_secs()))?;
        let flows = Flow::open(&BOTH_FAMILIES, 3)?;
        let began = Instant::now();
        switch_over(&all, "lb1")?;
        let moved = Instant::now();
        while began.elapsed() < DEADLINE - Duration::from_secs(1) {
            server.ensure_sources(&flows, &["lb1"]).context("before the deadline")?;
            std::thread::sleep(Duration::from_millis(100));
        }
        std::thread::sleep(DEADLINE.saturating_sub(moved.elapsed()));
        ensure_restart(&server, &flows, "drain_deadline")?;
        wait_until_the_move_has_ended(&all, "lb1")
    })
}

#[test]
fn the_move_ends_when_its_flows_are_idle() -> Result<()> {
    enter::lab(|| {
        let more = cluster().more.replace("'10m'", "'8s'");
        let (all, server, flows) = flows_after_a_move(&ClusterSettings { more, ..cluster() })?;
        wait_until_the_move_has_ended(&all, "lb1")?;
        ensure_restart(&server, &flows, "idle_timeout")
    })
}

#[test]
fn flows_start_again_when_their_former_holder_stops() -> Result<()> {
    enter::lab(|| {
        let (mut all, server, flows) = flows_after_a_move(&cluster())?;
        all.signal("lb1", Signal::Term)?;
        ensure_restart(&server, &flows, "a stop of the former holder")?;
        all.node_mut("lb1")?.ended()?;
        BALANCERS.into_iter().try_for_each(nothing_is_left)
    })
}

#[test]
fn flows_start_again_when_their_former_holder_is_killed() -> Result<()> {
    enter::lab(|| {
        let (mut all, server, flows) = flows_after_a_move(&cluster())?;
        all.node_mut("lb1")?.kill()?;
        ensure_restart(&server, &flows, "kill -9 of the former holder")?;
        BALANCERS.into_iter().try_for_each(nothing_is_left)
    })
}

#[test]
fn flows_start_again_when_their_former_holder_loses_its_link_to_the_clients() -> Result<()> {
    enter::lab(|| {
        let (all, server, flows) = flows_after_a_move(&cluster())?;
        all.pair.lab.link_down("lb1", FRONT)?;
        ensure_restart(&server, &flows, "a lost link of the former holder")
    })
}

#[test]
fn flows_start_again_when_the_switch_port_of_their_former_holder_falls_silent() -> Result<()> {
    enter::lab(|| {
        let (all, server, flows) = flows_after_a_move(&cluster())?;
        all.pair.lab.cut_port("lb1", FRONT)?;
        ensure_restart_within(LEASE, &server, &flows, "a silent port of the former holder")
    })
}

#[test]
fn flows_start_again_when_their_former_holder_loses_its_own_addresses() -> Result<()> {
    enter::lab(|| {
        let (_all, server, flows) = flows_after_a_move(&cluster())?;
        in_node("lb1", &["ip", "address", "flush", "dev", FRONT, "scope", "global"])?;
        ensure_restart(&server, &flows, "the former holder has lost its addresses")
    })
}

#[test]
fn flows_start_again_when_the_firewall_of_the_new_holder_drops_what_it_forwards() -> Result<()> {
    enter::lab(|| {
        let (_all, server, flows) = flows_after_a_move(&cluster())?;
        let rules = "add table inet own; add chain inet own out { type filter hook output priority 0; }; \
                     add rule inet own out meta l4proto udp ct state untracked drop";
        in_node("lb2", &["nft", rules])?;
        ensure_restart(&server, &flows, "a new outgoing rule of the new holder")
    })
}

/// Gives the former holder a fault, and checks that the leases of its flows end.
fn leases_end(cause: &str, command: &[&str]) -> Result<()> {
    let (all, server, flows) = flows_after_a_move(&cluster())?;
    in_node("lb1", command)?;
    ensure_restart_within(LEASE, &server, &flows, cause)?;
    all.node("lb1")?.wait_event("UDP flows that went on here are broken")?;
    wait_until_nothing_remains(&all, "lb1")
}

fn dropping(hook: &str, port: &str) -> String {
    format!(
        "add table inet own; add chain inet own drops {{ type filter hook {hook} priority 0; }}; \
         add rule inet own drops udp {port} {PORT} drop"
    )
}

#[test]
fn leases_end_when_the_firewall_of_the_former_holder_drops_the_responses() -> Result<()> {
    enter::lab(|| leases_end("a rule against responses", &["nft", &dropping("output", "sport")]))
}

#[test]
fn leases_end_when_the_firewall_of_the_former_holder_drops_the_requests() -> Result<()> {
    enter::lab(|| leases_end("a rule against requests", &["nft", &dropping("input", "dport")]))
}

#[test]
fn leases_end_when_the_addresses_leave_the_loopback_of_the_former_holder() -> Result<()> {
    enter::lab(|| leases_end("a flush of lo", &["ip", "address", "flush", "dev", "lo"]))
}

/// Datagrams that arrive while the rules are missing begin flows on the new holder, with the same ports.
#[test]
fn the_next_move_keeps_no_flow_that_has_begun_during_a_firewall_reload() -> Result<()> {
    enter::lab(|| {
        let (all, server, flows) = flows_after_a_move(&cluster())?;
        // This prolongs the moment without rules, which is otherwise too short to hit for certain.
        in_node(
            "lb2",
            &["nft", "insert rule ip cygnet keep_1 accept; insert rule ip6 cygnet keep_1 accept"],
        )?;
        (0..2).try_for_each(|_| server.ensure_sources(&flows, &["lb1", "lb2"]))?;
        in_node("lb2", &["nft", "flush", "ruleset"])?;
        all.node("lb2")?.wait_event("the rules for moves, and they were restored")?;
        let moved = switch_over(&all, "lb2")?;
        ensure_move_kept(&moved, 0)
    })
}

#[test]
fn flows_continue_on_their_former_holder_when_the_new_one_is_killed() -> Result<()> {
    enter::lab(|| {
        let (mut all, server, flows) = flows_after_a_move(&cluster())?;
        all.node_mut("lb2")?.kill()?;
        all.holder_is("lb1")?;
        server.ensure_sources(&flows, &["lb1"])?;
        BALANCERS.into_iter().try_for_each(nothing_is_left)
    })
}

#[test]
fn flows_leave_a_holder_that_stops() -> Result<()> {
    enter::lab(|| {
        let (mut all, server) = start(&cluster())?;
        let flows = Flow::open(&BOTH_FAMILIES, 3)?;
        all.signal("lb1", Signal::Term)?;
        ensure_restart(&server, &flows, "a stop of the holder")?;
        all.node_mut("lb1")?.ended()?;
        BALANCERS.into_iter().try_for_each(nothing_is_left)
    })
}

#[test]
fn flows_leave_a_holder_whose_tracked_program_fails() -> Result<()> {
    const CHECKED: &str = "127.0.0.1:7000";
    enter::lab(|| {
        let (all, server) = start(&cluster())?;
        let on_lb1 = inside::call("lb1", || Ok(TcpListener::bind(CHECKED)?))?;
        let _on_lb2 = inside::call("lb2", || Ok(TcpListener::bind(CHECKED)?))?;
        set_vip_key(&all, &format!("check = {{ address = '{CHECKED}', interval = '1s' }}"))?;
        all.holder_is("lb1")?;
        let flows = Flow::open(&BOTH_FAMILIES, 3)?;
        drop(on_lb1);
        all.node("lb2")?.wait_vip(LIMIT, "lb2 to be active", |vip| vip.role == "active")?;
        ensure_restart(&server, &flows, "a failure of the tracked program")
    })
}

#[test]
fn flows_leave_a_former_holder_that_cannot_serve_them() -> Result<()> {
    enter::lab(|| {
        let check = "check = { type = 'udp', send = 'ping', expect = 'ping', interval = '1s', fall = 2 }\n";
        let (all, server, flows) =
            flows_after_a_move(&ClusterSettings { more: cluster().more + check, ..cluster() })?;
        firewall(SERVER_NODE, "input", &format!("ip saddr {} udp dport {PORT} drop", back_address("lb1")))?;
        // The health check needs 3 s of this time.
        ensure_restart_within(
            Duration::from_secs(7),
            &server,
            &flows,
            "the loss of their server on the former holder",
        )?;
        wait_until_the_move_has_ended(&all, "lb1")
    })
}
