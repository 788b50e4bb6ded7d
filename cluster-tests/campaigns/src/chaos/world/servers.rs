//! The real servers: Redis with a replica, and nginx.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;

use anyhow::{Context, Result, bail, ensure};
use cygnet_lab::command::{self, Signal};
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::peers::nginx_stream_module;
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::wait;

use super::browsers::ORDER_PATH;
use super::{file, lock};
use crate::chaos::config::{ROUTED_PATH, UPLOAD_PATH};
use crate::chaos::topology::{
    ASSETS, CALLS, DATABASES, Name, PORTAL, Protocol, REDIS_PORT, SERVICES, address, machines,
};

pub(in crate::chaos) struct Servers(Mutex<BTreeMap<Name, Process>>);

impl Servers {
    pub(super) fn start_all() -> Result<Self> {
        let servers = Self(Mutex::default());
        machines().try_for_each(|machine| servers.start(machine, DATABASES[0]))?;
        Ok(servers)
    }

    /// Starts the server of a machine, and waits until it listens. A database other than `primary` starts as its replica.
    pub(in crate::chaos) fn start(&self, machine: Name, primary: Name) -> Result<()> {
        fs::create_dir_all(file(machine))?;
        let command = if DATABASES.contains(&machine) { redis(machine, primary) } else { nginx(machine)? };
        lock(&self.0).insert(machine, Process::start(machine, command)?);
        wait::until(LIMIT, &format!("the server on {machine} to listen"), || {
            Ok((!sockets(machine, "listening")?.is_empty()).then_some(()))
        })
    }

    pub(in crate::chaos) fn kill(&self, machine: Name) -> Result<()> {
        let process = lock(&self.0).remove(machine);
        process.context("no such server")?.kill()
    }

    pub(in crate::chaos) fn signal(&self, machine: Name, signal: Signal) -> Result<()> {
        lock(&self.0).get(machine).context("no such server")?.signal(signal)
    }
}

/// Identifies a connection at its server. The peer alone does not: a node uses one source port for several ports of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::chaos) struct Socket {
    pub port: u16,
    pub peer: SocketAddr,
}

/// The machine's established connections, according to its kernel.
pub(in crate::chaos) fn established(machine: Name) -> Result<BTreeSet<Socket>> {
    parse_sockets(&sockets(machine, "established")?)
}

/// The connections that the peer has closed, and that the machine's server still has open.
pub(in crate::chaos) fn half_closed(machine: Name) -> Result<BTreeSet<Socket>> {
    parse_sockets(&sockets(machine, "close-wait")?)
}

fn parse_sockets(listing: &str) -> Result<BTreeSet<Socket>> {
    let mut sockets = BTreeSet::new();
    for line in listing.lines() {
        let [_, _, own, peer, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            bail!("unexpected socket {line:?}")
        };
        sockets.insert(Socket { port: own.parse::<SocketAddr>()?.port(), peer: peer.parse()? });
    }
    Ok(sockets)
}

/// The numbers of the POST requests that the machine's nginx has logged.
pub(in crate::chaos) fn orders(machine: Name) -> Result<Vec<u64>> {
    let log = fs::read_to_string(order_log(machine))?;
    // The last line may be incomplete.
    let lines = log.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    lines.map(|line| line.parse().with_context(|| format!("{machine} has logged {line:?}"))).collect()
}

/// Makes the machine's nginx respond with 500 to the requests of the site, or ends that.
pub(in crate::chaos) fn set_failing(machine: Name, fails: bool) -> Result<()> {
    Ok(if fails { fs::write(failure_flag(machine), "") } else { fs::remove_file(failure_flag(machine)) }?)
}

fn failure_flag(machine: Name) -> PathBuf {
    file(machine).join("fails")
}

fn order_log(machine: Name) -> PathBuf {
    file(&format!("logs/{machine}.orders.log"))
}

fn sockets(machine: Name, state: &str) -> Result<String> {
    command::run("nsenter", &[&format!("--net=/run/netns/{machine}"), "ss", "-Htn4", "state", state])
}

fn redis(machine: Name, primary: Name) -> Command {
    let mut command = in_node(machine, "redis-server");
    command.args(["--bind", &address(machine).to_string(), "--protected-mode", "no", "--save", ""]);
    command.arg("--dir").arg(file(machine)).arg("--unixsocket").arg(file(machine).join("socket"));
    // A replica accepts writes, so that only the balancer keeps them away from it.
    command.args(["--replica-read-only", "no", "--repl-diskless-sync-delay", "0"]);
    if machine != primary {
        command.args(["--replicaof", &address(primary).to_string(), &REDIS_PORT.to_string()]);
    }
    command
}

fn nginx(machine: Name) -> Result<Command> {
    let services =
        SERVICES.into_iter().filter(|service| service.protocol == Protocol::Http).chain([&PORTAL, &ASSETS]);
    let ports = services.flat_map(|service| service.data_ports.clone().chain([service.server_port()]));
    let listen: String = ports.map(|port| format!("listen {port};")).collect();
    let listen_udp: String = CALLS.ports().map(|port| format!("listen {port} udp;")).collect();
    let stream_module = nginx_stream_module();
    let modules = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary: String = modules.iter().map(|module| format!("{module}_temp_path .;")).collect();
    // The format is that of Redis's CLIENT INFO.
    let ends = "addr=$remote_addr:$remote_port laddr=$server_addr:$server_port";
    let body = format!("{ends} id=$arg_id variant=$http_x_variant\\n");
    let orders = order_log(machine).display().to_string();
    let flag = failure_flag(machine).display().to_string();
    let text = format!(
        "load_module {stream_module}; daemon off; master_process off; user root; pid pid; events {{ }}
         stream {{ server {{ {listen_udp} return '{ends}'; }} }}
         http {{
             access_log off; keepalive_timeout 1h; keepalive_requests 1000000; {temporary}
             log_format ids $arg_id;
             server {{
                 {listen}
                 set $fails '';
                 if (-f {flag}) {{ set $fails $http_x_variant; }}
                 if ($fails) {{ return 500; }}
                 location = {UPLOAD_PATH} {{ client_max_body_size 0; proxy_pass_request_body off; proxy_set_header Content-Length ''; proxy_pass http://127.0.0.1:8080/; }}
                 location ~ ^(/|/ready|{ROUTED_PATH})$ {{ return 200 '{body}'; }}
                 location = {ORDER_PATH} {{ access_log {orders} ids; return 200 '{body}'; }}
                 location / {{ return 404; }}
             }}
         }}"
    );
    fs::write(file(machine).join("nginx.conf"), text)?;
    let mut command = in_node(machine, "nginx");
    command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(file(machine));
    Ok(command)
}

/// An administrator's connection to a database. It keeps working while the database is full.
pub(in crate::chaos) struct Admin(BufReader<UnixStream>);

impl Admin {
    pub(in crate::chaos) fn connect(machine: Name) -> Result<Self> {
        let path = file(machine).join("socket");
        let socket = wait::until(LIMIT, "the socket of Redis", || Ok(UnixStream::connect(&path).ok()))?;
        socket.set_read_timeout(Some(LIMIT))?;
        Ok(Self(BufReader::new(socket)))
    }

    /// Sends a command whose response is `OK`, and repeats it while the database loads its data.
    pub(in crate::chaos) fn send(&mut self, command: &str) -> Result<()> {
        wait::until(LIMIT, command, || {
            self.0.get_mut().write_all(format!("{command}\r\n").as_bytes())?;
            let mut response = String::new();
            self.0.read_line(&mut response)?;
            ensure!(response.starts_with("+OK") || response.starts_with("-LOADING"), "{command}: {response}");
            Ok(response.starts_with("+OK").then_some(()))
        })
    }

    pub(in crate::chaos) fn promote(&mut self) -> Result<()> {
        self.send("REPLICAOF NO ONE")
    }

    pub(in crate::chaos) fn follow(&mut self, primary: Name) -> Result<()> {
        self.send(&format!("REPLICAOF {} {REDIS_PORT}", address(primary)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_to_another_port_does_not_stand_for_a_closed_one_from_the_same_source() {
        let open = parse_sockets("0  0  10.1.0.24:83  10.1.0.1:40000\n").unwrap();
        let peer = "10.1.0.1:40000".parse().unwrap();
        assert!(open.contains(&Socket { port: 83, peer }));
        assert!(!open.contains(&Socket { port: 82, peer }));
    }
}
