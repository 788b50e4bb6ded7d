//! The contender that sets the standard: keepalived, with HAProxy for TCP and nginx for UDP.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use cygnet_lab::command::Signal;
use cygnet_lab::enter::FILES;
use cygnet_lab::identity::NAME;
use cygnet_lab::pair::{BALANCERS, WITNESS, back_address};
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::peers::keepalived::Keepalived;
use cygnet_lab::peers::{nginx_stream_module, write_config};
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::wait;

use super::balancers::{Balancers, Setup, keepalived_file};
use super::servers::{Machine, server_address};
use super::services::{Protocol, Service, Tls};
use super::wire::PASSWORD;

pub(super) struct PeerNodes {
    nodes: BTreeMap<&'static str, Node>,
}

struct Node {
    keepalived: Keepalived,
    haproxy: Process,
    nginx: Process,
}

impl PeerNodes {
    pub(super) fn start(setup: &Setup) -> Result<Self> {
        let mut pair = Self { nodes: BTreeMap::new() };
        for node in BALANCERS {
            pair.start_node(setup, node)?;
        }
        Ok(pair)
    }

    /// The new worker gets the listeners, the stick tables and the states of the servers.
    fn reload_haproxy(&self) -> Result<()> {
        for (name, node) in &self.nodes {
            write_config(&format!("haproxy-{name}.state"), &haproxy_command(name, "show servers state")?)?;
            let old = haproxy_worker(name);
            node.haproxy.signal(Signal::User2)?;
            wait::until(LIMIT, "HAProxy's new worker", || {
                Ok(haproxy_worker(name).filter(|new| Some(new) != old.as_ref()))
            })?;
        }
        Ok(())
    }

    fn reload_nginx(&self, setup: &Setup, drained: Option<Machine>) -> Result<()> {
        for (name, node) in &self.nodes {
            write_nginx_file(setup, name, drained)?;
            node.nginx.signal(Signal::Hangup)?;
        }
        Ok(())
    }

    fn set_haproxy_state(&self, setup: &Setup, machine: Machine, state: &str) -> Result<()> {
        let (server, _) =
            setup.servers.iter().find(|server| server.1 == machine).context("no such server")?;
        for service in setup.services.iter().filter(|service| !service.is_udp()) {
            let command = format!("set server {}/{server} state {state}", service.name());
            for node in self.nodes.keys() {
                let response = haproxy_command(node, &command)?;
                ensure!(response.trim().is_empty(), "{command}: {response}");
            }
        }
        Ok(())
    }
}

impl Balancers for PeerNodes {
    fn start_node(&mut self, setup: &Setup, node: &'static str) -> Result<()> {
        cygnet_lab::inside::call(node, || Ok(std::fs::write("/proc/sys/net/ipv4/ip_nonlocal_bind", "1")?))?;
        let mut command = in_node(node, "haproxy");
        command.args(["-W", "-db", "-L", node, "-f"]).arg(write_haproxy_file(setup, node)?);
        let haproxy = Process::start(&format!("haproxy-{node}"), command)?;
        let mut command = in_node(node, "nginx");
        command.args(["-e", "stderr", "-c"]).arg(write_nginx_file(setup, node, None)?);
        let nginx = Process::start(&format!("nginx-{node}"), command)?;
        wait::until(LIMIT, "HAProxy to start", || Ok(haproxy_worker(node))).with_context(|| haproxy.log())?;
        let keepalived = start_keepalived(setup, node)?;
        self.nodes.insert(node, Node { keepalived, haproxy, nginx });
        Ok(())
    }

    fn stop_node(&mut self, node: &str) -> Result<()> {
        let mut node = self.nodes.remove(node).context("the node does not run")?;
        node.keepalived.stop()?;
        node.haproxy.stop(LIMIT)?;
        node.nginx.stop(LIMIT).map(drop)
    }

    fn apply(&mut self, setup: &Setup) -> Result<()> {
        for node in BALANCERS {
            write_haproxy_file(setup, node)?;
        }
        self.reload_nginx(setup, None)?;
        self.reload_haproxy()
    }

    fn apply_addresses(&mut self, setup: &Setup) -> Result<()> {
        for (name, node) in &self.nodes {
            node.keepalived.reload_with(&keepalived_file(
                setup,
                name,
                &setup.addresses(),
                back_address(name),
            ))?;
        }
        Ok(())
    }

    fn reload_certificate(&mut self) -> Result<()> {
        self.reload_haproxy()
    }

    fn drain(&mut self, setup: &Setup, machine: Machine) -> Result<()> {
        self.set_haproxy_state(setup, machine, "drain")?;
        self.reload_nginx(setup, Some(machine))
    }

    fn ready(&mut self, setup: &Setup, machine: Machine) -> Result<()> {
        self.set_haproxy_state(setup, machine, "ready")?;
        self.reload_nginx(setup, None)
    }

    /// HAProxy executes its program again at each reload. For nginx, new workers stand in for a new program.
    fn upgrade(&mut self) -> Result<()> {
        self.nodes.values().try_for_each(|node| node.nginx.signal(Signal::Hangup))?;
        self.reload_haproxy()
    }

    fn move_address(&mut self) -> Result<()> {
        self.nodes.get_mut(BALANCERS[0]).context("the node does not run")?.keepalived.stop()
    }

    /// The preferred node preempts the other one.
    fn move_address_back(&mut self, setup: &Setup) -> Result<()> {
        let node = self.nodes.get_mut(BALANCERS[0]).context("the node does not run")?;
        node.keepalived = start_keepalived(setup, BALANCERS[0])?;
        Ok(())
    }

    /// Before version 1.27.3, nginx resolves the names of an upstream only at a reload.
    fn follow_dns(&mut self, setup: &Setup) -> Result<()> {
        self.reload_nginx(setup, None)
    }
}

fn start_keepalived(setup: &Setup, node: &str) -> Result<Keepalived> {
    Keepalived::start_with(node, &keepalived_file(setup, node, &setup.addresses(), back_address(node)))
}

fn haproxy_command(node: &str, command: &str) -> Result<String> {
    let mut socket = UnixStream::connect(format!("{FILES}/haproxy-{node}.sock"))?;
    socket.set_read_timeout(Some(LIMIT))?;
    socket.write_all(format!("{command}\n").as_bytes())?;
    let mut response = String::new();
    socket.read_to_string(&mut response)?;
    Ok(response)
}

/// The process ID of the current worker, if it responds.
fn haproxy_worker(node: &str) -> Option<String> {
    let info = haproxy_command(node, "show info").ok()?;
    info.lines().find_map(|line| line.strip_prefix("Pid: ")).map(str::to_owned)
}

/// The timeouts and the timing of checks are Cygnet's defaults.
fn write_haproxy_file(setup: &Setup, node: &str) -> Result<PathBuf> {
    let idle = setup.idle_timeout.unwrap_or("1h");
    let name_server = back_address(WITNESS);
    let has_quic = setup.services.iter().any(|service| service.kind.has_http3);
    let quic = if has_quic { "limited-quic\ncluster-secret shared" } else { "" };
    let mut text = format!(
        "global
            {quic}
            nbthread 1
            maxconn 1500
            stats socket {FILES}/haproxy-{node}.sock level admin expose-fd listeners
            server-state-file {FILES}/haproxy-{node}.state
        resolvers dns
            nameserver ns {name_server}:53
            hold nx 5s
            hold timeout 1h
            hold refused 1h
            hold other 1h
        defaults
            balance roundrobin
            option redispatch
            retries 3
            timeout connect 3s
            timeout check 1s
            timeout queue 10s
            timeout client {idle}
            timeout server {idle}
            load-server-state-from-file global
            default-server inter 2s fall 3 rise 2 resolvers dns resolve-prefer ipv4 init-addr last,none
        peers pair\n"
    );
    text.extend(BALANCERS.map(|peer| format!("peer {peer} {}:7000\n", back_address(peer))));
    if !setup.users.is_empty() {
        text += "userlist staff\n";
        text.extend(setup.users.iter().map(|user| format!("user {user} insecure-password {PASSWORD}\n")));
    }
    for service in setup.services.iter().filter(|service| !service.is_udp()) {
        text += &haproxy_section(setup, *service);
    }
    write_config(&format!("haproxy-{node}.conf"), &text)
}

fn haproxy_section(setup: &Setup, service: Service) -> String {
    let kind = service.kind;
    let mut text = format!("listen {}\nbind {}", service.name(), service.listen());
    if kind.tls == Tls::Terminated {
        text += &format!(" ssl crt {}", setup.certificate.display());
    }
    if kind.has_http3 {
        text += &format!("\nbind quic4@{} ssl crt {} alpn h3", service.listen(), setup.certificate.display());
    }
    text += &format!("\n{}\n", kind.peer.replace("{sticky}", setup.sticky));
    if kind.tls == Tls::PassedThrough {
        text += &format!(
            "tcp-request inspect-delay 10s\ntcp-request content reject unless {{ req.ssl_sni {NAME} }}\n"
        );
    }
    if kind.protocol == Protocol::Http {
        text += "mode http\noption forwardfor\nretry-on conn-failure empty-response\n";
    }
    if !setup.users.is_empty() {
        text += "http-request auth unless { http_auth(staff) }\n";
    }
    let check = if service.has_check { " check" } else { "" };
    if service.has_check && kind.tls != Tls::PassedThrough {
        text += "option httpchk GET /health\n";
    }
    for (server, host) in setup.hosts() {
        text += &format!("server {server} {host}:{}{check}", service.port());
        if kind.protocol == Protocol::Http {
            text += &format!(" cookie {server}");
        }
        if setup.has_limits {
            text += &format!(" maxconn {}", kind.clients);
        }
        text.push('\n');
    }
    text
}

/// nginx has passive checks only, so a service is the same with and without a check.
fn write_nginx_file(setup: &Setup, node: &str, drained: Option<Machine>) -> Result<PathBuf> {
    let module = nginx_stream_module();
    let mut text = format!(
        "load_module {module};
        daemon off; user root; pid {FILES}/nginx-{node}.pid; error_log stderr warn;
        events {{ worker_connections 4000; }}
        stream {{\n"
    );
    for service in setup.services.iter().filter(|service| service.is_udp()) {
        let name = service.name();
        text += &format!("upstream {name} {{ {}\n", service.kind.peer);
        for (_, machine) in &setup.servers {
            let is_down = drained == Some(machine) || setup.absent == Some(machine);
            let state = if is_down { " down" } else { "" };
            text += &format!("server {}:{}{state};\n", server_address(machine), service.port());
        }
        // A sticky service stands for a VPN, whose flows must last. The others stand for DNS.
        let flows = match service.kind.is_sticky {
            true => format!("proxy_timeout {};", setup.idle_timeout.unwrap_or("1m")),
            false => "proxy_responses 1; proxy_timeout 1s;".to_owned(),
        };
        text += &format!(
            "}}\nserver {{ listen {} udp reuseport; proxy_pass {name}; {flows} }}\n",
            service.listen()
        );
    }
    write_config(&format!("nginx-{node}.conf"), &(text + "}\n"))
}
