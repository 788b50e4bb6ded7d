//! The nodes, and what an operator or a fault does to them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::load::Service;
use super::network::{self, DATABASE_ADDRESSES, ROUTER, SERVER};
use super::{Mode, NODES, VIPS};
use crate::backend::Backend;
use crate::command::{self, Signal};
use crate::identity::{Identity, Key};
use crate::net::Lab;
use crate::pair::{BACK, FRONT};
use crate::peers::cygnet::{self, Cygnet, NodeSettings};
use crate::peers::routing::{self, Speaker};
use crate::process::Process;
use crate::{enter, wait};

/// How long the nodes may take to agree on a busy machine.
pub(super) const LIMIT: Duration = Duration::from_secs(60);

/// The variable parts of the cluster.
#[derive(Clone, Debug)]
pub struct Settings {
    /// How packets reach the nodes.
    pub mode: Mode,
    /// The value of `spread`.
    pub hash: Option<&'static str>,
    /// One CARP vhid for both addresses, instead of VRRP.
    pub carp: bool,
    /// The routing daemon of the nodes.
    pub speaker: Speaker,
    /// The names of the `[[vip]]` tables.
    pub names: [&'static str; 2],
    /// Extra text at the end of the cluster file.
    pub more: String,
}

impl Settings {
    /// `source-hash`, VRRP and BIRD.
    #[must_use]
    pub fn new(mode: Mode) -> Self {
        Self {
            mode,
            hash: Some("source-hash"),
            carp: false,
            speaker: Speaker::Bird,
            names: ["www", "www6"],
            more: String::new(),
        }
    }

    /// The `[[vip]]` tables. The modes differ in how they get the second family, so that each way is tested.
    fn vip_tables(&self) -> Result<String> {
        let [four, six] = VIPS;
        let vrrp = "protocol = \"vrrp3\"\ninterval = \"300ms\"";
        let elections = match self.mode {
            Mode::Ecmp => Vec::new(),
            _ if self.carp => {
                vec![format!("addresses = [\"{four}\", \"{six}\"]\nprotocol = \"carp\"\npassword = \"lab\"")]
            }
            Mode::Holder | Mode::Routed => VIPS.map(|vip| format!("address = \"{vip}\"\n{vrrp}")).into(),
            Mode::Tunnel => {
                let peers = NODES.iter().map(|node| Ok(self.mode.addresses(node)?[0].to_string()));
                let peers = peers.collect::<Result<Vec<_>>>()?;
                vec![format!("address = \"{four}\"\nunadvertised = [\"{six}\"]\npeers = {peers:?}\n{vrrp}")]
            }
        };
        let mut text = String::new();
        for (name, election) in self.names.into_iter().zip(elections) {
            writeln!(text, "[[vip]]\nname = \"{name}\"\nid = 51\nmode = \"hold\"\n{election}")?;
            text.extend((self.mode != Mode::Holder).then_some("routed = true\n"));
            text.extend(self.hash.map(|hash| format!("spread = \"{hash}\"\n")));
        }
        Ok(text)
    }

    fn text(&self, identity: &Identity) -> Result<String> {
        let Identity { certificate_file, key_file, .. } = identity;
        let mut text = self.vip_tables()?;
        for service in self.services() {
            let keys = match service {
                Service::Plain => String::new(),
                Service::Tls => format!("tls = {{ certificate = {certificate_file:?}, key = {key_file:?} }}"),
                Service::Udp => "transport = \"udp\"".to_owned(),
                Service::Kernel => "forward = \"kernel\"".to_owned(),
            };
            let servers = if service == Service::Kernel { &DATABASE_ADDRESSES[..] } else { &[SERVER.1] };
            let listen = VIPS.map(|vip| service.at(vip).to_string());
            let name = format!("{service:?}").to_lowercase();
            writeln!(
                text,
                "[[service]]\nname = \"{name}\"\nlisten = {listen:?}\nservers = {servers:?}\n{keys}"
            )?;
        }
        Ok(text + &self.more)
    }

    /// The services. Kernel forwarding needs a holder.
    pub(super) fn services(&self) -> impl Iterator<Item = Service> + use<> {
        let kernel = (self.mode != Mode::Ecmp).then_some(Service::Kernel);
        [Service::Plain, Service::Tls, Service::Udp].into_iter().chain(kernel)
    }
}

/// A running cluster with its router and servers.
#[derive(Debug)]
pub struct Cluster {
    /// The hosts and links.
    pub lab: Lab,
    /// The settings; see [`Cluster::apply`].
    pub settings: Settings,
    /// The nodes that run and are not drained.
    pub ready: BTreeSet<&'static str>,
    nodes: BTreeMap<&'static str, Cygnet>,
    identity: Identity,
    /// The routing daemons.
    routing: Vec<Process>,
    _servers: Vec<Backend>,
}

impl Cluster {
    /// Starts the first three nodes, and waits until they serve.
    ///
    /// # Errors
    /// If that does not come about.
    pub fn start(settings: Settings) -> Result<Self> {
        let (lab, _servers) = network::build(settings.mode)?;
        let members = &NODES[..3];
        let nodes = Cygnet::start_encrypted(&Vec::from_iter(members.iter().map(|node| node_settings(node))))?;
        let mut cluster = Self {
            ready: members.iter().copied().collect(),
            nodes: members.iter().copied().zip(nodes).collect(),
            identity: Identity::make(Key::Ecdsa, Path::new(enter::FILES))?,
            routing: Vec::new(),
            lab,
            settings,
            _servers,
        };
        cluster.start_routing()?;
        cluster.apply()?;
        members.iter().try_for_each(|node| cluster.announce_by_hand(node, "add"))?;
        cluster.settle()?;
        Ok(cluster)
    }

    fn start_routing(&mut self) -> Result<()> {
        let Settings { mode, speaker, .. } = self.settings;
        if mode == Mode::Holder {
            return Ok(());
        }
        let mut neighbors = Vec::new();
        for node in NODES {
            neighbors.extend(mode.addresses(node)?);
            self.routing.extend(speaker.start(node, mode.addresses(node)?[0], mode.gateways(node)?)?);
            if mode == Mode::Ecmp {
                self.lab.ip(node, "link add cygnet0 up type veth peer name cygnet1")?;
                self.lab.link_up(node, "cygnet1")?;
                VIPS.iter()
                    .try_for_each(|vip| self.lab.ip(node, &format!("address add {vip} dev lo")).map(drop))?;
            }
        }
        self.routing.push(routing::start_router(&self.lab, ROUTER, &neighbors)?);
        Ok(())
    }

    /// With plain ECMP, adds or deletes a node's addresses on the link that BIRD announces.
    fn announce_by_hand(&self, node: &str, verb: &str) -> Result<()> {
        let mut vips = VIPS.iter().filter(|_| self.settings.mode == Mode::Ecmp);
        vips.try_for_each(|vip| self.lab.ip(node, &format!("address {verb} {vip} dev cygnet0")).map(drop))
    }

    /// Applies the configuration of [`Cluster::settings`].
    ///
    /// # Errors
    /// If the cluster keeps refusing it.
    pub fn apply(&self) -> Result<()> {
        self.first()?.apply(&self.settings.text(&self.identity)?)
    }

    /// Applies the settings through this node, even if another one cannot check them.
    ///
    /// # Errors
    /// If they are refused.
    pub fn force_apply_on(&self, name: &str) -> Result<()> {
        self.node(name)?.force_apply(&self.settings.text(&self.identity)?)
    }

    /// A running node.
    ///
    /// # Errors
    /// If it does not run.
    pub fn node(&self, name: &str) -> Result<&Cygnet> {
        self.nodes.get(name).with_context(|| format!("{name} does not run"))
    }

    fn first(&self) -> Result<&Cygnet> {
        self.nodes.values().next().context("no node runs")
    }

    /// The nodes that run.
    #[must_use]
    pub fn running(&self) -> Vec<&'static str> {
        self.nodes.keys().copied().collect()
    }

    /// The nodes that are meant to get new connections: without `spread`, only the holder.
    #[must_use]
    pub fn serving(&self) -> BTreeSet<&'static str> {
        self.ready.iter().copied().take(if self.settings.hash.is_some() { NODES.len() } else { 1 }).collect()
    }

    /// Waits until all nodes show that the right ones serve and the first of them holds, and the router has their routes.
    ///
    /// # Errors
    /// If that does not come about.
    pub fn settle(&self) -> Result<()> {
        let mut last = Ok(());
        let settled = wait::until(LIMIT, "the nodes to agree", || {
            last = self
                .nodes
                .values()
                .try_for_each(|node| self.check_view(node))
                .and_then(|()| self.check_routes());
            Ok(last.is_ok().then_some(()))
        });
        last.and(settled)
    }

    fn check_view(&self, node: &Cygnet) -> Result<()> {
        let Settings { mode, hash, .. } = self.settings;
        let shown = node.get("/v1/vips")?;
        let vips = shown["vips"].as_array().context("no list")?;
        ensure!(vips.is_empty() == (mode == Mode::Ecmp), "{} shows {shown}", node.name);
        for vip in vips {
            let nodes = vip["spread"]["nodes"].as_array().into_iter().flatten();
            let serving = nodes.filter(|it| it["role"] == "serving").filter_map(|it| it["node"].as_str());
            let is_right =
                serving.collect::<BTreeSet<_>>() == self.serving() || (mode, hash) == (Mode::Holder, None);
            let holds = self.ready.first().is_some_and(|first| *first == node.name);
            ensure!(
                is_right && holds == (vip["role"] == "active"),
                "{:?} are ready, and {} shows {vip}",
                self.ready,
                node.name
            );
        }
        Ok(())
    }

    fn check_routes(&self) -> Result<()> {
        let mode = self.settings.mode;
        for (family, vip) in VIPS.into_iter().enumerate().filter(|_| mode != Mode::Holder) {
            let hops = routing::next_hops(&self.lab, ROUTER, vip)?;
            for node in NODES {
                let has_route = hops.contains(&mode.addresses(node)?[family]);
                let may_drain = mode != Mode::Ecmp && self.nodes.contains_key(node);
                let is_right =
                    if self.serving().contains(node) { has_route } else { !has_route || may_drain };
                ensure!(is_right, "{:?} are ready, and the router sends {vip} to {hops:?}", self.ready);
            }
        }
        Ok(())
    }

    /// The first address's `spread` in a node's status.
    ///
    /// # Errors
    /// If the node does not respond.
    pub fn view(&self, node: &str) -> Result<Value> {
        Ok(cygnet::get(node, "/v1/vips")?["vips"][0]["spread"].take())
    }

    /// Lets a new node join the cluster, and starts it.
    ///
    /// # Errors
    /// If the cluster refuses.
    pub fn add(&mut self, node: &'static str) -> Result<()> {
        let joined = Cygnet::join(&node_settings(node), &self.first()?.name, &self.first()?.token(&[])?)?;
        ensure!(joined.status.success(), "join: {}", String::from_utf8_lossy(&joined.stderr));
        self.restart(node)?;
        self.first()?.wait_voters(self.nodes.len())?;
        self.announce_by_hand(node, "add")
    }

    /// Starts a member that does not run.
    ///
    /// # Errors
    /// If the program is missing.
    pub fn restart(&mut self, node: &'static str) -> Result<()> {
        self.nodes.insert(node, Cygnet::start(&node_settings(node))?);
        self.ready.insert(node);
        Ok(())
    }

    /// Runs `cygnet node ready` or `cygnet node drain`.
    ///
    /// # Errors
    /// If the node keeps refusing.
    pub fn set_ready(&mut self, node: &'static str, is_ready: bool) -> Result<()> {
        _ = if is_ready { self.ready.insert(node) } else { self.ready.remove(node) };
        match (self.settings.mode, is_ready) {
            (Mode::Ecmp, _) => self.announce_by_hand(node, if is_ready { "add" } else { "delete" }),
            (_, true) => self.insist(node, &["node", "ready"]),
            (_, false) => self.insist(node, &["node", "drain", "--yes"]),
        }
    }

    /// Runs `cygnet upgrade`.
    ///
    /// # Errors
    /// If the node keeps refusing.
    pub fn upgrade(&self, node: &str) -> Result<()> {
        // An upgrade refuses a program below a folder that others may write.
        let copy = Path::new(enter::FILES).join("cygnet");
        if !copy.exists() {
            std::fs::copy(cygnet::program()?, &copy)?;
        }
        self.insist(node, &["upgrade", "--binary", &copy.display().to_string()])
    }

    /// Repeats a command until it succeeds: a node refuses some while the last change is still in progress.
    fn insist(&self, node: &str, args: &[&str]) -> Result<()> {
        let mut refusal = String::new();
        let outcome = wait::until(LIMIT, &format!("`cygnet {}` on {node}", args.join(" ")), || {
            let output = self.node(node)?.command(args)?;
            refusal = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            Ok(output.status.success().then_some(()))
        });
        outcome.context(refusal)
    }

    /// Cuts a node's power: it sends no further packet.
    ///
    /// # Errors
    /// If the node does not run.
    pub fn cut_power(&mut self, node: &'static str) -> Result<()> {
        [FRONT, BACK].into_iter().try_for_each(|interface| self.lab.cut_port(node, interface))?;
        // A process may have ended since it was listed.
        let _ = command::signal(Signal::Kill, &pids(node)?);
        self.forget(node)
    }

    /// Kills a node's program with `kill -9`. Its guard, its kernel and its routing daemon live.
    ///
    /// # Errors
    /// If the node does not run.
    pub fn kill(&mut self, node: &'static str) -> Result<()> {
        command::signal(Signal::Kill, &pids_of(node, "run")?)?;
        self.forget(node)
    }

    /// As [`Cluster::kill`], with a newest guard that is late by `delay`, as on a busy machine.
    ///
    /// # Errors
    /// If the node does not run.
    pub fn kill_with_late_guard(&mut self, node: &'static str, delay: Duration) -> Result<()> {
        let guard = pids_of(node, "guard")?.into_iter().max().context("no guard runs")?;
        command::signal(Signal::Stop, &[guard])?;
        command::signal(Signal::Kill, &pids_of(node, "run")?)?;
        std::thread::sleep(delay);
        command::signal(Signal::Continue, &[guard])?;
        self.forget(node)
    }

    /// Kills a node's program and its guard at once, as the end of their container does. The host lives.
    ///
    /// # Errors
    /// If the node does not run.
    pub fn kill_with_guard(&mut self, node: &'static str) -> Result<()> {
        let both = [pids_of(node, "guard")?, pids_of(node, "run")?].concat();
        [Signal::Stop, Signal::Kill].into_iter().try_for_each(|signal| command::signal(signal, &both))?;
        self.forget(node)
    }

    /// Freezes a node's program for this time. Its guard and its kernel run.
    ///
    /// # Errors
    /// If the node does not run.
    pub fn freeze(&self, node: &str, time: Duration) -> Result<()> {
        let program = pids_of(node, "run")?;
        command::signal(Signal::Stop, &program)?;
        std::thread::sleep(time);
        command::signal(Signal::Continue, &program)
    }

    fn forget(&mut self, node: &str) -> Result<()> {
        self.ready.remove(node);
        // Dropping a process that still runs would kill its guard too.
        self.nodes.remove(node).context("no such node")?.process.wait_end(LIMIT).map(drop)
    }

    /// Separates a node from the others until each side serves alone, and ends the split.
    ///
    /// # Errors
    /// If the nodes do not notice.
    pub fn split(&self, node: &str) -> Result<()> {
        network::isolate(&self.lab, node)?;
        wait::until(LIMIT, &format!("{node} to serve alone"), || {
            let view = self.view(node)?;
            let mut others = view["nodes"].as_array().into_iter().flatten().skip(1);
            Ok(others.all(|other| other["role"] == "down").then_some(()))
        })?;
        std::thread::sleep(super::trial::SPLIT);
        network::reunite(&self.lab)
    }
}

fn node_settings(node: &str) -> NodeSettings {
    let rank = (0..).zip(NODES).find(|(_, known)| *known == node).map_or(0, |(rank, _)| rank);
    NodeSettings { encrypted: true, priority: 200 - 40 * rank, ..NodeSettings::new(node, &NODES) }
}

/// The processes in a node's network namespace.
pub(super) fn pids(node: &str) -> Result<Vec<u32>> {
    command::run("ip", &["netns", "pids", node])?.lines().map(|pid| Ok(pid.parse()?)).collect()
}

/// The processes of a node that run this subcommand.
fn pids_of(node: &str, subcommand: &str) -> Result<Vec<u32>> {
    let runs = |pid: &u32| {
        let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.split('\0').nth(1) == Some(subcommand)
    };
    Ok(pids(node)?.into_iter().filter(runs).collect())
}
