//! Names that no public authority issues get a certificate from the cluster's own. The lab has no route to a public one.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::pair::{CLIENT, Pair, SECURE, VIP};
use cygnet_lab::pebble::{ORDER_LIMIT, Pebble};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, LIMIT, NodeSettings, state_dir};
use cygnet_lab::process::in_node;
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::wait::until;
use serde_json::json;

fn start(pair: Pair) -> Result<CygnetPair> {
    CygnetPair::start_on(pair, &NodeSettings::encrypted_pair(), &ClusterSettings::default())
}

/// The virtual address with one site.
fn site(names: &[&str]) -> String {
    let text = ClusterSettings::default().text();
    let vip = text.split("[[service]]").next().unwrap_or_default();
    format!("{vip}[[site]]\nname = 'app'\nnames = {names:?}\nrule = [{{ respond = 200 }}]\n")
}

/// Sends a request as a client that trusts only the cluster's authority.
fn curl(host: &str) -> Result<()> {
    let mut curl = in_node(CLIENT, "curl");
    curl.args(["--fail", "--silent", "--show-error", "--noproxy", "*", "--max-time", "10", "--cacert"]);
    curl.arg(state_dir("lb1").join("authority.crt"));
    let output = curl.args(["--connect-to", &format!("::{VIP}:"), &format!("https://{host}/")]).output()?;
    ensure!(output.status.success(), "{host}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn wait_for_failed_order(node: &Cygnet) -> Result<()> {
    until(ORDER_LIMIT, "a failed order", || {
        std::thread::sleep(Duration::from_millis(200));
        Ok((node.json(&["certificate", "list"])?["acme"][0]["failed_attempts"].as_u64() > Some(0))
            .then_some(()))
    })
}

#[test]
fn local_names_are_served_at_once_by_both_nodes_and_never_ordered() -> Result<()> {
    enter::lab(|| {
        let mut all = start(Pair::build()?)?;
        all.node("lb1")?.force_apply(&site(&["localhost", "*.app.internal", "192.0.2.100"]))?;
        let hosts = ["localhost", "a.app.internal", "192.0.2.100"];
        hosts.into_iter().try_for_each(curl)?;
        // Python verifies like this since 3.13.
        let mut strict = in_node(CLIENT, "openssl");
        strict.args(["s_client", "-x509_strict", "-verify_return_error", "-servername", "localhost"]);
        strict.args(["-connect", &SECURE.to_string(), "-CAfile"]).arg(state_dir("lb1").join("authority.crt"));
        let output = strict.stdin(std::process::Stdio::null()).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        for node in &all.nodes {
            node.wait_status(LIMIT, "OK", |status| status.verdict == "OK" && status.config.running == 2)?;
            let conditions = &node.get("/v1/status")?["conditions"];
            ensure!(conditions.as_array().is_none_or(Vec::is_empty), "{conditions}");
            ensure!(node.json(&["certificate", "list"])?["acme"].is_null());
        }
        let list = String::from_utf8(all.node("lb1")?.command(&["certificate", "list"])?.stdout)?;
        let trust = format!("curl --cacert {}", state_dir("lb1").join("authority.crt").display());
        ensure!(
            list.starts_with("LOCAL FOR") && list.contains("ends in 36") && list.contains(&trust),
            "{list}"
        );
        // A node that starts without a quorum has its certificate too.
        all.node_mut("lb1")?.kill()?;
        all.node_mut("lb2")?.kill()?;
        all.restart("lb2")?;
        all.holder_is("lb2")?;
        hosts.into_iter().try_for_each(curl)
    })
}

#[test]
fn a_mixed_site_orders_its_public_names_and_may_change_the_authority_until_one_has_issued() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        let pebble = Pebble::start(Duration::from_secs(86_400), false)?;
        let all = start(pair)?;
        let (lb1, text) = (all.node("lb1")?, site(&["www.example.org", "app.test", "192.0.2.100"]));
        lb1.force_apply(&text)?;
        ["app.test", "192.0.2.100"].into_iter().try_for_each(curl)?;
        ensure!(curl("www.example.org").is_err(), "the cluster has issued a public name");
        wait_for_failed_order(lb1)?;
        let list = lb1.json(&["certificate", "list"])?;
        ensure!(list["acme"].as_array().context("no orders")?.len() == 1, "{list}");
        ensure!(list["acme"][0]["names"] == json!(["www.example.org"]), "{list}");
        ensure!(list["local"][0]["names"] == json!(["192.0.2.100", "app.test"]), "{list}");

        let changed = lb1.try_apply(&format!("{text}{}", pebble.table()))?;
        ensure!(changed.status.success(), "{}", String::from_utf8_lossy(&changed.stderr));
        until(ORDER_LIMIT, "a certificate from the private authority", || {
            std::thread::sleep(Duration::from_millis(100));
            Ok(pebble.verified(SECURE, "app.test").ok())
        })?;
        pebble.verified(SECURE, "www.example.org")?;
        let refusal = String::from_utf8(lb1.try_apply(&text)?.stderr)?;
        ensure!(
            refusal.contains("that 192.0.2.9:14000 has issued for app") && refusal.contains("--force"),
            "{refusal}"
        );
        Ok(())
    })
}
