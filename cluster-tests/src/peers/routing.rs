//! Routing daemons: BIRD or FRR on a node, with the files of `examples/routed/`, and BIRD as the router.

use std::fmt::Write;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, Result};

use super::cygnet::LIMIT;
use super::write_config;
use crate::process::{Process, in_node};
use crate::{command, enter, wait};

/// The addresses in the examples: the node's own, and the router's in both families.
const EXAMPLE: [&str; 3] = ["10.0.1.1", "10.0.1.254", "2001:db8:1::254"];

/// The routing daemon of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Speaker {
    /// BIRD 2.
    Bird,
    /// FRRouting.
    Frr,
}

impl Speaker {
    /// Starts the daemon on a node with the address `own`. `router` has an address of each family.
    ///
    /// # Errors
    /// If the daemon is missing, or refuses its file.
    pub fn start(self, node: &str, own: IpAddr, router: [IpAddr; 2]) -> Result<Vec<Process>> {
        let adapt = |example: &str| {
            let pairs = EXAMPLE.into_iter().zip([own, router[0], router[1]]);
            pairs.fold(example.to_owned(), |text, (from, to)| text.replace(from, &to.to_string()))
        };
        match self {
            Self::Bird => {
                Ok(vec![start_bird(node, &adapt(include_str!("../../../examples/routed/bird.conf")))?])
            }
            Self::Frr => start_frr(node, &adapt(include_str!("../../../examples/routed/frr.conf"))),
        }
    }
}

/// Starts BIRD on `router`, which then distributes packets by ECMP over the neighbors that announce their destination.
///
/// # Errors
/// If BIRD is missing, or the kernel cannot hash by ports.
pub fn start_router(lab: &crate::net::Lab, router: &str, neighbors: &[IpAddr]) -> Result<Process> {
    // The usual policy would use the hash that a sender's socket has chosen, which a veth link passes on.
    let settings = ["ipv4", "ipv6"].map(|family| {
        [
            format!("net.{family}.fib_multipath_hash_policy=3"),
            format!("net.{family}.fib_multipath_hash_fields=0x37"),
        ]
    });
    lab.sysctl(router, &Vec::from_iter(settings.as_flattened().iter().map(String::as_str)))?;
    let mut text = "router id 10.255.0.254;\nprotocol device { }\n\
        protocol bfd { interface \"*\" { interval 100 ms; multiplier 3; }; }\n\
        protocol kernel { merge paths on; ipv4 { export all; }; }\n\
        protocol kernel { merge paths on; ipv6 { export all; }; }\n"
        .to_owned();
    for neighbor in neighbors {
        let family = if neighbor.is_ipv4() { "ipv4" } else { "ipv6" };
        writeln!(
            text,
            "protocol bgp {{ local as 64512; neighbor {neighbor} as 64513; bfd; passive; error wait time 1, 2; \
             {family} {{ import all; export none; }}; }}"
        )?;
    }
    start_bird(router, &text)
}

/// The gateways of the router's route to `address`.
///
/// # Errors
/// If there is no such node.
pub fn next_hops(lab: &crate::net::Lab, router: &str, address: IpAddr) -> Result<Vec<IpAddr>> {
    let routes =
        lab.ip(router, &format!("-{} route show {address}", if address.is_ipv4() { 4 } else { 6 }))?;
    let words: Vec<&str> = routes.split_whitespace().collect();
    Ok(words.windows(2).filter(|pair| pair[0] == "via").filter_map(|pair| pair[1].parse().ok()).collect())
}

fn start_bird(node: &str, text: &str) -> Result<Process> {
    let file = write_config(&format!("bird-{node}.conf"), &format!("log stderr all;\n{text}"))?;
    command::run("bird", &["-p", "-c", &file.display().to_string()]).context("BIRD (package bird2)")?;
    let mut bird = in_node(node, "bird");
    bird.args(["-f", "-c"]).arg(&file).arg("-s").arg(file.with_extension("sock"));
    Process::start(&format!("bird-{node}"), bird)
}

fn start_frr(node: &str, text: &str) -> Result<Vec<Process>> {
    // A user namespace has only root, and FRR insists that its user is in the group of its sockets.
    let groups = write_config(&format!("group-{node}"), "root:x:0:\nfrrvty:x:0:root\n")?;
    command::run("mount", &["--bind", &groups.display().to_string(), "/etc/group"])?;
    let folder = Path::new(enter::FILES).join(format!("frr-{node}"));
    std::fs::create_dir_all(&folder)?;
    std::fs::write(folder.join("vtysh.conf"), "")?;
    let start = |daemon: &str| {
        let mut command = in_node(node, format!("/usr/lib/frr/{daemon}"));
        command.args(["-u", "root", "-g", "root", "-P", "0", "-f", "/dev/null", "--log", "stdout"]);
        command.arg("-i").arg(folder.join(format!("{daemon}.pid"))).arg("-z").arg(folder.join("zserv.api"));
        command.arg("--vty_socket").arg(&folder);
        if daemon == "bfdd" {
            command.arg("--bfdctl").arg(folder.join("bfdd.sock"));
        }
        let process = Process::start(&format!("{daemon}-{node}"), command)?;
        let socket = folder.join(format!("{daemon}.vty"));
        wait::until(LIMIT, &format!("{daemon} (package frr) to start"), || {
            Ok(socket.exists().then_some(()))
        })?;
        Ok(process)
    };
    let daemons = ["zebra", "bfdd", "bgpd"].into_iter().map(start).collect::<Result<_>>()?;
    let (file, folder) = (write_config(&format!("frr-{node}.conf"), text)?, folder.display().to_string());
    command::run(
        "vtysh",
        &["--vty_socket", &folder, "--config_dir", &folder, "-f", &file.display().to_string()],
    )?;
    Ok(daemons)
}
