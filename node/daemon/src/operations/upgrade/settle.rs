//! The last step of the new process: it waits until it serves and holds everything that the old one does,
//! reports that, and continues alone.

use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_ha::vip::{Role, VipView};
use tokio::time::sleep;

use super::flows::Arriving;
use super::successor::Succession;
use super::{Upgrader, moves};
use crate::features::old_processes::{self, HandedProcess};
use crate::shared::context::NodeContext;
use crate::shared::state_files::StateFiles;
use crate::shared::upgrade_protocol::channel::{Channel, Received};
use crate::shared::upgrade_protocol::message::{Go, Message, State};
use crate::shared::upgrade_protocol::successor_machine::{Step, SuccessorMachine};

/// How often to check whether everything is ready, besides every change.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The outcome of a take-over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Settled {
    /// The node belongs to this process.
    Done,
    /// The upgrade has failed: this process ends, and leaves everything as it is.
    Undone,
    /// The old process has died, and a service manager restarts the node: this process releases everything.
    Orphaned,
}

/// Takes the node over.
pub(crate) async fn settle(upgrader: &Upgrader, succession: Succession) -> Settled {
    let node = &upgrader.node;
    let Succession { mut channel, mut machine, state, go, earlier, sockets, .. } = succession;
    let mut is_reported = false;
    let mut inherited_moves = Vec::new();
    let mut flows = Arriving::new();
    let left = loop {
        if !is_reported && let Some(has_taken_over) = has_taken_over(node, &state, &go) {
            is_reported = true;
            // Clients would hang on the sockets of a service that does not listen here.
            drop(sockets.take_all());
            if has_taken_over.is_ok()
                && let Some(vips) = &node.vips
            {
                // The old process releases the addresses when it gets this message, and its guard ends.
                vips.arm().await;
            }
            let message = has_taken_over.err().map_or(Message::Took, |why| Message::Refused { why });
            // If the old process has gone, the next read reports it.
            let _ = channel.send(&message, &[]).await;
        }
        let step = tokio::select! {
            received = channel.receive() => match received {
                Ok(Some(Received { message: Message::Moves, sockets })) => {
                    inherited_moves.extend(sockets.into_iter().flat_map(|file| moves::read(node, file)));
                    Step::Wait
                }
                Ok(Some(Received { message: Message::Flows { flows: states, is_last }, sockets })) => {
                    flows.add(states, sockets);
                    if is_last {
                        let adopted = Message::Adopted { flows: flows.adopt(upgrader.traffic.as_ref()).await };
                        // If the old process has gone, the next read reports it.
                        let _ = channel.send(&adopted, &[]).await;
                    }
                    Step::Wait
                }
                Ok(Some(received)) => {
                    if let Message::Released { unwritten, .. } = &received.message {
                        node.files.inherit(&node.inherited.of::<StateFiles>().unwrap_or_default(), unwritten);
                    }
                    machine.received(received.message)
                }
                Ok(None) | Err(_) => machine.closed(),
            },
            // After the message the node belongs to this process, or will in a moment.
            () = upgrader.state.cancelled(), if !is_reported => return Settled::Undone,
            () = sleep(POLL_INTERVAL), if !is_reported => Step::Wait,
        };
        match step {
            Step::Settle(left) => break left,
            Step::Stop => {
                if let Some(vips) = &node.vips {
                    vips.arm().await;
                }
                return Settled::Orphaned;
            }
            Step::Leave(why) => {
                tracing::info!("this process does not take over: {why}");
                return Settled::Undone;
            }
            _ => {}
        }
    };
    // An old process that has died has not sent its last flows.
    flows.adopt(upgrader.traffic.as_ref()).await;
    // The old program can no longer return.
    node.log.announce_own_release();
    if let Some(vips) = &node.vips {
        vips.on_predecessor_ended(inherited_moves).await;
    }
    let what = format!("the new process took over from {}", state.program);
    let why = match left {
        Some(0) => "no connection goes on there".to_owned(),
        Some(left) => format!("{left} connections go on there until they end"),
        None => "it has died meanwhile, and its connections with it".to_owned(),
    };
    node.events.record(Severity::Info, "node", what, why);
    if let Some(connections) = left {
        old_processes::watch(
            &upgrader.state.old,
            upgrader.traffic.clone(),
            HandedProcess { program: state.program, connections, age_ms: 0 },
            channel,
            machine,
        );
    }
    for (handed, socket) in earlier {
        if let Ok(channel) = Channel::of(socket) {
            old_processes::watch(
                &upgrader.state.old,
                upgrader.traffic.clone(),
                handed,
                channel,
                SuccessorMachine::settled(),
            );
        }
    }
    Settled::Done
}

/// Whether this process serves everything that the old one does: `None` if not yet, an error if it cannot.
fn has_taken_over(node: &NodeContext, state: &State, go: &Go) -> Option<Result<(), String>> {
    let running = node.running.borrow().clone();
    if running.made_from.version() != node.replicated.borrow().version() {
        return None;
    }
    // A missing certificate costs only its service, unless the node would serve nothing at all.
    let serves_nothing = matches!(running.open_listeners(), (0, 1..));
    let problems = running.listen_problems.iter();
    let mut problems =
        problems.filter(|it| serves_nothing || running.without_certificate(&it.service).is_none());
    if let Some(problem) = problems.nth(state.listen_problems) {
        return Some(Err(problem.to_string()));
    }
    if state.ready && !running.ready {
        return running.problem.clone().map(Err);
    }
    let views = node.vip_views();
    let holds = |name: &String| {
        let is_it = |view: &VipView| view.name == *name && view.role == Role::Active && view.address_present;
        views.iter().any(is_it)
    };
    go.held.iter().all(holds).then_some(Ok(()))
}
