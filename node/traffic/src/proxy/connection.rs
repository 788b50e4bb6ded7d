//! A client's connection, from accept to close.

use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

use super::capacity::Permit;
use super::course::{Course, ending};
use super::half::Half;
use super::layers::Layers;
use super::local::Local;
use super::naming::Via;
use super::reactor::Ready;
use super::side::Side;
use super::slots::Key;
use super::splice::Lent;
use super::trace;
use crate::balance::Choice;
use crate::plan::{Lease, ServicePlan};

/// How a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Both sides have ended their direction.
    Finished,
    /// One side has ended, and that is enough for this service.
    Closed,
    /// A side was reset or failed.
    Aborted,
    /// No server was available. An orderly close could be mistaken for an empty answer.
    Refused,
    /// It was idle, or a step took too long.
    TimedOut,
    /// The worker stopped and its deadline is over, or an operator closed the connection.
    Cut,
}

/// What a connection is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It has no server yet.
    New,
    /// Its servers are full, and it waits for a place.
    Waiting,
    /// No server has accepted it, and it pauses before the next attempt.
    Retrying,
    /// The handshake with the client is in progress.
    Handshake,
    /// A connect to the server is in progress.
    Connecting,
    /// The TLS handshake with the server is in progress.
    ServerHandshake,
    /// Bytes go both ways.
    Relaying,
    /// The client has been sent everything, and its end is awaited: closing earlier could destroy what it has
    /// not read yet.
    Lingering,
    /// It gets answers that need no server.
    Dummy,
}

/// What an operator sees of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionInfo {
    /// Unique among the open connections: the worker in the upper 32 bits, the lowest slot that was free in
    /// the lower ones.
    pub id: u64,
    pub worker: usize,
    pub service: Arc<str>,
    /// The client; 0.0.0.0:0 for one of a Unix socket.
    pub peer: SocketAddr,
    /// The balancer in front that has named the client.
    pub front: Option<SocketAddr>,
    /// The position of its server in the service, once one was chosen.
    pub server: Option<usize>,
    pub server_name: Option<Arc<str>>,
    pub client_fd: i32,
    /// The descriptor of the server's socket, if there is one.
    pub server_fd: Option<i32>,
    /// Bytes that wait to be written to the client.
    pub pending_down: usize,
    /// Bytes that wait to be written to the server.
    pub pending_up: usize,
    pub to_client: u64,
    pub from_client: u64,
    pub stage: Stage,
}

/// A client's connection, with its server's if it has one. It is kept small: there may be a million.
pub(super) struct Connection {
    pub(super) client: Side,
    pub(super) server: Option<Side>,
    pub(super) up: Half,
    pub(super) down: Half,
    pub(super) lent: Option<Box<Lent>>,
    /// TLS and HTTP between the sockets, if there are any.
    pub(super) layers: Option<Box<Layers>>,
    pub(super) service: Arc<ServicePlan>,
    pub(super) peer: SocketAddr,
    /// Set if a balancer in front has named the client.
    pub(super) via: Option<Box<Via>>,
    /// The address that stands for its name, where clients are not remembered by their own.
    pub(super) named: Option<Box<IpAddr>>,
    /// The use of a server, counted against the server's limit.
    pub(super) lease: Option<Lease>,
    /// Whether the lease was given back before the end of the connection.
    pub(super) had_lease: bool,
    /// The servers that were tried, as long as none is connected.
    pub(super) choice: Option<Box<Choice>>,
    /// The server's position in the service.
    pub(super) position: u32,
    /// Bytes from the client, and to it.
    pub(super) sent: u64,
    pub(super) received: u64,
    /// The tick at which the client's sticky entry is to be renewed.
    pub(super) refresh_at: u32,
    /// Unacknowledged bytes to the client when last asked. Only asked once the server has gone.
    pub(super) on_its_way: u32,
    pub(super) course: Course,
    pub(super) stage: Stage,
    /// Its server has failed: the client still gets what came from there, and is then reset (broken.rs).
    pub(super) is_broken: bool,
    /// It is on the list for the next turn.
    pub(super) queued: bool,
    _permit: Permit,
}

impl Connection {
    pub(super) fn new(
        socket: OwnedFd,
        is_unix: bool,
        peer: SocketAddr,
        service: Arc<ServicePlan>,
        permit: Permit,
    ) -> Self {
        Self {
            client: Side::accepted(socket, is_unix),
            server: None,
            up: Half::default(),
            down: Half::default(),
            lent: None,
            layers: None,
            service,
            peer,
            via: None,
            named: None,
            lease: None,
            had_lease: false,
            choice: None,
            position: 0,
            sent: 0,
            received: 0,
            refresh_at: u32::MAX,
            on_its_way: u32::MAX,
            course: Course::default(),
            stage: Stage::New,
            is_broken: false,
            queued: false,
            _permit: permit,
        }
    }

    /// The address by which the client is remembered.
    pub(super) fn name(&self) -> IpAddr {
        self.named.as_deref().copied().unwrap_or(self.peer.ip())
    }

    /// Handles an event of the client's socket.
    pub(super) fn client_is(&mut self, ready: Ready, key: Key, local: &mut Local) -> Option<Outcome> {
        self.client.is_now(ready);
        match self.stage {
            // A client that has gone needs no server any more.
            Stage::New | Stage::Connecting | Stage::ServerHandshake => {
                ready.any(Ready::ERROR).then_some(Outcome::Aborted)
            }
            Stage::Waiting | Stage::Retrying => self.waiting_client_is(ready),
            Stage::Handshake => self.continue_handshake(key, local),
            Stage::Relaying => self.relay(key, local),
            Stage::Lingering => self.linger(key, local),
            Stage::Dummy => self.answer_without_server(key, local),
        }
    }

    /// Handles an event of the server's socket.
    pub(super) fn server_is(&mut self, ready: Ready, key: Key, local: &mut Local) -> Option<Outcome> {
        let server = self.server.as_mut()?;
        server.is_now(ready);
        match self.stage {
            Stage::Connecting => self.connect_event(key, local),
            Stage::ServerHandshake => self.continue_server_handshake(key, local),
            Stage::Relaying => self.relay(key, local),
            Stage::New
            | Stage::Waiting
            | Stage::Retrying
            | Stage::Handshake
            | Stage::Lingering
            | Stage::Dummy => None,
        }
    }

    /// Handles a timeout.
    pub(super) fn timed_out(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        match self.stage {
            Stage::Connecting => self.no_answer(key, local),
            Stage::ServerHandshake => {
                self.server_handshake_failed("no end of its handshake".to_owned(), key, local)
            }
            Stage::Handshake => Some(Outcome::Aborted),
            Stage::Waiting => self.waited_too_long(key, local),
            Stage::Retrying => self.retry(key, local),
            Stage::Lingering => self.linger_timeout(key, local),
            // Its server has closed the connection.
            Stage::Relaying if self.had_lease && !self.is_broken => self.half_closed_timeout(key, local),
            Stage::New | Stage::Relaying | Stage::Dummy => Some(Outcome::TimedOut),
        }
    }

    /// Continues what the last turn left undone.
    pub(super) fn again(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        self.queued = false;
        match self.stage {
            Stage::Relaying => self.relay(key, local),
            Stage::Lingering => self.linger(key, local),
            Stage::Dummy => self.answer_without_server(key, local),
            Stage::New
            | Stage::Waiting
            | Stage::Retrying
            | Stage::Handshake
            | Stage::Connecting
            | Stage::ServerHandshake => None,
        }
    }

    /// Counts the end, and closes the sockets in a way that tells both sides how it ended.
    pub(super) fn end(mut self, key: Key, outcome: Outcome, local: &mut Local) {
        let stage = self.stage;
        self.leave_connecting(local);
        self.leave_handshake(local);
        self.stop_waiting(local);
        local.timeouts.set(key.index(), None);
        if let Some(layers) = &mut self.layers {
            local.heads.account(&mut layers.long_head, 0);
        }
        self.give_pipes_back(local);
        let has_backlog = self.pending_up() + self.pending_down() > 0;
        let in_good_order = match outcome {
            Outcome::Finished => true,
            Outcome::Closed => {
                // With unread bytes, close(2) would send a reset, and destroy what is still on its way.
                let _ = self.client.recv(&mut local.buffer);
                true
            }
            Outcome::TimedOut => !has_backlog,
            Outcome::Aborted | Outcome::Refused | Outcome::Cut => false,
        };
        if !in_good_order {
            if self.down.is_over() {
                // The client has the whole answer, or will have it: a reset would destroy the rest of it.
                let _ = self.client.recv(&mut local.buffer);
            } else {
                self.client.abort();
            }
            self.server.iter().filter(|_| self.stage == Stage::Relaying).for_each(Side::abort);
        }
        let index = local.worker.index;
        // The lease is released before the end shows in any counter or log.
        if self.stage == Stage::Relaying {
            self.release_lease(local);
        }
        let ending = ending(&self, outcome, stage);
        if self.service.is_logged {
            trace::tell_end(&mut self, ending, key, local);
        }
        let had_server = self.lease.take().is_some() || self.had_lease;
        let shard = self.service.state.shard(index);
        self.course.count(ending, local.now, shard);
        match outcome {
            Outcome::Aborted => shard.aborted.add(1),
            Outcome::TimedOut => shard.idle.add(1),
            Outcome::Finished | Outcome::Closed | Outcome::Refused | Outcome::Cut => {}
        }
        if let Some(observer) = &self.service.observer {
            let server = had_server.then_some(self.position as usize);
            observer.closed(index, self.peer, server, self.received, self.sent);
        }
    }

    /// Releases the lease: the server has closed the connection, or failed.
    pub(super) fn release_lease(&mut self, local: &Local) {
        if self.lease.take().is_some() {
            self.had_lease = true;
            local.worker.refresh(&self.service, self.name(), self.position as usize);
        }
    }

    /// Bytes that wait to be written to the server.
    pub(super) fn pending_up(&self) -> usize {
        self.up.backlog() + self.layers.as_ref().map_or(0, |layers| layers.server.outbox.len())
    }

    /// Bytes that wait to be written to the client.
    pub(super) fn pending_down(&self) -> usize {
        self.down.backlog() + self.layers.as_ref().map_or(0, |layers| layers.client.outbox.len())
    }

    /// The name of its server, once one was chosen.
    pub(super) fn server_name(&self) -> Option<&Arc<str>> {
        let has_server = self.lease.is_some() || self.had_lease;
        self.service.servers.get(self.position as usize).filter(|_| has_server).map(|server| &server.name)
    }

    pub(super) fn info(&self, key: Key, worker: usize) -> ConnectionInfo {
        ConnectionInfo {
            id: (worker as u64) << 32 | key.index() as u64,
            worker,
            service: Arc::clone(&self.service.name),
            peer: self.peer,
            front: self.via.as_ref().map(|via| via.front),
            server: (self.lease.is_some() || self.had_lease).then_some(self.position as usize),
            server_name: self.server_name().cloned(),
            client_fd: self.client.socket().as_raw_fd(),
            server_fd: self.server.as_ref().map(|server| server.socket().as_raw_fd()),
            pending_down: self.pending_down(),
            pending_up: self.pending_up(),
            to_client: self.received,
            from_client: self.sent,
            stage: self.stage,
        }
    }
}
