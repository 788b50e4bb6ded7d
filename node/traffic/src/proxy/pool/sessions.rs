//! A worker's HTTP/2 connections to servers. Each carries the requests of many clients at once.
//!
//! A request takes the oldest connection that has room, so the surplus from a burst becomes idle and expires. A
//! connection that must take no more requests is *retired*, and closed after its last stream.
//!
//! An upload has a connection to itself. On a shared one, the GOAWAY that another request causes could cross it when it
//! is too late for a retry, and its unread data would fill the server's window for the other clients.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use rustix::net::sockopt::set_tcp_user_timeout;

use super::idle::{GROUPS_MAX, Group, Idle, Reuse};
use crate::http2::{ClientSession, Error, Progress, Stream, Wakeups};
use crate::plan::{Plan, ServerState};
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::reactor::{Reactor, Ready, Token};
use crate::proxy::io::slots::{Key, Slots};
use crate::proxy::io::timeouts::Timeouts;
use crate::tls;

/// How long sent bytes may stay unacknowledged, ms. A busy connection never becomes idle, so without this one that a
/// firewall has forgotten would swallow new requests for a quarter of an hour, while the health checks pass.
const UNACKNOWLEDGED_TIMEOUT: u32 = 20_000;
/// How long request data may wait for the server's window before new requests avoid the connection.
const BACKLOG_TOLERANCE: Duration = Duration::from_millis(200);

pub(crate) struct Sessions {
    entries: Slots<Entry>,
    /// The connections that are not retired, the oldest first.
    active: BTreeMap<Group, Vec<Key>>,
    /// Indexed by the slots of the entries.
    timeouts: Timeouts,
    wakeups: Wakeups,
}

struct Entry {
    /// `since` counts only while no stream is open.
    connection: Idle,
    session: ClientSession,
    /// `None` once it is retired.
    group: Option<Group>,
    is_idle: bool,
    /// Whether the latest request was an upload.
    is_exclusive: bool,
    /// Since when request data has been waiting without a break.
    backlog_since: Option<Time>,
    /// Whether the input has ended.
    is_eof: bool,
    traffic: Traffic,
}

/// The bytes that a connection has carried so far.
#[derive(Clone, Copy, Default)]
pub(crate) struct Traffic {
    written: u64,
    read: u64,
}

impl Sessions {
    pub(crate) fn new(wakeups: Wakeups) -> Self {
        Self { entries: Slots::default(), active: BTreeMap::new(), timeouts: Timeouts::default(), wakeups }
    }

    /// Starts HTTP/2 on a new connection, and directs its events to the returned entry. One that is not reusable serves
    /// only the request that has made it.
    pub(crate) fn add(&mut self, connection: Idle, is_reusable: bool, reactor: &Reactor) -> Option<Key> {
        let session = ClientSession::new(&self.wakeups).ok()?;
        // Unix sockets have no such option, and do not need it.
        let _ = set_tcp_user_timeout(connection.stream.socket.fd(), UNACKNOWLEDGED_TIMEOUT);
        let has_room = connection.host.is_none() || self.active.len() < GROUPS_MAX;
        let group = (is_reusable && has_room).then(|| connection.group());
        let key = self.entries.insert(Entry {
            connection,
            session,
            group,
            is_idle: false,
            is_exclusive: false,
            backlog_since: None,
            is_eof: false,
            traffic: Traffic::default(),
        });
        let entry = self.entries.get(key)?;
        entry.session.start(Token::Session(key).to_bits());
        if reactor.change_connection(entry.connection.stream.socket.fd(), Token::Session(key), false).is_err()
        {
            self.entries.remove(key);
            return None;
        }
        if let Some(group) = group {
            self.active.entry(group).or_default().push(key);
        }
        Some(key)
    }

    /// Finds a connection of `group` that takes the request.
    pub(crate) fn checkout(&mut self, group: Group, reuse: Reuse, now: Time) -> Option<Key> {
        let mut keys = self.active.get(&group)?.iter().copied();
        keys.find(|key| self.entries.get(*key).is_some_and(|entry| entry.takes(reuse, now)))
    }

    /// Opens a stream with the head of a request. Also returns the traffic before it.
    pub(crate) fn open(
        &mut self,
        key: Key,
        head: &[u8],
        is_last: bool,
        is_upload: bool,
        token: u64,
    ) -> Result<(Stream, Traffic), Error> {
        let entry = self.entries.get(key).ok_or(Error::Unprocessed)?;
        let stream =
            entry.session.send_request(head, entry.connection.stream.tls().is_some(), is_last, token)?;
        entry.is_idle = false;
        entry.is_exclusive = is_upload;
        self.timeouts.set(key.index(), None);
        Ok((stream, entry.traffic))
    }

    pub(crate) fn session(&mut self, key: Key) -> Option<&mut ClientSession> {
        Some(&mut self.entries.get(key)?.session)
    }

    /// Whether the server's host has neither sent nor acknowledged a byte after `since`. The connection then takes no
    /// more requests. Its other streams stay, because the link may return.
    pub(crate) fn retire_if_silent(&mut self, key: Key, since: Traffic) -> bool {
        let is_silent = self.entries.get(key).is_some_and(|Entry { connection, traffic, .. }| {
            traffic.read == since.read && connection.stream.is_unacknowledged(traffic.written - since.written)
        });
        if is_silent {
            self.retire(key);
        }
        is_silent
    }

    /// Handles an event of a connection's socket, or a wake-up of its session.
    pub(crate) fn on_event(&mut self, key: Key, ready: Ready, buffers: &mut Buffers, now: Time) {
        let Some(entry) = self.entries.get(key) else { return };
        entry.connection.stream.socket.mark_ready(ready);
        let progress = entry.transfer(buffers);
        entry.backlog_since = (entry.session.pending() > 0).then(|| entry.backlog_since.unwrap_or(now));
        let has_ended = entry.is_eof && entry.session.wants_input();
        let is_idle = entry.session.open_streams() == 0;
        if has_ended
            || matches!(progress, Progress::Closed | Progress::Failed(_))
            || is_idle && entry.group.is_none()
        {
            return self.close(key, buffers);
        }
        let has_work = progress == Progress::More && (entry.connection.stream.pending() == 0 || entry.is_eof);
        if has_work || entry.can_read() {
            self.wakeups.wake(Token::Session(key).to_bits());
        }
        if is_idle && !std::mem::replace(&mut entry.is_idle, true) {
            entry.connection.since = now;
            self.timeouts.set(key.index(), entry.connection.timeout);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Retires the connections that were idle for too long.
    pub(crate) fn tick(&mut self) {
        let mut expired = Vec::new();
        self.timeouts.tick();
        self.timeouts.take_expired(&mut expired);
        for slot in expired {
            if let Some(key) = self.entries.key_at(slot) {
                self.retire(key);
            }
        }
    }

    /// Retires the connections that do not fit a new plan.
    pub(crate) fn follow(&mut self, plan: &Plan) {
        self.retire_where(.., |entry| !entry.connection.follow(plan));
    }

    pub(super) fn retire_distrusted(&mut self, plan: &Plan) {
        self.retire_where(.., |entry| entry.connection.is_distrusted(plan));
    }

    pub(crate) fn tls(&self, key: Key) -> Option<&tls::Session> {
        self.entries.peek(key)?.connection.stream.tls()
    }

    pub(crate) fn close_server(&mut self, server: &Arc<ServerState>) {
        self.retire_where(.., |entry| Arc::ptr_eq(&entry.connection.server().state, server));
    }

    /// Frees the descriptors of the idle connections.
    pub(crate) fn shrink(&mut self) {
        self.retire_where(.., |entry| entry.is_idle);
    }

    /// Retires the connections of a client that has gone.
    pub(crate) fn close_private(&mut self, client: Key) {
        self.retire_where(Group::all_of(client), |_| true);
    }

    fn retire_where(
        &mut self,
        groups: impl std::ops::RangeBounds<Group>,
        mut is_retired: impl FnMut(&mut Entry) -> bool,
    ) {
        let keys: Vec<Key> = self.active.range(groups).flat_map(|(_, keys)| keys).copied().collect();
        for key in keys {
            if self.entries.get(key).is_some_and(&mut is_retired) {
                self.retire(key);
            }
        }
    }

    fn retire(&mut self, key: Key) {
        let Some(group) = self.entries.get(key).and_then(|entry| entry.group.take()) else { return };
        if let Some(keys) = self.active.get_mut(&group) {
            keys.retain(|listed| *listed != key);
            if keys.is_empty() {
                self.active.remove(&group);
            }
        }
        self.wakeups.wake(Token::Session(key).to_bits());
    }

    /// Closes a connection. Its open streams are woken, and fail.
    fn close(&mut self, key: Key, buffers: &mut Buffers) {
        self.retire(key);
        self.timeouts.set(key.index(), None);
        let Some(Entry { mut connection, session, is_eof: false, .. }) = self.entries.remove(key) else {
            return;
        };
        buffers.response.clear();
        session.close(&mut buffers.response);
        // The socket is closed in any case.
        let _ = connection.stream.write(&buffers.response, true, &mut buffers.scratch);
    }
}

impl Entry {
    fn takes(&mut self, reuse: Reuse, now: Time) -> bool {
        let is_fit = if self.is_idle {
            now.since(self.connection.since) < reuse.max_idle()
        } else {
            let is_shared = !self.is_exclusive && !reuse.is_upload;
            (is_shared || self.session.open_streams() == 0)
                && self.backlog_since.is_none_or(|since| now.since(since) < BACKLOG_TOLERANCE)
        };
        is_fit && self.session.has_room()
    }

    fn can_read(&self) -> bool {
        let stream = &self.connection.stream;
        !self.is_eof && self.session.wants_input() && stream.may_have_input() && !stream.is_congested()
    }

    /// Reads and writes once. The server is read even while output waits: it may not read while its own does.
    fn transfer(&mut self, buffers: &mut Buffers) -> Progress {
        // After a failed write the input may still have a GOAWAY, which makes requests safe to retry. The read that
        // follows it finds the error.
        let is_broken = self.connection.stream.flush().is_err();
        if self.can_read() {
            let read = self.connection.stream.read(buffers, false);
            let count = read.as_ref().map_or(0, |read| read.count);
            self.session.receive(&buffers.plain[..count]);
            self.traffic.read += count as u64;
            self.is_eof = !read.is_ok_and(|read| !read.eof);
        }
        let (stream, Buffers { response: output, scratch, .. }) = (&mut self.connection.stream, buffers);
        output.clear();
        let is_writable = !is_broken && !self.is_eof;
        let progress = self.session.advance(output, !is_writable || stream.pending() == 0);
        if is_writable && !output.is_empty() {
            let _ = stream.write(output, false, scratch);
            self.traffic.written += output.len() as u64;
        }
        progress
    }
}
