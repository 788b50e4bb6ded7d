//! A hook for `alert` gets one event when something breaks and one when it is repaired, whatever happens to the nodes
//! in between.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::health::Health;
use cygnet_lab::net::port;
use cygnet_lab::pair::{BACK, BALANCERS, CLIENT, SERVERS, SERVICE, VIP, WITNESS};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::wait::{holds_for, until};
use cygnet_lab::{command, enter, process};

/// The only server of the service `shop`; no witness runs in this node.
const SHOP: &str = "10.1.0.3:8080";

fn file(name: &str) -> PathBuf {
    Path::new(enter::FILES).join(name)
}

/// A hook that writes down each alert and each all-clear.
fn pager() -> String {
    pager_for("['alert']")
}

fn pager_for(events: &str) -> String {
    let script = format!("echo $CYGNET_EVENT_KIND $CYGNET_EVENT_SUBJECT >> {}", file("pager").display());
    format!("[[hook]]\nname = \"pager\"\nevents = {events}\ncommand = [\"/bin/sh\", \"-c\", {script:?}]\n")
}

fn pages() -> Vec<String> {
    std::fs::read_to_string(file("pager")).unwrap_or_default().lines().map(str::to_owned).collect()
}

/// Waits until the hook has written these lines in any order, and no others.
fn paged(lines: &[&str]) -> Result<()> {
    let is_all = || {
        let pages = pages();
        pages.len() == lines.len() && lines.iter().all(|line| pages.iter().any(|page| page == line))
    };
    until(LIMIT, "the lines of the hook", || Ok(is_all().then_some(())))
        .with_context(|| format!("expected {lines:?}, got {:?}", pages()))
}

#[test]
fn an_outage_gives_one_alert_and_one_all_clear_although_its_reporter_is_upgraded_and_dies() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        let shop = Health::start(WITNESS, SHOP.parse()?)?;
        let more = format!(
            "[[service]]\nname = \"shop\"\nlisten = [\"{VIP}:81\"]\ncheck = {{ type = \"http\", interval = \"200ms\" }}\n\
             [[service.server]]\nname = \"s1\"\naddress = \"{SHOP}\"\n{}",
            pager()
        );
        all.node("lb1")?.apply(&ClusterSettings { more, ..ClusterSettings::default() }.text())?;
        shop.set_status(503)?;
        let mut expected = vec!["no-server service shop"];
        paged(&expected)?;
        // The other node would raise the alert 2 s later, unless it has learnt of this one.
        holds_for(Duration::from_secs(3), "one alert", || Ok(pages() == expected))?;

        let upgraded = all.node("lb1")?.json(&["upgrade"])?;
        let pid = upgraded["to"]["pid"].as_u64().context("a pid")?;
        until(LIMIT, "the new process to take part", || {
            let status = all.node("lb1")?.get("/v1/status")?;
            Ok(status["members"][0]["report"]["conditions"].is_object().then_some(()))
        })?;
        command::signal(command::Signal::Kill, &[u32::try_from(pid)?])?;
        expected.push("node-lost node lb1");
        paged(&expected)?;

        shop.set_status(200)?;
        expected.push("no-server-cleared service shop");
        paged(&expected)?;
        all.restart("lb1")?;
        expected.push("node-lost-cleared node lb1");
        paged(&expected)?;
        // With an open condition, lb1 would announce its end a second time, after its first ten seconds.
        holds_for(Duration::from_secs(10), "no further all-clear", || Ok(pages() == expected))
    })
}

#[test]
fn faults_that_only_the_holder_sees_raise_alerts_and_reach_the_verdict_of_the_standby() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let (folder, works) = (file("access"), file("works"));
        let log = folder.join("tight.log");
        std::fs::create_dir(&folder)?;
        let more = format!(
            "[[service]]\nname = \"tight\"\nlisten = [\"{VIP}:81\"]\nmax = 1\nlog = {log:?}\n\
             [[service.server]]\nname = \"s1\"\naddress = \"{}\"\n\
             [[hook]]\nname = \"cloud\"\nevents = [\"queue-full\"]\ncommand = [\"/usr/bin/test\", \"-e\", {works:?}]\n{}",
            SERVERS[0].1,
            pager(),
            log = log.display().to_string(),
            works = works.display().to_string(),
        );
        all.node("lb1")?.apply(&ClusterSettings { more, ..ClusterSettings::default() }.text())?;
        all.holder_is("lb1")?;
        std::fs::remove_dir_all(&folder)?;
        // Two workers may accept them in either order, so either may be the one that is refused.
        let two_clients =
            format!("exec 3<>/dev/tcp/{0}/81 4<>/dev/tcp/{0}/81; read -t 3 -u 4; true", SERVICE.ip());
        ensure!(process::in_node(CLIENT, "bash").args(["-c", &two_clients]).status()?.success());
        let unwritable = format!("log-unwritable log {}", log.display());
        let begun = ["queue-full service tight", &unwritable, "failing-hook hook cloud"];
        until(LIMIT, "the alerts", || Ok((pages().len() >= begun.len()).then_some(())))?;
        let status = all.node("lb2")?.get("/v1/status")?;
        ensure!(status["verdict"] == "DEGRADED", "{status}");
        ensure!(status["conditions"].to_string().contains("lb1 cannot write it: No such file"), "{status}");

        std::fs::create_dir(&folder)?;
        std::fs::write(&works, "")?;
        let ended = begun.map(|line| line.replacen(' ', "-cleared ", 1));
        paged(&begun.into_iter().chain(ended.iter().map(String::as_str)).collect::<Vec<_>>())
    })
}

#[test]
fn a_dead_switch_that_carries_the_cluster_link_sends_one_alert_and_one_all_clear_from_each_node() -> Result<()>
{
    enter::lab(|| {
        let more = pager_for("['server-down', 'server-up', 'alert']");
        let more = format!("[service.check]\ntype = 'tcp'\n{more}");
        let all = CygnetPair::start(&ClusterSettings { more, ..ClusterSettings::default() })?;
        all.holder_is("lb1")?;
        let set_switch = |state| {
            BALANCERS
                .iter()
                .try_for_each(|node| command::run("ip", &["link", "set", &port(node, BACK), state]).map(drop))
        };
        set_switch("down")?;
        let mut expected = vec!["no-server service web", "node-lost node lb1"];
        paged(&expected)?;
        holds_for(Duration::from_secs(5), "no further alert", || Ok(pages().len() == expected.len()))?;
        set_switch("up")?;
        expected.extend(["no-server-cleared service web", "node-lost-cleared node lb1"]);
        paged(&expected)
    })
}
