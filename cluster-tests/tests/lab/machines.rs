//! A machine with servers of several services is taken out of all of them, and comes back. Commands see its connections on both
//! nodes and in old processes.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::inside;
use cygnet_lab::pair::{BALANCERS, CLIENT, FRONT, SERVERS, SERVICE, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, LIMIT, NodeSettings};
use cygnet_lab::probe::ask;
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::wait::until;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::time::timeout;

/// The second service of the same servers.
const OTHER: SocketAddr = SocketAddr::new(VIP, 81);
/// How many clients stay connected to it.
const STAYING: usize = 4;

/// A client that stays connected.
struct Client {
    server: String,
    stream: BufReader<TcpStream>,
}

impl Client {
    fn start(clients: &Runtime, target: SocketAddr) -> Result<Self> {
        let stay = clients.spawn(async move {
            let mut stream = BufReader::new(TcpStream::connect(target).await?);
            stream.write_all(b"SESSION stays\n").await?;
            let mut greeting = String::new();
            timeout(LIMIT, stream.read_line(&mut greeting)).await??;
            let server = greeting.split(' ').next().unwrap_or_default().to_owned();
            anyhow::Ok(Self { server, stream })
        });
        clients.block_on(stay)?
    }

    /// Sends a line, and returns the client if the server responds.
    fn served(self, clients: &Runtime) -> Result<Option<Self>> {
        let Self { server, mut stream } = self;
        let asked = clients.spawn(async move {
            let mut answer = String::new();
            let said = stream.write_all(b"still here\n").await;
            let heard = timeout(LIMIT, stream.read_line(&mut answer)).await;
            let served = said.is_ok() && matches!(heard, Ok(Ok(1..)));
            served.then_some(stream)
        });
        Ok(clients.block_on(asked)?.map(|stream| Self { server, stream }))
    }
}

/// The machines that a node knows as drained.
fn drained(all: &CygnetPair, node: &str) -> Result<Vec<Value>> {
    let shown = all.node(node)?.get("/v1/status")?;
    Ok(shown["machines"].as_array().cloned().unwrap_or_default())
}

/// Runs a command on a node, and returns its output.
fn run(all: &CygnetPair, node: &str, args: &[&str]) -> Result<String> {
    let done = all.node(node)?.command(args)?;
    let told = format!("{}{}", String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    ensure!(done.status.success(), "{args:?}: {told}");
    Ok(told)
}

fn no_client_reaches(machine: &str) -> Result<()> {
    for target in [SERVICE, OTHER, SERVICE, OTHER] {
        let (server, _) = ask(CLIENT, target, None)?;
        ensure!(server != machine, "a client came to {machine}");
    }
    Ok(())
}

#[test]
fn a_drained_machine_leaves_all_services_until_it_is_ready() -> Result<()> {
    enter::lab(|| {
        let mut other = format!("[[service]]\nname = \"other\"\nlisten = [\"{OTHER}\"]\n");
        for (name, address) in SERVERS {
            other.push_str(&format!("[[service.server]]\nname = \"{name}\"\naddress = \"{address}\"\n"));
        }
        let settings = ClusterSettings { sticky: Some("30m"), more: other, ..ClusterSettings::default() };
        let mut all = CygnetPair::start(&settings)?;
        let clients = inside::runtime(CLIENT)?;
        let web = Client::start(&clients, SERVICE)?;
        let machine = web.server.clone();
        let staying = (0..STAYING).map(|_| Client::start(&clients, OTHER)).collect::<Result<Vec<_>>>()?;
        let (there, elsewhere): (Vec<_>, Vec<_>) =
            staying.into_iter().partition(|client| client.server == machine);
        ensure!(!there.is_empty() && !elsewhere.is_empty(), "all have the same server");

        run(&all, "lb1", &["server", "drain", &machine, "--comment", "new disk"])?;
        for _ in 0..STAYING {
            let (server, _) = ask(CLIENT, OTHER, None)?;
            ensure!(server != machine, "a new client came to {machine}");
        }
        let web = web.served(&clients)?;
        ensure!(web.is_some(), "without --move connections go on");
        let (remembered, _) = ask(CLIENT, SERVICE, None)?;
        ensure!(remembered == machine, "and a client that is remembered comes back");

        run(&all, "lb2", &["server", "drain", &machine, "--move", "--comment", "new disk"])?;
        // The node that got the command applies it first, and the clients are on the other one.
        for client in web.into_iter().chain(there) {
            is_cut(client, &clients)?;
        }
        for client in elsewhere {
            ensure!(client.served(&clients)?.is_some(), "a client of the other machine was cut");
        }
        no_client_reaches(&machine)?;

        // The drain survives a move of the address, and a restart.
        all.node_mut("lb1")?.kill()?;
        all.holder_is("lb2")?;
        no_client_reaches(&machine)?;
        all.restart("lb1")?;
        all.holder_is("lb1")?;
        no_client_reaches(&machine)?;
        for node in BALANCERS {
            until(LIMIT, &format!("{node} to say why"), || {
                let known = drained(&all, node)?;
                let [known] = &known[..] else { return Ok(None) };
                let why = known["machine"] == machine.as_str() && known["comment"] == "new disk";
                Ok((why && known["services"] == serde_json::json!(["web", "other"])).then_some(()))
            })?;
            for words in [&["status"][..], &["server", "list"], &["why", &machine]] {
                let told = run(&all, node, words)?;
                ensure!(told.contains("new disk"), "{words:?}: {told}");
            }
        }
        let events = run(&all, "lb1", &["events", "--cluster", "--kind", "command", "-o", "wide"])?;
        ensure!(events.contains(&format!("cygnet server drain {machine} --move: done")), "{events}");

        run(&all, "lb2", &["server", "ready", &machine])?;
        until(LIMIT, "clients on the machine again", || {
            Ok((ask(CLIENT, OTHER, None)?.0 == machine).then_some(()))
        })?;
        ensure!(drained(&all, "lb1")?.is_empty());
        Ok(())
    })
}

/// The connections to a machine over all nodes, as a node counts them.
fn counted(all: &CygnetPair, node: &str, machine: &str) -> Result<u64> {
    let counts = all.node(node)?.get(&format!("/v1/connections/counts?server={machine}"))?;
    ensure!(counts["silent"] == serde_json::json!([]), "{counts}");
    Ok(counts["servers"].as_array().into_iter().flatten().filter_map(|one| one["connections"].as_u64()).sum())
}

/// Waits until the node has closed the connection of a client.
fn is_cut(client: Client, clients: &Runtime) -> Result<()> {
    let mut client = Some(client);
    until(LIMIT, "a client to be cut off", || {
        client = client.take().map_or(Ok(None), |client| client.served(clients))?;
        Ok(client.is_none().then_some(()))
    })
}

/// Opens a session in the running process of lb1. Just after an upgrade the old one still accepts some.
fn in_the_new_process(all: &CygnetPair, clients: &Runtime) -> Result<Client> {
    until(LIMIT, "a session in the new process", || {
        let client = Client::start(clients, SERVICE)?;
        let address = format!("{} ", client.stream.get_ref().local_addr()?);
        let listed = run(all, "lb1", &["connections", "list"])?;
        Ok(listed.lines().any(|row| row.contains(&address) && !row.contains('@')).then_some(client))
    })
}

#[test]
fn the_standby_lists_counts_and_ends_the_sessions_of_old_processes_on_the_holder() -> Result<()> {
    enter::lab(|| {
        let settings = ClusterSettings { sticky: Some("30m"), ..ClusterSettings::default() };
        let all = CygnetPair::start(&settings)?;
        let clients = inside::runtime(CLIENT)?;
        // One session in each of three generations, all with the same number and the same server.
        let oldest = Client::start(&clients, SERVICE)?;
        all.node("lb1")?.json(&["upgrade"])?;
        let older = in_the_new_process(&all, &clients)?;
        let older_process = all.node("lb1")?.json(&["upgrade"])?["from"]["pid"].clone();
        let newest = in_the_new_process(&all, &clients)?;
        ensure!(oldest.server == older.server && older.server == newest.server, "the client is sticky");
        until(LIMIT, "three sessions", || {
            Ok(counted(&all, "lb2", &oldest.server).ok().filter(|count| *count == 3))
        })?;

        // The old processes know the server by its former name.
        all.redundant()?;
        all.node("lb2")?.apply(&settings.text().replace(&oldest.server, "renamed"))?;
        until(LIMIT, "the new name", || {
            Ok(counted(&all, "lb2", "renamed").ok().filter(|count| *count == 3))
        })?;
        let waited = all.node("lb2")?.command(&["server", "drain", "renamed", "--wait=0"])?;
        let out = String::from_utf8_lossy(&waited.stdout);
        ensure!(waited.status.code() == Some(7) && out.contains("3 connections through lb1"), "{waited:?}");
        let status = run(&all, "lb2", &["status", "-o", "wide"])?;
        ensure!(status.contains("3 connections)"), "{status}");

        let listed = run(&all, "lb2", &["connections", "list", "--server", "renamed"])?;
        let id = listed.split_whitespace().find(|word| word.ends_with(&format!("@{older_process}")));
        ensure!(
            listed.lines().count() == 4 && listed.matches("renamed").count() == 3 && id.is_some(),
            "{listed}"
        );
        let closed = run(&all, "lb2", &["connections", "close", id.unwrap_or_default()])?;
        ensure!(closed == "1 connection ended\n", "{closed}");
        is_cut(older, &clients)?;
        let left = [oldest.served(&clients)?, newest.served(&clients)?];
        ensure!(left.iter().all(Option::is_some), "a session of another process was ended");

        run(&all, "lb2", &["server", "drain", "renamed", "--move", "--wait=30"])?;
        left.into_iter().flatten().try_for_each(|client| is_cut(client, &clients))
    })
}

#[test]
fn a_changed_check_is_tested_first_and_a_forced_one_reaches_old_processes() -> Result<()> {
    enter::lab(|| {
        let text = |expect: &str| {
            let mut more = format!(
                "[[service]]\nname = \"other\"\nlisten = [\"{OTHER}\"]\nwhen_none = \"refuse\"\n\
                 check = {{ type = \"tcp\", send = \"GET\\n\", expect = \"{expect}\", interval = \"1s\", \
                 timeout = \"1s\", fall = 2, on_down = \"close\" }}\n"
            );
            for (name, address) in SERVERS {
                more.push_str(&format!("[[service.server]]\nname = \"{name}\"\naddress = \"{address}\"\n"));
            }
            ClusterSettings { more, ..ClusterSettings::default() }
        };
        let all = CygnetPair::start(&text("backend"))?;
        let clients = inside::runtime(CLIENT)?;
        let session = Client::start(&clients, OTHER)?;
        all.node("lb1")?.json(&["upgrade"])?;
        all.redundant()?;
        let file = format!("{}/changed.toml", enter::FILES);
        std::fs::write(&file, text("bakend").text())?;
        let refused = all.node("lb2")?.command(&["config", "apply", &file, "--yes"])?;
        let why = String::from_utf8_lossy(&refused.stderr);
        ensure!(refused.status.code() == Some(6), "{refused:?}");
        for word in ["lb1", "lb2", "would take out backend1", "--force"] {
            ensure!(why.contains(word), "{word}: {why}");
        }
        let Some(session) = session.served(&clients)? else {
            anyhow::bail!("a refused change cut a session")
        };

        let early = "[[service]]\nname = \"early\"\nlisten = [\"192.0.2.100:82\"]\ncheck = { type = \"tcp\" }\n\
                     [[service.server]]\nname = \"s1\"\naddress = \"10.1.0.11:9\"\n";
        std::fs::write(&file, text("backend").text() + early)?;
        let noted = run(&all, "lb2", &["config", "apply", &file, "--yes"])?;
        ensure!(noted.contains("the new check of service early fails on s1"), "{noted}");

        std::fs::write(&file, text("bakend").text())?;
        run(&all, "lb2", &["config", "apply", &file, "--yes", "--force"])?;
        is_cut(session, &clients)
    })
}

#[test]
fn a_node_that_has_lost_its_address_closes_the_sessions_that_no_client_can_reach() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let clients = inside::runtime(CLIENT)?;
        let session = Client::start(&clients, SERVICE)?;
        let pid = all.node("lb1")?.json(&["upgrade"])?["to"]["pid"].to_string().parse()?;
        all.redundant()?;
        all.pair.lab.carrier_lost("lb1", FRONT)?;
        cygnet_lab::command::signal(cygnet_lab::command::Signal::Kill, &[pid])?;
        all.holder_is("lb2")?;
        let _node = Cygnet::start(&NodeSettings::pair()[0])?;
        for sessions in [1, 0] {
            until(LIMIT + Duration::from_secs(30), &format!("{sessions} sessions"), || {
                Ok(counted(&all, "lb2", &session.server).ok().filter(|count| *count == sessions))
            })?;
        }
        Ok(())
    })
}

#[test]
fn an_old_process_closes_the_sessions_that_no_client_can_reach_while_its_node_is_down() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let clients = inside::runtime(CLIENT)?;
        let _session = Client::start(&clients, SERVICE)?;
        let pid = all.node("lb1")?.json(&["upgrade"])?["to"]["pid"].to_string().parse()?;
        cygnet_lab::command::signal(cygnet_lab::command::Signal::Kill, &[pid])?;
        all.holder_is("lb2")?;
        let list =
            ["--net=/run/netns/lb1", "ss", "-Htn", "state", "established", "src", &SERVICE.to_string()];
        for sessions in [1, 0] {
            until(LIMIT + Duration::from_secs(30), &format!("{sessions} sessions"), || {
                Ok((cygnet_lab::command::run("nsenter", &list)?.lines().count() == sessions).then_some(()))
            })?;
        }
        Ok(())
    })
}

#[test]
fn a_node_that_starts_after_a_crash_reaches_the_sessions_of_its_old_process() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let clients = inside::runtime(CLIENT)?;
        let session = Client::start(&clients, SERVICE)?;
        let pid = all.node("lb1")?.json(&["upgrade"])?["to"]["pid"].to_string().parse()?;
        cygnet_lab::command::signal(cygnet_lab::command::Signal::Kill, &[pid])?;
        all.holder_is("lb2")?;
        let _node = Cygnet::start(&NodeSettings::pair()[0])?;
        all.holder_is("lb1")?;
        until(LIMIT, "the session in the old process", || {
            Ok(counted(&all, "lb2", &session.server).ok().filter(|count| *count == 1))
        })?;
        let Some(session) = session.served(&clients)? else { anyhow::bail!("the restart cut the session") };
        all.redundant()?;
        run(&all, "lb2", &["server", "drain", &session.server, "--move", "--wait=30"])?;
        is_cut(session, &clients)
    })
}
