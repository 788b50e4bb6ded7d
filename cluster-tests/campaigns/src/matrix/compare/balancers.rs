//! The configuration and the operations that both contenders share.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::Result;
use cygnet_lab::nameserver::DOMAIN;
use cygnet_lab::pair::{BACK, BALANCERS, FRONT, VIP, back_address};

use super::claims::Claims;
use super::cloud;
use super::servers::{FIRST, Machine, SECOND, TRACKED, server_address};
use super::services::{GATEWAY, Service};

/// The virtual router identifier of keepalived.
pub(super) const KEEPALIVED_ID: u8 = 60;
/// Seconds in which a local server must respond to the check of the address. A node rejoins its pair sooner, so it
/// could take the address before its first check has ended.
pub(super) const TRACK_TIMEOUT: u8 = 3;

/// A configuration, which each contender translates into its own files.
pub(super) struct Setup {
    pub services: Vec<Service>,
    /// The servers of each service: name and machine. If each node has its own, this is the active node's.
    pub servers: Vec<(&'static str, Machine)>,
    /// The PEM file with the certificate and its key.
    pub certificate: PathBuf,
    /// Whether the files have the servers' host names instead of their addresses.
    pub uses_names: bool,
    /// The machine whose name is still in the files, but no longer in DNS.
    pub absent: Option<Machine>,
    pub sticky: &'static str,
    pub idle_timeout: Option<&'static str>,
    /// Whether a server takes only twice as many proxied TCP connections as it has sessions. Further ones are queued.
    pub has_limits: bool,
    /// Whether the balancers' switch ports have anti-spoofing, and connection tracking.
    pub filters_sources: bool,
    pub tracks_connections: bool,
    /// A second address of the ordinary virtual router.
    pub added_address: Option<IpAddr>,
    /// The users of basic authentication. Without any, the sites are open.
    pub users: Vec<&'static str>,
    /// Whether the clients reach the node that a cloud's API has assigned the address to.
    pub is_in_cloud: bool,
}

impl Setup {
    pub(super) fn new(services: &[Service], certificate: PathBuf) -> Self {
        Self {
            services: services.to_vec(),
            servers: vec![("s1", FIRST), ("s2", SECOND)],
            certificate,
            uses_names: false,
            absent: None,
            sticky: "30m",
            idle_timeout: None,
            has_limits: false,
            filters_sources: false,
            tracks_connections: false,
            added_address: None,
            users: Vec::new(),
            is_in_cloud: false,
        }
    }

    /// The name of each server, and its host name or address.
    pub(super) fn hosts(&self) -> impl Iterator<Item = (&'static str, String)> {
        self.servers.iter().map(|&(name, machine)| match self.uses_names {
            true => (name, format!("{name}.{DOMAIN}")),
            false => (name, server_address(machine).to_string()),
        })
    }

    /// The servers' records in DNS.
    pub(super) fn records(&self) -> String {
        let present = self.servers.iter().filter(|(_, machine)| self.absent != Some(machine));
        present.map(|(name, machine)| format!("{name} A {}\n", back_address(machine))).collect()
    }

    /// Whether each node has its own server, which the virtual address tracks.
    pub(super) fn has_local_servers(&self) -> bool {
        self.servers.iter().any(|(_, machine)| BALANCERS.contains(machine))
    }

    /// The virtual addresses in use.
    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        let mut addresses = vec![VIP, GATEWAY];
        addresses.extend(self.services.iter().map(|service| service.kind.address));
        addresses.extend(self.added_address);
        addresses.sort();
        addresses.dedup();
        addresses
    }
}

/// A pair of balancers, as its administrator operates it.
pub(super) trait Balancers {
    fn start_node(&mut self, setup: &Setup, node: &'static str) -> Result<()>;
    /// Stops all programs of a node, as a shutdown does.
    fn stop_node(&mut self, node: &str) -> Result<()>;
    fn apply(&mut self, setup: &Setup) -> Result<()>;
    fn reload_certificate(&mut self) -> Result<()>;
    fn drain(&mut self, setup: &Setup, machine: Machine) -> Result<()>;
    fn ready(&mut self, setup: &Setup, machine: Machine) -> Result<()>;
    /// Replaces the running processes.
    fn upgrade(&mut self) -> Result<()>;
    /// Moves the addresses to lb2.
    fn move_address(&mut self) -> Result<()>;
    /// Undoes [`Balancers::move_address`].
    fn move_address_back(&mut self, setup: &Setup) -> Result<()>;

    /// Applies a change of the virtual addresses.
    fn apply_addresses(&mut self, setup: &Setup) -> Result<()> {
        self.apply(setup)
    }

    /// Takes a running node out of the pair for good.
    fn remove_member(&mut self, _node: &str) -> Result<()> {
        Ok(())
    }

    /// Starts a node on a machine without any state.
    fn start_new_node(&mut self, setup: &Setup, node: &'static str) -> Result<()> {
        self.start_node(setup, node)
    }

    /// Passes a change in DNS to a program that does not notice it by itself.
    fn follow_dns(&mut self, _setup: &Setup) -> Result<()> {
        Ok(())
    }

    /// Selects the node whose status counts after a failover.
    fn set_active(&mut self, _node: &'static str) {}

    /// Records the verdict, if the contender has one.
    fn sample(&mut self) -> Result<()> {
        Ok(())
    }

    /// The contender's own account of the trial, if it gives one.
    fn claims(&mut self) -> Result<Option<Claims>> {
        Ok(None)
    }
}

/// The file of a keepalived that holds `addresses` only while the balancer has a TCP listener on `tracked`,
/// and the local server responds, if there is one.
pub(super) fn keepalived_file(setup: &Setup, node: &str, addresses: &[IpAddr], tracked: IpAddr) -> String {
    let priority = if node == BALANCERS[0] { 150 } else { 100 };
    let line =
        |address: &IpAddr| format!("{address}/32 dev {}\n", if *address == GATEWAY { BACK } else { FRONT });
    let addresses: String = addresses.iter().map(line).collect();
    let mut server_script = String::new();
    let mut scripts = "balancer";
    if setup.has_local_servers() {
        server_script = format!(
            "vrrp_script server {{
                script \"/usr/bin/curl -fs --noproxy {} http://{TRACKED}/health\"
                interval 1
                timeout {TRACK_TIMEOUT}
                fall 2
                rise 2
                init_fail
                user root
            }}",
            TRACKED.ip()
        );
        scripts = "balancer\nserver";
    }
    let mut notify = String::new();
    if setup.is_in_cloud {
        notify = format!("notify_master \"{}\" root", cloud::assign_command(node));
    }
    format!(
        "global_defs {{
            vrrp_version 3
        }}
        vrrp_script balancer {{
            script \"/bin/sh -c 'ss -Htln src {tracked} | grep -q LISTEN'\"
            interval 2
            fall 2
            user root
        }}
        {server_script}
        vrrp_instance www {{
            state BACKUP
            interface {FRONT}
            virtual_router_id {KEEPALIVED_ID}
            priority {priority}
            {notify}
            virtual_ipaddress {{
                {addresses}
            }}
            track_script {{
                {scripts}
            }}
        }}\n"
    )
}
