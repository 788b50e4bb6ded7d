//! A measurement's own network, process and mount namespaces, created by unshare(1). They end with their first
//! process.

use std::fs;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use serde::de::DeserializeOwned;

use super::process::{find, wait_for};

/// The address on which the proxy listens: the virtual one in a pair, and the node's own in a sandbox.
pub(super) const PROXY: &str = "10.99.0.1";
/// Where clients connect.
pub(super) const FRONT: &str = "10.99.0.1:8000";
/// Where a proxy serves its metrics.
pub(super) const METRICS: &str = "10.99.0.1:8100";
/// The servers' addresses.
pub(super) const SERVERS: [&str; 2] = ["10.99.0.11:9000", "10.99.0.12:9000"];
/// The server to which a rule of the site sends `/api`.
pub(super) const API_SERVER: &str = "10.99.0.12:9001";
/// The server of a feature that needs one, such as gRPC.
pub(super) const FEATURE_SERVER: &str = "10.99.0.12:9002";

/// The source network of flows that must not collide with earlier ones; all its addresses are ours.
pub(super) const FLOWS: Ipv4Addr = Ipv4Addr::new(10, 98, 0, 0);
/// The listen backlog: more than arrive at once, so that no SYN is retransmitted.
pub(super) const BACKLOG: usize = 16_384;

/// Fixed sysctls, so that the machine's defaults do not matter. A connection per request needs many ports; they are
/// taken again as soon as the kernel finds it safe.
const SETTINGS: [(&str, &str); 6] = [
    ("net/ipv4/tcp_congestion_control", "reno"),
    ("net/ipv4/ip_local_port_range", "10240 65535"),
    ("net/ipv4/tcp_tw_reuse", "1"),
    ("net/ipv4/tcp_max_tw_buckets", "262144"),
    ("net/ipv4/tcp_max_syn_backlog", "16384"),
    ("net/core/somaxconn", "16384"),
];

/// A script that runs its arguments with as many descriptors as allowed: proxies take their limits from that.
pub(super) const RAISE_FILE_LIMIT: &str = r#"ulimit -n "$(ulimit -Hn)"; exec "$@""#;

/// The time that a measurement may take beyond its load, for starting, warming up and stopping.
const SLACK: Duration = Duration::from_secs(90);

/// Runs this program again as `measure ARGS` in fresh namespaces, and reads the result that it prints.
pub(super) fn measure<T: DeserializeOwned>(arguments: &[String], load: Duration) -> Result<T> {
    let program = std::env::current_exe().context("cannot find this program")?;
    let mut command = Command::new(find("unshare")?);
    if !is_root()? {
        command.arg("--map-root-user");
    }
    command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    command.args(["sh", "-c", RAISE_FILE_LIMIT, "sh"]);
    command.arg(&program);
    let mut child = command
        .arg("measure")
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .context("cannot run unshare(1)")?;
    // The result fits into a pipe, so the child never blocks.
    let ended = wait_for("a measurement", load + SLACK, || child.try_wait().context("cannot wait"));
    if ended.is_err() {
        child.kill().context("cannot end a measurement")?; // and, by --kill-child, all in it
    }
    let output = child.wait_with_output().context("cannot read a measurement")?;
    ended?;
    let text = String::from_utf8_lossy(&output.stdout);
    match serde_json::from_str::<std::result::Result<T, String>>(text.trim()) {
        Ok(result) => result.map_err(anyhow::Error::msg),
        Err(_) => bail!("the measurement ended without a result ({})", output.status),
    }
}

/// Inside: loopback up, the addresses, the settings.
pub(super) fn prepare() -> Result<()> {
    ip(&["link", "set", "lo", "up"])?;
    for address in [PROXY].into_iter().chain(server_addresses()) {
        ip(&["address", "add", &format!("{address}/32"), "dev", "lo"])?;
    }
    ip(&["address", "add", &format!("{FLOWS}/16"), "dev", "lo"])?;
    apply_settings()
}

pub(super) fn server_addresses() -> impl Iterator<Item = &'static str> {
    SERVERS.into_iter().filter_map(|server| server.split(':').next())
}

/// Makes the bridges of this network namespace plain wires, into which no firewall looks.
pub(super) fn disable_bridge_filters() {
    for family in ["ip", "ip6", "arp"] {
        // Without the module br_netfilter there is neither the setting nor a filter.
        let _ = fs::write(format!("/proc/sys/net/bridge/bridge-nf-call-{family}tables"), "0");
    }
}

/// Applies the fixed sysctls to the network namespace of the calling thread.
pub(super) fn apply_settings() -> Result<()> {
    for (key, value) in SETTINGS {
        fs::write(format!("/proc/sys/{key}"), value)
            .with_context(|| format!("cannot set {key} to {value}"))?;
    }
    Ok(())
}

/// Confines the calling thread, and all that it starts from now on, to the first of its processors.
pub(super) fn pin() -> Result<()> {
    let allowed = sched_getaffinity(None).context("cannot read the allowed processors")?;
    let mut only = CpuSet::new();
    only.set((0..CpuSet::MAX_CPU).find(|processor| allowed.is_set(*processor)).context("no processor")?);
    sched_setaffinity(None, &only).context("cannot select a processor")
}

/// Runs ip(8).
pub(super) fn ip(arguments: &[&str]) -> Result<()> {
    let status = Command::new(find("ip")?).args(arguments).status().context("cannot run ip")?;
    if !status.success() {
        bail!("ip {}: {status}", arguments.join(" "));
    }
    Ok(())
}

fn is_root() -> Result<bool> {
    let status = fs::read_to_string("/proc/self/status").context("cannot read /proc/self/status")?;
    let uid = status
        .lines()
        .find_map(|line| line.strip_prefix("Uid:"))
        .and_then(|ids| ids.split_whitespace().nth(1));
    Ok(uid == Some("0"))
}
