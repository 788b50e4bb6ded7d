//! State that a new holder has from the previous one: rate-limited clients, and unresponsive servers.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cygnet_lab::clients::Crowd;
use cygnet_lab::enter;
use cygnet_lab::pair::{BACK, CLIENT, SERVERS, SERVICE};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT};
use cygnet_lab::probe::ask;
use cygnet_lab::process::in_node;
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::wait::until;
use serde_json::Value;

/// Connections that a client may make within a minute.
const RATE: usize = 10;
/// The time in ms after which reported state has been adopted: servers are tested every 2 s, for at most 0.9 s.
const TAKEN_OVER: u64 = 3_000;
/// A client that waits for a server that is silent waits for 3 s.
const AT_ONCE: Duration = Duration::from_millis(2_500);

/// The pair, with these lines in its service.
fn pair(lines: &str) -> Result<CygnetPair> {
    let all = CygnetPair::start(&ClusterSettings::default())?;
    let text = ClusterSettings::default().text().replace("blacklist = \"2s\"\n", lines);
    all.node("lb1")?.apply(&text)?;
    for node in ["lb1", "lb2"] {
        all.node(node)?.wait_status(LIMIT, "the service", |status| status.config.running == 2)?;
    }
    Ok(all)
}

/// Waits until lb2 has had this report from lb1 for a while.
fn wait_for_report_on_lb2(all: &CygnetPair, what: &str, says: impl Fn(&Value) -> bool) -> Result<()> {
    let mut since = None;
    until(LIMIT, &format!("lb1 to tell lb2 of {what}"), || {
        let status = all.node("lb2")?.get("/v1/status")?;
        let members = status["members"].as_array().context("no members")?.clone();
        let lb1 = members.into_iter().find(|member| member["name"] == "lb1").context("no lb1")?;
        let report = &lb1["report"];
        if !says(&report["learnt"]) {
            since = None;
            return Ok(None);
        }
        let told = report["unix_ms"].as_u64().context("no time")?;
        Ok((told >= *since.get_or_insert(told) + TAKEN_OVER).then_some(()))
    })
}

fn server_view(all: &CygnetPair, node: &str, server: &str) -> Result<Value> {
    let shown = all.node(node)?.get("/v1/servers")?;
    let mut servers = shown["servers"].as_array().context("no servers")?.iter();
    servers.find(|known| known["name"] == server).cloned().context("no such server")
}

#[test]
fn client_rate_counts_survive_a_failover() -> Result<()> {
    enter::lab(|| {
        let mut all = pair(&format!("client_rate = \"{RATE}/1m\"\n"))?;
        let served = || (0..2 * RATE).filter(|_| ask(CLIENT, SERVICE, None).is_ok()).count();
        let before = served();
        ensure!(before == RATE, "{before} of {} connections were served", 2 * RATE);
        all.node("lb1")?.wait_event("makes more connections than its `client_rate` allows")?;
        wait_for_report_on_lb2(&all, "the client", |learnt| {
            learnt["clients"]["web"].as_object().is_some_and(|clients| !clients.is_empty())
        })?;
        all.node_mut("lb1")?.kill()?;
        all.holder_is("lb2")?;
        // The counts decay within the minute, so one or two connections may pass by now.
        let after = served();
        ensure!(after < RATE / 2, "{after} more at lb2");
        let others = Crowd::new(SERVICE, 200).run_in(CLIENT)?;
        ensure!(others.succeeded == 200, "{:?}", others.failed);
        Ok(())
    })
}

#[test]
fn a_small_count_of_client_rate_survives_a_failover() -> Result<()> {
    enter::lab(|| {
        let mut all = pair(&format!("client_rate = \"{RATE}/1h\"\n"))?;
        let served = |tries: usize| (0..tries).filter(|_| ask(CLIENT, SERVICE, None).is_ok()).count();
        ensure!(served(3) == 3);
        wait_for_report_on_lb2(&all, "the client", |learnt| learnt["rates"].is_object())?;
        all.node_mut("lb1")?.kill()?;
        all.holder_is("lb2")?;
        let after = served(2 * RATE);
        ensure!(after == RATE - 3, "{after} more at lb2");
        Ok(())
    })
}

#[test]
fn request_rate_counts_survive_a_failover_and_the_failback() -> Result<()> {
    enter::lab(|| {
        let mut all = pair(
            "http = { balance = 'request' }\nrule = [{ path = '/', respond = 200 }]\n\
             policy = [{ path = '/login', request_rate = '5/1h' }, { path = '/api', request_rate = '5/1h' }]\n",
        )?;
        let served = |path: &str, tries: usize| -> Result<usize> {
            let url = format!("http://{SERVICE}{path}?[1-{tries}]");
            let arguments = ["-s", "-m", "10", "--noproxy", "*", "-w", "\nstatus %{http_code}\n", &url];
            let output = String::from_utf8(in_node(CLIENT, "curl").args(arguments).output()?.stdout)?;
            let count = output.matches("status 200").count();
            ensure!(count + output.matches("status 429").count() == tries, "{output}");
            Ok(count)
        };
        ensure!(served("/login", 2)? == 2);
        wait_for_report_on_lb2(&all, "the requests", |learnt| learnt["rates"].is_object())?;
        all.node("lb2")?.json(&["status"])?;
        all.node_mut("lb1")?.kill()?;
        all.holder_is("lb2")?;
        let after = [served("/login", 1)?, served("/api", 9)?];
        ensure!(after == [1, 5], "lb2 served {after:?}");
        all.restart("lb1")?;
        all.holder_is("lb1")?;
        wait_for_report_on_lb2(&all, "the relayed requests", |learnt| learnt["rates"].is_object())?;
        let after = [served("/login", 9)?, served("/api", 9)?];
        ensure!(after == [2, 0], "lb1 served {after:?} after its restart");
        Ok(())
    })
}

#[test]
fn the_new_holder_avoids_an_unresponsive_server_and_uses_a_reachable_one() -> Result<()> {
    enter::lab(|| {
        let mut all = pair("blacklist = \"5m\"\n")?;
        let (server, address) = SERVERS[0];
        let ip = address.split(':').next().context("an address")?;
        let loses = |all: &CygnetPair, node: &str| {
            let lost = format!("neigh replace {ip} lladdr 02:00:00:00:00:99 dev {BACK} nud permanent");
            all.pair.lab.ip(node, &lost).map(drop)
        };
        let is_down_at_lb2 =
            |all: &CygnetPair| server_view(all, "lb2", server).map(|view| view["health"] == "down");
        loses(&all, "lb1")?;
        (0..4).try_for_each(|_| ask(CLIENT, SERVICE, None).map(drop))?;

        wait_for_report_on_lb2(&all, "the server", |learnt| !learnt["left_alone"]["web"][server].is_null())?;
        ensure!(!is_down_at_lb2(&all)?, "it answers there");
        loses(&all, "lb2")?;
        until(LIMIT, "lb2 to find the server down", || Ok(is_down_at_lb2(&all)?.then_some(())))?;
        all.node_mut("lb1")?.kill()?;
        all.holder_is("lb2")?;
        let slowest = (0..6).map(|_| {
            let since = Instant::now();
            ask(CLIENT, SERVICE, None).map(|_| since.elapsed())
        });
        let slowest = slowest.collect::<Result<Vec<_>>>()?.into_iter().max().unwrap_or_default();
        ensure!(slowest < AT_ONCE, "a client waited for {slowest:?}");
        Ok(())
    })
}
