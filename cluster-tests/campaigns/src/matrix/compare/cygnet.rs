//! Cygnet as a contender.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use cygnet_lab::command::{self, Signal};
use cygnet_lab::enter::FILES;
use cygnet_lab::identity::NAME;
use cygnet_lab::pair::{BACK, BALANCERS, VIP, WITNESS, back_address};
use cygnet_lab::peers::cygnet::{Cygnet, LIMIT, NodeSettings, command_against, get, state_dir};
use cygnet_lab::peers::keepalived::Keepalived;
use cygnet_lab::peers::write_config;
use serde_json::Value;

use super::balancers::{Balancers, KEEPALIVED_ID, Setup, TRACK_TIMEOUT, keepalived_file};
use super::claims::Claims;
use super::cloud;
use super::servers::{Machine, TRACKED};
use super::services::{GATEWAY, Protocol, SPREAD, Service, Tls, WATCHED};
use super::wire::PASSWORD;

const PASSWORD_FILE: &str = "staff.htpasswd";

pub(super) struct CygnetNodes {
    nodes: BTreeMap<&'static str, Cygnet>,
    /// The holders of the watched address.
    keepaliveds: BTreeMap<&'static str, Keepalived>,
    /// The node whose status counts.
    active: &'static str,
    claims: Claims,
}

impl CygnetNodes {
    pub(super) fn start(setup: &Setup) -> Result<Self> {
        let nodes = Cygnet::start_encrypted(&BALANCERS.map(node_settings))?;
        with_password_file(setup, || nodes[0].apply(&cluster_file(setup)))?;
        let mut pair = Self {
            nodes: BALANCERS.into_iter().zip(nodes).collect(),
            keepaliveds: BTreeMap::new(),
            active: BALANCERS[0],
            claims: Claims::default(),
        };
        for node in BALANCERS {
            pair.start_keepalived(setup, node)?;
        }
        for node in pair.nodes.values() {
            node.wait_vip(LIMIT, "an active node", |vip| vip.holder.is_some())?;
            node.wait_status(LIMIT, "the verdict OK", |status| status.verdict == "OK")?;
        }
        Ok(pair)
    }

    fn start_keepalived(&mut self, setup: &Setup, node: &'static str) -> Result<()> {
        if setup.addresses().contains(&WATCHED) {
            self.keepaliveds.insert(
                node,
                Keepalived::start_with(node, &keepalived_file(setup, node, &[WATCHED], WATCHED))?,
            );
        }
        Ok(())
    }

    fn stop_keepalived(&mut self, node: &str) -> Result<()> {
        self.keepaliveds.remove(node).map_or(Ok(()), |mut keepalived| keepalived.stop())
    }

    /// Runs a command. A refusal is a result of the trial, not an error.
    fn command(&mut self, node: &str, args: &[&str]) -> Result<()> {
        let output = command_against(node, args)?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        self.claims.transcript += &format!("{node}# cygnet {}\n{text}", args.join(" "));
        if !output.status.success() {
            let reason = text.lines().find(|line| line.starts_with("error")).unwrap_or(&text);
            self.claims.refusals.push(format!("cygnet {}: {reason}", args.join(" ")));
        }
        Ok(())
    }
}

impl Balancers for CygnetNodes {
    fn start_node(&mut self, setup: &Setup, node: &'static str) -> Result<()> {
        self.nodes.insert(node, Cygnet::start(&node_settings(node))?);
        self.start_keepalived(setup, node)
    }

    fn stop_node(&mut self, node: &str) -> Result<()> {
        self.stop_keepalived(node)?;
        self.nodes.remove(node).context("the node does not run")?.stop()
    }

    fn apply(&mut self, setup: &Setup) -> Result<()> {
        let file = write_config("cluster.toml", &cluster_file(setup))?;
        with_password_file(setup, || {
            self.command(self.active, &["config", "apply", &file.display().to_string(), "--yes"])
        })
    }

    fn remove_member(&mut self, node: &str) -> Result<()> {
        self.command(self.active, &["cluster", "remove", node, "--yes"])
    }

    fn start_new_node(&mut self, setup: &Setup, node: &'static str) -> Result<()> {
        std::fs::remove_dir_all(state_dir(node))?;
        let token = self.nodes[self.active].token(&[])?;
        let output = Cygnet::join(&node_settings(node), self.active, &token)?;
        ensure!(output.status.success(), "join: {}", String::from_utf8_lossy(&output.stderr));
        self.start_node(setup, node)?;
        self.nodes[self.active].wait_voters(BALANCERS.len())
    }

    fn reload_certificate(&mut self) -> Result<()> {
        self.nodes.values().try_for_each(|node| node.signal(Signal::Hangup))
    }

    fn drain(&mut self, _setup: &Setup, machine: Machine) -> Result<()> {
        self.command(self.active, &["server", "drain", &back_address(machine).to_string(), "--yes"])
    }

    fn ready(&mut self, _setup: &Setup, machine: Machine) -> Result<()> {
        self.command(self.active, &["server", "ready", &back_address(machine).to_string()])
    }

    fn upgrade(&mut self) -> Result<()> {
        BALANCERS.into_iter().rev().try_for_each(|node| self.command(node, &["upgrade"]))
    }

    fn move_address(&mut self) -> Result<()> {
        let [from, to] = BALANCERS;
        self.stop_keepalived(from)?;
        self.active = to;
        self.command(from, &["switchover", "--to", to, "--yes"])
    }

    fn move_address_back(&mut self, setup: &Setup) -> Result<()> {
        let [to, from] = BALANCERS;
        self.start_keepalived(setup, to)?;
        self.active = to;
        self.command(from, &["switchover", "--to", to, "--yes"])
    }

    fn set_active(&mut self, node: &'static str) {
        self.active = node;
    }

    fn sample(&mut self) -> Result<()> {
        // A node that reboots does not respond.
        let status = get(self.active, "/v1/status").or_else(|_| get(BALANCERS[1], "/v1/status"))?;
        self.claims.verdicts.push(text(&status["verdict"]));
        self.claims.verdicts.dedup();
        Ok(())
    }

    fn claims(&mut self) -> Result<Option<Claims>> {
        self.sample()?;
        for service in get(self.active, "/v1/stats")?["services"].as_array().context("no services")? {
            self.claims.states.insert(text(&service["name"]), text(&service["state"]));
        }
        let counts = get(self.active, "/v1/connections/counts")?;
        for server in counts["servers"].as_array().context("no counts")? {
            let count = usize::try_from(server["connections"].as_u64().context("no count")?)?;
            *self.claims.connections.entry(text(&server["service"])).or_default() += count;
        }
        let alerts = std::fs::read_to_string(alert_log()).unwrap_or_default();
        self.claims.alerts =
            alerts.lines().filter(|line| !line.contains("-cleared")).map(str::to_owned).collect();
        self.command(self.active, &["status"])?;
        self.command(self.active, &["server", "list"])?;
        write_config("logs/commands.log", &self.claims.transcript)?;
        Ok(Some(std::mem::take(&mut self.claims)))
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn alert_log() -> String {
    format!("{FILES}/logs/alerts.log")
}

/// The nodes of a lab have one file system. The password file exists only during `apply`, so that none can rely on it.
fn with_password_file(setup: &Setup, apply: impl FnOnce() -> Result<()>) -> Result<()> {
    if setup.users.is_empty() {
        return apply();
    }
    let hash = command::run("openssl", &["passwd", "-apr1", PASSWORD])?;
    let lines: String = setup.users.iter().map(|user| format!("{user}:{}\n", hash.trim())).collect();
    let file = write_config(PASSWORD_FILE, &lines)?;
    apply()?;
    Ok(std::fs::remove_file(file)?)
}

fn node_settings(node: &str) -> NodeSettings {
    let more = format!("[vip.gateway]\ninterface = '{BACK}'\n");
    // Parsing the system's CA certificates would take most of the CPU of a start.
    let environment = vec![("SSL_CERT_FILE", "/dev/null".to_owned())];
    NodeSettings { environment, encrypted: true, more, ..NodeSettings::new(node, &BALANCERS) }
}

fn cluster_file(setup: &Setup) -> String {
    let mut text = format!(
        "[[hook]]\nname = 'pager'\nevents = ['alert']\n\
         command = ['/bin/sh', '-c', 'echo $CYGNET_EVENT_KIND $CYGNET_EVENT_SUBJECT >> {}']\n",
        alert_log()
    );
    if setup.is_in_cloud {
        text += &format!(
            "[[hook]]\nname = 'address'\nevents = ['active']\nabout = ['vip www']\nlatest_only = true\n\
             command = ['/bin/sh', '-c', '{}']\n",
            cloud::assign_command("$CYGNET_EVENT_NODE")
        );
    }
    if setup.uses_names {
        text += &format!("[dns]\nnameservers = ['{}']\n", back_address(WITNESS));
    }
    for (name, address, id, key) in [
        ("www", VIP, 51, "sync_group = 'edge'"),
        ("gateway", GATEWAY, 52, "sync_group = 'edge'"),
        ("spread", SPREAD, 53, "spread = 'source-hash'"),
        ("watched", WATCHED, KEEPALIVED_ID, "mode = 'watch'"),
    ] {
        if setup.addresses().contains(&address) {
            let addresses = match setup.added_address {
                Some(added) if address == VIP => format!("addresses = ['{address}', '{added}']"),
                _ => format!("address = '{address}'"),
            };
            text += &format!("[[vip]]\nname = '{name}'\n{addresses}\nid = {id}\n{key}\n");
        }
        if address == VIP && setup.has_local_servers() {
            text += &format!(
                "[vip.check]\ntype = 'http'\npath = '/health'\naddress = '{TRACKED}'\n\
                 interval = '1s'\ntimeout = '{TRACK_TIMEOUT}s'\nfall = 2\n"
            );
        }
    }
    text.extend(setup.services.iter().map(|service| service_table(setup, *service)));
    text
}

fn service_table(setup: &Setup, service: Service) -> String {
    let (kind, name) = (service.kind, service.name());
    let table = if kind.protocol == Protocol::Http { "site" } else { "service" };
    let mut text = format!("[[{table}]]\nlisten = ['{}']\n", service.listen());
    if kind.tls == Tls::PassedThrough {
        text += &format!("name = '{name}-front'\nroute = [{{ names = ['{NAME}'], service = '{name}' }}]\n");
        text += "[[service]]\n";
    }
    text += &format!("name = '{name}'\n{}\n", kind.cygnet.replace("{sticky}", setup.sticky));
    match kind.protocol {
        Protocol::Tcp => {}
        Protocol::Http => text += &format!("names = ['{NAME}']\n"),
        Protocol::Udp => text += "transport = 'udp'\n",
    }
    if kind.tls == Tls::Terminated {
        text += &format!("tls = {{ certificate = '{}' }}\n", setup.certificate.display());
    }
    if !setup.users.is_empty() {
        text += &format!("http.basic_auth = 'shared:{FILES}/{PASSWORD_FILE}'\n");
    }
    if service.has_check {
        text += match (kind.protocol, kind.tls) {
            (Protocol::Udp, _) => "check = { type = 'udp', send = 'check' }\n",
            (_, Tls::PassedThrough) => "check = { type = 'tcp' }\n",
            _ => "check = { type = 'http', path = '/health' }\n",
        };
    }
    if kind.is_proxied
        && let Some(timeout) = setup.idle_timeout
    {
        text += &format!("idle_timeout = '{timeout}'\n");
    }
    let mut limit = String::new();
    if kind.is_proxied && !service.is_udp() && setup.has_limits {
        text += "queue = 1000\n";
        limit = format!("max = {}\n", kind.clients);
    }
    for (server, host) in setup.hosts() {
        text +=
            &format!("[[{table}.server]]\nname = '{server}'\naddress = '{host}:{}'\n{limit}", service.port());
    }
    text
}
