//! Every byte of thousands of connections arrives, once and in order, whatever their ends do: half-closes, resets,
//! stalls, and servers that die. And every datagram of thousands of flows, at the one for whom it is.

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::figures::figure;
use cygnet_lab::integrity::{At, Dress, Ending, Script, Servers, Settings, StreamTotals, datagrams, run};
use cygnet_lab::solo::{Solo, service};

/// Set these variables to repeat a run, or to run longer: `CYGNET_CONNECTIONS=10000`.
const SEED: &str = "CYGNET_SEED";
const CONNECTIONS: &str = "CYGNET_CONNECTIONS";
/// The numbers of connections and of UDP flows in a short run: enough flows to reach their limit.
const CONNECTIONS_SHORT: u64 = 400;
const FLOWS_SHORT: u64 = 1_000;
/// Files that the node may open where datagrams are concerned: it allows itself 250 flows a worker then, and as many sockets at
/// rest. So flows end early, and sockets serve again; but none must be closed before its last response has arrived.
const FILES_SCARCE: u32 = 2000;
/// Flows at once.
const FLOWS_TOGETHER: usize = 110;
/// Connections that complete before a server dies, and again before it returns. A death breaks at most the 100 open
/// ones, so more than a tenth of all stay whole at any speed of the machine.
const DEATH_STEP: u64 = 12;
/// The mean time until a UDP server dies, and until it returns. Its clients retry, so none is lost on a slow machine.
const DEATHS_EVERY: Duration = Duration::from_millis(150);

/// A random time between half of [`DEATHS_EVERY`] and one and a half times that. With a fixed period, a client that retries
/// periodically could hit each server just before it dies, for the whole test.
fn until_next() -> Duration {
    DEATHS_EVERY / 2 + DEATHS_EVERY.mul_f64(chance() as f64 / u64::MAX as f64)
}

fn chance() -> u64 {
    RandomState::new().hash_one(0)
}

fn number(variable: &str, otherwise: u64) -> u64 {
    std::env::var(variable).ok().and_then(|value| value.parse().ok()).unwrap_or(otherwise)
}

fn settings() -> Settings {
    Settings {
        connections: number(CONNECTIONS, CONNECTIONS_SHORT),
        at_once: 100,
        seed: number(SEED, chance() >> 32),
        bytes_max: 1 << 20,
        resets: true,
        deaths: false,
        dress: Dress::default(),
    }
}

/// TLS on either side, and HTTP.
fn layered_settings(client: bool, server: bool, http: bool) -> Result<Settings> {
    let dress = Dress::new(Path::new(enter::FILES), client, server, http)?;
    Ok(Settings { dress, ..settings() })
}

fn tcp(port: u16) -> At {
    At::Tcp(([127, 0, 0, 1], port).into())
}

fn unix(name: &str) -> At {
    At::Unix(Path::new(enter::FILES).join(name))
}

/// One run with a node of its own.
fn through(what: &str, settings: &Settings, front: &At, servers: &[At]) -> Result<StreamTotals> {
    let (of_service, of_servers) = settings.dress.keys();
    let listen = front.text();
    let keys = format!("listen = [{listen:?}]\nblacklist = \"1s\"\nconnect_timeout = \"30s\"\n{of_service}");
    let mut cluster = service(&keys, &servers.iter().map(At::text).collect::<Vec<_>>());
    cluster = cluster.replace("[[service.server]]\n", &format!("[[service.server]]\n{of_servers}"));
    let _solo = Solo::start(&cluster)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let outcome = runtime.block_on(async {
        let servers = Servers::start(settings, servers)?;
        tokio::select! {
            outcome = run(settings, front, &servers) => outcome,
            Err(error) = servers.kill_in_turn(DEATH_STEP), if settings.deaths => Err(error),
        }
    })?;
    figure(&format!("integrity, {what}"), &format!("{} (seed {})", outcome.text(), settings.seed));
    outcome.check(settings)?;
    Ok(outcome)
}

/// A run in which some connections must complete, and the deaths must break others.
fn through_dying_servers(what: &str, settings: Settings) -> Result<()> {
    let settings = Settings { deaths: true, ..settings };
    let outcome = through(what, &settings, &tcp(8000), &servers())?;
    let scripted_resets = (0..settings.connections)
        .map(|number| Script::new(&settings, number).ending)
        .filter(|ending| matches!(ending, Ending::ClientResets | Ending::ServerResets))
        .count();
    ensure!(outcome.whole > settings.connections / 10, "{}", outcome.text());
    ensure!(outcome.broken > scripted_resets as u64, "no death has broken a connection: {}", outcome.text());
    Ok(())
}

#[test]
fn every_byte_arrives_over_tcp_and_aborts_are_not_seen_as_clean_closes() -> Result<()> {
    enter::once(|| {
        let settings = settings();
        let outcome = through("tcp", &settings, &tcp(8000), &servers())?;
        ensure!(outcome.whole > settings.connections / 2, "{}", outcome.text());
        Ok(())
    })
}

#[test]
fn every_byte_arrives_over_unix_sockets_on_both_sides() -> Result<()> {
    enter::once(|| {
        let settings = Settings { resets: false, ..settings() };
        let outcome = through("unix", &settings, &unix("front.sock"), &[unix("s1.sock"), unix("s2.sock")])?;
        ensure!(outcome.whole == settings.connections, "{}", outcome.text());
        Ok(())
    })
}

#[test]
fn no_byte_is_wrong_and_no_end_comes_too_early_while_servers_die() -> Result<()> {
    enter::once(|| through_dying_servers("tcp, servers die", settings()))
}

/// All servers.
fn servers() -> [At; 3] {
    [tcp(9001), tcp(9002), tcp(9003)]
}

#[test]
fn every_byte_arrives_through_tls_of_clients() -> Result<()> {
    enter::once(|| {
        let settings = layered_settings(true, false, false)?;
        let outcome = through("tls", &settings, &tcp(8000), &servers())?;
        ensure!(outcome.whole > settings.connections / 2, "{}", outcome.text());
        Ok(())
    })
}

#[test]
fn every_byte_arrives_through_tls_to_servers() -> Result<()> {
    enter::once(|| {
        let settings = layered_settings(false, true, false)?;
        let outcome = through("tls to servers", &settings, &tcp(8000), &servers())?;
        ensure!(outcome.whole > settings.connections / 2, "{}", outcome.text());
        Ok(())
    })
}

#[test]
fn no_byte_is_wrong_through_tls_on_both_sides_while_servers_die() -> Result<()> {
    enter::once(|| through_dying_servers("tls both ways, servers die", layered_settings(true, true, false)?))
}

#[test]
fn every_body_arrives_through_http() -> Result<()> {
    enter::once(|| {
        let settings = layered_settings(false, false, true)?;
        let outcome = through("http", &settings, &tcp(8000), &servers())?;
        ensure!(outcome.whole > settings.connections / 2, "{}", outcome.text());
        Ok(())
    })
}

#[test]
fn every_body_arrives_through_http_over_tls_on_both_sides() -> Result<()> {
    enter::once(|| {
        let settings = layered_settings(true, true, true)?;
        let outcome = through("http over tls both ways", &settings, &tcp(8000), &servers())?;
        ensure!(outcome.whole > settings.connections / 2, "{}", outcome.text());
        Ok(())
    })
}

#[test]
fn no_body_is_wrong_or_looks_finished_through_http_over_tls_while_servers_die() -> Result<()> {
    enter::once(|| through_dying_servers("http over tls, servers die", layered_settings(true, false, true)?))
}

/// Flows of datagrams, with a node of its own that can hold few of them.
fn flows(what: &str, deaths: bool) -> Result<()> {
    let (flows, seed) = (number(CONNECTIONS, FLOWS_SHORT), settings().seed);
    let settings = datagrams::Settings { flows, at_once: FLOWS_TOGETHER, seed };
    let front = std::net::SocketAddr::from(([127, 0, 0, 1], 8000));
    let at = [9001, 9002, 9003].map(|port| std::net::SocketAddr::from(([127, 0, 0, 1], port)));
    let servers = Arc::new(datagrams::Servers::start(settings, &at)?);
    // A flow with more than two requests makes room only at its timeout.
    let keys = format!("transport = \"udp\"\nlisten = [\"{front}\"]\nidle_timeout = \"5s\"");
    let cluster = service(&keys, &at.map(|at| at.to_string()));
    let _solo = Solo::start_with_files(&cluster, FILES_SCARCE)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let outcome = runtime.block_on(async {
        let theirs = Arc::clone(&servers);
        let killer = deaths.then(|| {
            tokio::spawn(async move {
                loop {
                    let which = chance() as usize;
                    tokio::time::sleep(until_next()).await;
                    theirs.kill(which, true);
                    tokio::time::sleep(until_next()).await;
                    theirs.kill(which, false);
                }
            })
        });
        let outcome = datagrams::run(settings, front, &servers).await;
        if let Some(killer) = killer {
            killer.abort();
        }
        outcome
    })?;
    figure(&format!("integrity, {what}"), &format!("{} (seed {seed})", outcome.text()));
    outcome.check(&settings)?;
    ensure!(outcome.ports_shared > 0, "no port has served two: {}", outcome.text());
    Ok(())
}

#[test]
fn every_datagram_reaches_its_client_intact_at_the_limit_of_flows() -> Result<()> {
    enter::once(|| flows("udp", false))
}

#[test]
fn no_datagram_is_wrong_or_comes_to_another_client_while_servers_die() -> Result<()> {
    enter::once(|| flows("udp, servers die", true))
}
