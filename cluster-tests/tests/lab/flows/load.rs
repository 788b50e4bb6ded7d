//! Thousands of long flows, and floods of short ones.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::anyhow;
use cygnet_lab::figures::figure;
use cygnet_lab::inside;
use cygnet_lab::pair::CLIENT;
use cygnet_netlink::process::limits;

use super::*;

/// A node takes a quarter of its open files for flows, and its workers do not get equal numbers of them.
const FILES_FOR_A_FLOW: f64 = 4.4;

fn flows_survive(count: usize) -> Result<()> {
    let files = limits::raise_open_files()?.hard;
    let needed = count as f64 * FILES_FOR_A_FLOW;
    ensure!(files as f64 >= needed, "{count} flows need a limit of {needed:.0} open files, not {files}");
    let (all, server) = start(&cluster())?;
    let flows = Flow::open(&BOTH_FAMILIES, count / BOTH_FAMILIES.len())?;
    let busy = &flows[..10];

    let event = format!("{count} UDP flows, upgrade");
    let (upgraded, loss) = traffic::in_flows(busy, &event, || all.node("lb1")?.json(&["upgrade"]))?;
    server.ensure_sources(&flows, &["lb1"]).context(event.clone())?;
    ensure_upgrade_kept(&upgraded, count)?;
    figure(&event, &format!("took {} ms", upgraded["took_ms"]));
    loss.ensure_small()?;

    let event = format!("{count} UDP flows, switchover");
    let (moved, loss) = traffic::in_flows(busy, &event, || switch_over(&all, "lb1"))?;
    server.ensure_sources(&flows, &["lb1"]).context(event.clone())?;
    ensure_move_kept(&moved, count)?;
    figure(&event, &format!("took {} ms", moved["took_ms"]));
    loss.ensure_small()?;
    close_flows(&all, "lb1")
}

#[test]
fn four_thousand_flows_survive_an_upgrade_and_a_switchover() -> Result<()> {
    enter::lab(|| flows_survive(4_000))
}

/// The flood has a service of its own, because a full table evicts the oldest flow of the busiest listener.
const DNS_PORT: u16 = 53;
/// Each query comes from its own address, so that none continues the flow of another.
const FIRST_CLIENT: Ipv4Addr = Ipv4Addr::new(10, 128, 0, 1);
const QUERIES_MAX: u32 = 250_000;
/// The flood pauses for a millisecond after so many queries.
const BURST: u32 = 3;
/// A query waits for its response until so many more have been sent.
const OUTSTANDING_MAX: usize = 5_000;

/// Sends one-shot queries, and returns their number and that of the missing responses.
fn flood(is_over: &AtomicBool) -> Result<(u32, u32)> {
    let has_no_response = |socket: UdpSocket| u32::from(socket.recv(&mut [0; 8]).is_err());
    let mut outstanding = VecDeque::new();
    let mut sent = 0;
    let mut lost = 0;
    while !is_over.load(Ordering::Relaxed) {
        ensure!(sent < QUERIES_MAX, "the flood has ended too early");
        let socket = UdpSocket::bind((Ipv4Addr::from_bits(FIRST_CLIENT.to_bits() + sent), 0))?;
        socket.set_nonblocking(true)?;
        socket.send_to(b"query", (VIP, DNS_PORT))?;
        sent += 1;
        outstanding.push_back(socket);
        if outstanding.len() > OUTSTANDING_MAX {
            lost += outstanding.pop_front().map_or(0, has_no_response);
        }
        if sent % BURST == 0 {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
    std::thread::sleep(Duration::from_secs(1));
    Ok((sent, lost + outstanding.into_iter().map(has_no_response).sum::<u32>()))
}

fn moves_in_a_flood(all: &CygnetPair, server: &Server) -> Result<()> {
    /// Far more than a move takes on a busy machine, and less than any of its timeouts.
    const MOVE_MAX_MS: u64 = 2_000;
    let long = Flow::open(&BOTH_FAMILIES, 2)?;
    // The node collects thousands of short flows meanwhile.
    std::thread::sleep(SETTLING);
    let there = switch_over(all, "lb1")?;
    std::thread::sleep(SETTLING);
    server.ensure_sources(&long, &["lb1"])?;
    ensure_move_kept(&there, long.len())?;
    let (_, shown) = remaining(all, "lb1", &[])?;
    ensure!(shown["drains"][0]["flows"] == long.len(), "{shown}");

    // lb2 has had nothing but queries.
    let back = switch_over(all, "lb2")?;
    let moved = Instant::now();
    ensure_move_kept(&back, 0)?;
    wait_until_nothing_remains(all, "lb2")?;
    let took = [&there, &back].map(|moved| moved["took_ms"].as_u64().unwrap_or(u64::MAX));
    let summary = format!("took {took:?} ms, nothing remained {:.1?} after the second", moved.elapsed());
    figure("two moves in a flood of UDP queries", &summary);
    ensure!(took.iter().all(|ms| *ms < MOVE_MAX_MS), "the moves {summary}");
    server.ensure_sources(&long, &["lb1"])?;
    close_flows(all, "lb2")
}

#[test]
fn a_flood_of_queries_delays_no_move_and_leaves_nothing_remaining() -> Result<()> {
    enter::lab(|| {
        limits::raise_open_files()?;
        let pair = network()?;
        let server = Server::start(&[PORT, DNS_PORT])?;
        let dns = format!(
            "[[service]]\nname = 'dns'\ntransport = 'udp'\nlisten = ['{VIP}:{DNS_PORT}']\nservers = ['{}:{DNS_PORT}']\n",
            back_address(SERVER_NODE)
        );
        let all = start_nodes(pair, &ClusterSettings { more: cluster().more + &dns, ..cluster() })?;
        let is_over = AtomicBool::new(false);
        let began = Instant::now();
        let (sent, lost) = std::thread::scope(|scope| {
            let flood = scope.spawn(|| inside::call(CLIENT, || flood(&is_over)));
            let moves = moves_in_a_flood(&all, &server);
            is_over.store(true, Ordering::Relaxed);
            moves.and(flood.join().map_err(|_| anyhow!("the flood has panicked"))?)
        })?;
        let summary = format!("{lost} of {sent} queries lost in {:.0?}", began.elapsed());
        figure("two moves in a flood of UDP queries", &summary);
        ensure!(lost <= sent / 100, "{summary}");
        Ok(())
    })
}
