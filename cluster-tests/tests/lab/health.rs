//! Health checks: a failing server gets no new connections, the nodes show each other's results, and an address moves
//! only to a node that reaches more servers.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cygnet_lab::figures::{figure, is_benchmark};
use cygnet_lab::health::Health;
use cygnet_lab::pair::{BACK, BALANCERS, CLIENT, SERVERS, SERVICE, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, LIMIT};
use cygnet_lab::probe::ask;
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::wait::{holds_for, until};
use cygnet_lab::{enter, inside};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

const INTERVAL: Duration = Duration::from_millis(200);
const FALL: u32 = 3;
/// Beside `fall` intervals: the check that is on its way, and the machine.
const SLACK: Duration = Duration::from_secs(5);
/// The port of the health checks.
const CHECK_PORT: u16 = 8081;

/// A pair with health checks, and the servers that respond to them.
struct Checked {
    all: CygnetPair,
    health: Vec<Health>,
}

impl Checked {
    /// Both servers are up from both nodes. `service`: lines of the service; `more`: of the check.
    fn start(service: &str, more: &str) -> Result<Self> {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let mut health = Vec::new();
        for (node, address) in SERVERS {
            let ip = address.split(':').next().unwrap_or_default();
            health.push(Health::start(node, format!("{ip}:{CHECK_PORT}").parse()?)?);
        }
        let mut text = ClusterSettings::default().text();
        for (_, address) in SERVERS {
            let line = format!("address = \"{address}\"\n");
            text = text.replace(&line, &format!("{line}check_port = {CHECK_PORT}\n"));
        }
        text = text.replace("blacklist =", &format!("{service}blacklist ="));
        text.push_str(&format!(
            "[service.check]\ntype = \"http\"\ninterval = \"{}ms\"\ntimeout = \"1s\"\nfall = {FALL}\npath = \"/health\"\n{more}",
            INTERVAL.as_millis()
        ));
        all.node("lb1")?.apply(&text)?;
        let checked = Self { all, health };
        for node in BALANCERS {
            for (server, _) in SERVERS {
                checked.becomes(node, server, "up", LIMIT)?;
            }
        }
        Ok(checked)
    }

    fn node(&self, node: &str) -> Result<&Cygnet> {
        self.all.node(node)
    }

    /// A node's health check result for a server.
    fn check(&self, node: &str, server: &str) -> Result<Value> {
        let shown = self.node(node)?.get("/v1/servers")?;
        let servers = shown["servers"].as_array().cloned().unwrap_or_default();
        let found = servers.into_iter().find(|known| known["name"] == server);
        Ok(found.with_context(|| format!("{node} has no {server}"))?["check"].clone())
    }

    fn becomes(&self, node: &str, server: &str, state: &str, limit: Duration) -> Result<Value> {
        until(limit, &format!("{server} to be {state} from {node}"), || {
            let check = self.check(node, server)?;
            Ok((check["state"] == state).then_some(check))
        })
    }

    /// Waits until `node` has the other node's result for a server.
    fn hears(&self, node: &str, server: &str, up: bool) -> Result<()> {
        let other = if node == "lb1" { "lb2" } else { "lb1" };
        until(LIMIT, &format!("{node} to hear of {server} from {other}"), || {
            let check = self.check(node, server)?;
            let word = &check["elsewhere"][0];
            Ok((word["node"] == other && word["up"] == up).then_some(()))
        })
    }

    /// Sends requests, and returns the names of the servers that responded.
    fn answered(&self, requests: usize) -> Result<Vec<String>> {
        let answers = (0..requests).map(|_| Ok(ask(CLIENT, SERVICE, None)?.0));
        answers.collect()
    }

    fn said(&self, node: &str, args: &[&str]) -> Result<String> {
        Ok(String::from_utf8_lossy(&self.node(node)?.command(args)?.stdout).into_owned())
    }

    /// Packets of a node to a server go nowhere, or find their way again; all else stays.
    fn cut(&self, node: &str, server: &str, out: bool) -> Result<()> {
        let address = SERVERS.iter().find(|(name, _)| *name == server).context("a server")?.1;
        let ip = address.split(':').next().unwrap_or_default();
        let line = match out {
            true => format!("neigh replace {ip} lladdr 02:00:00:00:00:99 dev {BACK} nud permanent"),
            false => format!("neigh del {ip} dev {BACK}"),
        };
        self.all.pair.lab.ip(node, &line).map(drop)
    }
}

#[test]
fn a_server_that_returns_503_gets_no_connections_until_it_is_up_again() -> Result<()> {
    enter::lab(|| {
        let checked = Checked::start("", "")?;
        let both = checked.answered(10)?;
        ensure!(both.iter().any(|server| server == "backend1"), "{both:?}");
        checked.health[0].set_status(503)?;
        let since = Instant::now();
        let check = checked.becomes("lb1", "backend1", "down", LIMIT)?;
        let took = since.elapsed();
        figure("health, 503 until no new connection", &format!("{} ms", took.as_millis()));
        ensure!(!is_benchmark() || took <= INTERVAL * FALL + SLACK, "it took {took:?}");
        ensure!(check["reason"] == "HTTP 503 instead of 200-399", "{check}");
        let one = checked.answered(20)?;
        ensure!(one.iter().all(|server| server == "backend2"), "{one:?}");
        checked.becomes("lb2", "backend1", "down", LIMIT)?;
        checked.hears("lb1", "backend1", false)?;
        let shown = checked.said("lb1", &["server", "list"])?;
        ensure!(shown.contains("down, from lb2 too: HTTP 503 instead of 200-399, for "), "{shown}");
        checked.node("lb1")?.wait_event("server backend1 (10.1.0.11:8080) is down from here")?;

        checked.health[0].set_status(200)?;
        checked.becomes("lb1", "backend1", "up", LIMIT)?;
        let again = checked.answered(10)?;
        ensure!(again.iter().any(|server| server == "backend1"), "{again:?}");
        checked.node("lb1")?.wait_event("server backend1 (10.1.0.11:8080) is up again")
    })
}

#[test]
fn a_locally_failed_check_moves_the_address_only_to_a_node_with_more_servers() -> Result<()> {
    enter::lab(|| {
        let checked = Checked::start("", "")?;
        let all = &checked.all;
        checked.cut("lb1", "backend1", true)?;
        checked.becomes("lb1", "backend1", "down", LIMIT)?;
        checked.hears("lb1", "backend1", true)?;
        checked.hears("lb2", "backend1", false)?;
        let shown = checked.said("lb1", &["server", "list"])?;
        ensure!(shown.contains("down from here, up from lb2: no "), "{shown}");
        let shown = checked.said("lb2", &["server", "list"])?;
        ensure!(shown.contains("ready (up from here, down from lb1)"), "{shown}");
        let status = checked.said("lb1", &["status", "-o", "wide"])?;
        ensure!(status.contains("server backend1 is down from here, up from lb2"), "{status}");
        // One server is enough to serve: no reason to move.
        holds_for(Duration::from_secs(6), "lb1 holds the address", || {
            // Both nodes hold the address briefly if the machine has paused one of them.
            Ok(all.pair.lab.holders(VIP)? != ["lb2"])
        })?;

        checked.cut("lb1", "backend2", true)?;
        let since = Instant::now();
        all.holder_is("lb2")?;
        figure(
            "health, last server lost until steady elsewhere",
            &format!("{} ms", since.elapsed().as_millis()),
        );
        let events = checked.said("lb1", &["events"])?;
        ensure!(events.contains("this node cannot serve web, but lb2 can"), "{events}");
        for (server, _) in SERVERS {
            checked.cut("lb1", server, false)?;
        }
        let since = Instant::now();
        all.holder_is("lb1")?;
        figure("health, servers back until steady at home", &format!("{} ms", since.elapsed().as_millis()));

        // Servers that are down for both nodes move no address, and are still tried.
        for health in &checked.health {
            health.set_status(500)?;
        }
        for node in BALANCERS {
            for (server, _) in SERVERS {
                checked.becomes(node, server, "down", LIMIT)?;
            }
        }
        holds_for(Duration::from_secs(6), "lb1 holds the address", || {
            // Both nodes hold the address briefly if the machine has paused one of them.
            Ok(all.pair.lab.holders(VIP)? != ["lb2"])
        })?;
        ensure!(checked.answered(4)?.len() == 4, "the last resort serves");
        Ok(())
    })
}

/// A client that stays, and the server that it got.
async fn stay(name: String) -> Result<(String, BufReader<TcpStream>)> {
    let mut stream = BufReader::new(TcpStream::connect(SERVICE).await?);
    stream.write_all(format!("SESSION {name}\n").as_bytes()).await?;
    let mut greeting = String::new();
    stream.read_line(&mut greeting).await?;
    Ok((greeting.split(' ').next().unwrap_or_default().to_owned(), stream))
}

/// Reads the next line that a client receives.
async fn line(stream: &mut BufReader<TcpStream>) -> std::io::Result<String> {
    let mut line = String::new();
    timeout(LIMIT, stream.read_line(&mut line)).await?.map(|_| line)
}

#[test]
fn on_down_close_resets_connections_even_of_the_last_server() -> Result<()> {
    enter::lab(|| {
        let checked = Checked::start("when_none = \"refuse\"\n", "on_down = \"close\"\n")?;
        let clients = inside::runtime(CLIENT)?;
        let staying: Vec<_> = (0..8).map(|n| clients.spawn(stay(format!("c{n}")))).collect();
        let mut held = Vec::new();
        for client in staying {
            held.push(clients.block_on(client)??);
        }
        let (left, others): (Vec<_>, Vec<_>) = held.into_iter().partition(|(server, _)| server == "backend1");
        ensure!(!left.is_empty() && !others.is_empty(), "all have the same server");
        let told = format!("{} connections to server backend1 were closed", left.len());
        let are_closed = |left: Vec<(String, BufReader<TcpStream>)>| {
            for (_, mut stream) in left {
                let ended = clients.block_on(clients.spawn(async move { line(&mut stream).await }))?;
                let reset = ended.as_ref().is_err_and(|error| error.kind() == ErrorKind::ConnectionReset);
                ensure!(reset, "{ended:?}");
            }
            Ok(())
        };
        checked.health[0].set_status(503)?;
        are_closed(left)?;
        let mut still = Vec::new();
        for (server, mut stream) in others {
            let answer = clients.spawn(async move {
                stream.write_all(b"still here\n").await?;
                Ok::<_, anyhow::Error>((line(&mut stream).await?, stream))
            });
            let (answer, stream) = clients.block_on(answer)??;
            ensure!(answer == "still here\n", "{answer}");
            still.push((server, stream));
        }
        until(LIMIT, "the event", || {
            let events = checked.said("lb1", &["events"])?;
            Ok(events.contains(&told).then_some(()))
        })?;
        // No server passes now, so all clients are refused and existing ones are closed.
        checked.health[1].set_status(503)?;
        are_closed(still)?;
        for _ in 0..4 {
            let served = ask(CLIENT, SERVICE, None);
            ensure!(served.is_err(), "{served:?}");
        }
        checked.health[1].set_status(200)?;
        checked.becomes("lb1", "backend2", "up", LIMIT)?;
        ensure!(checked.answered(2)? == ["backend2", "backend2"]);
        Ok(())
    })
}

#[test]
fn the_standby_checks_less_often_until_the_active_node_sees_failures_or_dies() -> Result<()> {
    enter::lab(|| {
        let mut checked = Checked::start("", "standby_interval = \"1h\"\n")?;
        let passed =
            |checked: &Checked, node| checked.check(node, "backend2")?["passed"].as_u64().context("a count");
        let five_more = |checked: &Checked, node| {
            let before = passed(checked, node)?;
            until(LIMIT, "five more checks", || Ok((passed(checked, node)? >= before + 5).then_some(())))
        };
        until(LIMIT, "lb2 to stop asking", || {
            let before = passed(&checked, "lb2")?;
            five_more(&checked, "lb1")?;
            Ok((passed(&checked, "lb2")? == before).then_some(()))
        })?;
        for (status, state) in [(503, "down"), (200, "up")] {
            checked.health[0].set_status(status)?;
            checked.becomes("lb2", "backend1", state, LIMIT)?;
        }
        checked.all.node_mut("lb1")?.kill()?;
        five_more(&checked, "lb2")
    })
}
