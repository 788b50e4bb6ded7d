//! A former primary of Redis returns in its old role, and its successor fails.

use super::*;

const ADDRESSES: [&str; 2] = ["10.1.0.11", "10.1.0.12"];
const FILE: &str = r#"[[vip]]
name = "www"
address = "192.0.2.100"
id = 51
interval = "300ms"

[[service]]
name = "db"
listen = ["192.0.2.100:6379"]
check = { type = "redis", role = "primary", interval = "500ms" }
server = [{ name = "a", address = "10.1.0.11:6379" }, { name = "b", address = "10.1.0.12:6379" }]
"#;

fn start_redis(at: usize, options: &[&str]) -> Result<Process> {
    let mut server = in_node(MACHINES[at], "redis-server");
    server
        .args(["--bind", ADDRESSES[at], "--protected-mode", "no", "--save", "", "--dir", enter::FILES])
        .args(options);
    Process::start(&format!("redis-{at}"), server)
}

/// The server that a new client reaches.
fn reached() -> Result<Option<usize>> {
    let bound =
        told(CLIENT, "timeout", &["6", "redis-cli", "-h", &VIP.to_string(), "config", "get", "bind"])?;
    Ok(ADDRESSES.iter().position(|address| bound.contains(address)))
}

fn until_reached(at: usize) -> Result<()> {
    until(LIMIT, &format!("clients to reach {}", MACHINES[at]), || Ok((reached()? == Some(at)).then_some(())))
}

/// Waits for the advice of the alert. Meanwhile and afterwards, no client may reach a server.
fn refuses_writers(node: &Cygnet) -> Result<()> {
    until(LIMIT, "the alert to name the command", || {
        let status = String::from_utf8(node.command(&["status", "-o", "json"])?.stdout)?;
        let is_raised = status.contains("deposed-primary") && status.contains("cygnet server ready db a");
        ensure!(reached()?.is_none(), "a client has reached the deposed primary");
        Ok(is_raised.then_some(()))
    })
}

#[test]
fn a_deposed_primary_gets_writers_only_on_the_operators_command() -> Result<()> {
    enter::once(|| {
        let pair = Pair::build()?;
        let mut first = start_redis(0, &[])?;
        let mut second = start_redis(1, &["--replicaof", ADDRESSES[0], "6379"])?;
        let mut all = Deployed::start(pair, FILE)?;
        // If lb2 has begun first, its move to lb1 would fall into the failure below.
        until(
            LIMIT,
            "lb1 to hold the address",
            || Ok((all.pair.lab.holders(VIP)? == ["lb1"]).then_some(())),
        )?;
        all.agree("db", ["up", "down"])?;
        until_reached(0)?;

        // A promotion by hand, and then a stop of the old primary.
        told(MACHINES[1], "redis-cli", &["-h", ADDRESSES[1], "replicaof", "no", "one"])?;
        all.agree("db", ["up", "up"])?;
        first.kill()?;
        until_reached(1)?;
        let _first = start_redis(0, &[])?;
        all.agree("db", ["up", "up"])?;
        let said = String::from_utf8(all.nodes[0].command(&["server", "ready", "db", "a"])?.stdout)?;
        ensure!(said.contains("stays deposed") && reached()? == Some(1), "{said}");

        second.kill()?;
        refuses_writers(&all.nodes[0])?;

        // The standby has stored it too, and needs neither the holder nor a quorum.
        all.nodes[1].kill()?;
        all.nodes[0].kill()?;
        all.nodes[1] = Cygnet::start(&NodeSettings::pair()[1])?;
        refuses_writers(&all.nodes[1])?;
        all.nodes[1].json(&["upgrade"])?;
        refuses_writers(&all.nodes[1])?;
        let by_address = ["server", "ready", &format!("{}:6379", ADDRESSES[0]), "--dry-run"];
        let said = String::from_utf8(all.nodes[1].command(&by_address)?.stdout)?;
        ensure!(said.contains("no longer deposed"), "{said}");
        let said = String::from_utf8(all.nodes[1].command(&["server", "ready", "db", "a"])?.stdout)?;
        ensure!(said.contains("gets the writers again"), "{said}");
        until_reached(0)
    })
}
