//! One contender with its servers and clients, and the steps of which events consist.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cygnet_lab::enter::FILES;
use cygnet_lab::identity::{Identity, Key};
use cygnet_lab::nameserver::NameServer;
use cygnet_lab::net::{Lab, Link, nft};
use cygnet_lab::pair::{BALANCERS, Pair, WITNESS, add_balancer, back_address};
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::{switch, wait};

use super::balancers::{Balancers, Setup};
use super::clients::Clients;
use super::cloud;
use super::cygnet::CygnetNodes;
use super::peer::PeerNodes;
use super::servers::{FIRST, Machine, SECOND, SPARE, Servers};
use super::services::{ADDED, GATEWAY, Service};
use crate::settings::Software;

/// The lifetime of the first certificate: too long for a warning.
const VALIDITY: Duration = Duration::from_secs(60 * 86_400);
/// The time between two samples of the verdict.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(4);
/// The TTL of the name server's records.
const TTL: Duration = Duration::from_secs(1);

pub(super) struct Stage {
    pub setup: Setup,
    pub clients: Clients,
    pub balancers: Box<dyn Balancers>,
    pub servers: Servers,
    name_server: Option<NameServer>,
    lab: Lab,
    software: Software,
}

impl Stage {
    /// Returns when lb1 holds the addresses, and the clients run.
    pub(super) fn start(software: Software, services: &[Service], prepare: fn(&mut Setup)) -> Result<Self> {
        let Pair { mut lab, .. } = Pair::build()?;
        lab.add_node(SPARE, &[Link::new("eth0", "back", &format!("{}/24", back_address(SPARE)))])?;
        let mut setup = Setup::new(services, write_certificate(VALIDITY)?.joint_file);
        prepare(&mut setup);
        let mut servers = Servers::new(services, &setup.certificate)?;
        for machine in [FIRST, SECOND, SPARE] {
            lab.ip(machine, &format!("route add default via {GATEWAY}"))?;
            // Otherwise the refusals of one UDP service would use up the ICMP messages of the others.
            lab.sysctl(machine, &["net.ipv4.icmp_ratelimit=0"])?;
            servers.start(machine)?;
        }
        let mut name_server = None;
        if setup.uses_names {
            name_server =
                Some(NameServer::start(WITNESS, &back_address(WITNESS).to_string(), &setup.records())?);
        }
        for node in BALANCERS {
            add_transparent_rules(software, &lab, node)?;
            if setup.has_local_servers() {
                servers.start(node)?;
            }
            if setup.filters_sources {
                switch::filter_sources(node, &setup.addresses())?;
            }
        }
        if setup.tracks_connections {
            switch::track_connections(&lab)?;
        }
        if setup.is_in_cloud {
            cloud::start()?;
        }
        let balancers: Box<dyn Balancers> = match software {
            Software::Cygnet => Box::new(CygnetNodes::start(&setup)?),
            Software::Keepalived => Box::new(PeerNodes::start(&setup)?),
        };
        wait_for_addresses(&lab, &setup)?;
        let clients = Clients::start(services, setup.users.first().copied())?;
        Ok(Self { setup, clients, balancers, servers, name_server, lab, software })
    }

    /// Lets the clients run, and samples the verdict meanwhile.
    pub(super) fn wait(&mut self, seconds: u64) -> Result<()> {
        let end = Instant::now() + Duration::from_secs(seconds);
        while Instant::now() < end {
            self.balancers.sample()?;
            sleep(SAMPLE_INTERVAL.min(end.saturating_duration_since(Instant::now())));
        }
        Ok(())
    }

    pub(super) fn switch_off(&mut self, machine: Machine) -> Result<()> {
        self.lab.cut_port(machine, "eth0")?;
        self.servers.freeze(machine)
    }

    pub(super) fn reconfigure(&mut self, change: fn(&mut Setup)) -> Result<()> {
        change(&mut self.setup);
        self.balancers.apply(&self.setup)
    }

    pub(super) fn add_address(&mut self) -> Result<()> {
        self.setup.added_address = Some(ADDED);
        self.balancers.apply_addresses(&self.setup)?;
        wait_for_addresses(&self.lab, &self.setup)
    }

    pub(super) fn move_address_back(&mut self) -> Result<()> {
        self.balancers.move_address_back(&self.setup)?;
        wait_for_addresses(&self.lab, &self.setup)
    }

    /// Replaces a node by an empty machine with the same name and addresses.
    pub(super) fn replace(&mut self, node: &'static str) -> Result<()> {
        self.balancers.remove_member(node)?;
        self.power_cycle(node)?;
        self.balancers.start_new_node(&self.setup, node)?;
        self.wait(8)
    }

    /// Changes the servers' records, and returns when the former ones have expired.
    pub(super) fn change_dns(&mut self, change: fn(&mut Setup)) -> Result<()> {
        change(&mut self.setup);
        let records = self.setup.records();
        self.name_server()?.set_records(&records)?;
        sleep(TTL);
        self.balancers.follow_dns(&self.setup)
    }

    pub(super) fn name_server(&mut self) -> Result<&mut NameServer> {
        self.name_server.as_mut().context("the event uses no names")
    }

    pub(super) fn install_certificate(&mut self, validity: Duration) -> Result<()> {
        write_certificate(validity)?;
        self.balancers.reload_certificate()
    }

    /// Shuts a node down without a drain, and starts it again. Its kernel forgets everything.
    pub(super) fn reboot(&mut self, node: &'static str) -> Result<()> {
        self.power_cycle(node)?;
        self.balancers.start_node(&self.setup, node)?;
        self.wait(6)?;
        wait_for_addresses(&self.lab, &self.setup)
    }

    /// Reboots a node whose local server opens its ports at once, but responds only after `seconds`.
    pub(super) fn reboot_with_slow_server(&mut self, node: &'static str, seconds: u64) -> Result<()> {
        self.power_cycle(node)?;
        self.servers.start(node)?;
        self.servers.freeze(node)?;
        self.balancers.start_node(&self.setup, node)?;
        self.wait(seconds)?;
        self.servers.thaw(node);
        self.wait(6)?;
        wait_for_addresses(&self.lab, &self.setup)
    }

    /// Stops the local server of lb1, so that lb2 and its server must take over.
    pub(super) fn stop_tracked_server(&mut self) {
        let [active, standby] = BALANCERS;
        self.servers.stop(active);
        self.setup.servers[0].1 = standby;
        self.balancers.set_active(standby);
    }

    /// Shuts a node down, and brings it back without its programs.
    fn power_cycle(&mut self, node: &'static str) -> Result<()> {
        self.balancers.stop_node(node)?;
        if self.setup.has_local_servers() {
            self.servers.stop(node);
        }
        self.lab.remove_node(node)?;
        self.wait(4)?;
        add_balancer(&mut self.lab, node)?;
        add_transparent_rules(self.software, &self.lab, node)
    }
}

fn write_certificate(validity: Duration) -> Result<Identity> {
    Identity::valid_for(validity, Key::Ecdsa, Path::new(FILES))
}

fn wait_for_addresses(lab: &Lab, setup: &Setup) -> Result<()> {
    wait::until(LIMIT, "lb1 to hold the addresses", || {
        let held: Vec<_> = lab.addresses(BALANCERS[0])?.iter().map(|held| held.address).collect();
        Ok(setup.addresses().iter().all(|address| held.contains(address)).then_some(()))
    })
}

/// Delivers the servers' responses to a transparent proxy. Cygnet installs its own rules.
fn add_transparent_rules(software: Software, lab: &Lab, node: &str) -> Result<()> {
    if matches!(software, Software::Cygnet) {
        return Ok(());
    }
    let rules = "add table ip responses
        add chain ip responses in { type filter hook prerouting priority mangle; }
        add rule ip responses in socket transparent 1 meta mark set 1\n";
    nft(node, rules)?;
    lab.ip(node, "rule add fwmark 1 lookup 100")?;
    lab.ip(node, "route add local default dev lo table 100").map(drop)
}
