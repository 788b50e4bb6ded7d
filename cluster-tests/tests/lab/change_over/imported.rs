//! One keepalived and one Cygnet node, whose files `cygnet config import` has made, elect one holder.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter::{self, FILES};
use cygnet_lab::pair::{FRONT, Pair, VIP};
use cygnet_lab::peers::cygnet::{self, Cygnet, LIMIT, command_against};
use cygnet_lab::peers::keepalived::Keepalived;
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::wait::{holds_for, until};

/// Between advertisements.
const INTERVAL: Duration = Duration::from_secs(1);

/// A file as people write it: with a password that keepalived cuts to 8 bytes, and a weight.
fn keepalived_conf(node: &str) -> String {
    let (state, priority) = if node == "lb1" { ("MASTER", 150) } else { ("BACKUP", 100) };
    format!(
        "vrrp_script chk_haproxy {{\n  script \"/bin/true\"\n  weight 2\n}}\n\
         vrrp_instance VI_1 {{\n  state {state}\n  interface {FRONT}\n  virtual_router_id 51\n  priority {priority}\n  \
         authentication {{\n    auth_type PASS\n    auth_pass longer-than-eight\n  }}\n  \
         virtual_ipaddress {{\n    {VIP}\n  }}\n  track_script {{\n    chk_haproxy\n  }}\n}}\n"
    )
}

fn path(name: &str) -> String {
    Path::new(FILES).join(name).display().to_string()
}

/// Imports the files of both machines, and makes `node` a cluster of one.
fn import(node: &str) -> Result<()> {
    let files = ["lb1", "lb2"].map(|node| (path(&format!("{node}.conf")), keepalived_conf(node)));
    files.iter().try_for_each(|(file, text)| fs::write(file, text))?;
    let members = ["--member", "lb1=10.1.0.1", "--member", "lb2=10.1.0.2"];
    let to = path("imported");
    let import = [&["config", "import", &files[0].0, &files[1].0, "--to", &to][..], &members].concat();
    let output = command_against(node, &import)?;
    // The script watches no proxy, which the importer may report as a loss.
    ensure!(matches!(output.status.code(), Some(0 | 3)), "{output:?}");
    let imported = fs::read_to_string(path(&format!("imported/{node}/node.toml")))?;
    let places = format!("state_dir = {:?}\napi = {:?}\n", path("state"), cygnet::api(node));
    fs::write(path("node.toml"), places + &imported)?;
    fs::create_dir(path("state"))?;
    let output = command_against(node, &["cluster", "init", "--config", &path("node.toml")])?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

fn start_cygnet(node: &str) -> Result<Cygnet> {
    let mut command = in_node(node, cygnet::program()?);
    command.args(["run", "--config", &path("node.toml")]);
    Ok(Cygnet { name: node.to_owned(), process: Process::start("cygnet", command)? })
}

/// Waits until `node` alone has the address. Two nodes may have it until the next advertisement, and none until the
/// backup's timer expires.
fn ensure_moves_to(pair: &Pair, node: &str) -> Result<()> {
    let (mut last, mut since) = (Vec::new(), Instant::now());
    until(LIMIT, &format!("{node} to hold the address"), || {
        let holders = pair.lab.holders(VIP)?;
        if holders != last {
            (last, since) = (holders, Instant::now());
        }
        let limit = [INTERVAL * 6, LIMIT, INTERVAL * 3][last.len()];
        ensure!(since.elapsed() < limit, "the address has been on {last:?} for {:?}", since.elapsed());
        Ok((last == [node]).then_some(()))
    })
}

/// For longer than a backup waits for an advertisement.
fn ensure_stays_on(pair: &Pair, node: &str) -> Result<()> {
    holds_for(INTERVAL * 4, &format!("only {node} has the address"), || Ok(pair.lab.holders(VIP)? == [node]))
}

fn elect_one_holder(ours: &str, theirs: &str) -> Result<()> {
    let pair = Pair::build()?;
    import(ours)?;
    let start_keepalived = || Keepalived::start_with(theirs, &keepalived_conf(theirs));
    let (mut keepalived, mut node) = (start_keepalived()?, start_cygnet(ours)?);
    until(
        LIMIT,
        "keepalived to hold the address",
        || Ok((pair.lab.holders(VIP)? == [theirs]).then_some(())),
    )?;
    node.apply(&fs::read_to_string(path("imported/cluster.toml"))?)?;
    ensure_moves_to(&pair, "lb1")?;
    ensure_stays_on(&pair, "lb1").context("the start")?;

    if ours == "lb1" {
        node.kill()?;
        ensure_moves_to(&pair, "lb2").context("the kill")?;
        node = start_cygnet(ours)?;
    } else {
        // A killed keepalived leaves its address behind; a crash of its machine does not.
        keepalived.kill()?;
        pair.lab.remove_address(theirs, FRONT, VIP, 32)?;
        ensure_moves_to(&pair, "lb2").context("the kill")?;
        keepalived = start_keepalived()?;
    }
    ensure_moves_to(&pair, "lb1").context("the return")?;

    pair.lab.carrier_lost("lb1", FRONT)?;
    ensure_moves_to(&pair, "lb2").context("no carrier")?;
    pair.lab.carrier_back("lb1", FRONT)?;
    ensure_moves_to(&pair, "lb1").context("the carrier is back")?;

    pair.lab.cut_port("lb1", FRONT)?;
    until(LIMIT, "lb2 to take over", || Ok((pair.lab.holders(VIP)?.len() == 2).then_some(())))?;
    pair.lab.heal_port("lb1", FRONT)?;
    ensure_moves_to(&pair, "lb1").context("the healed link")?;
    ensure_stays_on(&pair, "lb1").context("the end")?;
    keepalived.stop()?;
    node.stop()
}

#[test]
fn an_imported_node_is_the_backup_of_keepalived() -> Result<()> {
    enter::lab(|| elect_one_holder("lb2", "lb1"))
}

#[test]
fn keepalived_is_the_backup_of_an_imported_node() -> Result<()> {
    enter::lab(|| elect_one_holder("lb1", "lb2"))
}
