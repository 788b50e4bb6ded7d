//! The old processes of this node, which keep their connections after an upgrade.
//!
//! Each old process has a task that polls its number of connections to each server, so that counting is a lookup, and
//! that passes requests on to it, one at a time (`query.rs`).

pub(crate) mod admissions;
pub(crate) mod names;
pub(crate) mod query;
mod review;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cygnet_base::time::milliseconds;
use cygnet_netlink::sockets::flows::Flow;
use cygnet_traffic::access::bans::BanList;
use cygnet_traffic::failures::{Failure, FailureFilter};
use cygnet_traffic::http3::steering::Routes;
use cygnet_traffic::proxy::{ConnectionFilter, OpenConnection, Stats, Sweep};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

use admissions::Sent;
use names::{Sessions, by_current_names, former_filters, rename};
use query::{Count, Filter, Link, Request, Response};
use review::Reviewed;

use crate::compat::ProcessFields;
use crate::shared::context::Traffic;
use crate::shared::upgrade_protocol::channel::{Channel, send_now};
use crate::shared::upgrade_protocol::message::{Message, Name, Program};
use crate::shared::upgrade_protocol::successor_machine::{Step, SuccessorMachine};
use crate::types::counts::Upstream;
use crate::types::tally::Tally;
use crate::types::upgrade::OldProcessView;

/// Maximum number of old processes of a node. Each keeps its memory and its threads.
pub(crate) const OLD_PROCESSES_MAX: usize = 32;
/// The interval at which an old process is polled for its counts.
const COUNT_INTERVAL: Duration = Duration::from_millis(500);
/// The time limit for a response. A process that has just handed over takes up to a second to finish its last commands.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of requests that wait for one old process.
const REQUESTS_QUEUED: usize = 16;

/// An old process whose connections are missing from a result: its id, and the reason.
pub(crate) type Missing = (u32, String);

/// An old process, as the hand-over describes it.
pub(crate) struct HandedProcess {
    pub(crate) program: Program,
    pub(crate) connections: u64,
    /// The time since the process handed over, as far as it is known.
    pub(crate) age_ms: u64,
}

/// A request, with the channel for its response.
type Call = (Request, oneshot::Sender<Response>);

struct Process {
    program: Program,
    /// When the tracking began, and the age of the process then.
    since: Instant,
    earlier_ms: u64,
    /// The socket of the hand-over.
    socket: OwnedFd,
    connections: AtomicU64,
    calls: mpsc::Sender<Call>,
    counts: watch::Sender<Option<Counts>>,
    /// The data path of the running process.
    traffic: Option<Arc<Traffic>>,
}

/// The latest counts of an old process.
struct Counts {
    arrived: Instant,
    /// The plan whose names they have.
    generation: u64,
    sessions: Sessions,
}

/// All old processes of this node that still have connections.
#[derive(Default)]
pub(crate) struct OldProcesses {
    processes: Mutex<BTreeMap<u32, Arc<Process>>>,
    tasks: Mutex<JoinSet<()>>,
    /// False while this process takes over, and does not know its predecessors yet.
    complete: watch::Sender<bool>,
    /// The growth of their counters that the statistics have not taken yet.
    growth: Mutex<Tally>,
}

fn no_response() -> String {
    format!("it does not respond within {} s", TIMEOUT.as_secs())
}

/// Keeps track of an old process until it has ended.
pub(crate) fn watch(
    old: &Arc<OldProcesses>,
    traffic: Option<Arc<Traffic>>,
    handed: HandedProcess,
    mut channel: Channel,
    mut machine: SuccessorMachine,
) {
    let Ok(socket) = channel.copy() else { return };
    let (calls, mut queue) = mpsc::channel(REQUESTS_QUEUED);
    let process = Arc::new(Process {
        program: handed.program,
        since: Instant::now(),
        earlier_ms: handed.age_ms,
        socket,
        connections: AtomicU64::new(handed.connections),
        calls,
        counts: watch::Sender::default(),
        traffic,
    });
    old.processes.lock().insert(process.program.pid, Arc::clone(&process));
    let all = Arc::clone(old);
    let task = async move {
        let listen = async {
            loop {
                let step = match channel.receive().await {
                    Ok(Some(received)) => machine.received(received.message),
                    // A message that cannot be decoded is treated like the end.
                    Ok(None) | Err(_) => machine.closed(),
                };
                match step {
                    Step::Left(Some(connections)) => {
                        process.connections.store(connections, Ordering::Relaxed);
                    }
                    Step::Left(None) => return,
                    _ => {}
                }
            }
        };
        let query = async {
            if let Err(error) = process.query(&all, &mut queue).await {
                tracing::debug!(%error, program = %process.program, "no more queries to an old process");
            }
        };
        tokio::pin!(listen, query);
        let is_querying = tokio::select! { () = &mut listen => true, () = &mut query => false };
        if !is_querying {
            // Requests time out from now on, unless the process ends.
            listen.await;
        }
        all.processes.lock().remove(&process.program.pid);
        process.set_counts(u64::MAX, Sessions::new());
        if is_querying {
            // The response to the request that ended its last connection may still be in the socket.
            let _ = timeout(TIMEOUT, query).await;
        }
    };
    old.tasks.lock().spawn(task);
}

impl Process {
    /// Attaches a socket for queries, and uses it until it fails.
    async fn query(&self, all: &OldProcesses, queue: &mut mpsc::Receiver<Call>) -> io::Result<()> {
        let (ours, theirs) = UnixStream::pair()?;
        send_now(&self.socket, &Message::Attach, &[theirs.as_fd()])?;
        drop(theirs);
        let (mut link, mut sent, mut generation) = (Link::new(ours)?, Sent::default(), 0);
        let (mut tick, mut sent_routes) = (interval(COUNT_INTERVAL), None);
        let mut reviewed = Reviewed::default();
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let call = tokio::select! {
                _ = tick.tick() => None,
                Some(call) = queue.recv() => Some(call),
            };
            let plan = self.traffic.as_ref().map(|traffic| traffic.workers.plan()).unwrap_or_default();
            // A node that starts has an empty plan before its configuration, which would hide a rename.
            if std::mem::replace(&mut generation, plan.generation) != plan.generation
                && !plan.services.is_empty()
            {
                link.call(&Request::Services(plan.identities())).await?;
            }
            // Before any request: the sessions that it ends make room for queued clients.
            if let Some(admissions) = sent.update(&plan) {
                link.call(&Request::Admit(admissions)).await?;
            }
            if let Some(traffic) = &self.traffic
                && let count @ 1.. = reviewed.update(&mut link, &plan, traffic.workers.now()).await?
            {
                let pid = self.program.pid;
                tracing::info!(
                    "old process {pid} has closed {count} connections whose clients are refused now"
                );
            }
            let routes = self.traffic.as_ref().and_then(|traffic| traffic.workers.quic().routes());
            if let Some(routes) = routes.filter(|routes| sent_routes.as_ref() != Some(routes)) {
                link.call(&Request::QuicRoutes(Routes::clone(sent_routes.insert(routes)))).await?;
            }
            if let Some((request, caller)) = call {
                // A caller that has timed out has reported that nothing happened. The sessions of a server that was
                // taken out must end even so, because the checks request that only once.
                if caller.is_closed() && !matches!(request, Request::CloseServers(_)) {
                    continue;
                }
                let is_list = matches!(request, Request::List { .. } | Request::QuicFlows(_));
                let _ = caller.send(link.call(&request).await?);
                if is_list {
                    continue;
                }
            }
            if let Response::Counts(counts) = link.call(&Request::Count).await? {
                self.set_counts(generation, by_current_names(&plan, counts));
            }
            if let Response::Growth(growth) = link.call(&Request::Growth).await? {
                all.growth.lock().merge(&growth);
            }
        }
    }

    fn age_ms(&self) -> u64 {
        self.earlier_ms.saturating_add(milliseconds(self.since.elapsed()))
    }

    fn set_counts(&self, generation: u64, sessions: Sessions) {
        self.counts.send_replace(Some(Counts { arrived: Instant::now(), generation, sessions }));
    }

    /// `None`: the process has ended.
    async fn call(&self, request: Request) -> Result<Option<Response>, String> {
        let (caller, response) = oneshot::channel();
        let call = async {
            self.calls.send((request, caller)).await.ok()?;
            response.await.ok()
        };
        timeout(TIMEOUT, call).await.map_err(|_| no_response())
    }

    /// Waits for counts with the names of the latest plan; an error if there are no recent ones.
    async fn wait_for_counts(&self) -> Result<(), String> {
        let generation = self.traffic.as_ref().map_or(0, |traffic| traffic.registry.generation());
        let is_current =
            |counts: &Option<Counts>| counts.as_ref().is_some_and(|it| it.generation >= generation);
        let last = self.counts.borrow().as_ref().map_or(self.since, |counts| counts.arrived);
        let _ = timeout(TIMEOUT.saturating_sub(last.elapsed()), self.counts.subscribe().wait_for(is_current))
            .await;
        let is_recent =
            self.counts.borrow().as_ref().is_some_and(|counts| counts.arrived.elapsed() < TIMEOUT);
        if is_recent { Ok(()) } else { Err(no_response()) }
    }

    /// Reads the latest counts of the process.
    fn sessions<T>(&self, read: impl FnOnce(&Sessions) -> Option<T>) -> Option<T> {
        self.counts.borrow().as_ref().and_then(|counts| read(&counts.sessions))
    }
}

fn sum(counts: &[Count]) -> u64 {
    counts.iter().map(|count| count.connections).sum()
}

impl OldProcesses {
    /// Records that the start is over, and all old processes are known.
    pub(crate) fn set_complete(&self) {
        self.complete.send_replace(true);
    }

    /// All old processes. Waits for the end of a take-over, because the old process accepts clients until then.
    async fn all(&self) -> Vec<Arc<Process>> {
        let _ = timeout(TIMEOUT, self.complete.subscribe().wait_for(|complete| *complete)).await;
        self.processes.lock().values().cloned().collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.processes.lock().is_empty()
    }

    /// The time since the last of the old processes handed over; `None` without one.
    pub(crate) fn youngest(&self) -> Option<Duration> {
        self.processes.lock().values().map(|process| Duration::from_millis(process.age_ms())).min()
    }

    /// Whether the start is over, and all old processes are known.
    pub(crate) fn is_complete(&self) -> bool {
        *self.complete.borrow()
    }

    pub(crate) fn views(&self) -> Vec<OldProcessView> {
        let view = |process: &Arc<Process>| OldProcessView {
            pid: process.program.pid,
            version: process.program.version.clone(),
            connections: process.connections.load(Ordering::Relaxed),
            since_ms: process.age_ms(),
        };
        self.processes.lock().values().map(view).collect()
    }

    /// The connections of all old processes to a server, by their latest counts.
    pub(crate) fn connections_to(&self, upstream: &Upstream) -> u64 {
        let of = |process: &Arc<Process>| process.sessions(|sessions| Some(sum(sessions.get(upstream)?)));
        self.processes.lock().values().filter_map(of).sum()
    }

    /// The connections of the old processes to all servers.
    pub(crate) fn connections(&self) -> u64 {
        let all = |sessions: &Sessions| Some(sessions.values().map(|counts| sum(counts)).sum::<u64>());
        self.processes.lock().values().filter_map(|process| process.sessions(all)).sum()
    }

    /// The traffic of the old processes since the last call.
    pub(crate) fn take_growth(&self) -> Tally {
        std::mem::take(&mut self.growth.lock())
    }

    /// Adds the connections of the old processes to the counters of this one.
    pub(crate) fn add_to(&self, stats: &mut Stats) {
        if self.is_empty() {
            return;
        }
        for service in &mut stats.services {
            for server in &mut service.servers {
                let old = self.connections_to(&Upstream::new(&service.name, &server.name, &server.address));
                server.connections = server.connections.saturating_add(old.try_into().unwrap_or(u32::MAX));
            }
        }
    }

    /// The connections of the old processes to each server. A server may appear once for each process.
    pub(crate) async fn counts(&self) -> (Vec<(Upstream, u64)>, Vec<Missing>) {
        let (mut counts, mut missing) = (Vec::new(), Vec::new());
        for process in self.all().await {
            missing.extend(process.wait_for_counts().await.err().map(|why| (process.program.pid, why)));
            process.sessions(|sessions| {
                counts.extend(sessions.iter().map(|(upstream, counts)| (upstream.clone(), sum(counts))));
                Some(())
            });
        }
        (counts, missing)
    }

    /// Ends the old processes' sessions with a server, and returns their number.
    pub(crate) async fn close_server(&self, upstream: &Upstream) -> usize {
        let mut calls = Vec::new();
        for process in self.all().await {
            // Counts that are out of date still name the servers.
            let _ = process.wait_for_counts().await;
            let names = |sessions: &Sessions| {
                Some(sessions.get(upstream)?.iter().map(|count| count.upstream.clone()).collect())
            };
            calls.extend(process.sessions(names).map(|names| (process, Request::CloseServers(names))));
        }
        sum_ended(call_all(calls).await).0
    }

    /// Lists at most `limit` connections of the old processes, or `only` of one.
    pub(crate) async fn list(
        &self,
        which: &ConnectionFilter,
        only: Option<u32>,
        limit: usize,
    ) -> (Vec<OpenConnection>, Vec<Missing>) {
        let (mut open, mut missing) = (Vec::new(), Vec::new());
        for (process, response) in self.select(which, only, |filter| Request::List { filter, limit }).await {
            let pid = process.program.pid;
            match response {
                Ok(Response::Connections(all)) => {
                    let mut all: Vec<_> = all.into_iter().map(|one| one.into_open(pid)).collect();
                    process.sessions(|sessions| {
                        rename(sessions, &mut all);
                        Some(())
                    });
                    open.append(&mut all);
                }
                other => missing.push(failure(pid, other)),
            }
        }
        missing.dedup();
        open.truncate(limit);
        (open, missing)
    }

    /// The failures that these processes have seen, by the names that they have for the services.
    pub(crate) async fn failures(&self, filter: &FailureFilter) -> (Vec<Failure>, Vec<Missing>) {
        let FailureFilter { client, service, listen } = filter.clone();
        let request =
            Request::Failures { client: client.map(|network| network.to_string()), service, listen };
        let calls = self.all().await.into_iter().map(|process| (process, request.clone())).collect();
        let mut failures = Vec::new();
        let mut missing = Vec::new();
        for (process, response) in call_all(calls).await {
            let pid = process.program.pid;
            match response {
                Ok(Response::Failures(Some(found))) => failures.extend(found),
                Ok(Response::Failures(None)) => missing.push((pid, "a worker does not respond".to_owned())),
                other => missing.push(failure(pid, other)),
            }
        }
        (failures, missing)
    }

    /// Resets connections, and returns how many there were. `only`: in this process alone.
    pub(crate) async fn end(&self, which: &ConnectionFilter, only: Option<u32>) -> (usize, Vec<Missing>) {
        sum_ended(self.select(which, only, Request::End).await)
    }

    /// Ends the connections of banned clients, and returns the processes that may still have some.
    pub(crate) async fn close_banned(&self, bans: &BanList) -> Vec<Missing> {
        let request = || Request::Ban {
            banned: bans.banned().iter().map(ToString::to_string).collect(),
            exempt: bans.exempt().iter().map(ToString::to_string).collect(),
        };
        let calls = self.all().await.into_iter().map(|process| (process, request())).collect();
        let mut missing = Vec::new();
        for (process, response) in call_all(calls).await {
            let pid = process.program.pid;
            match response {
                Ok(Response::Begun) => {}
                Ok(Response::Unsupported) => missing.extend(self.close_by_client(pid, bans).await),
                other => missing.push(failure(pid, other)),
            }
        }
        missing
    }

    /// The same for a process of a version without bans.
    async fn close_by_client(&self, pid: u32, bans: &BanList) -> Option<Missing> {
        let (open, mut missing) = self.list(&ConnectionFilter::default(), Some(pid), usize::MAX).await;
        let clients: BTreeSet<_> = open.iter().map(|open| open.client.ip().to_canonical()).collect();
        for client in clients.into_iter().filter(|client| bans.refuses(*client)) {
            if missing.is_empty() {
                let filter = ConnectionFilter { client: Some(client.into()), ..ConnectionFilter::default() };
                (_, missing) = self.end(&filter, Some(pid)).await;
            }
        }
        missing.pop()
    }

    /// Passes a sweep on. A process that hangs or is too old for it keeps its connections.
    pub(crate) async fn sweep(&self, sweep: Sweep) {
        let processes = self.all().await.into_iter();
        call_all(processes.map(|process| (process, Request::Sweep(sweep.clone()))).collect()).await;
    }

    /// The QUIC connections to these addresses; `None` if some are missing.
    pub(crate) async fn quic_flows(&self, addresses: Vec<IpAddr>) -> Option<Vec<Flow>> {
        let processes = self.all().await.into_iter();
        let calls = processes.map(|process| (process, Request::QuicFlows(addresses.clone()))).collect();
        let mut flows = Vec::new();
        for (_, response) in call_all(calls).await {
            if let Response::Flows(listed) = response.ok()? {
                flows.extend(query::to_flows(&listed?));
            }
        }
        Some(flows)
    }

    /// Closes those of the sorted `flows` that are QUIC connections, and returns their number.
    pub(crate) async fn close_quic_flows(&self, flows: &[Flow]) -> usize {
        let processes = self.all().await.into_iter();
        let calls = processes.map(|process| (process, Request::CloseQuic(query::to_addresses(flows))));
        sum_ended(call_all(calls.collect()).await).0
    }

    /// Sends a request about the connections that `which` selects, with the names that each process knows.
    async fn select(
        &self,
        which: &ConnectionFilter,
        only: Option<u32>,
        request: impl Fn(Filter) -> Request,
    ) -> Responses {
        let mut calls = Vec::new();
        for process in self.all().await {
            if only.is_none_or(|pid| pid == process.program.pid) {
                // The request reports a process that does not respond.
                let _ = process.wait_for_counts().await;
                let filters = process.sessions(|sessions| Some(former_filters(sessions, which)));
                let filters = filters.unwrap_or_else(|| vec![which.clone()]);
                calls.extend(
                    filters.iter().map(|filter| (Arc::clone(&process), request(Filter::new(filter)))),
                );
            }
        }
        call_all(calls).await
    }

    /// Duplicates the sockets to the old processes, for the next process.
    pub(crate) fn sockets(&self) -> io::Result<Vec<(Name, OwnedFd)>> {
        let socket = |process: &Arc<Process>| {
            let name = Name::Earlier {
                program: process.program.clone(),
                connections: process.connections.load(Ordering::Relaxed),
                age_ms: process.age_ms(),
                compat: ProcessFields::default(),
            };
            Ok((name, process.socket.try_clone()?))
        };
        self.processes.lock().values().map(socket).collect()
    }

    /// Stops tracking the old processes, because the next process tracks them from now on.
    pub(crate) fn stop_tracking(&self) {
        self.tasks.lock().abort_all();
        self.processes.lock().clear();
    }

    /// Notifies all old processes that they must exit within this time, because the node stops.
    pub(crate) fn end_all(&self, within: Duration) {
        let message = Message::End { within_ms: milliseconds(within) };
        for process in self.processes.lock().values() {
            if let Err(error) = send_now(&process.socket, &message, &[]) {
                tracing::debug!(%error, program = %process.program, "not notified of the stop");
            }
        }
    }
}

/// The responses, ordered by the id of the process.
type Responses = Vec<(Arc<Process>, Result<Response, String>)>;

/// Sends the requests at the same time, so that a process that hangs delays no other.
async fn call_all(calls: Vec<(Arc<Process>, Request)>) -> Responses {
    let mut running = JoinSet::new();
    for (process, request) in calls {
        running.spawn(async move {
            let response = process.call(request).await.transpose()?;
            Some((process, response))
        });
    }
    let mut responses: Responses = running.join_all().await.into_iter().flatten().collect();
    responses.sort_by_key(|(process, _)| process.program.pid);
    responses
}

fn failure(pid: u32, response: Result<Response, String>) -> Missing {
    (pid, response.err().unwrap_or_else(|| "it does not support the request".to_owned()))
}

fn sum_ended(responses: Responses) -> (usize, Vec<Missing>) {
    let (mut ended, mut missing) = (0, Vec::new());
    for (process, response) in responses {
        match response {
            Ok(Response::Ended(count)) => ended += count,
            other => missing.push(failure(process.program.pid, other)),
        }
    }
    missing.dedup();
    (ended, missing)
}
