//! Chooses the servers for one connection, with the sticky entry of its client.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::Algorithm;

use super::attempt::{Client, NoServer, Pick, Tried};
use super::binding::Binding;
use super::{pen, select};
use crate::access::is_unix;
use crate::clients::{ClientTable, NameId};
use crate::plan::{
    Admin, Admission, Lease, Queue, RequestKey, Role, ServerPlan, ServicePlan, Standing, Sticky,
};

/// How long a client waits for a first check or for the choice of the primary.
pub(crate) const DECISION_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of server selection for one connection. All calls must pass the same service. Allocates only when a server
/// beyond the first 64 is tried.
#[derive(Debug)]
pub struct Choice {
    client: Client,
    /// The server of a request's cookie or authenticated connection. It counts before the sticky entry.
    bound: Option<usize>,
    tried: Tried,
    /// The tried servers that are not retried, because their failure was not a refused connect.
    given_up: Tried,
    /// The server that was tried first.
    first: Option<usize>,
    /// Whether the client's own server has refused the last attempt.
    is_refused_by_own: bool,
    /// When the client first had to pause before a retry.
    retrying_since: Option<Time>,
    /// The client cannot wait in the queue.
    overflows: bool,
    /// The state of the selection under Pen's rules.
    progress: pen::Progress,
    attempts: u32,
    /// The client's ticket for the queue, and when it first entered the queue.
    ticket: Option<(u64, Time)>,
}

impl Choice {
    /// Looks the client up, and counts the connection where `client_rate` limits them. `peer` is 0.0.0.0:0
    /// for a client of a Unix socket; `name` is the address by which the client is remembered, usually its own.
    /// `unix`: seconds since 1970.
    #[must_use]
    pub fn begin(
        service: &ServicePlan,
        clients: &ClientTable,
        (peer, name): (SocketAddr, IpAddr),
        now: Time,
        unix: u32,
    ) -> Self {
        let mut choice = Self::for_request(service, clients, (peer, name), None, false, unix);
        let client = &mut choice.client;
        if let Some(rate) = service.settings.client_rate.filter(|_| client.permitted && !is_unix(peer)) {
            client.rate_limited = !service.state.rates().admit(peer.ip(), rate, now);
            client.permitted = !client.rate_limited;
        }
        choice
    }

    /// Like [`Choice::begin`], for a request or a moved flow, which is counted already. `bound` is the position of the
    /// server that the request belongs to.
    #[must_use]
    pub fn for_request(
        service: &ServicePlan,
        clients: &ClientTable,
        (peer, name): (SocketAddr, IpAddr),
        bound: Option<usize>,
        rate_limited: bool,
        unix: u32,
    ) -> Self {
        let remembered = bound.or_else(|| sticky_server(service, clients, name, unix));
        let mut client = Client {
            peer,
            name,
            remembered,
            permitted: true,
            rate_limited,
            hash: None,
            request: None,
            is_resent: false,
            port: None,
        };
        client.permitted = !rate_limited && client.may_pass(service.clients.as_ref());
        Self {
            client,
            bound,
            tried: Tried::default(),
            given_up: Tried::default(),
            first: None,
            is_refused_by_own: false,
            retrying_since: None,
            overflows: false,
            progress: pen::Progress::Begin,
            attempts: 0,
            ticket: None,
        }
    }

    /// The next server to connect to. Called again when the connect to the last one has failed.
    ///
    /// # Errors
    /// No server is left, and the connection must be closed.
    pub fn next(
        &mut self,
        service: &ServicePlan,
        clients: &ClientTable,
        now: Time,
        unix: u32,
    ) -> Result<Pick, NoServer> {
        if self.waits_for_restart(service, now) {
            return Err(NoServer::default());
        }
        self.is_refused_by_own = false;
        if self.waits_for_bound(service, now) {
            return Err(NoServer { full: 1, ..NoServer::default() });
        }
        let is_limited = service.settings.max > 0 && self.client.permitted;
        if self.must_queue_first(service) || (is_limited && !service.acquire_connection()) {
            return Err(NoServer { service_full: true, ..NoServer::default() });
        }
        let mut picked = match service.settings.algorithm {
            Algorithm::Pen(rules) => self.next_by_pen(service, rules, clients, now, unix),
            _ if self.overflows => self.next_after_queue(service, now).ok_or_else(NoServer::default),
            _ => self.next_by_algorithm(service, clients, now, unix),
        };
        match &mut picked {
            Ok(pick) if is_limited => pick.lease.count_against_service(),
            Err(_) if is_limited => service.state.queue().release_connection(),
            _ => {}
        }
        let pick = picked?;
        self.tried.add(pick.server);
        self.first.get_or_insert(pick.server);
        self.attempts = self.attempts.saturating_add(1);
        Ok(pick)
    }

    /// Sets the hash of the request, by which some algorithms select.
    pub fn set_hash(&mut self, hash: Option<u64>) {
        self.client.hash = hash;
    }

    /// Whether the client has a server of its own, or gets one from the algorithm.
    #[must_use]
    pub fn may_be_bound(&self, service: &ServicePlan) -> bool {
        self.client.remembered.is_some() || Binding::of(service, &self.client, 0, true).is_some()
    }

    /// Sets the request that needs a server.
    pub fn set_request(&mut self, request: RequestKey) {
        self.client.request = Some(request);
    }

    /// Sets the port that the client has used, if a server has the port `*`.
    pub fn set_port(&mut self, port: Option<u16>) {
        self.client.port = port;
    }

    /// The server that the client belongs to, as long as that binding holds.
    fn own_server(&self, service: &ServicePlan) -> Option<usize> {
        let position = self.client.remembered.or(self.first)?;
        let binding = Binding::of(service, &self.client, position, true)?;
        binding.holds_for(&self.client, service, &service.servers[position]).then_some(position)
    }

    /// Whether the client pauses and then retries its own server, which refuses connections as during a restart.
    fn waits_for_restart(&self, service: &ServicePlan, now: Time) -> bool {
        let Some(own) = self.own_server(service) else { return false };
        let refuses = self.is_refused_by_own || service.servers[own].state.is_suspect();
        let waited = self.retrying_since.map_or(Duration::ZERO, |since| now.since(since));
        refuses && self.client.permitted && !self.overflows && waited < service.settings.connect_retry
    }

    /// Whether a client has to queue for its own server. Another one would not have its session.
    fn waits_for_bound(&self, service: &ServicePlan, now: Time) -> bool {
        let may_wait = service.settings.queue > 0 && self.client.permitted && !self.overflows;
        self.client.remembered.filter(|bound| may_wait && !self.tried.has(*bound)).is_some_and(|bound| {
            let server = &service.servers[bound];
            let is_full = server.limit(true) > 0 && server.state.connections() >= server.limit(true);
            is_full && server.admin.keeps_bound_clients() && !service.standing(bound, now).is_excluded()
        })
    }

    /// Prepares to send a request again after the server at `failed` has dropped it: to another server if there is one.
    ///
    /// A reused connection may have been closed only because it was idle, which is no reason for a client to lose its
    /// server. Such a client stays, and true is returned: the failure has not been the server's so far.
    pub fn prepare_retry(
        &mut self,
        service: &ServicePlan,
        failed: usize,
        was_reused: bool,
        now: Time,
    ) -> bool {
        let tier = |position: usize| service.servers[position].settings.tier;
        // Nor is it a reason to overflow.
        let is_peer = |other| !(was_reused && service.settings.overflow && tier(other) > tier(failed));
        let has_other = (0..service.regular)
            .any(|other| other != failed && is_peer(other) && self.may_move_to(service, other, now));
        let spreads =
            matches!(service.settings.algorithm, Algorithm::RoundRobin | Algorithm::LeastConnections);
        let stays = was_reused && (self.is_bound_to(failed) || !spreads);
        if has_other && !stays {
            self.tried.add(failed);
        } else {
            self.tried.remove(failed);
        }
        has_other && stays
    }

    /// Prepares to send a request to any server but `failed`, whose response is discarded.
    pub fn prepare_status_retry(&mut self, failed: usize) {
        self.tried.add(failed);
        self.given_up.add(failed);
        self.client.is_resent = true;
    }

    /// Whether a server that has not been tried could take the client now.
    #[must_use]
    pub fn has_free_server(&self, service: &ServicePlan, now: Time) -> bool {
        service.regular().iter().enumerate().any(|(position, server)| {
            let max = server.settings.max;
            self.may_move_to(service, position, now) && (max == 0 || server.state.connections() < max)
        })
    }

    fn may_move_to(&self, service: &ServicePlan, position: usize, now: Time) -> bool {
        let server = &service.servers[position];
        !service.settings.stubborn
            && !self.tried.has(position)
            && !server.is_away(now, &service.settings)
            && server.source.is_ok()
            && self.client.may_pass(server.acl.as_ref())
    }

    /// Whether the client belongs to this server, by a cookie or a sticky entry.
    #[must_use]
    pub fn is_bound_to(&self, server: usize) -> bool {
        self.client.remembered == Some(server)
    }

    /// The number of attempts after the first.
    #[must_use]
    pub fn retries(&self) -> u32 {
        self.attempts.saturating_sub(1)
    }

    /// Records that nothing listens at `server`, or that its backlog is full.
    pub fn refused(&mut self, service: &ServicePlan, server: usize) {
        self.is_refused_by_own = self.own_server(service) == Some(server);
    }

    /// Excludes a server that has failed this client before the choice began.
    pub fn skip(&mut self, server: usize) {
        self.tried.add(server);
    }

    /// Excludes a server from retries.
    pub fn give_up(&mut self, server: usize) {
        self.given_up.add(server);
    }

    /// Prepares another round after [`Choice::next`] has found no server. False if the time for retries is over, or if there is no
    /// server to wait for: one that has refused this client and is not known to be down, one whose health check is pending, or
    /// the successor of one that a newer plan has replaced.
    pub fn retry(&mut self, service: &ServicePlan, now: Time) -> bool {
        if self.waits_for_restart(service, now) {
            self.is_refused_by_own = false;
            self.retrying_since.get_or_insert(now);
            self.tried.clone_from(&self.given_up);
            return true;
        }
        let settings = &service.settings;
        if !self.client.permitted
            || self.overflows
            || settings.stubborn
            || matches!(settings.algorithm, Algorithm::Pen(_))
        {
            return false;
        }
        let may_return = |(position, server): (usize, &ServerPlan)| {
            let has_refused = self.tried.has(position) && server.state.admission() == Admission::Open;
            let is_awaited = server.admin == Admin::Ready
                && !self.given_up.has(position)
                && (has_refused || service.standing(position, now) == Standing::Pending);
            is_awaited || server.state.is_removed()
        };
        let since = *self.retrying_since.get_or_insert(now);
        let timeout = match settings.connect_retry {
            timeout if service.is_pending() && !timeout.is_zero() => timeout.max(DECISION_TIMEOUT),
            timeout => timeout,
        };
        let retries = now.since(since) < timeout && service.regular().iter().enumerate().any(may_return);
        if retries {
            self.tried.clone_from(&self.given_up);
        }
        retries
    }

    /// Records that the client cannot wait in the queue.
    pub fn overflow(&mut self) {
        self.overflows = true;
    }

    /// Whether a new client has to queue behind clients that wait already. A sticky client does not, if its
    /// server has a `hard` limit above `max`.
    fn must_queue_first(&self, service: &ServicePlan) -> bool {
        service.settings.queue > 0
            && self.ticket.is_none()
            && !self.overflows
            && self.client.permitted
            && service.state.queue().waiting() > 0
            && !self.client.remembered.is_some_and(|own| {
                service.servers.get(own).is_some_and(|server| server.settings.hard > server.settings.max)
            })
    }

    /// Enqueues the client, and returns its ticket and the time when it first entered the queue. A client whose server
    /// has failed keeps its former ticket. `None` if `max` clients are already waiting.
    pub fn enter(&mut self, queue: &Queue, max: u32, now: Time) -> Option<(u64, Time)> {
        let ticket = queue.enter(if self.ticket.is_some() { u32::MAX } else { max })?;
        Some(*self.ticket.get_or_insert((ticket, now)))
    }

    /// The client's ticket, if it is or was in the queue.
    #[must_use]
    pub fn ticket(&self) -> Option<u64> {
        self.ticket.map(|(ticket, _)| ticket)
    }

    /// Switches to a newer plan of the same service, before any server was chosen from it.
    pub fn change_service(&mut self, before: &ServicePlan, service: &ServicePlan) {
        let own = self.client.remembered.and_then(|own| before.servers.get(own));
        self.client.remembered = own.and_then(|own| service.position(own.id));
        self.bound = self.bound.and(self.client.remembered);
        self.client.permitted = !self.client.rate_limited && self.client.may_pass(service.clients.as_ref());
        self.first = self.first.and_then(|first| service.position(before.servers.get(first)?.id));
        (self.tried, self.given_up) = Default::default();
    }

    /// The server for a client that cannot wait any longer. Connections can fill a server for hours, so a sticky client
    /// that has waited for its own takes another one.
    fn next_after_queue(&self, service: &ServicePlan, now: Time) -> Option<Pick> {
        let is_sticky = self.client.remembered.is_some() && self.bound.is_none();
        if is_sticky && let Ok(pick) = select::pick(service, &self.client, &self.tried, now) {
            return Some(pick);
        }
        select::overflow(service, &self.client, &self.tried, now)
    }

    /// In Pen an attempt already binds the client to the server, whether it succeeds or not.
    fn next_by_pen(
        &mut self,
        service: &ServicePlan,
        rules: cygnet_config::model::PenRules,
        clients: &ClientTable,
        now: Time,
        unix: u32,
    ) -> Result<Pick, NoServer> {
        let pick = self.progress.next(service, rules, &self.client, now).ok_or_else(|| {
            NoServer::explain(service, &self.client, &self.tried, service.settings.stubborn)
        })?;
        if let Some((sticky, server)) = sticky_entry(service, pick.server) {
            clients.remember(service.id, self.client.name, server, unix, sticky.refresh);
        }
        Ok(pick)
    }

    /// A client that opens several connections at once must not be bound to several servers: the first claim
    /// wins, and the others follow it if its server still accepts them.
    fn next_by_algorithm(
        &mut self,
        service: &ServicePlan,
        clients: &ClientTable,
        now: Time,
        unix: u32,
    ) -> Result<Pick, NoServer> {
        if self.attempts > 0 && !service.settings.stubborn && self.bound.is_none() {
            // While this connect timed out, another connection of the client may have found a new server.
            self.client.remembered = sticky_server(service, clients, self.client.name, unix);
        }
        let chosen = select::pick(service, &self.client, &self.tried, now)?;
        if self.client.remembered.is_some() || self.attempts > 0 {
            return Ok(chosen);
        }
        let Some((sticky, own)) = sticky_entry(service, chosen.server) else { return Ok(chosen) };
        let winner = clients.claim(service.id, self.client.name, own, unix, sticky.keep);
        if winner == own {
            return Ok(chosen);
        }
        let follow = service.position(winner).and_then(|position| {
            let client = Client { remembered: Some(position), ..self.client.clone() };
            select::pick(service, &client, &self.tried, now).ok().filter(|other| other.server == position)
        });
        Ok(follow.unwrap_or(chosen))
    }

    /// Records a completed connect to `server`: the connection counts, and the client is bound to the server.
    /// Returns whether another server was tried first.
    pub fn connected(
        &self,
        service: &ServicePlan,
        clients: &ClientTable,
        server: usize,
        lease: &mut Lease,
        unix: u32,
    ) -> bool {
        lease.connected();
        // While this connect was slow, another connection of the client may have moved it to another server.
        let has_moved = self.client.remembered == Some(server)
            && sticky_server(service, clients, self.client.name, unix).is_some_and(|now| now != server);
        // Clients with different cookies may share an address, and would change its entry with each request.
        let binds = !service.settings.quirks.remembers_attempts && self.bound.is_none() && !has_moved;
        if let Some((sticky, id)) = sticky_entry(service, server).filter(|_| binds) {
            clients.remember(service.id, self.client.name, id, unix, sticky.refresh);
        }
        self.attempts > 1 && self.first != Some(server)
    }

    /// Whether the client has passed the service's access list and `client_rate`.
    #[must_use]
    pub fn is_permitted(&self) -> bool {
        self.client.permitted
    }

    /// The client's address.
    #[must_use]
    pub fn peer(&self) -> SocketAddr {
        self.client.peer
    }
}

/// Renews the sticky entry of a client whose connection to `server` continues or has just ended, unless the
/// client has moved to another server since.
pub fn refresh(service: &ServicePlan, clients: &ClientTable, client: IpAddr, server: usize, unix: u32) {
    if let Some((sticky, server)) = sticky_entry(service, server) {
        clients.refresh(service.id, client, server, unix, sticky.refresh);
    }
}

/// Renews the sticky entry of a client that is connected, but perhaps to no server at the moment.
pub fn prolong(service: &ServicePlan, clients: &ClientTable, client: IpAddr, unix: u32) {
    if let Some(server) = sticky_server(service, clients, client, unix) {
        refresh(service, clients, client, server, unix);
    }
}

/// The position of the server in a client's sticky entry.
fn sticky_server(service: &ServicePlan, clients: &ClientTable, client: IpAddr, unix: u32) -> Option<usize> {
    let keep = service.sticky?.keep;
    let known = clients.lookup(service.id, client).filter(|known| known.is_fresh(unix, keep))?;
    service.position(known.server)
}

/// The sticky settings and the name under which clients are bound to this server. `None` while the server is drained
/// (see [`Admin::Drain`]), or if a name is beyond the limit. A client of the emergency server normally stays bound to
/// its regular server; only Pen's rules bind it to the emergency server.
fn sticky_entry(service: &ServicePlan, server: usize) -> Option<(Sticky, NameId)> {
    let (sticky, plan) = (service.sticky?, service.servers.get(server)?);
    let may = plan.admin == Admin::Ready && !service.id.is_none() && !plan.id.is_none();
    let bonds = service.settings.quirks.remembers_attempts || service.role(server) == Role::Regular;
    (may && bonds).then_some((sticky, plan.id))
}

#[cfg(test)]
mod tests;
