//! Two primaries of Redis, and changes of the configuration while clients have sessions.

use anyhow::{Result, ensure};
use cygnet_lab::command::{Signal, signal};
use cygnet_lab::enter;
use cygnet_lab::pair::{CLIENT, Pair, VIP};
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::wait::until;

use super::{Deployed, MACHINES, told};

const ADDRESSES: [&str; 2] = ["10.1.0.11", "10.1.0.12"];
const KERNEL: &str = "forward = \"kernel\"\nsource = \"10.1.0.100\"";
const QUEUE: &str = "max = 1\nqueue = 10\nqueue_timeout = \"10m\"";

/// A file with one service. `servers`: the name of each, and its position in [`ADDRESSES`].
fn file(service: &str, forward: &str, servers: &[(&str, usize)]) -> String {
    let vip = |name, address, id| {
        format!(
            "[[vip]]\nname = \"{name}\"\naddress = \"{address}\"\nprotocol = \"vrrp3\"\nid = {id}\nmode = \"hold\"\n\
             interval = \"300ms\"\nsync_group = \"edge\"\n"
        )
    };
    let server = |(name, at): &(&str, usize)| {
        format!("{{ name = \"{name}\", address = \"{}:6379\" }}", ADDRESSES[*at])
    };
    format!(
        "{}{}[[service]]\nname = \"{service}\"\nlisten = [\"{VIP}:6379\"]\n{forward}\n\
         check = {{ type = \"redis\", role = \"primary\", interval = \"1s\" }}\nserver = [{}]\n",
        vip("www", "192.0.2.100", 51),
        vip("inside", "10.1.0.100", 52),
        servers.iter().map(server).collect::<Vec<_>>().join(", ")
    )
}

fn redis(at: usize, command: &[&str]) -> Result<String> {
    told(MACHINES[at], "redis-cli", &[&["-h", ADDRESSES[at]], command].concat())
}

/// Waits until a server has `count` of the sessions that [`session`] opens.
fn has_sessions(at: usize, count: usize) -> Result<()> {
    until(LIMIT, &format!("{} to have {count} sessions", MACHINES[at]), || {
        Ok(redis(at, &["info", "clients"])?.contains(&format!("blocked_clients:{count}\r")).then_some(()))
    })
}

/// Opens a session, as soon as new clients reach this server.
fn session(at: usize) -> Result<Process> {
    let vip = VIP.to_string();
    until(LIMIT, &format!("clients to reach {}", MACHINES[at]), || {
        let bound = told(CLIENT, "timeout", &["2", "redis-cli", "-h", &vip, "config", "get", "bind"])?;
        Ok(bound.contains(ADDRESSES[at]).then_some(()))
    })?;
    let mut client = in_node(CLIENT, "redis-cli");
    client.args(["-h", &vip, "blpop", "queue", "0"]);
    Process::start("session", client)
}

/// Starts both servers as primaries, and a pair that knows the second one only.
fn start(forward: &str) -> Result<(Vec<Process>, Deployed)> {
    let pair = Pair::build()?;
    let mut servers = Vec::new();
    for (node, address) in MACHINES.into_iter().zip(ADDRESSES) {
        let mut server = in_node(node, "redis-server");
        server.args(["--bind", address, "--protected-mode", "no", "--save", "", "--dir", enter::FILES]);
        servers.push(Process::start(&format!("redis-{node}"), server)?);
    }
    let all = Deployed::start(pair, &file("db", forward, &[("b", 1)]))?;
    // lb2 may win the first election. A session from before the failback would keep that move open, and prevent an upgrade.
    until(LIMIT, "lb1 to hold the address", || Ok((all.pair.lab.holders(VIP)? == ["lb1"]).then_some(())))?;
    Ok((servers, all))
}

fn writers_stay_with_their_primary_until_it_leaves_the_file(forward: &str) -> Result<()> {
    let (_servers, all) = start(forward)?;
    let apply = |text: &str| -> Result<()> {
        let path = format!("{}/changed.toml", enter::FILES);
        std::fs::write(&path, text)?;
        let output = all.nodes[0].command(&["config", "apply", &path, "--yes", "--force", "--wait"])?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    };
    let mut first = session(1)?;
    has_sessions(1, 1)?;

    // The second primary comes first in the file, and the one that has served gets new names, also that of the other one.
    apply(&file("db", forward, &[("a", 0), ("b", 1)]))?;
    apply(&file("data", forward, &[("a", 0), ("z", 1)]))?;
    for names in [["z", "a"], ["a", "z"]].repeat(3) {
        apply(&file("data", forward, &[(names[0], 0), (names[1], 1)]))?;
    }
    all.agree("data", ["up", "up"])?;
    let mut second = session(1)?;
    has_sessions(1, 2)?;

    // The successor is promoted only after an upgrade.
    redis(0, &["replicaof", ADDRESSES[1], "6379"])?;
    all.agree("data", ["down", "up"])?;
    apply(&file("data", forward, &[("a", 0)]))?;
    for node in &all.nodes {
        node.json(&["upgrade"])?;
    }
    has_sessions(1, 2)?;
    redis(0, &["replicaof", "no", "one"])?;
    first.wait_end(LIMIT)?;
    second.wait_end(LIMIT)?;
    has_sessions(1, 0)?;
    let _third = session(0)?;
    has_sessions(0, 1)
}

#[test]
fn proxied_writers_stay_with_their_primary_until_it_leaves_the_file() -> Result<()> {
    enter::once(|| writers_stay_with_their_primary_until_it_leaves_the_file(""))
}

#[test]
fn forwarded_writers_stay_with_their_primary_until_it_leaves_the_file() -> Result<()> {
    enter::once(|| writers_stay_with_their_primary_until_it_leaves_the_file(KERNEL))
}

/// A writer connects to a silent primary. Meanwhile `change` applies a file with its successor, and then it returns.
fn a_pending_connect_follows_the_primary(
    forward: &str,
    change: impl FnOnce(&Deployed, &str) -> Result<()>,
) -> Result<()> {
    let (_servers, all) = start(forward)?;
    let _session = session(1)?;
    has_sessions(1, 1)?;
    let nft = |line| told(MACHINES[1], "nft", &[line]);
    nft(
        "add table ip lab; add chain ip lab in { type filter hook input priority 0; }; add rule ip lab in tcp flags syn drop",
    )?;
    let mut writer = in_node(CLIENT, "redis-cli");
    writer.args(["-h", &VIP.to_string(), "set", "written", "1"]);
    let mut writer = Process::start("writer", writer)?;
    until(LIMIT, "the writer's SYN", || {
        let sockets = told(CLIENT, "ss", &["-Htn", "dport", "6379"])?;
        Ok((sockets.lines().count() == 2).then_some(()))
    })?;
    change(&all, &file("db", forward, &[("b", 0)]))?;
    all.agree("db", ["up"])?;
    nft("delete table ip lab")?;
    writer.wait_end(LIMIT)?;
    let written = [redis(0, &["get", "written"])?, redis(1, &["get", "written"])?];
    ensure!(written == ["1", ""], "{written:?}: {}", writer.log());
    Ok(())
}

#[test]
fn a_proxied_connect_in_progress_does_not_reach_a_replaced_primary() -> Result<()> {
    enter::once(|| a_pending_connect_follows_the_primary("", |all, text| all.nodes[0].force_apply(text)))
}

#[test]
fn a_forwarded_connect_in_progress_does_not_reach_a_primary_that_is_replaced_during_an_upgrade() -> Result<()>
{
    enter::once(|| {
        a_pending_connect_follows_the_primary(KERNEL, |all, text| {
            all.nodes[0].force_apply(text)?;
            all.nodes[0].json(&["upgrade"]).map(drop)
        })
    })
}

#[test]
fn an_old_process_ends_its_sessions_to_the_primary_when_the_node_crashes() -> Result<()> {
    enter::once(|| {
        let (_servers, all) = start("")?;
        let _session = session(1)?;
        has_sessions(1, 1)?;
        all.nodes[0].json(&["upgrade"])?;
        let _younger = session(1)?;
        has_sessions(1, 2)?;
        let pid = all.nodes[0].json(&["upgrade"])?["to"]["pid"].to_string().parse()?;
        has_sessions(1, 2)?;
        signal(Signal::Kill, &[pid])?;
        has_sessions(1, 0)
    })
}

#[test]
fn a_wrong_port_of_the_primary_is_refused() -> Result<()> {
    enter::once(|| {
        let (_servers, all) = start("")?;
        let text = file("db", "", &[("a", 0), ("b", 1)]).replace("10.1.0.12:6379", "10.1.0.12:6397");
        let refused = all.nodes[0].try_apply(&text)?;
        ensure!(String::from_utf8_lossy(&refused.stderr).contains("would take out b"), "{refused:?}");
        ensure!(refused.status.code() == Some(6), "{refused:?}");
        Ok(())
    })
}

/// Queues a write behind a session with the second server, upgrades the holder, and has `change` end that session. The
/// write must reach the first server.
fn queued_write_follows(all: &Deployed, change: impl FnOnce() -> Result<()>) -> Result<()> {
    let client = |name, command: &[&str]| {
        let mut client = in_node(CLIENT, "redis-cli");
        client.args(["-h", &VIP.to_string()]).args(command);
        Process::start(name, client)
    };
    // Unlike a blocking command, a subscription outlasts a change of the server's role.
    let _subscriber = client("subscriber", &["subscribe", "news"])?;
    until(LIMIT, "the subscription", || {
        Ok(redis(1, &["pubsub", "channels"])?.contains("news").then_some(()))
    })?;
    let mut writer = client("writer", &["set", "written", "1"])?;
    until(LIMIT, "a client in the queue", || {
        Ok((all.nodes[0].json(&["status"])?["services"][0]["waiting"] == 1).then_some(()))
    })?;
    all.nodes[0].json(&["upgrade"])?;
    change()?;
    writer.wait_end(LIMIT)?;
    ensure!(redis(0, &["get", "written"])? == "1", "the write has not reached the first server");
    Ok(())
}

#[test]
fn a_client_in_the_queue_of_an_old_process_gets_the_new_primary() -> Result<()> {
    enter::once(|| {
        let (_servers, all) = start("")?;
        redis(0, &["replicaof", ADDRESSES[1], "6379"])?;
        all.nodes[0].force_apply(&file("db", QUEUE, &[("a", 0), ("b", 1)]))?;
        all.agree("db", ["down", "up"])?;
        queued_write_follows(&all, || {
            redis(0, &["replicaof", "no", "one"])?;
            all.agree("db", ["up", "up"])?;
            redis(1, &["replicaof", ADDRESSES[0], "6379"]).map(drop)
        })
    })
}

#[test]
fn a_client_in_the_queue_of_an_old_process_gets_no_drained_machine() -> Result<()> {
    enter::once(|| {
        let (_servers, all) = start("")?;
        let text = file("db", &format!("{QUEUE}\nalgorithm = \"priority\""), &[("b", 1), ("a", 0)]);
        let text = text.replace("\"b\",", "\"b\", priority = 1,").replace("\"a\",", "\"a\", priority = 2,");
        all.nodes[0].force_apply(&text.replace("role = \"primary\", ", ""))?;
        all.agree("db", ["up", "up"])?;
        queued_write_follows(&all, || {
            all.nodes[0].json(&["server", "drain", ADDRESSES[1], "--move"]).map(drop)
        })
    })
}

/// Unlike a blocking command, a subscription outlasts a change of the server's role.
fn subscriber(port: &str) -> Result<Process> {
    let mut client = in_node(CLIENT, "redis-cli");
    client.args(["-h", &VIP.to_string(), "-p", port, "subscribe", port]);
    Process::start(&format!("subscriber-{port}"), client)
}

/// Waits until each server has a [`subscriber`] through this port, and no other.
fn has_subscribers(ports: [&str; 2]) -> Result<()> {
    until(LIMIT, &format!("the subscribers {ports:?}"), || {
        Ok(([redis(0, &["pubsub", "channels"])?, redis(1, &["pubsub", "channels"])?] == ports).then_some(()))
    })
}

/// A file with a service for writers, and one for readers on port 6380.
fn file_with_readers(writers: &str, readers: &str, forward: &str) -> String {
    let [first, second] = [writers, readers].map(|name| file(name, forward, &[("a", 0), ("b", 1)]));
    let second = second[second.find("[[service]]").unwrap_or_default()..].replace("primary", "replica");
    first + &second.replace("100:6379", "100:6380")
}

fn readers_follow_the_writers(forward: &str) -> Result<()> {
    let (_servers, all) = start(forward)?;
    redis(1, &["config", "set", "repl-diskless-sync-delay", "0"])?;
    redis(0, &["replicaof", ADDRESSES[1], "6379"])?;
    // This service knows one server only, and so uses it even as a second primary.
    let single = file("single", forward, &[("a", 0)]).replace("100:6379", "100:6381");
    let single = &single[single.find("[[service]]").unwrap_or_default()..];
    all.nodes[0].force_apply(&(file_with_readers("db", "reads", forward) + single))?;
    all.agree("db", ["down", "up"])?;
    all.agree("reads", ["up", "down"])?;
    let _subscribers = [subscriber("6379")?, subscriber("6380")?];
    has_subscribers(["6380", "6379"])?;
    redis(0, &["replicaof", "no", "one"])?;
    has_subscribers(["", "6379"])?;
    let read = || told(CLIENT, "redis-cli", &["-h", &VIP.to_string(), "-p", "6380", "config", "get", "bind"]);
    until(LIMIT, "a reader on the primary", || Ok(read()?.contains(ADDRESSES[1]).then_some(())))?;
    all.nodes[0].json(&["upgrade"])?;
    for _ in 0..20 {
        let bound = read()?;
        ensure!(bound.contains(ADDRESSES[1]), "{bound}");
    }
    Ok(())
}

#[test]
fn proxied_readers_without_a_replica_avoid_a_second_primary() -> Result<()> {
    enter::once(|| readers_follow_the_writers(""))
}

#[test]
fn forwarded_readers_without_a_replica_avoid_a_second_primary() -> Result<()> {
    enter::once(|| readers_follow_the_writers(KERNEL))
}

fn sessions_follow_an_exchange_of_names(forward: &str) -> Result<()> {
    let (_servers, all) = start(forward)?;
    let apply = |writers, readers| {
        all.nodes[0].force_apply(&file_with_readers(writers, readers, forward))?;
        all.agree(writers, ["down", "up"])?;
        all.agree(readers, ["up", "down"])
    };
    redis(1, &["config", "set", "repl-diskless-sync-delay", "0"])?;
    redis(0, &["replicaof", ADDRESSES[1], "6379"])?;
    apply("db", "other")?;
    let _subscribers = [subscriber("6379")?, subscriber("6380")?];
    has_subscribers(["6380", "6379"])?;
    for (writers, readers) in [("other", "db"), ("db", "other"), ("other", "db")] {
        all.nodes[0].json(&["upgrade"])?;
        apply(writers, readers)?;
        has_subscribers(["6380", "6379"])?;
    }
    all.nodes[0].json(&["connections", "close", "--service", "db", "--yes"])?;
    has_subscribers(["", "6379"])?;

    // One change renames the service and removes its primary.
    all.nodes[0].force_apply(&file("data", forward, &[("a", 0)]))?;
    redis(0, &["replicaof", "no", "one"])?;
    has_subscribers(["", ""])
}

#[test]
fn sessions_in_old_processes_follow_an_exchange_of_names() -> Result<()> {
    enter::once(|| sessions_follow_an_exchange_of_names(""))
}

#[test]
fn forwarded_sessions_follow_an_exchange_of_names() -> Result<()> {
    enter::once(|| sessions_follow_an_exchange_of_names(KERNEL))
}

#[test]
fn a_writer_outlasts_upgrades_in_a_row_while_the_other_site_is_dead() -> Result<()> {
    enter::once(|| {
        let (_servers, mut all) = start("")?;
        redis(0, &["shutdown"])?;
        all.nodes[0].force_apply(&file("db", "", &[("a", 0), ("b", 1)]))?;
        all.agree("db", ["down", "up"])?;
        all.nodes[1].kill()?;
        until(LIMIT, "lb1 to miss lb2", || {
            Ok((all.nodes[0].get("/v1/status")?["quorum"]["reached"] == false).then_some(()))
        })?;
        std::thread::scope(|scope| {
            let upgrades = scope.spawn(|| (0..4).try_for_each(|_| all.nodes[0].json(&["upgrade"]).map(drop)));
            while !upgrades.is_finished() {
                let response = told(CLIENT, "redis-cli", &["-h", &VIP.to_string(), "set", "key", "1"])?;
                ensure!(response == "OK", "{response}");
            }
            upgrades.join().map_err(|_| anyhow::anyhow!("the upgrades panicked"))?
        })
    })
}
