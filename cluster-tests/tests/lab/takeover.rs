//! The rehearsal of a takeover, other machines with a virtual address, and a new MAC of the holder.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::pair::{CLIENT, SERVICE, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, LIMIT};
use cygnet_lab::probe::{self, Probe};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::wait::{holds_for, until};

const VIP_6: &str = "2001:db8::100";
/// A host on the clients' network.
const OTHER: &str = "watch";
const OTHER_MAC: &str = "02:00:00:00:00:99";

/// A long interval, so that a busy machine moves no address.
fn cluster(vip_lines: &'static str) -> ClusterSettings {
    ClusterSettings { vip_lines, ..ClusterSettings::default() }
}

/// Waits until the status of a node has this verdict, and all of `texts`.
fn wait_for(node: &Cygnet, verdict: &str, texts: &[&str]) -> Result<()> {
    let status = || node.get("/v1/status");
    until(LIMIT, &format!("{} to be {verdict} with {texts:?}", node.name), || {
        let status = status()?;
        let shown = format!("{} {}", status["summary"], status["conditions"]);
        Ok((status["verdict"] == verdict && texts.iter().all(|text| shown.contains(text))).then_some(()))
    })
    .with_context(|| format!("{:?}", status().map(|status| status["conditions"].to_string())))
}

#[test]
fn a_standby_without_ipv6_gets_no_address_until_it_is_the_last_node() -> Result<()> {
    enter::lab(|| {
        let dual = ClusterSettings { preempt: false, ..cluster("unadvertised = [\"2001:db8::100\"]\n") };
        let mut all = CygnetPair::start(&dual)?;
        all.pair.lab.sysctl("lb2", &["net.ipv6.conf.all.disable_ipv6=1"])?;
        let cause = "lb2 cannot hold vip www: 2001:db8::100: IPv6 is disabled on eth0";
        all.nodes.iter().try_for_each(|node| wait_for(node, "DEGRADED", &[cause, "lb2(last resort)"]))?;
        for command in [&["switchover", "--dry-run"][..], &["node", "drain", "--yes"]] {
            let refusal = all.node("lb1")?.command(command)?;
            ensure!(String::from_utf8_lossy(&refusal.stderr).contains(cause), "{refusal:?}");
        }
        all.node_mut("lb1")?.kill()?;
        all.holder_is("lb2")?;
        wait_for(all.node("lb2")?, "DOWN", &["no node holds 2001:db8::100"])?;

        // A node that can hold both gets them by a planned move, which keeps the IPv4 connections.
        let settings = probe::Settings {
            interval: Duration::from_millis(50),
            deadline: Duration::from_secs(5),
            ..probe::Settings::new(SERVICE)
        };
        let probe = Probe::start_warm(CLIENT, &settings)?;
        all.restart("lb1")?;
        all.holder_is("lb1")?;
        ensure!(all.pair.lab.holders(VIP_6.parse()?)? == ["lb1"], "lb1 lacks the IPv6 address");
        let report = probe.finish()?;
        ensure!(report.failures() == 0 && report.fates() == "up 5", "{:?} {}", report.failed, report.fates());

        // The stop leaves lb2 alone again, and it adds the address as soon as it can.
        all.node_mut("lb1")?.stop()?;
        all.holder_is("lb2")?;
        all.pair.lab.sysctl("lb2", &["net.ipv6.conf.all.disable_ipv6=0"])?;
        let address: IpAddr = VIP_6.parse()?;
        until(LIMIT, "the IPv6 address", || Ok((all.pair.lab.holders(address)? == ["lb2"]).then_some(())))
    })
}

#[test]
fn a_standby_finds_what_its_virtual_mac_and_its_routes_lack_and_changes_nothing() -> Result<()> {
    enter::lab(|| {
        let keys = "virtual_mac = true\nroutes = [{ to = \"203.0.113.0/24\", via = \"192.0.2.10\" }]\n";
        let all = CygnetPair::start(&cluster(keys))?;
        let (lab, lb1) = (&all.pair.lab, all.node("lb1")?);
        wait_for(lb1, "OK", &[])?;
        // From the least to the most urgent, so that each fault replaces the one before.
        lab.ip("lb2", "route del 192.0.2.0/24 dev eth0")?;
        wait_for(lb1, "DEGRADED", &["the gateway 192.0.2.10 is in no network"])?;
        let planned = lb1.command(&["switchover", "--dry-run"])?;
        let said = [planned.stdout, planned.stderr].concat();
        ensure!(
            String::from_utf8_lossy(&said).contains("that can add all routes"),
            "{}",
            said.escape_ascii()
        );
        lab.ip("lb2", "link add name vrrp.51 link eth0 address 00:00:5e:00:01:33 type macvlan")?;
        lab.sysctl("lb2", &["net.ipv4.conf.all.arp_filter=1"])?;
        // A sysctl causes no notification, so this saves the wait for the next rehearsal.
        lab.ip("lb2", "link set vrrp.51 arp off")?;
        wait_for(lb1, "DEGRADED", &["arp_filter is on"])?;
        lab.sysctl("lb2", &["net.ipv4.conf.all.arp_filter=0"])?;
        lab.ip("lb2", "link set vrrp.51 up")?;
        wait_for(lb1, "DEGRADED", &["the interface vrrp.51 has the name or the MAC"])?;
        lab.ip("lb2", "link del vrrp.51")?;
        lab.ip("lb2", "route add 192.0.2.0/24 dev eth0")?;
        wait_for(lb1, "OK", &["lb2(ready)"])?;
        ensure!(!lab.ip("lb2", "link show")?.contains("cyg4"), "the rehearsal has left a link");
        all.holder_is("lb1")
    })
}

#[test]
fn a_machine_that_only_responds_for_an_address_is_found_and_a_new_mac_is_announced() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&cluster(""))?;
        let (lab, lb1) = (&all.pair.lab, all.node("lb1")?);
        lab.ip(OTHER, &format!("link set eth0 address {OTHER_MAC}"))?;
        lab.ip(OTHER, &format!("address add {VIP_6}/64 dev eth0 nodad"))?;
        let text = cluster("unadvertised = [\"2001:db8::100\"]\n").text();
        let refused = lb1.try_apply(&text)?;
        let said = String::from_utf8_lossy(&refused.stderr);
        ensure!(
            refused.status.code() == Some(6) && said.contains(&format!("{VIP_6} is in use: {OTHER_MAC}")),
            "{said}"
        );
        lb1.force_apply(&text)?;
        let conflict = |address: &str| format!("another machine ({OTHER_MAC}) responds for {address}");
        all.nodes
            .iter()
            .try_for_each(|node| wait_for(node, "DOWN", &["address-conflict", &conflict(VIP_6)]))?;

        // A server for direct server return that does not hide the address.
        lab.ip(OTHER, &format!("address add {VIP}/32 dev lo"))?;
        lab.ip(OTHER, &format!("address del {VIP_6}/64 dev eth0"))?;
        wait_for(lb1, "DOWN", &[&conflict(&VIP.to_string())])?;
        lab.sysctl(OTHER, &["net.ipv4.conf.all.arp_ignore=1", "net.ipv4.conf.all.proxy_arp=1"])?;
        wait_for(lb1, "OK", &[])?;
        holds_for(Duration::from_secs(2), "lb1 to keep the address", || Ok(lb1.vip()?.role == "active"))?;

        lb1.force_apply(&cluster("probes = false\n").text())?;
        lab.sysctl(OTHER, &["net.ipv4.conf.all.arp_ignore=0"])?;
        holds_for(Duration::from_secs(9), "no probes", || Ok(lb1.get("/v1/status")?["verdict"] != "DOWN"))?;

        lab.ip(CLIENT, &format!("neighbour replace {VIP} dev eth0 lladdr {OTHER_MAC} nud stale"))?;
        lab.ip("lb1", "link set eth0 address 02:00:00:00:00:77")?;
        until(Duration::from_secs(3), "the client to learn the new MAC", || {
            Ok(lab.ip(CLIENT, &format!("neighbour show {VIP}"))?.contains("02:00:00:00:00:77").then_some(()))
        })
    })
}
