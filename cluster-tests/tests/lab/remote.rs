//! Access from another machine: the API only with an identity file, and the metrics without one. Also tests two links between the
//! nodes.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::process::Output;
use std::time::Instant;

use anyhow::{Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::figures::figure;
use cygnet_lab::inside;
use cygnet_lab::pair::{BACK, BALANCERS, CLIENT, SERVICE, back_address, front_address};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, NodeSettings, program};
use cygnet_lab::process::in_node;
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::wait;
use serde_json::Value;
use tokio::net::TcpStream;

const PEER_PORT: u16 = 7300;
const PORT: u16 = 7301;
const METRICS_PORT: u16 = 7302;

/// Runs something on lb2, as on any other machine.
fn elsewhere(program: &Path, arguments: &[&str]) -> Result<Output> {
    Ok(in_node("lb2", program).args(arguments).output()?)
}

#[test]
fn remote_access_needs_a_client_certificate() -> Result<()> {
    enter::once(|| {
        let address = format!("{}:{PORT}", back_address("lb1"));
        let mut nodes = NodeSettings::encrypted_pair();
        nodes[0].more = format!("[remote]\nlisten = \"{address}\"\noperators = [\"anna\"]\n");
        let all = CygnetPair::start_with(&nodes, &ClusterSettings::default())?;
        let file = Path::new(enter::FILES).join("anna.pem").display().to_string();
        let made = all.node("lb1")?.json(&["access", "create", "anna", "--file", &file])?;
        ensure!(made["role"] == "operator" && made["listen"] == address, "{made}");

        let ask = |command: &[&str]| {
            elsewhere(&program()?, &[&["--node", &address, "--identity", &file], command].concat())
        };
        let status = wait::until(LIMIT, "an answer from afar", || {
            let output = ask(&["status", "-o", "json"])?;
            Ok(output.status.success().then_some(output.stdout))
        })?;
        let status: Value = serde_json::from_slice(&status)?;
        ensure!(status["node"] == "lb1", "{status}");
        wait::until(LIMIT, "the connections of both nodes", || {
            let open: Value = serde_json::from_slice(&ask(&["connections", "list", "-o", "json"])?.stdout)?;
            Ok((open["nodes"] == serde_json::json!(BALANCERS)).then_some(()))
        })?;
        let drained = ask(&["server", "drain", "web", "backend1", "--yes"])?;
        ensure!(drained.status.success(), "{}", String::from_utf8_lossy(&drained.stderr));
        let events = all.node("lb1")?.json(&["events", "--kind", "command"])?.to_string();
        ensure!(events.contains(&format!("certificate anna from {}", back_address("lb2"))), "{events}");

        let url = format!("https://{address}/v1/status");
        let curl = |more: &[&str]| elsewhere(Path::new("curl"), &[&["-sk", &url], more].concat());
        let known = curl(&["--cert", &file])?;
        ensure!(known.stdout.starts_with(b"{\"schema\":2"), "any HTTP client will do: {known:?}");
        let imported = Path::new(enter::FILES).join("anna.p12").display().to_string();
        let made = all.node("lb1")?.json(&["access", "create", "anna", "--browser", "--file", &imported])?;
        let imported = format!("{imported}:{}", made["password"].as_str().unwrap_or_default());
        let page = curl(&["--cert-type", "P12", "--cert", &imported, "--request-target", "/"])?;
        ensure!(String::from_utf8_lossy(&page.stdout).contains("page/main.js"), "{page:?}");
        let stranger = curl(&[])?;
        ensure!(!stranger.status.success() && stranger.stdout.is_empty(), "{stranger:?}");
        Ok(())
    })
}

#[test]
fn a_remote_copy_has_its_base_on_each_node_and_an_update_reveals_no_hash() -> Result<()> {
    enter::once(|| {
        let mut nodes = NodeSettings::encrypted_pair();
        for node in &mut nodes {
            node.more = format!(
                "[remote]\nlisten = \"{}:{PORT}\"\noperators = [\"anna\"]\n",
                back_address(&node.name)
            );
        }
        let all = CygnetPair::start_with(&nodes, &ClusterSettings::default())?;
        let lb1 = all.node("lb1")?;
        let path = |name: &str| format!("{}/{name}", enter::FILES);
        lb1.json(&["access", "create", "anna", "--file", &path("anna.pem")])?;
        let site = "[[site]]\nnames = ['a.test']\nlisten = ['192.0.2.100:8099']\ntls = false\n\
                    http.basic_auth = 'shared:users'\nrule = [{ respond = 200 }]\n";
        let text = String::from_utf8(lb1.command(&["config", "show"])?.stdout)? + site;
        let write_users = |copy: &str, users: &[&str]| {
            let lines = users.iter().flat_map(|user| [user, ":$apr1$abcdefgh$h9FWgUz3n9YxylKLlR5SQ/\n"]);
            fs::write(path(&format!("{copy}/users")), lines.collect::<String>())
        };
        for copy in ["afar", "here"] {
            fs::create_dir(path(copy))?;
            fs::write(path(&format!("{copy}/cluster.toml")), &text)?;
            write_users(copy, &["anna", "guest"])?;
        }
        let from_afar = |node: &str, verb: &[&str]| {
            let address = format!("{}:{PORT}", back_address(node));
            let start = ["--node", &address, "--identity", &path("anna.pem"), "config"];
            elsewhere(&program()?, &[&start, verb, &[&path("afar")]].concat())
        };
        wait::until(LIMIT, "an apply from afar", || {
            Ok(from_afar("lb1", &["apply", "--yes"])?.status.success().then_some(()))
        })?;

        write_users("here", &["anna"])?;
        lb1.json(&["config", "apply", "--yes", "--wait", &path("here")])?;
        let refused = from_afar("lb2", &["apply", "--yes"])?;
        ensure!(String::from_utf8_lossy(&refused.stderr).contains("removed guest"), "{refused:?}");
        let updated = from_afar("lb2", &["update"])?;
        ensure!(
            updated.status.success() && !fs::read_to_string(path("afar/users"))?.contains("guest"),
            "{updated:?}"
        );

        write_users("here", &["anna", "carl"])?;
        lb1.json(&["config", "apply", "--yes", "--wait", &path("here")])?;
        let withheld = from_afar("lb1", &["update"])?;
        ensure!(
            !withheld.status.success() && !fs::read_to_string(path("afar/users"))?.contains("carl"),
            "{withheld:?}"
        );
        ensure!(from_afar("lb1", &["apply", "--yes"])?.status.code() == Some(6));
        Ok(())
    })
}

#[test]
fn a_remote_collector_sees_the_holder_and_the_traffic_counters() -> Result<()> {
    enter::lab(|| {
        let mut nodes = NodeSettings::pair();
        for node in &mut nodes {
            node.top = format!("metrics = \"{}:{METRICS_PORT}\"\n", back_address(&node.name));
        }
        let all = CygnetPair::start_with(&nodes, &ClusterSettings::default())?;
        all.holder_is("lb1")?;
        let client = inside::runtime(CLIENT)?;
        drop(client.block_on(client.spawn(TcpStream::connect(SERVICE)))??);
        let told = |node: &str, line: &str| {
            wait::until(LIMIT, &format!("{node} to tell {line}"), || {
                let url = format!("http://{}:{METRICS_PORT}/metrics", back_address(node));
                let output = elsewhere(Path::new("curl"), &["-s", &url])?;
                Ok(String::from_utf8_lossy(&output.stdout).lines().any(|told| told == line).then_some(()))
            })
        };
        told("lb1", "cygnet_vip_active{vip=\"www\"} 1")?;
        told("lb2", "cygnet_vip_active{vip=\"www\"} 0")?;
        told("lb1", "cygnet_service_accepted_total{service=\"web\"} 1")?;
        told("lb2", "cygnet_service_accepted_total{service=\"web\"} 0")
    })
}

/// Over which address the nodes talk to each other.
fn talk_over(all: &CygnetPair, address: fn(&str) -> IpAddr) -> Result<()> {
    for (node, other) in [BALANCERS, ["lb2", "lb1"]].map(|[node, other]| (node, other)) {
        let wanted = format!("{}:{PEER_PORT}", address(other));
        wait::until(LIMIT, &format!("{node} to talk to {other} over {wanted}"), || {
            let told = all.node(node)?.json(&["cluster", "members"])?;
            let members = told["members"].as_array().cloned().unwrap_or_default();
            let is_it = |member: &Value| {
                member["name"] == other && member["via"] == *wanted && member["connected"] == true
            };
            Ok(members.iter().any(is_it).then_some(()))
        })?;
    }
    Ok(())
}

#[test]
fn a_change_commits_over_the_second_link_when_the_first_is_cut() -> Result<()> {
    enter::lab(|| {
        let nodes = NodeSettings::encrypted_pair().map(|node| NodeSettings { both_links: true, ..node });
        let cluster = ClusterSettings::default();
        let all = CygnetPair::start_with(&nodes, &cluster)?;
        all.holder_is("lb1")?;
        talk_over(&all, back_address)?;
        let began = Instant::now();
        all.pair.lab.partition(BACK, "lb1", "lb2")?;
        all.node("lb2")?.apply(&format!("# changed\n{}", cluster.text()))?;
        talk_over(&all, front_address)?;
        figure(
            "a cut link between the nodes",
            &format!("changed and connected after {} ms", began.elapsed().as_millis()),
        );
        all.holder_is("lb1")?;
        all.pair.lab.heal_partitions()?;
        talk_over(&all, back_address)?;
        for node in BALANCERS {
            all.node(node)?.wait_status(LIMIT, "the change", |status| status.config.running == 2)?;
        }
        Ok(())
    })
}
