//! Reconnects old processes to a node that starts after a crash. Otherwise their sessions would be out of reach of
//! commands and `on_down`, and could go on writing to a former primary.
//!
//! Each old process listens on an abstract Unix socket, which leaves no file behind. Its name has the node's state
//! directory and a slot number, so a starting node can try all slots. Any user can use such a name, so both sides check
//! the peer's user.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, SocketAddr};
use std::path::Path;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::release::RELEASE;
use cygnet_netlink::process::account::own_user;
use cygnet_traffic::hash::hash_of_name;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{Instant, sleep, timeout_at};

use super::Upgrader;
use super::predecessor::own_program;
use super::successor::check_old_process;
use crate::features::old_processes::{self, HandedProcess, OLD_PROCESSES_MAX};
use crate::shared::upgrade_protocol::channel::{Channel, Received};
use crate::shared::upgrade_protocol::message::{Message, Program};
use crate::shared::upgrade_protocol::successor_machine::SuccessorMachine;

/// How long a start waits for the old processes to send their versions.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a failed `accept`, such as for lack of descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The socket on which an old process waits for the node's next start.
pub(super) struct Listener(Option<UnixListener>);

impl Listener {
    /// Binds the first free slot. Without one the process goes on, and only cannot be adopted.
    pub(super) fn bind(state_dir: &Path) -> Self {
        let bind = |name: String| {
            let listener = net::UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)?;
            listener.set_nonblocking(true)?;
            UnixListener::from_std(listener)
        };
        let listener = names(state_dir).find_map(|name| bind(name).ok());
        if listener.is_none() {
            tracing::warn!("cannot open a socket by which the node would find this process after a crash");
        }
        Self(listener)
    }

    /// Waits for a node that starts, and returns the channel to it. Cancel-safe.
    pub(super) async fn accept(&self) -> Channel {
        let Some(listener) = &self.0 else { return std::future::pending().await };
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                sleep(ACCEPT_RETRY).await;
                continue;
            };
            if trusted_pid(&stream).is_some() {
                let channel = Channel::from(stream);
                if channel.send_now(&Message::here(own_program())).is_ok() {
                    return channel;
                }
            }
        }
    }
}

/// Finds the old processes that have outlived the node, and tracks them.
pub(crate) async fn adopt(upgrader: &Upgrader) {
    let found: Vec<_> = names(&upgrader.node.config.state_dir).filter_map(|name| connect(&name)).collect();
    let deadline = Instant::now() + GREETING_TIMEOUT;
    for (pid, mut channel) in found {
        let program = match timeout_at(deadline, channel.receive()).await {
            Ok(Ok(Some(Received { message: Message::Here { program, .. }, .. }))) => program,
            Ok(_) => continue,
            // A process that hangs is tracked too, so that commands name it.
            Err(_) => Program { version: "unknown version".to_owned(), pid, release: Some(RELEASE) },
        };
        if let Err(why) = check_old_process(&program) {
            let what = "commands and `on_down` cannot reach the connections of an old process";
            upgrader.node.events.record(Severity::Warning, "node", what, why);
            continue;
        }
        tracing::info!(%program, "an old process still has connections");
        let process = HandedProcess { program, connections: 0, age_ms: 0 };
        old_processes::watch(
            &upgrader.state.old,
            upgrader.traffic.clone(),
            process,
            channel,
            SuccessorMachine::settled(),
        );
    }
}

fn names(state_dir: &Path) -> impl Iterator<Item = String> + use<> {
    let node = hash_of_name(&state_dir.to_string_lossy());
    (0..OLD_PROCESSES_MAX).map(move |slot| format!("cygnet/old-process/{node:x}/{slot}"))
}

/// Connects to an old process, and returns its id. Does not block on a full backlog.
fn connect(name: &str) -> Option<(u32, Channel)> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None).ok()?;
    rustix::net::connect(&socket, &SocketAddrUnix::new_abstract_name(name.as_bytes()).ok()?).ok()?;
    let stream = UnixStream::from_std(socket.into()).ok()?;
    Some((trusted_pid(&stream)?, stream.into()))
}

/// The id of the peer's process, if it runs as our user.
fn trusted_pid(stream: &UnixStream) -> Option<u32> {
    let peer = stream.peer_cred().ok().filter(|peer| peer.uid() == own_user())?;
    peer.pid()?.try_into().ok()
}
