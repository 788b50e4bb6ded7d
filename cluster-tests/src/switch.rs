//! Switch ports that filter, as those of a cloud do.

use std::net::{IpAddr, Ipv6Addr};

use anyhow::{Context, Result};

use crate::command;
use crate::net::{Lab, port};
use crate::pair::{BALANCERS, FRONT, front_address};

const CHAIN: &str = "add table bridge ports
    add chain bridge ports entry { type filter hook prerouting priority -300; }\n";

/// Lets a node send to the clients' network only from its own address, and from `permitted` (anti-spoofing).
///
/// # Errors
/// If `nft` fails.
pub fn filter_sources(node: &str, permitted: &[IpAddr]) -> Result<()> {
    let permitted: Vec<String> =
        permitted.iter().chain([&front_address(node)]).map(IpAddr::to_string).collect();
    let (port, permitted) = (port(node, FRONT), permitted.join(", "));
    load(&format!(
        "add rule bridge ports entry iifname {port} ip saddr != {{ {permitted} }} drop
        add rule bridge ports entry iifname {port} arp saddr ip != {{ {permitted} }} drop\n"
    ))
}

/// As [`filter_sources`], for IPv6. Link-local sources pass, and so does duplicate address detection.
///
/// # Errors
/// If `nft` fails.
pub fn filter_ipv6_sources(node: &str, permitted: &[Ipv6Addr]) -> Result<()> {
    let port = port(node, FRONT);
    let permitted: String = permitted.iter().map(|address| format!(", {address}")).collect();
    load(&format!(
        "add rule bridge ports entry iifname {port} ip6 saddr != {{ ::, fe80::/10{permitted} }} drop\n"
    ))
}

/// Drops all segments but a SYN that a node sends to `address`, as a stateful port does that sees only one direction.
///
/// # Errors
/// If `nft` fails.
pub fn pass_only_syn(node: &str, address: IpAddr) -> Result<()> {
    let port = port(node, FRONT);
    load(&format!(
        "add rule bridge ports entry iifname {port} ip daddr {address} tcp flags & syn == 0 drop\n"
    ))
}

/// Tracks the connections of each balancer's port apart, and drops invalid packets, as security groups do.
///
/// # Errors
/// If `nft` or `ip` fails.
pub fn track_connections(lab: &Lab) -> Result<()> {
    let mut rules = "add table ip ports
        add chain ip ports zones { type filter hook prerouting priority raw; }
        add rule ip ports zones meta mark 0 notrack
        add chain ip ports state { type filter hook forward priority 0; }
        add rule ip ports state ct state invalid drop\n"
        .to_owned();
    for (zone, node) in (1..).zip(BALANCERS) {
        let link = lab.ip(node, &format!("-brief link show {FRONT}"))?;
        let (port, mac) = (port(node, FRONT), link.split_whitespace().nth(2).context("no MAC address")?);
        rules += &format!(
            "add rule bridge ports entry iifname {port} meta mark 0 meta mark set {zone}
            add rule bridge ports entry ether daddr {mac} meta mark set {zone}
            add rule ip ports zones meta mark {zone} ct zone set {zone}\n"
        );
    }
    load(&rules)?;
    command::run("ip", &["link", "set", "front", "type", "bridge", "nf_call_iptables", "1"]).map(drop)
}

fn load(rules: &str) -> Result<()> {
    command::run_with_input("nft", &["-f", "-"], &format!("{CHAIN}{rules}")).map(drop)
}
