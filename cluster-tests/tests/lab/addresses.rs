//! Prefix lengths, routes, unadvertised addresses and further interfaces of a virtual router.
//!
//! ```text
//!   island 198.51.100.10, and 203.0.113.10 behind it ── front ── eth0 of lb1 and lb2, which have no address in its network
//!   side   10.2.0.10 ────────────────────────────────── side ─── eth2 of lb1 and lb2 (10.2.0.1 and .2)
//! ```

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::command::Signal;
use cygnet_lab::net::Link;
use cygnet_lab::pair::{BALANCERS, CLIENT, FRONT, Pair, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, LIMIT, NodeSettings};
use cygnet_lab::peers::keepalived::Keepalived;
use cygnet_lab::probe::{self, Probe};
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::scenario::{CygnetPair, STEADY, address_monitor};
use cygnet_lab::wait::{holds_for, until};
use cygnet_lab::{enter, inside};

const ISLAND: &str = "island";
const SIDE: &str = "side";
const SIDE_LINK: &str = "eth2";
const ON_ISLAND: &str = "198.51.100.100";
const ON_SIDE: &str = "10.2.0.100";
const ON_ISLAND_6: &str = "2001:db8:7::100";

const KEYS: &str = r#"unadvertised = ["198.51.100.100/24", "10.2.0.100/24", "2001:db8:7::100/64"]
routes = [{ to = "203.0.113.0/24", via = "198.51.100.10" }, { to = "::/0", via = "2001:db8:7::10", table = 100 }]
"#;
/// The destinations of the routes that follow from [`KEYS`].
const ROUTES: [&str; 4] = ["198.51.100.0/24", "203.0.113.0/24", "2001:db8:7::/64", "default"];
/// Each client with the virtual address that it uses.
const CLIENTS: [(&str, &str); 3] = [(ISLAND, ON_ISLAND), (SIDE, ON_SIDE), (ISLAND, ON_ISLAND_6)];

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

fn service(address: &str) -> SocketAddr {
    SocketAddr::new(ip(address), 80)
}

fn build() -> Result<Pair> {
    let mut pair = Pair::build()?;
    let lab = &mut pair.lab;
    lab.add_node(ISLAND, &[Link::new(FRONT, "front", "198.51.100.10/24")])?;
    lab.ip(ISLAND, "address add 203.0.113.10/32 dev lo")?;
    lab.ip(ISLAND, "address add 2001:db8:7::10/64 dev eth0 nodad")?;
    lab.add_bridge("sidenet")?;
    lab.add_node(SIDE, &[Link::new(FRONT, "sidenet", "10.2.0.10/24")])?;
    for (host, node) in (1..).zip(BALANCERS) {
        lab.add_link(node, &Link::new(SIDE_LINK, "sidenet", &format!("10.2.0.{host}/24")))?;
    }
    for node in BALANCERS {
        until(LIMIT, "the link-local addresses", || {
            let shown = lab.ip(node, "-6 address show dev eth0")?;
            Ok((shown.contains("fe80::") && !shown.contains("tentative")).then_some(()))
        })?;
    }
    Ok(pair)
}

fn nodes(keys: &str) -> [NodeSettings; 2] {
    let more = format!("[vip.www]\ninterfaces = {{ \"{ON_SIDE}\" = \"{SIDE_LINK}\" }}\n{keys}");
    NodeSettings::pair().map(|node| NodeSettings { more: more.clone(), ..node })
}

/// A long interval, so that a busy machine moves no address.
fn cluster(vip_lines: &'static str) -> ClusterSettings {
    let also_listen = CLIENTS.iter().map(|(_, address)| service(address).to_string()).collect();
    ClusterSettings { interval_ms: 250, preempt: false, vip_lines, also_listen, ..ClusterSettings::default() }
}

fn start(vip_lines: &'static str) -> Result<CygnetPair> {
    CygnetPair::start_on(build()?, &nodes(""), &cluster(vip_lines))
}

/// The destinations of Cygnet's routes in a node's kernel.
fn routes(pair: &Pair, node: &str) -> Result<Vec<String>> {
    let show = |family| pair.lab.ip(node, &format!("{family} route show table all proto 199"));
    let shown = show("-4")? + &show("-6")?;
    let mut all: Vec<String> =
        shown.lines().filter_map(|line| Some(line.split(' ').next()?.to_owned())).collect();
    all.sort();
    Ok(all)
}

fn wait_for_routes(pair: &Pair, node: &str, expected: &[&str]) -> Result<()> {
    let mut expected = expected.to_vec();
    expected.sort_unstable();
    until(LIMIT, &format!("{node} to have the routes {expected:?}"), || {
        Ok((routes(pair, node)? == expected).then_some(()))
    })
    .with_context(|| format!("it has {:?}", routes(pair, node)))
}

/// Waits until `node` alone has all addresses and routes, and serves all clients.
fn wait_for_holder(pair: &Pair, node: &str) -> Result<()> {
    for (client, address) in CLIENTS {
        until(LIMIT, &format!("{node} to hold {address}"), || {
            Ok((pair.lab.holders(ip(address))? == [node]).then_some(()))
        })?;
        let connects = || {
            inside::call(client, || Ok(TcpStream::connect_timeout(&service(address), STEADY).ok().map(drop)))
        };
        until(LIMIT, &format!("{client} to reach {address}"), connects)?;
    }
    BALANCERS.iter().try_for_each(|one| wait_for_routes(pair, one, if *one == node { &ROUTES } else { &[] }))
}

fn start_probes(clients: &[(&str, &str)]) -> Result<Vec<Probe>> {
    let start = |(client, address): &(&str, &str)| {
        let (interval, deadline) = (Duration::from_millis(20), Duration::from_secs(5));
        Probe::start_warm(
            client,
            &probe::Settings { interval, deadline, ..probe::Settings::new(service(address)) },
        )
    };
    clients.iter().map(start).collect()
}

/// Fails if a request has failed, or a session has broken or stalled.
fn finish_probes(probes: Vec<Probe>) -> Result<()> {
    let since = probe::unix_ms();
    for (number, probe) in probes.into_iter().enumerate() {
        probe.settled(since, Duration::from_millis(500), LIMIT)?;
        let report = probe.finish()?;
        ensure!(
            report.failures() == 0 && report.fates() == "up 5",
            "probe {number}: {:?} {}",
            report.failed,
            report.fates()
        );
    }
    Ok(())
}

fn switch(all: &CygnetPair, from: &str, to: &str) -> Result<()> {
    all.redundant()?;
    let done = all.node(from)?.command(&["switchover", "--to", to, "--yes"])?;
    let said = String::from_utf8_lossy(&done.stdout).into_owned() + &String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.success() && said.contains("0 were broken"), "{said}");
    all.holder_is(to)
}

/// Waits until the status of a node has `text`, or with `None` no problem.
fn wait_for_status(node: &Cygnet, text: Option<&str>) -> Result<()> {
    let status = || node.get("/v1/status");
    until(LIMIT, &format!("the status of {} to have {text:?}", node.name), || {
        let status = status()?;
        let is_named = |text| status["verdict"] == "DEGRADED" && status["reasons"].to_string().contains(text);
        Ok(text.map_or(status["verdict"] == "OK", is_named).then_some(()))
    })
    .with_context(|| format!("{:?}", status().map(|status| status["reasons"].to_string())))
}

fn capture(node: &str, filter: &str) -> Result<Process> {
    let mut command = in_node(node, "tcpdump");
    command.args(["-l", "-n", "-v", "--immediate-mode", "-Z", "root", "-i", FRONT, filter]);
    let capture = Process::start(&format!("tcpdump-{node}"), command)?;
    until(LIMIT, "the capture to start", || Ok(capture.log().contains("listening on").then_some(())))?;
    Ok(capture)
}

#[test]
fn addresses_and_routes_follow_the_holder_through_a_kill_a_freeze_and_a_stop() -> Result<()> {
    enter::lab(|| {
        let mut all = start(KEYS)?;
        wait_for_holder(&all.pair, "lb1")?;
        wait_for_status(all.node("lb1")?, None)?;
        let lab = &all.pair.lab;
        ensure!(
            lab.addresses("lb1")?
                .iter()
                .any(|held| held.address == ip(ON_SIDE) && held.interface == SIDE_LINK)
        );
        let route = lab.ip("lb1", "route get 10.2.0.10")?;
        ensure!(route.contains("src 10.2.0.1 "), "the kernel chooses a virtual source: {route}");
        // From now on the island's client is behind the gateway.
        lab.ip(ISLAND, &format!("route add {ON_ISLAND} dev eth0 src 203.0.113.10"))?;
        all.node_mut("lb1")?.kill()?;
        wait_for_holder(&all.pair, "lb2")?;
        all.restart("lb1")?;
        all.redundant()?;
        all.signal("lb2", Signal::Stop)?;
        wait_for_holder(&all.pair, "lb1")?;
        all.node_mut("lb2")?.kill()?;
        all.node_mut("lb1")?.stop()?;
        ensure!(routes(&all.pair, "lb1")?.is_empty() && all.pair.lab.holders(ip(ON_SIDE))?.is_empty());
        Ok(())
    })
}

#[test]
fn planned_moves_and_an_upgrade_keep_the_connections_of_every_address() -> Result<()> {
    enter::lab(|| {
        let all = start(KEYS)?;
        wait_for_holder(&all.pair, "lb1")?;
        let probes = start_probes(&CLIENTS)?;
        switch(&all, "lb1", "lb2")?;
        // The old holder must find its clients again without claiming an address.
        all.pair.lab.ip("lb1", "neighbour flush dev eth0")?;
        all.pair.lab.ip("lb1", "neighbour flush dev eth2")?;
        finish_probes(probes)?;
        wait_for_holder(&all.pair, "lb2")?;
        let probes = start_probes(&CLIENTS)?;
        let mut monitor = in_node("lb2", "ip");
        monitor.args(["monitor", "address", "route"]);
        let monitor = Process::start("monitor", monitor)?;
        all.node("lb2")?.json(&["upgrade"])?;
        finish_probes(probes)?;
        ensure!(!monitor.log().contains("Deleted"), "{}", monitor.log());
        let changed = NodeSettings { more: String::new(), ..all.settings[1].clone() };
        Cygnet::write_files(&changed)?;
        let refusal = all.node("lb2")?.json(&["upgrade"]).err().context("it was not refused")?.to_string();
        ensure!(refusal.contains("would move a held address"), "{refusal}");
        switch(&all, "lb2", "lb1")?;
        wait_for_holder(&all.pair, "lb1")
    })
}

#[test]
fn the_keys_change_under_load_while_the_address_stays() -> Result<()> {
    enter::lab(|| {
        let plain = ClusterSettings { also_listen: Vec::new(), ..cluster("") };
        let all = CygnetPair::start_on(build()?, &nodes(""), &plain)?;
        let (lb1, monitor) = (all.node("lb1")?, address_monitor("lb1")?);
        let probes = start_probes(&[(CLIENT, &VIP.to_string())])?;
        lb1.apply(&cluster(KEYS).text().replace(&format!("\"{VIP}\""), &format!("\"{VIP}/24\"")))?;
        wait_for_holder(&all.pair, "lb1")?;
        let arp = capture(SIDE, "arp")?;
        lb1.apply(&cluster(KEYS).text().replace("routes =", "announce_interval = \"1s\"\nroutes ="))?;
        let announcement = format!("tell {ON_SIDE},");
        until(LIMIT, "repeated announcements", || {
            Ok((arp.log().matches(&announcement).count() > 3).then_some(()))
        })?;
        lb1.force_apply(&plain.text())?;
        wait_for_routes(&all.pair, "lb1", &[])?;
        for (_, address) in CLIENTS {
            until(LIMIT, &format!("{address} to go"), || {
                Ok(all.pair.lab.holders(ip(address))?.is_empty().then_some(()))
            })?;
        }
        finish_probes(probes)?;
        ensure!(!monitor.log().contains(&VIP.to_string()), "the address was touched: {}", monitor.log());
        wait_for_status(lb1, None)
    })
}

#[test]
fn what_another_program_removes_is_restored_or_reported() -> Result<()> {
    enter::lab(|| {
        let all = start(KEYS)?;
        let (lab, lb1) = (&all.pair.lab, all.node("lb1")?);
        for change in
            ["route del 203.0.113.0/24", "-6 route flush table 100", "address del 198.51.100.100/32 dev eth0"]
        {
            wait_for_holder(&all.pair, "lb1")?;
            lab.ip("lb1", change)?;
        }
        wait_for_holder(&all.pair, "lb1")?;
        let via = |gateway| cluster(KEYS).text().replace("198.51.100.10\"", gateway);
        let refusal = String::from_utf8(lb1.try_apply(&via("172.16.0.1\""))?.stderr)?;
        ensure!(refusal.contains("the gateway 172.16.0.1 is in no network"), "{refusal}");
        lb1.apply(&via("10.2.0.10\""))?;
        until(LIMIT, "the new gateway", || {
            Ok(lab.ip("lb1", "route")?.contains("via 10.2.0.10").then_some(()))
        })?;
        // With the first address of a network, the kernel removes all further ones.
        let monitor = address_monitor("lb1")?;
        lab.ip("lb1", "address del 10.2.0.1/24 dev eth2")?;
        wait_for_routes(&all.pair, "lb1", &[&ROUTES[..], &["10.2.0.0/24"]].concat())?;
        ensure!(!monitor.log().contains(ON_SIDE), "{}", monitor.log());
        lab.ip("lb1", "address add 10.2.0.1/24 dev eth2")?;
        // With the same fault on the standby, the address stays.
        lab.ip("lb2", "-6 route add default dev eth1 table 100 metric 1023")?;
        wait_for_status(
            lb1,
            Some("lb2 cannot hold vip www: the route ::/0 via 2001:db8:7::10 table 100: another"),
        )?;
        lab.ip("lb1", "-6 route replace default dev eth1 table 100 metric 1023")?;
        for node in &all.nodes {
            wait_for_status(
                node,
                Some("lb1 lacks the route ::/0 via 2001:db8:7::10 table 100: another route has"),
            )?;
        }
        for node in BALANCERS {
            lab.ip(node, "-6 route del default dev eth1 table 100")?;
        }
        all.nodes.iter().try_for_each(|node| wait_for_status(node, None))?;
        wait_for_holder(&all.pair, "lb1")
    })
}

#[test]
fn a_tracked_interface_moves_the_whole_group_and_an_id_may_repeat_in_another_network() -> Result<()> {
    enter::lab(|| {
        let pair = build()?;
        for node in BALANCERS {
            pair.lab.ip(node, "link add uplink up type veth peer name far")?;
            pair.lab.ip(node, "link set far up")?;
        }
        let more = "[[vip]]\nname = \"inside\"\naddress = \"10.1.0.100/24\"\nprotocol = \"vrrp3\"\nid = 51\nmode = \"hold\"\n\
                    interval = \"250ms\"\npreempt = false\nsync_group = \"edge\"\n";
        let lines = format!("{KEYS}sync_group = \"edge\"\n").leak();
        let cluster = ClusterSettings { more: more.to_owned(), ..cluster(lines) };
        let nodes = nodes("[vip.inside]\ninterface = \"eth1\"\ntrack_interfaces = [\"uplink\"]\n");
        let all = CygnetPair::start_on(pair, &nodes, &cluster)?;
        let lab = &all.pair.lab;
        lab.ip("lb1", "link set far down")?;
        wait_for_holder(&all.pair, "lb2")?;
        ensure!(lab.one_holder(ip("10.1.0.100"), STEADY, LIMIT)? == "lb2");
        wait_for_status(all.node("lb1")?, Some("uplink is down or has no carrier"))?;
        let why =
            || Ok(all.node("lb2")?.json(&["why"])?.to_string().contains("uplink is down").then_some(()));
        until(LIMIT, "`why` to name the interface", why)?;
        lab.ip("lb1", "link set far up")?;
        all.redundant()?;
        // The interface of an address is tracked without being listed.
        lab.carrier_lost("lb2", SIDE_LINK)?;
        wait_for_holder(&all.pair, "lb1")
    })
}

#[test]
fn a_virtual_mac_covers_its_own_link_and_family_with_carp_too() -> Result<()> {
    enter::lab(|| {
        let all = start(format!("{KEYS}virtual_mac = true\n").leak())?;
        let macs = || -> Result<String> {
            Ok(all.pair.lab.ip(ISLAND, "neighbour")? + &all.pair.lab.ip(SIDE, "neighbour")?)
        };
        wait_for_holder(&all.pair, "lb1")?;
        let probes = start_probes(&CLIENTS)?;
        switch(&all, "lb1", "lb2")?;
        finish_probes(probes)?;
        wait_for_holder(&all.pair, "lb2")?;
        let shown = macs()?;
        let with_virtual_mac: Vec<&str> =
            shown.lines().filter(|line| line.contains("00:00:5e:00:01:33")).collect();
        ensure!(with_virtual_mac.len() == 1 && with_virtual_mac[0].starts_with(ON_ISLAND), "{shown}");
        let carp = ClusterSettings {
            interval_ms: 1000,
            ..cluster(format!("{KEYS}virtual_mac = true\npassword = \"secret\"\n").leak())
        };
        all.node("lb1")?.force_apply(&carp.text().replace("vrrp3", "carp"))?;
        for node in &all.nodes {
            let is_elected = |vip: &serde_json::Value| vip["protocol"] == "carp" && !vip["holder"].is_null();
            until(LIMIT, "an election by CARP", || {
                Ok(is_elected(&node.get("/v1/vips")?["vips"][0]).then_some(()))
            })?;
        }
        wait_for_holder(&all.pair, &all.pair.lab.one_holder(VIP, Duration::from_millis(1500), LIMIT)?)
    })
}

/// The keepalived.conf that corresponds to [`KEYS`], with the address on the side link advertised.
fn keepalived(priority: u8) -> String {
    format!(
        "global_defs {{\n vrrp_version 3\n}}\nvrrp_instance www {{\n state BACKUP\n interface eth0\n virtual_router_id 51\n \
         priority {priority}\n advert_int 0.25\n virtual_ipaddress {{\n {VIP}/24\n {ON_SIDE}/24 dev {SIDE_LINK}\n }}\n \
         virtual_ipaddress_excluded {{\n {ON_ISLAND}/24\n {ON_ISLAND_6}/64\n }}\n}}\n"
    )
}

#[test]
fn keepalived_with_dev_and_excluded_addresses_shares_the_virtual_router() -> Result<()> {
    enter::lab(|| {
        let (pair, wire) = (build()?, capture("watch", "ip proto 112")?);
        let node = NodeSettings { more: nodes("")[0].more.clone(), ..NodeSettings::new("lb1", &["lb1"]) };
        let text = cluster(KEYS).text().replace("\"10.2.0.100/24\", ", "");
        let text = text.replace(
            &format!("address = \"{VIP}\""),
            &format!("addresses = [\"{VIP}/24\", \"{ON_SIDE}/24\"]"),
        );
        let mut cygnet = Cygnet::start(&node)?;
        cygnet.apply(&text)?;
        wait_for_holder(&pair, "lb1")?;
        let mut standby = Keepalived::start_with("lb2", &keepalived(100))?;
        until(LIMIT, "keepalived to start", || Ok(standby.log().contains("Entering BACKUP").then_some(())))?;
        holds_for(Duration::from_millis(1500), "keepalived stands by", || {
            Ok(pair.lab.holders(VIP)? == ["lb1"])
        })?;
        cygnet.stop()?;
        for (_, address) in CLIENTS {
            until(LIMIT, "keepalived to take over", || {
                Ok((pair.lab.holders(ip(address))? == ["lb2"]).then_some(()))
            })?;
        }
        let cygnet = Cygnet::start(&node)?;
        cygnet.wait_vip(LIMIT, "Cygnet to follow keepalived", |vip| {
            vip.role == "standby" && vip.holder.is_some()
        })?;
        ensure!(cygnet.get("/v1/vips")?["vips"][0]["wire"]["anomalies"].as_array().is_some_and(|all| {
            all.iter().all(|anomaly| !anomaly["name"].to_string().contains("address"))
        }));
        standby.stop()?;
        wait_for_holder(&pair, "lb1")?;
        let log = wire.log();
        let mut adverts = log.lines().filter(|line| line.contains("Advertisement")).peekable();
        ensure!(
            adverts.peek().is_some() && adverts.all(|line| line.ends_with(&format!("{VIP},{ON_SIDE}"))),
            "{log}"
        );
        Ok(())
    })
}

#[test]
fn watch_mode_keeps_connections_to_addresses_that_keepalived_has_on_other_links() -> Result<()> {
    enter::lab(|| {
        let watching = ClusterSettings {
            mode: "watch",
            also_listen: [ON_SIDE, ON_ISLAND].map(|address| service(address).to_string()).to_vec(),
            ..cluster("unadvertised = [\"198.51.100.100/24\", \"10.2.0.100/24\"]\n")
        };
        let all = CygnetPair::start_on(build()?, &nodes(""), &watching)?;
        let mut holder = Keepalived::start_with("lb1", &keepalived(150))?;
        all.holder_is("lb1")?;
        let _standby = Keepalived::start_with("lb2", &keepalived(100))?;
        all.redundant()?;
        all.nodes.iter().try_for_each(|node| wait_for_status(node, None))?;
        let probes = start_probes(&CLIENTS[..2])?;
        holder.stop()?;
        all.holder_is("lb2")?;
        for probe in probes {
            probe.settled(probe::unix_ms(), Duration::from_millis(500), LIMIT)?;
            let fates = probe.finish()?.fates();
            ensure!(fates == "up 5", "{fates}");
        }
        BALANCERS.iter().try_for_each(|node| wait_for_routes(&all.pair, node, &[]))
    })
}

#[test]
fn the_kernel_forwards_between_two_interfaces_of_one_virtual_router() -> Result<()> {
    enter::lab(|| {
        let lines = "unadvertised = [\"198.51.100.100/24\", \"10.1.0.100/24\"]\n";
        let more = format!(
            "[[service]]\nname = \"fast\"\nlisten = [\"{ON_ISLAND}:80\"]\nforward = \"kernel\"\nsource = \"10.1.0.100\"\n\
             [[service.server]]\nname = \"one\"\naddress = \"10.1.0.11:8080\"\n"
        );
        let cluster = ClusterSettings { more, also_listen: Vec::new(), ..cluster(lines) };
        let more = "[vip.www]\ninterfaces = { \"10.1.0.100\" = \"eth1\" }\n";
        let nodes = NodeSettings::pair().map(|node| NodeSettings { more: more.to_owned(), ..node });
        let all = CygnetPair::start_on(build()?, &nodes, &cluster)?;
        all.nodes.iter().try_for_each(|node| wait_for_status(node, None))?;
        let probes = start_probes(&[(ISLAND, ON_ISLAND)])?;
        switch(&all, "lb1", "lb2")?;
        finish_probes(probes)?;
        wait_for_routes(&all.pair, "lb1", &[])
    })
}

#[test]
fn a_former_holder_keeps_its_routes_only_for_the_remaining_connections() -> Result<()> {
    enter::lab(|| {
        let all = start(KEYS)?;
        let lab = &all.pair.lab;
        lab.ip("lb1", "route add default via 10.2.0.10")?;
        lab.ip(ISLAND, &format!("route add {ON_ISLAND} dev eth0 src 203.0.113.10"))?;
        wait_for_holder(&all.pair, "lb1")?;
        let probes = start_probes(&CLIENTS)?;
        switch(&all, "lb1", "lb2")?;
        until(LIMIT, "lb1 to use its own gateway", || {
            Ok(lab.ip("lb1", "route get 203.0.113.10")?.contains("via 10.2.0.10").then_some(()))
        })?;
        finish_probes(probes)?;
        until(LIMIT, "the rules to go", || Ok((!lab.ip("lb1", "rule")?.contains(ON_ISLAND)).then_some(())))
    })
}
