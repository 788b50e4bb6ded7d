//! keepalived with HAProxy on the [rig](super::Rig), for comparison. HAProxy proxies all three TCP services.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use anyhow::Result;
use cygnet_lab::enter::FILES;
use cygnet_lab::pair::{BALANCERS, FRONT, VRID};
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::peers::keepalived::{Keepalived, listening};
use cygnet_lab::peers::write_config;
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::spread::VIPS;

use super::judge::Report;
use super::rig::VARIABLES;
use super::table::Variables;

/// The column of `show stat` with the state of a frontend, backend or server.
const STATUS_COLUMN: usize = 17;

pub(super) fn start_keepalived(node: &str) -> Result<Keepalived> {
    let ([four, six], priority) = (VIPS, if node == BALANCERS[0] { 150 } else { 100 });
    let text = format!(
        "global_defs {{\n  vrrp_version 3\n}}\n\
         vrrp_instance www {{\n  state BACKUP\n  interface {FRONT}\n  virtual_router_id {VRID}\n  priority {priority}\n  \
         virtual_ipaddress {{\n    {four}/32\n  }}\n  virtual_ipaddress_excluded {{\n    {six}/128\n  }}\n}}\n"
    );
    Keepalived::start_with(node, &text)
}

pub(super) fn start_haproxy(node: &str) -> Result<Process> {
    let Variables { port, kernel_port, .. } = VARIABLES;
    let text = format!(
        "global\n  stats socket {FILES}/haproxy-{node}.sock\n\
         defaults\n  mode tcp\n  timeout connect 3s\n  timeout client 1h\n  timeout server 1h\n\
         listen web\n  bind :::{port} v4v6\n  server web 10.1.0.11:8080 check\n\
         listen db\n  bind :::{kernel_port} v4v6\n  server db 192.0.2.11:8080 check\n\
         listen site\n  mode http\n  bind :443 ssl crt {FILES}/site.crt\n  server site 10.1.0.11:8080 check\n"
    );
    let mut command = in_node(node, "haproxy");
    command.args(["-W", "-db", "-f"]).arg(write_config(&format!("haproxy-{node}.conf"), &text)?);
    let process = listening(node, Process::start(&format!("haproxy-{node}"), command)?)?;
    write_config(&format!("haproxy-{node}.pid"), &process.pid().to_string())?;
    Ok(process)
}

/// Neither program has a verdict. A node counts as OK unless keepalived is in its fault state, or HAProxy's statistics have a
/// row that is not open or up.
pub(super) fn report(node: &str) -> Report {
    let log = fs::read_to_string(format!("{FILES}/logs/keepalived-{node}.log")).unwrap_or_default();
    let has_fault =
        log.lines().rfind(|line| line.contains(" STATE")).is_some_and(|line| line.contains("FAULT"));
    let mut states = haproxy_states(node).unwrap_or_else(|_| vec!["no response".to_owned()]);
    states.retain(|state| state != "OPEN" && !state.starts_with("UP"));
    let problems = states
        .iter()
        .map(|state| format!("HAProxy {state}"))
        .chain(has_fault.then(|| "keepalived FAULT".to_owned()));
    let conditions: Vec<_> = problems.map(|problem| (problem, String::new())).collect();
    Report { verdict: if conditions.is_empty() { "OK" } else { "not OK" }.to_owned(), conditions }
}

fn haproxy_states(node: &str) -> Result<Vec<String>> {
    let mut socket = UnixStream::connect(format!("{FILES}/haproxy-{node}.sock"))?;
    socket.set_read_timeout(Some(LIMIT / 10))?;
    socket.write_all(b"show stat\n")?;
    let mut text = String::new();
    socket.read_to_string(&mut text)?;
    Ok(text.lines().skip(1).filter_map(|row| row.split(',').nth(STATUS_COLUMN)).map(str::to_owned).collect())
}
