//! A pair with more sites than the nodes compare, in a text that needs the larger limits of the log.

use std::net::TcpListener;
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::many_sites::{self, Sites};
use cygnet_lab::pair::{CLIENT, SECURE, SERVERS};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::wait::until;
use cygnet_lab::{enter, inside};

use crate::holder::servers_out_of_reach;

const SITES: usize = 1100;
const FIRST: &str = "10.1.0.11:8090";
const SECOND: &str = "10.1.0.12:8090";
/// Nothing listens there.
const DEAD: [&str; 2] = ["10.1.0.11:8091", "10.1.0.12:8091"];
const START_LIMIT: Duration = Duration::from_secs(60);

fn text(sites: &Sites, servers: impl Fn(usize) -> &'static [&'static str]) -> String {
    let tables = sites.tables(SECURE, |site| servers(site).iter().map(|it| (*it).to_owned()).collect());
    let settings = ClusterSettings::default().text();
    let vip = settings.split("[[service]]").next().unwrap_or_default();
    format!("{vip}{tables}#{}\n", "-".repeat(1 << 20))
}

#[test]
fn a_thousand_sites_survive_a_change_an_upgrade_and_a_failover_and_their_alerts_are_summed_up() -> Result<()>
{
    enter::alone(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        for ((node, _), address) in SERVERS.into_iter().zip([FIRST, SECOND]) {
            many_sites::serve(inside::call(node, || Ok(TcpListener::bind(address)?))?);
        }
        let folder = tempfile::tempdir()?;
        let sites = Sites::create(folder.path(), SITES)?;
        let request = |site| inside::call(CLIENT, || sites.request(SECURE, site));
        let runs = |all: &CygnetPair, version| {
            all.nodes.iter().try_for_each(|node| {
                node.wait_status(START_LIMIT, "OK", |it| it.verdict == "OK" && it.config.running == version)
                    .map(drop)
            })
        };
        all.node("lb1")?.force_apply(&text(&sites, |_| &[FIRST, SECOND]))?;
        runs(&all, 2)?;
        [0, SITES / 2, SITES - 1].into_iter().try_for_each(|site| request(site).map(drop))?;

        let changed = text(&sites, |site| if site == 7 { &[SECOND] } else { &[FIRST, SECOND] });
        let (lb1, lb2) = (all.node("lb1")?, all.node("lb2")?);
        let ((), failed) = inside::call(CLIENT, || {
            sites.failures_during(SECURE, || {
                lb2.apply(&changed)?;
                let upgrade = lb1.command(&["upgrade"])?;
                ensure!(upgrade.status.success(), "{}", String::from_utf8_lossy(&upgrade.stderr));
                Ok(())
            })
        })?;
        ensure!(failed.is_empty(), "{failed:?}");
        ensure!([request(7)?, request(7)?] == [SECOND, SECOND]);
        runs(&all, 3)?;

        all.node_mut("lb2")?.kill()?;
        all.restart("lb2")?;
        runs(&all, 3)?;
        // More sites are dead for both nodes than a status can name.
        all.node("lb1")?
            .force_apply(&text(&sites, |site| if site % 10 == 0 { &DEAD } else { &[FIRST, SECOND] }))?;
        for node in &all.nodes {
            node.wait_status(START_LIMIT, "dead sites", |it| it.verdict != "OK" && it.config.running == 4)?;
        }
        all.holder_is("lb1")?;
        servers_out_of_reach(&all, "lb1", true)?;
        all.holder_is("lb2")?;
        request(SITES - 1)?;
        servers_out_of_reach(&all, "lb1", false)?;

        let lb2 = all.node("lb2")?;
        lb2.force_apply(&text(&sites, |_| &DEAD))?;
        lb2.wait_status(START_LIMIT, "DOWN", |status| status.verdict == "DOWN")?;
        // Either node may announce it.
        let alerts = until(LIMIT * 3, "an alert for all sites", || {
            let events = lb2.json(&["events", "--cluster", "--kind", "no-server"])?.to_string();
            Ok(events.contains("1100 services are affected").then_some(events))
        })?;
        ensure!(alerts.matches("no usable server").count() < SITES / 2, "{alerts}");
        Ok(())
    })
}
