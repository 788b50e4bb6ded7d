//! What is left of a process that has handed over: its connections, and nothing else.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::channel::{Channel, Received};
use super::message::{Message, Program};
use super::query;
use crate::hooks;
use crate::run::node::Node;
use crate::run::{API_PATIENCE, STOP_PATIENCE, Signals, notify};

/// How often the new process gets the number of remaining connections.
const TELL_EVERY: Duration = Duration::from_secs(1);
/// How long the elections may take to end without a resignation, including a second for their guard.
const CEDE_PATIENCE: Duration = Duration::from_secs(3);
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
    /// Signals that the new process is on its own from now on.
    pub(super) done: oneshot::Sender<()>,
}

/// Releases everything except the connections, waits for their end, and returns.
pub(crate) async fn retire(
    node: &Arc<Node>,
    mut tasks: JoinSet<()>,
    end: oneshot::Sender<()>,
    mut serving: JoinHandle<std::io::Result<()>>,
    retirement: Retirement,
    signals: &mut Signals,
) {
    let Retirement { channel, successor, deadline, done } = retirement;
    tasks.shutdown().await;
    hooks::close(node, hooks::End::Upgrade).await;
    if let Some(vips) = &node.vips
        && timeout(CEDE_PATIENCE, vips.cede()).await.is_err()
    {
        tracing::error!("the elections did not end; they end with this process");
    }
    node.direct.end();
    node.upgrade.old.leave_off();
    node.upgrade.close_api();
    // No further command is accepted; the answer to this one is still sent.
    let _ = end.send(());
    tokio::task::yield_now().await;
    notify::main_process(successor.pid);
    let connections = busy(node);
    if let Err(error) = channel.send(&Message::Released { connections }, &[]).await {
        tracing::warn!(%error, %successor, "the new process was not told that it is alone now");
    }
    let _ = done.send(());
    if timeout(API_PATIENCE, &mut serving).await.is_err() {
        serving.abort();
    }
    // The log is closed already, and its thread is not needed.
    node.log.stop().await;
    outlive(node, channel, deadline.unwrap_or(FOREVER), signals).await;
}

fn busy(node: &Node) -> u64 {
    node.traffic.as_ref().map_or(0, |traffic| traffic.workers.busy() as u64)
}

/// Waits for the end of the connections.
async fn outlive(node: &Arc<Node>, channel: Channel, deadline: Duration, signals: &mut Signals) {
    let data_path = Arc::clone(node);
    let mut stopped = tokio::task::spawn_blocking(move || {
        data_path.traffic.as_ref().map(|traffic| traffic.workers.stop(deadline))
    });
    let within = |time: Duration| {
        if let Some(traffic) = &node.traffic {
            traffic.workers.stop_within(time);
        }
    };
    let mut channel = Some(channel);
    let (mut queries, responding) = (JoinSet::new(), Arc::new(Mutex::new(())));
    let mut tick = interval(TELL_EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            report = &mut stopped => {
                if let Ok(Some(report)) = report && report.cut > 0 {
                    tracing::warn!("{} connections had not ended and were cut", report.cut);
                }
                // A command may have ended the last connection, and waits for the number.
                let _ = timeout(LAST_RESPONSE_TIMEOUT, responding.lock()).await;
                return;
            }
            _ = tick.tick() => {
                if let Some(open) = &channel && let Err(error) = open.send_now(&Message::Left { connections: busy(node) }) {
                    tracing::debug!(%error, "nobody is told how many connections are left");
                }
            }
            received = receive(&mut channel) => match received {
                Some(Received { message: Message::End { within_ms }, .. }) => within(Duration::from_millis(within_ms)),
                Some(Received { message: Message::Attach, mut sockets }) => {
                    queries.shutdown().await;
                    if let Some(socket) = sockets.pop() {
                        queries.spawn(query::serve(Arc::clone(node), socket, Arc::clone(&responding)));
                    }
                }
                Some(_) => {}
                // The new process has ended, or has handed the socket to a newer one. The connections need
                // neither.
                None => channel = None,
            },
            _ = signals.end() => within(STOP_PATIENCE),
        }
    }
}

async fn receive(channel: &mut Option<Channel>) -> Option<Received> {
    match channel {
        Some(channel) => channel.receive().await.ok().flatten(),
        None => std::future::pending().await,
    }
}
