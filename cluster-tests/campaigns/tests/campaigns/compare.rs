//! A few cells of `make compare`. The peer runs at the same time, and sets the standard.

use anyhow::{Result, ensure};
use cygnet_lab::{command, enter};

fn is_no_worse(event: &str, services: &str) -> Result<()> {
    enter::lab(|| {
        let logs = concat!(env!("CARGO_TARGET_TMPDIR"), "/compare");
        let args = ["compare", "--events", event, "--services", services, "--keep", logs];
        let output = command::output(env!("CARGO_BIN_EXE_cygnet-campaigns"), &args)?;
        let figures = String::from_utf8_lossy(&output.stdout);
        // The output also has the line by which the lab recognises a starved run.
        println!("\n{figures}");
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    })
}

#[test]
fn a_brief_restart_moves_no_more_sticky_clients_than_with_haproxy() -> Result<()> {
    is_no_worse("server-restarts", "sticky-tcp,sticky-tcp-checked,cookie-site")
}

#[test]
fn a_restarting_udp_server_costs_no_more_requests_than_with_nginx() -> Result<()> {
    is_no_worse("server-restarts", "udp")
}

#[test]
fn forwarded_flows_leave_a_removed_server_as_with_nginx() -> Result<()> {
    is_no_worse("server-removed", "kernel-udp,kernel-udp-checked")
}

#[test]
fn forwarded_clients_leave_a_stopped_server_as_with_the_peers() -> Result<()> {
    is_no_worse("reload-in-outage", "kernel-tcp,kernel-tcp-checked,kernel-udp-checked")
}

#[test]
fn clients_with_long_flows_keep_their_server_as_with_nginx() -> Result<()> {
    is_no_worse("long-sessions", "sticky-udp")
}
