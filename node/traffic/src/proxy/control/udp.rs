//! Passes the calls about UDP flows to the workers: for moves, and for upgrades.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use cygnet_netlink::sockets::flows::Flow;
use parking_lot::Mutex;

use super::thread::{REPLY_TIMEOUT, Thread};
use crate::proxy::event_loop::command::Command;
use crate::proxy::event_loop::datagrams::UdpCommand;
use crate::proxy::udp::UdpSession;
use crate::proxy::udp::passed::PassedFlow;

/// How long an upgrade waits for the workers. Only one that hangs needs so long, and its flows end.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(3);

/// [`Workers::udp`](super::Workers::udp).
pub struct UdpControl<'a> {
    pub(super) threads: &'a [Thread],
}

impl UdpControl<'_> {
    /// The number of flows.
    #[must_use]
    pub fn count(&self) -> usize {
        self.threads.iter().map(flows_of).sum()
    }

    /// The flows to these addresses that a move keeps. Those of a worker that does not reply within a second are missing.
    #[must_use]
    pub fn sessions(&self, addresses: &[IpAddr]) -> Vec<UdpSession> {
        let addresses: Arc<BTreeSet<IpAddr>> = Arc::new(addresses.iter().copied().collect());
        let list = |thread: &Thread| {
            thread.request(|reply| Command::Udp(UdpCommand::List(Arc::clone(&addresses), reply)))
        };
        collect(self.busy().filter_map(list).collect(), REPLY_TIMEOUT).into_iter().flatten().collect()
    }

    /// Ends those of the sorted `flows` that the workers have.
    pub fn close(&self, flows: &[Flow]) {
        let flows: Arc<[Flow]> = flows.into();
        self.busy().for_each(|thread| thread.send(Command::Udp(UdpCommand::Close(Arc::clone(&flows)))));
    }

    /// Leaves the UDP listeners to the previous process until [`UdpControl::adopt`]. Call it before the first plan.
    pub fn await_flows(&self) {
        self.threads.iter().for_each(|thread| thread.send(Command::Udp(UdpCommand::AwaitFlows)));
    }

    /// Continues the flows of the previous process, and begins to read the listeners. Returns how many flows go on.
    pub fn adopt(&self, flows: Vec<PassedFlow>) -> usize {
        let mut by_listener: HashMap<u64, Vec<PassedFlow>> = HashMap::new();
        for flow in flows {
            by_listener.entry(flow.state.listener).or_default().push(flow);
        }
        let by_listener = Arc::new(Mutex::new(by_listener));
        self.call_all(|reply| UdpCommand::Adopt(Arc::clone(&by_listener), reply)).into_iter().sum()
    }

    /// Stops reading the listeners for good, and returns the flows for the next process.
    #[must_use]
    pub fn pass_on(&self) -> Vec<PassedFlow> {
        self.call_all(UdpCommand::PassOn).into_iter().flatten().collect()
    }

    fn busy(&self) -> impl Iterator<Item = &Thread> {
        self.threads.iter().filter(|thread| flows_of(thread) > 0)
    }

    /// Unlike a query, this reaches a worker with a full queue too.
    fn call_all<T>(&self, command: impl Fn(SyncSender<T>) -> UdpCommand) -> Vec<T> {
        let call = |thread: &Thread| {
            let (sender, reply) = sync_channel(1);
            thread.send(Command::Udp(command(sender)));
            reply
        };
        collect(self.threads.iter().map(call).collect(), UPGRADE_TIMEOUT)
    }
}

fn flows_of(thread: &Thread) -> usize {
    thread.worker.counters.flows.load(Ordering::Relaxed)
}

/// The replies that arrive within the timeout.
fn collect<T>(pending: Vec<Receiver<T>>, timeout: Duration) -> Vec<T> {
    let deadline = Instant::now() + timeout;
    let wait =
        |reply: Receiver<T>| reply.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok();
    pending.into_iter().filter_map(wait).collect()
}
