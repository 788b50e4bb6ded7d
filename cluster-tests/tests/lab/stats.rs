//! `/v1/stats`: both nodes count what clients did, across upgrades and restarts.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::forwarding::{Forwarding, PORT};
use cygnet_lab::page_port::{self, named};
use cygnet_lab::pair::{BALANCERS, CLIENT, Pair, VIP, front_address};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, NodeSettings, get};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{command, enter, inside, wait};
use serde_json::{Value, json};

const SERVER: &str = "10.1.0.11:9000";
const REQUEST: &[u8] = b"GET / HTTP/1.1\r\n\r\n";
const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
/// Two steps of the history, and the usual patience.
const STEP_LIMIT: Duration = Duration::from_secs(20).saturating_add(LIMIT);

fn start_server() -> Result<()> {
    let listener = inside::call("backend1", || Ok(TcpListener::bind(SERVER)?))?;
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || {
                let ends = BufReader::new(&stream).lines().map_while(Result::ok).filter(String::is_empty);
                ends.for_each(|_| drop((&stream).write_all(RESPONSE)));
            });
        }
    });
    Ok(())
}

fn cluster() -> ClusterSettings {
    let server = format!("server = [{{ name = 's1', address = '{SERVER}' }}]");
    let more = format!(
        "[[service]]\nname = 'raw'\nlisten = '0.0.0.0:81'\n{server}\ncheck = {{ type = 'tcp', interval = '1s' }}\n\
         [[service]]\nname = 'api'\nhttp.balance = 'request'\n{server}\n\
         [[service]]\nname = 'shop'\nlisten = '0.0.0.0:82'\nhttp.balance = 'request'\n{server}\n\
         rule = [{{ path = '/api', service = 'api' }}, {{ path = '/broken', respond = 500 }}]\n"
    );
    ClusterSettings { preempt: false, more, ..ClusterSettings::default() }
}

fn exchange(mut stream: &TcpStream) -> Result<()> {
    stream.write_all(REQUEST)?;
    Ok(stream.read_exact(&mut [0; RESPONSE.len()])?)
}

/// Waits until the part of a node's statistics that `pick` selects is as `expected`.
fn reports(node: &str, expected: &Value, pick: impl Fn(&Value) -> Value) -> Result<()> {
    let mut seen = Value::Null;
    let waited = wait::until(STEP_LIMIT, &format!("{node} to report {expected}"), || {
        std::thread::sleep(Duration::from_millis(100));
        seen = get(node, "/v1/stats").map_or_else(|error| error.to_string().into(), |stats| pick(&stats));
        Ok((seen == *expected).then_some(()))
    });
    waited.with_context(|| format!("it reports {seen}"))
}

fn service<'v>(stats: &'v Value, name: &str) -> &'v Value {
    named(&stats["services"], name)
}

#[test]
fn both_nodes_report_the_same_totals_and_keep_them_through_an_upgrade_and_a_restart() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        // A node that finds the server down first would give the address away.
        start_server()?;
        let mut all = CygnetPair::start_on(pair, &NodeSettings::pair(), &cluster())?;
        let state = |stats: &Value| {
            let (raw, server) = (service(stats, "raw"), &service(stats, "raw")["servers"][0]);
            json!([
                raw["state"],
                server["state"],
                server["check"]["result"],
                stats["addresses"][0]["holders"]
            ])
        };
        BALANCERS
            .iter()
            .try_for_each(|node| reports(node, &json!(["up", "up", "passed", ["lb1"]]), state))?;
        for (node, path) in [("lb1", "/"), ("lb1", "/api"), ("lb2", "/api"), ("lb2", "/"), ("lb2", "/broken")]
        {
            page_port::request(
                CLIENT,
                SocketAddr::new(front_address(node), 82),
                &format!("GET {path}"),
                None,
            )?;
        }
        let session = inside::call(CLIENT, || Ok(TcpStream::connect((VIP, 81))?))?;
        exchange(&session)?;
        let totals = |stats: &Value| {
            let [shop, api, raw] = ["shop", "api", "raw"].map(|name| &service(stats, name)["figures"]);
            json!({
                "all": [stats["figures"]["total"], stats["figures"]["errors"]],
                "shop": shop["responses"], "api": api["total"], "own": service(stats, "shop")["servers"][0]["figures"]["total"],
                "raw": [raw["total"], raw["connections"], raw["bytes_in"], raw["bytes_out"]],
            })
        };
        let expected = |exchanges: usize, open: u64| {
            let raw = json!([1, open, exchanges * REQUEST.len(), exchanges * RESPONSE.len()]);
            json!({ "all": [6, 1], "shop": [0, 4, 0, 0, 1], "api": 2, "own": 2, "raw": raw })
        };
        BALANCERS.iter().try_for_each(|node| reports(node, &expected(1, 1), totals))?;
        let has_graph = |stats: &Value| {
            let graph = service(stats, "raw")["graph"]["total"].as_array().cloned().unwrap_or_default();
            graph.contains(&json!(1)).into()
        };
        reports("lb1", &true.into(), has_graph)?;
        let points = || Ok::<_, anyhow::Error>(get("lb1", "/v1/stats/history?service=raw")?["points"].take());
        let before = points()?;
        let has_latency = |point: &Value| point["latency_ms"].is_number();
        ensure!(before.as_array().is_some_and(|all| all.iter().any(has_latency)), "{before}");

        all.node("lb1")?.json(&["upgrade"])?;
        exchange(&session)?;
        BALANCERS.iter().try_for_each(|node| reports(node, &expected(2, 1), totals))?;

        all.node_mut("lb2")?.stop()?;
        reports("lb1", &true.into(), |stats| named(&stats["nodes"], "lb2")["stale"].clone())?;
        // Without lb2, the points can only have come from the process before the upgrade.
        let (after, last) = (points()?, before.as_array().and_then(|all| all.last()?["unix_ms"].as_u64()));
        let is_kept = |point: &Value| has_latency(point) && point["unix_ms"].as_u64() <= last;
        ensure!(after.as_array().is_some_and(|all| all.iter().any(is_kept)), "{before} became {after}");
        reports("lb1", &expected(2, 1), totals)?;
        all.restart("lb2")?;
        reports("lb2", &expected(2, 1), totals)?;
        reports("lb2", &true.into(), |stats| (named(&stats["nodes"], "lb2")["figures"]["total"] == 3).into())
    })
}

/// The first line of lb1's table, with the handle that the kernel has given it.
fn table_handle() -> Result<String> {
    let list = ["--net=/run/netns/lb1", "--", "nft", "--handle", "list", "table", "ip", "cygnet_forward"];
    Ok(command::run("nsenter", &list)?.lines().next().context("no table")?.to_owned())
}

/// Waits until lb1 has another table than `old`, and keeps it for a second. A node writes its tables once more if another
/// transaction has overlapped its own, and no counter survives the milliseconds of a replacement.
fn wait_for_settled_table(old: &str) -> Result<()> {
    wait::until(LIMIT, "lb1 to keep its table", || {
        let handle = table_handle()?;
        std::thread::sleep(Duration::from_secs(1));
        Ok((handle != old && handle == table_handle()?).then_some(()))
    })
}

/// Upgrades lb1, and returns the number of TCP clients that have connected before its new process was in charge.
fn upgrade_with_new_clients(lab: &mut Forwarding) -> Result<u64> {
    let (node, old_table, mut clients) = (lab.all.node("lb1")?, table_handle()?, 0);
    let links = || node.process.log().matches("this node is connected to lb2").count();
    let old_links = links();
    std::thread::scope(|scope| {
        let upgrade = scope.spawn(|| node.json(&["upgrade"]));
        while links() == old_links && !upgrade.is_finished() {
            lab.standing.connect(CLIENT, (VIP, PORT).into(), 1)?;
            clients += 1;
            std::thread::sleep(Duration::from_millis(100));
        }
        upgrade.join().ok().context("the upgrade has panicked")?
    })?;
    wait_for_settled_table(&old_table)?;
    Ok(clients)
}

#[test]
fn connections_that_the_kernel_forwards_count_once_across_an_upgrade() -> Result<()> {
    enter::lab(|| {
        let mut lab = Forwarding::start(200)?;
        let of_servers = |stats: &Value| -> u64 {
            let servers = service(stats, "db")["servers"].as_array().into_iter().flatten();
            servers.filter_map(|server| server["figures"]["total"].as_u64()).sum()
        };
        let totals = |stats: &Value| {
            let db = service(stats, "db");
            // Servers are counted by events, which miss the connections that a dump of the table has shown first.
            // Just after a start or an upgrade, that can be all of them.
            let is_plausible = Some(of_servers(stats)) <= db["figures"]["total"].as_u64();
            json!([db["kind"], db["figures"]["total"], db["figures"]["connections"], is_plausible])
        };
        wait_for_settled_table("")?;
        lab.connect(16)?;
        BALANCERS.iter().try_for_each(|node| reports(node, &json!(["kernel", 8, 8, true]), totals))?;
        let all = 8 + upgrade_with_new_clients(&mut lab)? + 4;
        lab.connect(8)?;
        BALANCERS.iter().try_for_each(|node| reports(node, &json!(["kernel", all, all, true]), totals))?;
        let before = of_servers(&get("lb1", "/v1/stats")?);
        lab.connect(8)?;
        reports("lb1", &json!(true), |stats| json!(of_servers(stats) > before))
    })
}
