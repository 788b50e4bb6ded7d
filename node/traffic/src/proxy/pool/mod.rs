//! A worker's connections to the servers of services that balance by request.
//!
//! A connection has one entry, and so one epoll token, for its whole life: passing it from one request to the next
//! needs no system call. Idle connections are used newest first, so that a surplus expires.
//!
//! Some servers, such as uWSGI, close each connection soon after its response without announcing that. A request that cannot be
//! retried would fail there. So it reuses a connection only once its server has shown that it keeps them: by a second response
//! on one, or by leaving one open for [`PROBATION`].
//!
//! Other servers give each open connection a worker, and may have only one. So a request closes the connection that it declines.

pub(crate) mod finishing;
pub(crate) mod host;
pub(crate) mod idle;
pub(crate) mod sessions;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;

use self::finishing::{Finishing, Output};
use self::idle::{GROUPS_MAX, Group, Idle, Reuse, Scope, Standing};
use self::sessions::Sessions;

use crate::http2::Wakeups;
use crate::plan::{Plan, ServerState, ServicePlan};
use crate::proxy::disk::Disk;
use crate::proxy::io::buffers::{Buffers, Read};
use crate::proxy::io::reactor::{Reactor, Ready, Token};
use crate::proxy::io::slots::{Key, Slots};
use crate::proxy::io::stream::Stream;
use crate::proxy::io::timeouts::Timeouts;

/// The most idle connections of a worker to one server.
const IDLE_MAX: usize = 1024;
/// Longer than the work that a server does between its response and its close, and shorter than the default `pool_timeout`.
const PROBATION: Duration = Duration::from_secs(3);

pub(crate) struct Pool {
    /// The connections to servers with `http2`. All other fields are for HTTP/1 and FastCGI.
    pub(crate) sessions: Sessions,
    entries: Slots<Entry>,
    /// The idle connections that may replace each other, the suspect ones first and the newest last. Empty lists stay
    /// until the plan changes or their client leaves, so that their memory is reused.
    idle: BTreeMap<Group, VecDeque<Key>>,
    /// Indexed by the slots of the entries.
    timeouts: Timeouts,
    /// Clients whose pinned connection has ended, and that have to reconnect.
    orphans: Vec<Key>,
    wakeups: Wakeups,
}

enum Entry {
    /// The exchange with this key has the stream.
    Busy(Key),
    Idle(Idle),
    Finishing(Box<Finishing>),
}

impl Pool {
    pub(crate) fn new(wakeups: Wakeups) -> Self {
        Self {
            sessions: Sessions::new(wakeups.clone()),
            entries: Slots::default(),
            idle: BTreeMap::new(),
            timeouts: Timeouts::default(),
            orphans: Vec::new(),
            wakeups,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.sessions.is_empty()
    }

    /// Adds a new connection that `exchange` uses, and directs its events to the returned entry.
    pub(crate) fn add(&mut self, stream: &Stream, exchange: Key, reactor: &Reactor) -> std::io::Result<Key> {
        let key = self.entries.insert(Entry::Busy(exchange));
        let changed = reactor.change_connection(stream.socket.fd(), Token::Pooled(key), false);
        changed.map(|()| key).inspect_err(|_| _ = self.entries.remove(key))
    }

    /// Reserves an idle connection to the server at `position`, for [`Pool::take`].
    pub(crate) fn checkout(
        &mut self,
        service: &ServicePlan,
        position: usize,
        reuse: Reuse,
        now: Time,
    ) -> Option<Key> {
        let server = &service.servers[position];
        // Only a connect shows that a blacklisted server is back.
        if server.state.outage(&service.settings).is_some() {
            return None;
        }
        if server.settings.http2 {
            let group = Scope::of(service, server, reuse.client).group(&server.state, reuse.host);
            return self.sessions.checkout(group, reuse, now).filter(|_| !reuse.authenticates);
        }
        if let Some(pinned) = self.idle.get_mut(&Scope::Pinned(reuse.client).group(&server.state, reuse.host))
            && let Some(key) = pinned.pop_back()
        {
            return Some(key);
        }
        let keys =
            self.idle.get_mut(&Scope::of(service, server, reuse.client).group(&server.state, reuse.host))?;
        let key = *keys.back()?;
        if !reuse.is_repeatable
            && !server.state.keeps_connections()
            && let Some(Entry::Idle(oldest)) = self.entries.get(*keys.front()?)
        {
            if now.since(oldest.since) >= PROBATION {
                server.state.set_keeps_connections(true);
            } else if keys.len() > 1 && oldest.standing == Standing::Ordinary {
                oldest.standing = Standing::OnProbation;
            }
        }
        let Entry::Idle(newest) = self.entries.get(key)? else { return None };
        let may_close = newest.standing == Standing::Suspect || !server.state.keeps_connections();
        if may_close && !reuse.is_repeatable {
            if newest.standing != Standing::OnProbation {
                // The reset keeps a series of such requests from using up the source ports.
                newest.stream.socket.reset_on_close();
                self.close(key);
            }
            return None;
        }
        if now.since(newest.since) >= reuse.max_idle().min(newest.timeout.unwrap_or(Duration::MAX)) {
            self.close(key);
            return None;
        }
        keys.pop_back()
    }

    /// Hands the connection that [`Pool::checkout`] has reserved to `exchange`.
    pub(crate) fn take(&mut self, key: Key, exchange: Key) -> Option<Idle> {
        self.timeouts.set(key.index(), None);
        match std::mem::replace(self.entries.get(key)?, Entry::Busy(exchange)) {
            Entry::Idle(idle) => Some(idle),
            Entry::Busy(_) | Entry::Finishing(_) => None,
        }
    }

    /// Takes a connection back after a complete request and response.
    pub(crate) fn checkin(&mut self, key: Key, idle: Idle) {
        let group = idle.group();
        if group.host.is_some() && !self.has_room_for(group) {
            return self.discard(key, idle.scope);
        }
        let keys = self.idle.entry(group).or_default();
        let oldest = if keys.len() >= IDLE_MAX { keys.front().copied() } else { None };
        if let Some(entry) = self.entries.get(key) {
            if idle.standing == Standing::Suspect {
                keys.push_front(key);
            } else {
                keys.push_back(key);
            }
            self.timeouts.set(key.index(), idle.timeout);
            *entry = Entry::Idle(idle);
        }
        if let Some(oldest) = oldest {
            self.close(oldest);
        }
    }

    /// Takes a FastCGI connection back from its exchange, and keeps it until its script no longer needs it.
    pub(crate) fn finish(&mut self, key: Key, mut connection: Finishing) {
        let Some(entry) = self.entries.get(key) else { return };
        // No event follows for input, or for an end of stream, that the exchange has seen.
        connection.stream.socket.mark_ready(Ready::READ);
        self.wakeups.wake(Token::Pooled(key).to_bits());
        connection.running_timeout = connection.timeout();
        self.timeouts.set(key.index(), connection.running_timeout);
        *entry = Entry::Finishing(Box::new(connection));
    }

    /// Whether a script still needs its connection.
    pub(crate) fn has_finishing(&self) -> bool {
        self.entries.iter().any(|(_, entry)| matches!(entry, Entry::Finishing(_)))
    }

    fn has_room_for(&mut self, group: Group) -> bool {
        if self.idle.len() < GROUPS_MAX || self.idle.contains_key(&group) {
            return true;
        }
        self.idle.retain(|_, keys| !keys.is_empty());
        self.idle.len() < GROUPS_MAX
    }

    /// Forgets a connection that its exchange closes.
    pub(crate) fn discard(&mut self, key: Key, scope: Scope) {
        self.entries.remove(key);
        if let Scope::Pinned(client) = scope {
            self.orphans.push(client);
        }
    }

    /// The position of the server of `service` for which the client has an authenticated connection.
    pub(crate) fn pinned_server(&self, client: Key, service: &ServicePlan) -> Option<usize> {
        let mut pinned = self
            .idle
            .range(Group::all_of(client))
            .filter(|(group, keys)| group.is_pinned && !keys.is_empty());
        pinned.find_map(|(group, _)| {
            service.servers.iter().position(|server| Arc::as_ptr(&server.state).addr() == group.server)
        })
    }

    /// The exchange that uses a connection, and so gets its events.
    pub(crate) fn user_of(&mut self, key: Key) -> Option<Key> {
        match self.entries.get(key)? {
            Entry::Busy(exchange) => Some(*exchange),
            Entry::Idle(_) | Entry::Finishing(_) => None,
        }
    }

    /// Handles an event of a connection without an exchange. An idle one is closed if its server has closed it, or has sent
    /// data.
    pub(crate) fn on_event(
        &mut self,
        key: Key,
        ready: Ready,
        buffers: &mut Buffers,
        disk: &mut Disk,
        now: Time,
    ) {
        match self.entries.get(key) {
            Some(Entry::Idle(idle)) => {
                idle.stream.socket.mark_ready(ready);
                if !is_quiet(&mut idle.stream, buffers) {
                    if idle.standing != Standing::Suspect {
                        idle.server().state.set_keeps_connections(false);
                    }
                    self.close(key);
                }
            }
            Some(Entry::Finishing(connection)) => {
                match connection.on_event((Token::Pooled(key), ready), buffers, disk, now) {
                    Output::More => self.wakeups.wake(Token::Pooled(key).to_bits()),
                    Output::Pending => {}
                    Output::Ended => return self.close_finishing(key, disk, now),
                }
                let timeout = connection.timeout();
                if std::mem::replace(&mut connection.running_timeout, timeout) != timeout {
                    self.timeouts.set(key.index(), timeout);
                }
            }
            Some(Entry::Busy(_)) | None => {}
        }
    }

    /// Closes the connections that were idle, or were finishing, for too long.
    pub(crate) fn tick(&mut self, disk: &mut Disk, now: Time) {
        self.sessions.tick();
        let mut expired = Vec::new();
        self.timeouts.tick();
        self.timeouts.take_expired(&mut expired);
        for slot in expired {
            let Some(key) = self.entries.key_at(slot) else { continue };
            match self.entries.peek(key) {
                Some(Entry::Finishing(_)) => self.close_finishing(key, disk, now),
                _ => self.close(key),
            }
        }
    }

    /// Closes the idle connections that do not fit a new plan.
    pub(crate) fn follow(&mut self, plan: &Plan) {
        self.sessions.follow(plan);
        self.close_where(|idle| !idle.follow(plan));
        self.idle.retain(|_, keys| !keys.is_empty());
    }

    /// Closes the idle connections whose servers have a certificate that is not accepted any more.
    pub(crate) fn close_distrusted(&mut self, plan: &Plan) {
        self.sessions.retire_distrusted(plan);
        self.close_where(|idle| idle.is_distrusted(plan));
    }

    /// Closes the idle connections to a server.
    pub(crate) fn close_server(&mut self, server: &Arc<ServerState>) {
        self.sessions.close_server(server);
        self.close_where(|idle| Arc::ptr_eq(&idle.server().state, server));
    }

    /// Frees the descriptors of all idle connections that no client depends on.
    pub(crate) fn shrink(&mut self) {
        self.sessions.shrink();
        self.close_where(|idle| !matches!(idle.scope, Scope::Pinned(_)));
    }

    /// Closes the connections of a client that has gone.
    pub(crate) fn close_private(&mut self, client: Key) {
        self.sessions.close_private(client);
        for (_, keys) in self.idle.extract_if(Group::all_of(client), |_, _| true) {
            for key in keys {
                self.timeouts.set(key.index(), None);
                self.entries.remove(key);
            }
        }
    }

    pub(crate) fn next_orphan(&mut self) -> Option<Key> {
        self.orphans.pop()
    }

    fn close_where(&mut self, mut is_closed: impl FnMut(&mut Idle) -> bool) {
        for key in self.idle.values().flatten().copied().collect::<Vec<_>>() {
            if let Some(Entry::Idle(idle)) = self.entries.get(key)
                && is_closed(idle)
            {
                self.close(key);
            }
        }
    }

    fn close_finishing(&mut self, key: Key, disk: &mut Disk, now: Time) {
        self.timeouts.set(key.index(), None);
        if let Some(Entry::Finishing(connection)) = self.entries.remove(key) {
            connection.close(disk, now);
        }
    }

    /// Closes an idle connection.
    fn close(&mut self, key: Key) {
        let Some(Entry::Idle(idle)) = self.entries.get(key) else { return };
        let scope = idle.scope;
        // The oldest connections close most often, and they are at the front.
        if let Some(keys) = self.idle.get_mut(&idle.group())
            && let Some(index) = keys.iter().position(|listed| *listed == key)
        {
            keys.remove(index);
        }
        self.timeouts.set(key.index(), None);
        self.discard(key, scope);
    }
}

/// Whether a connection without a request is still open, and has brought no data. A read is needed, because an event
/// may be stale, and TLS has records of its own.
pub(crate) fn is_quiet(stream: &mut Stream, buffers: &mut Buffers) -> bool {
    let has_ended = stream.socket.ready().any(Ready::READ_CLOSED.with(Ready::ERROR).with(Ready::CLOSED));
    !has_ended
        && (!stream.may_have_input() || stream.read(buffers, true).is_ok_and(Read::is_empty))
        && stream.pending() == 0
}
