//! The new process of an upgrade: receives the state and the sockets of the old process.

use std::io;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use anyhow::Context;
use cygnet_base::release;
use cygnet_config::model::NodeConfig;
use cygnet_netlink::process::succession::take_standard_input;
use cygnet_traffic::proxy::InheritedSockets;
use tokio::net::UnixListener;

use super::predecessor::own_program;
use super::state::Started;
use crate::base::api;
use crate::base::process::systemd;
use crate::base::task;
use crate::compat;
use crate::features::old_processes::HandedProcess;
use crate::operations::configuration::preflight::check_upgrade;
use crate::shared::lifecycle::Inherited;
use crate::shared::running::check;
use crate::shared::upgrade_protocol::channel::{Channel, Received};
use crate::shared::upgrade_protocol::message::{Go, Message, Name, Program, State};
use crate::shared::upgrade_protocol::successor_machine::{Step, SuccessorMachine};

/// The option by which the running process starts this one. Standard input is the socket between them.
pub(super) const SUCCESSOR: &str = "--successor";
/// The value of that option for the process that the running one starts.
pub(super) const FIRST_STAGE: &str = "first";
const SECOND_STAGE: &str = "second";

/// The first stage: starts the second one.
///
/// # Errors
/// The second stage cannot be started.
pub(crate) fn spawn_second_stage() -> anyhow::Result<()> {
    let socket = take_standard_input().context("the socket to the process that runs cannot be had")?;
    let called = std::env::args_os().next().unwrap_or_default();
    let started = Started::by(std::env::args_os());
    Command::new("/proc/self/exe")
        .arg0(called)
        .args(started.arguments)
        .arg(format!("{SUCCESSOR}={SECOND_STAGE}"))
        .stdin(socket)
        .spawn()
        .context("the new process cannot be started")?;
    Ok(())
}

/// The sockets and the state that this process got from the old one.
pub(crate) struct Succession {
    pub(super) channel: Channel,
    pub(super) machine: SuccessorMachine,
    pub(super) state: State,
    pub(super) go: Go,
    pub(super) sockets: InheritedSockets,
    peers: Vec<TcpListener>,
    api: Option<OwnedFd>,
    sticky: Option<OwnedFd>,
    /// The processes before the old one that still have connections.
    pub(super) earlier: Vec<(HandedProcess, OwnedFd)>,
}

impl Succession {
    /// Introduces this program, checks whether it could take over, and waits for everything; `None`: the upgrade has
    /// ended. `read` reads and checks the node's own file.
    ///
    /// # Errors
    /// This node cannot take over; the old process has got the reason.
    pub(crate) async fn receive(
        read: impl FnOnce() -> anyhow::Result<NodeConfig>,
    ) -> anyhow::Result<Option<(Arc<NodeConfig>, Self)>> {
        let socket = take_standard_input().context("there is no socket to a process that runs")?;
        let mut channel = Channel::of(socket).context("standard input is no socket")?;
        let mut machine = SuccessorMachine::new(systemd::is_managed());
        channel.send(&Message::here(own_program()), &[]).await?;
        let Some((Step::Check(state), _)) = next(&mut channel, &mut machine).await? else { return Ok(None) };
        let config = match prepare(read, &state).await {
            Ok(config) => config,
            Err(error) => {
                channel.send(&Message::Refused { why: format!("{error:#}") }, &[]).await?;
                return Err(error);
            }
        };
        machine.prepared();
        channel.send(&Message::Prepared, &[]).await?;
        let mut given = Self {
            channel,
            machine,
            state: *state,
            go: Go::default(),
            sockets: InheritedSockets::default(),
            peers: Vec::new(),
            api: None,
            sticky: None,
            earlier: Vec::new(),
        };
        loop {
            match next(&mut given.channel, &mut given.machine).await? {
                Some((Step::Keep(names), sockets)) => given.keep_sockets(names, sockets),
                Some((Step::Begin(go), mut files)) => {
                    let mut earlier = given.earlier.iter();
                    if let Err(why) = earlier.try_for_each(|(old, _)| check_old_process(&old.program)) {
                        given.refuse(why.clone()).await;
                        anyhow::bail!(why);
                    }
                    (given.go, given.sticky) = (go, files.pop());
                    return Ok(Some((config, given)));
                }
                _ => return Ok(None),
            }
        }
    }

    fn keep_sockets(&mut self, names: Vec<Name>, sockets: Vec<OwnedFd>) {
        for (name, socket) in names.into_iter().zip(sockets) {
            match name {
                Name::Peers => self.peers.push(socket.into()),
                Name::Api => self.api = Some(socket),
                Name::Earlier { program, connections, age_ms, .. } => {
                    self.earlier.push((HandedProcess { program, connections, age_ms }, socket));
                }
                served => {
                    if let Some(at) = served.listen_at() {
                        self.sockets.add(at, socket);
                    }
                }
            }
        }
    }

    /// The API's socket: that of the old process, unless another path is configured.
    pub(crate) fn api(&mut self, config: &NodeConfig) -> io::Result<UnixListener> {
        let given = self.api.take().map(std::os::unix::net::UnixListener::from);
        let fits = |socket: &std::os::unix::net::UnixListener| {
            // A standalone node has one place for its socket, and may have bound it by a `ShortPath`.
            config.standalone || socket.local_addr().is_ok_and(|at| at.as_pathname() == Some(&*config.api))
        };
        match given.filter(fits) {
            Some(socket) => {
                api::admit(&config.api, config.roles.is_some())?;
                socket.set_nonblocking(true)?;
                UnixListener::from_std(socket)
            }
            None => api::bind(&config.api, config.roles.is_some()),
        }
    }

    /// Takes the sockets and the state with which the parts of the node start.
    pub(crate) fn inheritance(&mut self) -> Inheritance {
        Inheritance {
            sockets: self.sockets.clone(),
            peers: std::mem::take(&mut self.peers),
            state: Inherited {
                held: Some(self.go.held.iter().cloned().collect()),
                features: std::mem::take(&mut self.go.features),
            },
            sticky: self.sticky.take(),
            release: Some(self.state.program.release()),
            udp_flows: Some(self.state.udp_flows),
        }
    }

    /// Reports that this process cannot start.
    pub(crate) async fn refuse(&mut self, why: String) {
        // The old process may have gone.
        let _ = self.channel.send(&Message::Refused { why }, &[]).await;
    }
}

/// The sockets and the state that the old process has left; empty at a normal start.
#[derive(Default)]
pub(crate) struct Inheritance {
    /// The sockets for clients.
    pub(crate) sockets: InheritedSockets,
    /// The sockets for the other nodes.
    pub(crate) peers: Vec<TcpListener>,
    pub(crate) state: Inherited,
    /// See [`Go::has_clients`].
    pub(crate) sticky: Option<OwnedFd>,
    /// The release of the old process.
    pub(crate) release: Option<u32>,
    /// See [`State::udp_flows`].
    pub(crate) udp_flows: Option<usize>,
}

/// The next action that the old process requests; `None`: the upgrade has ended.
async fn next(
    channel: &mut Channel,
    machine: &mut SuccessorMachine,
) -> io::Result<Option<(Step, Vec<OwnedFd>)>> {
    loop {
        let (step, sockets) = match channel.receive().await? {
            Some(Received { message, sockets }) => (machine.received(message), sockets),
            None => (machine.closed(), Vec::new()),
        };
        match step {
            Step::Wait => {}
            Step::Leave(why) => {
                tracing::info!("this process does not take over: {why}");
                return Ok(None);
            }
            step => return Ok(Some((step, sockets))),
        }
    }
}

/// Checks whether this program could take over, with the files as they are now.
async fn prepare(
    read: impl FnOnce() -> anyhow::Result<NodeConfig>,
    state: &State,
) -> anyhow::Result<Arc<NodeConfig>> {
    if let Err(too_far) = release::check(state.program.release()) {
        anyhow::bail!("the running {} is {too_far}; {}", state.program, release::REMEDY);
    }
    let config = Arc::new(read()?);
    check_same_node(&config, state).map_err(anyhow::Error::msg)?;
    if !state.text.is_empty() {
        let (own, text) = (Arc::clone(&config), state.text.clone());
        let looked = task::spawn_blocking(move || check_upgrade(&own, &text));
        looked.await?.map_err(anyhow::Error::msg)?;
        compat::check_defaults(state.program.release(), &state.text).map_err(anyhow::Error::msg)?;
    }
    Ok(config)
}

/// Checks that this program can work with an old process that still has connections.
pub(super) fn check_old_process(program: &Program) -> Result<(), String> {
    release::check(program.release()).map_err(|too_far| {
        let pid = program.pid;
        format!("the old process {program} is {too_far}; wait for its connections to end, or end them with `kill {pid}`")
    })
}

/// Whether the node's file still describes the same node.
fn check_same_node(config: &NodeConfig, state: &State) -> Result<(), String> {
    let other = |what: &str, now: &dyn std::fmt::Display, before: &dyn std::fmt::Display| {
        format!(
            "the node's file has another {what} ({now}) than the process that runs ({before}); restart the node for that"
        )
    };
    if config.name != state.node {
        return Err(other("name", &config.name, &state.node));
    }
    if config.state_dir != state.state_dir {
        let shown = |path: &Path| path.display().to_string();
        return Err(other("state_dir", &shown(&config.state_dir), &shown(&state.state_dir)));
    }
    if state.held.is_empty() {
        return Ok(());
    }
    let vips = check(config, &state.text)?.vips;
    for held in &state.held {
        let here = vips.iter().find(|vip| vip.name == held.name);
        match here {
            None => return Err(format!("vip {} is held and not configured", held.name)),
            Some(vip) if vip.interface != held.interface => {
                return Err(other(
                    &format!("interface of vip {}", held.name),
                    &vip.interface,
                    &held.interface,
                ));
            }
            Some(vip) if vip.all_addresses().ne(held.addresses.iter().copied()) => {
                return Err(format!("vip {} has other addresses than are held", held.name));
            }
            Some(vip) if vip.addresses_elsewhere() != held.interfaces => {
                let name = &held.name;
                return Err(format!(
                    "`interfaces` of vip {name} would move a held address; restart the node instead"
                ));
            }
            Some(_) => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cygnet_config::parse_node;

    use super::*;
    use crate::shared::upgrade_protocol::message::Held;
    use crate::tests::fake::NODE;

    const CLUSTER: &str = "[[vip]]\nname = \"www\"\naddress = \"192.0.2.100\"\nprotocol = \"vrrp3\"\nid = 51\nmode = \"hold\"\n";

    fn state(config: &NodeConfig) -> State {
        let held = Held {
            interfaces: std::collections::BTreeMap::new(),
            name: "www".into(),
            interface: "eth0".into(),
            addresses: vec!["192.0.2.100".parse().unwrap()],
        };
        State {
            node: config.name.clone(),
            state_dir: config.state_dir.clone(),
            text: CLUSTER.into(),
            held: vec![held],
            ..State::default()
        }
    }

    #[test]
    fn a_node_file_that_moves_held_resources_or_renames_the_node_is_refused() {
        let config = parse_node(NODE, "node.toml").unwrap();
        assert_eq!(check_same_node(&config, &state(&config)), Ok(()));
        let refused = |change: &dyn Fn(&mut State)| {
            let mut state = state(&config);
            change(&mut state);
            check_same_node(&config, &state).unwrap_err()
        };
        assert!(refused(&|state| state.node = "lb2".into()).contains("another name (lb1)"));
        assert!(refused(&|state| state.state_dir = "/x".into()).contains("restart the node"));
        assert!(refused(&|state| state.held[0].interface = "eth1".into()).contains("interface of vip www"));
        assert!(refused(&|state| state.held[0].addresses.clear()).contains("other addresses"));
        assert!(refused(&|state| state.held[0].name = "db".into()).contains("not configured"));
    }
}
