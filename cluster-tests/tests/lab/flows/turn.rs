//! Calls of coturn's own client through the proxy. coturn knows an allocation only by its source.

use cygnet_lab::enter::FILES;
use cygnet_lab::figures::figure;
use cygnet_lab::net::nft;
use cygnet_lab::pair::CLIENT;
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::repeat::ShortOfCpu;

use super::*;

/// The node of the calls' other end, which echoes their packets.
const PEER_NODE: &str = "backend2";
const CALLS: u64 = 10;
/// The packets of all calls in a second: each sends one every 20 ms.
const RATE: u64 = CALLS * 50;
/// The duration of each call. They begin at random within some five seconds, and must all last through the events.
const SECONDS: u64 = 25;

fn start_coturn() -> Result<[Process; 2]> {
    let address = back_address(SERVER_NODE).to_string();
    let mut server = in_node(SERVER_NODE, "turnserver");
    server.args(["-n", "--no-auth", "--no-tcp", "--no-tls", "--no-dtls", "--no-cli", "--relay-threads=1"]);
    server.args(["--log-file=stdout", "-L", &address, "-E", &address, "-p", &PORT.to_string()]);
    server.args([format!("--pidfile={FILES}/coturn.pid"), format!("--userdb={FILES}/coturn.db")]);
    let mut peer = in_node(PEER_NODE, "turnutils_peer");
    peer.args(["-L", &back_address(PEER_NODE).to_string()]);
    let processes = [Process::start("coturn", server)?, Process::start("turn-peer", peer)?];
    wait::until(LIMIT, "coturn to listen", || {
        let sockets = in_node(SERVER_NODE, "ss").args(["-Huln", &format!("sport = {PORT}")]).output()?;
        Ok((!sockets.stdout.is_empty()).then_some(()))
    })?;
    Ok(processes)
}

/// Lets the server's kernel record the sources of all datagrams but the empty ones, with which the nodes test the port.
fn record_sources() -> Result<()> {
    let rules = format!(
        "add table ip turn
        add set ip turn sources {{ type ipv4_addr . inet_service; flags dynamic; }}
        add chain ip turn in {{ type filter hook input priority 0; }}
        add rule ip turn in udp dport {PORT} udp length > 8 add @sources {{ ip saddr . udp sport }}\n"
    );
    nft(SERVER_NODE, &rules).map(drop)
}

fn sources() -> Result<Vec<String>> {
    let set = nft(SERVER_NODE, "list set ip turn sources")?;
    let (_, elements) = set.split_once("elements = {").with_context(|| set.clone())?;
    let (elements, _) = elements.split_once('}').with_context(|| set.clone())?;
    let mut sources: Vec<String> = elements.split(',').map(|source| source.trim().to_owned()).collect();
    sources.sort();
    Ok(sources)
}

/// The values of one of the client's counters, which it prints every second and at its end.
fn counter(client: &Process, name: &str) -> Vec<u64> {
    let log = client.log();
    let values =
        log.lines().filter_map(|line| line.split_once(name)?.1.split(',').next()?.trim().parse().ok());
    values.collect()
}

/// Whether all calls have sent in the last second.
fn all_calls_run(client: &Process) -> bool {
    let sent = counter(client, "tot_send_msgs=");
    sent.last_chunk().is_some_and(|[before, now]| now - before > RATE - RATE / CALLS / 2)
}

#[test]
fn calls_survive_an_upgrade_and_two_switchovers() -> Result<()> {
    enter::lab(|| {
        let pair = network()?;
        let _coturn = start_coturn()?;
        record_sources()?;
        let all = start_nodes(pair, &cluster())?;
        let packets = RATE * SECONDS;
        let mut command = in_node(CLIENT, "turnutils_uclient");
        command.args(["-c", "-m", &CALLS.to_string(), "-n", &(packets / CALLS).to_string()]);
        command.args(["-e", &back_address(PEER_NODE).to_string(), "-p", &PORT.to_string(), &VIP.to_string()]);
        let mut client = Process::start("turn-client", command)?;
        wait::until(LIMIT, "all calls to run", || Ok(all_calls_run(&client).then_some(())))?;

        let before = sources()?;
        ensure!(before.len() as u64 >= CALLS, "{before:?}");
        for event in EVENTS {
            event.run(&all)?;
            std::thread::sleep(SETTLING);
            let after = sources()?;
            ensure!(after == before, "new sources after the {}: {before:?} became {after:?}", event.name());
        }
        // The first call is at most five seconds ahead of the others.
        let has_lasted = counter(&client, "tot_send_msgs=").last() < Some(&(packets - 5 * RATE));
        ensure!(client.wait_end(Duration::from_secs(2 * SECONDS))?.success(), "{}", client.log());
        let received = *counter(&client, "tot_recv_msgs=").last().context("no count")?;
        let lost = packets.saturating_sub(received);
        let summary = format!("{lost} of {packets} packets lost, at {RATE} a second");
        figure(&format!("{CALLS} TURN calls, an upgrade and two switchovers"), &summary);
        // The client has only a total, so all events together may lose what each is allowed.
        ensure!(lost <= RATE / 100, "{summary}");
        ensure!(has_lasted, ShortOfCpu("some calls may have ended before the last event".to_owned()));
        Ok(())
    })
}
