//! The old process after the hand-over, when only its connections are left.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::adoption::Listener;
use super::{flows, moves, orphan};
use crate::base::process::signals::Signals;
use crate::base::process::systemd;
use crate::base::task;
use crate::features::old_processes::names::ServiceNames;
use crate::features::old_processes::query;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::lifecycle::Lifecycle as _;
use crate::shared::upgrade_protocol::channel::{Channel, Received};
use crate::shared::upgrade_protocol::message::{Message, Program};
use crate::types::upgrade::UdpFlows;

/// How often the new process gets the number of remaining connections.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long the process outlives its connections to finish a response to the new one.
const LAST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Used for "no deadline": ten years.
const FOREVER: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// The request to hand this node over.
pub(crate) struct Retirement {
    pub(super) channel: Channel,
    pub(super) successor: Program,
    /// Connections that have not ended by then are cut.
    pub(super) deadline: Option<Duration>,
    /// Signals that the new process is on its own from now on, with its count of the UDP flows, if it has sent one.
    pub(super) done: Option<oneshot::Sender<Option<UdpFlows>>>,
}

impl Retirement {
    /// The ID of the process that takes over.
    pub(crate) fn successor_pid(&self) -> u32 {
        self.successor.pid
    }

    /// Notifies the service manager and the new process that the node belongs to that one now.
    pub(crate) async fn release(&mut self, node: &NodeContext, traffic: Option<&Arc<Traffic>>) {
        systemd::main_process(self.successor.pid);
        let sent_flows = flows::send(traffic, &self.channel)
            .await
            .inspect_err(|error| tracing::warn!(%error, "cannot pass the UDP flows on to the new process"))
            .ok();
        if let Err(error) = moves::send(node, &self.channel).await {
            tracing::warn!(%error, "cannot pass the connections of a move on to the new process");
        }
        let released = Message::Released {
            connections: open_connections(traffic),
            unwritten: node.files.upgrade_data(),
        };
        if let Err(error) = self.channel.send(&released, &[]).await {
            tracing::warn!(%error, successor = %self.successor, "cannot notify the new process that it has taken over");
        }
        let counted = match sent_flows {
            Some(total) => flows::receive_count(&mut self.channel, total).await,
            None => None,
        };
        // The command that waits for this may have timed out.
        let _ = self.done.take().map(|done| done.send(counted));
    }

    /// Waits for the end of the connections. After a signal they have `stop_timeout` left.
    pub(crate) async fn wait_for_connections(
        self,
        node: &NodeContext,
        traffic: Option<&Arc<Traffic>>,
        signals: &mut Signals,
        stop_timeout: Duration,
    ) {
        let (data_path, deadline) = (traffic.cloned(), self.deadline.unwrap_or(FOREVER));
        let leave_ports =
            |leaves: bool| traffic.inspect(|traffic| traffic.workers.quic().leave_ports(leaves));
        leave_ports(true);
        let mut stopped =
            task::spawn_blocking(move || data_path.map(|traffic| traffic.workers.stop(deadline)));
        let within = |time: Duration| {
            if let Some(traffic) = traffic {
                traffic.workers.stop_within(time);
            }
        };
        let (mut channel, listener) = (Some(self.channel), Listener::bind(&node.config.state_dir));
        let (mut is_stopping, mut orphaned) = (false, JoinSet::new());
        let names = traffic.map(|traffic| ServiceNames::new(&traffic.workers.plan())).unwrap_or_default();
        let (mut queries, names) = (JoinSet::new(), Arc::new(Mutex::new(names)));
        let mut tick = interval(REPORT_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                report = &mut stopped => {
                    if let Ok(Some(report)) = report && report.cut > 0 {
                        tracing::warn!("{} connections had not ended and were cut", report.cut);
                    }
                    // A command may have ended the last connection, and waits for the number.
                    let _ = timeout(LAST_RESPONSE_TIMEOUT, names.lock()).await;
                    return;
                }
                _ = tick.tick() => {
                    if let Some(open) = &channel && let Err(error) = open.send_now(&Message::Left { connections: open_connections(traffic) }) {
                        tracing::debug!(%error, "cannot report the number of remaining connections");
                    }
                }
                received = receive(&mut channel) => match received {
                    Some(Received { message: Message::End { within_ms }, .. }) => {
                        is_stopping = true;
                        // The other process may end first, and then passes no more packets on.
                        leave_ports(false);
                        within(Duration::from_millis(within_ms));
                    }
                    Some(Received { message: Message::Attach, mut sockets }) => {
                        queries.shutdown().await;
                        if let Some(socket) = sockets.pop() {
                            queries.spawn(query::serve(traffic.cloned(), socket, Arc::clone(&names)));
                        }
                    }
                    Some(_) => {}
                    None if is_stopping => channel = None,
                    None => {
                        channel = None;
                        orphan::close_role_bound(traffic).await;
                        orphan::close_quic(traffic);
                        orphaned.spawn(orphan::close_unreachable(traffic.cloned(), node.known_virtual()));
                    }
                },
                restarted = listener.accept() => {
                    // A process that was frozen meanwhile may see the restart before the crash.
                    orphan::close_role_bound(traffic).await;
                    orphan::close_quic(traffic);
                    orphaned.shutdown().await;
                    channel = Some(restarted);
                    tick.reset_immediately();
                }
                _ = signals.end() => within(stop_timeout),
            }
        }
    }
}

fn open_connections(traffic: Option<&Arc<Traffic>>) -> u64 {
    traffic.map_or(0, |traffic| traffic.workers.streams() as u64)
}

async fn receive(channel: &mut Option<Channel>) -> Option<Received> {
    match channel {
        Some(channel) => channel.receive().await.ok().flatten(),
        None => std::future::pending().await,
    }
}
