//! One vhid of CARP with an IPv4 and an IPv6 address: one holder of both, and a planned move that keeps the connections of both.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::pair::{BALANCERS, CLIENT};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT};
use cygnet_lab::probe::{self, Probe};
use cygnet_lab::scenario::{CygnetPair, STEADY, print_report};
use cygnet_lab::wait;

use super::six::{self, usable};
use super::{nothing_is_left, said_of};

const FOUR: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 101));
const SIX: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 2, 0, 0, 0, 0, 0x101));

#[test]
fn a_vhid_with_both_families_has_one_holder_and_moves_with_the_connections_of_both() -> Result<()> {
    enter::lab(|| {
        let services = [FOUR, SIX].map(|address| SocketAddr::new(address, 80));
        let more = format!(
            "[[vip]]\nname = \"both\"\naddresses = [\"{FOUR}\", \"{SIX}\"]\nprotocol = \"carp\"\nid = 53\nmode = \"hold\"\n\
             password = \"secret\"\npreempt = false\n"
        );
        let also_listen = services.map(|service| service.to_string()).to_vec();
        let cluster = ClusterSettings { preempt: false, also_listen, more, ..ClusterSettings::default() };
        let all = CygnetPair::start(&cluster)?;
        six::number(&all.pair.lab)?;
        let first = all.pair.lab.one_holder(SIX, STEADY, LIMIT)?;
        let second = if first == "lb1" { "lb2" } else { "lb1" };
        let holds = |node: &str| {
            wait::until(LIMIT, &format!("{node} to hold both addresses"), || {
                let holders = [all.pair.lab.holders(FOUR)?, all.pair.lab.holders(SIX)?];
                Ok(holders.iter().all(|holders| holders == &[node]).then_some(()))
            })
        };
        holds(&first)?;
        usable(&first, &SIX.to_string())?;
        let mut probes = Vec::new();
        for service in services {
            let settings =
                probe::Settings { deadline: Duration::from_secs(5), ..probe::Settings::new(service) };
            probes.push(Probe::start_warm(CLIENT, &settings)?);
        }
        let since = probe::unix_ms();
        // The standby has received advertisements over both families, and discarded none.
        let shown = wait::until(LIMIT, "the other node to stand by", || {
            let shown = all.node(second)?.json(&["vip"])?;
            let vip =
                shown["vips"].as_array().into_iter().flatten().find(|vip| vip["name"] == "both").cloned();
            Ok(vip.filter(|vip| vip["role"] == "standby" && vip["adverts_heard"].as_u64() >= Some(2)))
        })?;
        ensure!(
            shown["discarded"] == serde_json::json!([]) && shown["rivals"] == serde_json::json!([]),
            "{shown}"
        );
        let done = all.node(&first)?.command(&["switchover", "--vip", "both", "--to", second, "--yes"])?;
        let said = said_of(&done);
        ensure!(said.contains("0 were broken"), "{said}");
        holds(second)?;
        for probe in probes {
            probe.settled(since, Duration::from_millis(500), LIMIT)?;
            let report = probe.finish()?;
            print_report("a move of a vhid with both families", &report);
            ensure!(
                report.failures() == 0 && report.fates() == "up 5",
                "{:?} {}",
                report.failed,
                report.fates()
            );
        }
        BALANCERS.iter().try_for_each(|node| nothing_is_left(node))
    })
}
