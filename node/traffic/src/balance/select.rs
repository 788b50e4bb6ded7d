//! Selects a server for one attempt by Cygnet's own rules, and reserves a connection.

use cygnet_base::time::Time;
use cygnet_config::model::Algorithm;

use super::attempt::{Client, NoServer, Pick, Tried};
use super::binding::Binding;
use crate::hash::{draw, hash_of_bytes, hash_of_client, score};
use crate::plan::{Admin, ServerPlan, ServicePlan, Standing};

/// Chooses a server for one attempt and reserves a connection. See the module above for the order.
pub(super) fn pick(
    service: &ServicePlan,
    client: &Client,
    tried: &Tried,
    now: Time,
) -> Result<Pick, NoServer> {
    let inputs = Inputs { service, client, is_first_choice: tried.is_empty(), now };
    let none = |stubborn| NoServer::explain(service, client, tried, stubborn);
    if !client.permitted {
        return inputs.pick_special(service.abuse, tried).ok_or_else(|| none(false));
    }
    let is_there =
        |server: &usize| service.regular().get(*server).is_some_and(|own| own.admin.keeps_bound_clients());
    let own = client.remembered.filter(is_there);
    let again = own.filter(|server| !tried.has(*server));
    if let Some(pick) = again.and_then(|server| inputs.try_reserve(server, Round::Ordinary)) {
        return Ok(pick);
    }
    if service.settings.stubborn && (own.is_some() || !tried.is_empty()) {
        return Err(none(true));
    }
    if let Some(pick) = inputs.pick_regular(tried, Round::Ordinary) {
        return Ok(pick);
    }
    // Queue for a full server rather than use an ejected one.
    let has_ejected = || service.regular().iter().any(|server| server.state.passive.next_trial().is_some());
    if service.settings.queue > 0 && has_ejected() && none(false).is_full() {
        return Err(none(false));
    }
    // With a queue, a client waits for a regular server before it gets the emergency server (`overflow`).
    let waits = service.settings.queue > 0 && service.emergency.is_some() && none(false).is_full();
    let emergency = |round| inputs.reserve_special(service.emergency.filter(|_| !waits), tried, round);
    // While all servers count as down, each request would otherwise take its client to another one.
    let stays = again.filter(|_| service.balances_requests());
    emergency(Round::Ordinary)
        .or_else(|| inputs.try_reserve(stays?, Round::LastResort))
        .or_else(|| inputs.pick_regular(tried, Round::LastResort))
        .or_else(|| emergency(Round::LastResort))
        .ok_or_else(|| none(false))
}

/// Chooses the emergency server for a client that cannot wait in the queue, or not any longer.
pub(super) fn overflow(service: &ServicePlan, client: &Client, tried: &Tried, now: Time) -> Option<Pick> {
    Inputs { service, client, is_first_choice: tried.is_empty(), now }.pick_special(service.emergency, tried)
}

/// The set of servers that are candidates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Round {
    /// Servers that are not blacklisted, including those whose blacklisting has expired.
    Ordinary,
    LastResort,
}

impl Round {
    /// The round in which a server in this state is a candidate.
    fn of(standing: Standing) -> Option<Self> {
        match standing {
            Standing::Good | Standing::OnTrial => Some(Self::Ordinary),
            Standing::Blacklisted(_) | Standing::LastResort => Some(Self::LastResort),
            Standing::Pending | Standing::Closed => None,
        }
    }
}

/// The inputs of one decision.
struct Inputs<'a> {
    service: &'a ServicePlan,
    client: &'a Client,
    is_first_choice: bool,
    now: Time,
}

impl Inputs<'_> {
    /// With `overflow` the backups are always admitted, so the algorithm is applied to one tier after the other.
    fn pick_regular(&self, tried: &Tried, round: Round) -> Option<Pick> {
        if !self.service.settings.overflow {
            return self.pick_by_algorithm(tried, round);
        }
        let tiers = || self.service.regular().iter().map(|server| server.settings.tier);
        let mut tier = tiers().min()?;
        loop {
            let mut excluded = tried.clone();
            for (position, _) in tiers().enumerate().filter(|(_, other)| *other != tier) {
                excluded.add(position);
            }
            if let Some(pick) = self.pick_by_algorithm(&excluded, round) {
                return Some(pick);
            }
            tier = tiers().filter(|other| *other > tier).min()?;
        }
    }

    fn pick_by_algorithm(&self, tried: &Tried, round: Round) -> Option<Pick> {
        match self.service.settings.algorithm {
            Algorithm::LeastConnections => {
                self.pick_best(tried, round, |one, other| self.is_less_loaded(one, other))
            }
            Algorithm::Priority => {
                self.pick_best(tried, round, |one, other| self.has_better_priority(one, other))
            }
            Algorithm::SourceHash { with_port } => {
                self.pick_by_hash(tried, round, hash_of_client(self.client.peer, with_port))
            }
            Algorithm::RequestHash(_) => match self.client.hash {
                Some(hash) => self.pick_by_hash(tried, round, hash),
                None => self.round_robin(tried, round),
            },
            // Pen's order has its own module.
            Algorithm::RoundRobin | Algorithm::Pen(_) => self.round_robin(tried, round),
        }
    }

    fn server(&self, position: usize) -> &ServerPlan {
        &self.service.servers[position]
    }

    /// The server's availability for this client.
    fn standing(&self, position: usize) -> Standing {
        let standing = self.service.standing(position, self.now);
        if matches!(standing, Standing::Blacklisted(_) | Standing::OnTrial)
            && let Some(binding) = Binding::of(self.service, self.client, position, self.is_first_choice)
            && binding.holds_for(self.client, self.service, self.server(position))
        {
            return Standing::Good;
        }
        // A data port cannot show that the server is back, and the client's session is at another server.
        if standing == Standing::OnTrial && self.service.is_data_port(position, self.client.port) {
            return Standing::LastResort;
        }
        standing
    }

    /// Whether a new client may get this server in this round.
    fn is_candidate(&self, position: usize, tried: &Tried, round: Round) -> bool {
        let server = self.server(position);
        server.admin == Admin::Ready
            && !tried.has(position)
            && Round::of(self.standing(position)) == Some(round)
            && self.client.may_pass(server.acl.as_ref())
    }

    /// Reserves a connection of the server. `None` if it is full, being tried by another client, does not
    /// permit this one, or has no source address.
    fn try_reserve(&self, position: usize, round: Round) -> Option<Pick> {
        let server = self.service.servers.get(position)?;
        server.source.as_ref().ok()?;
        if !self.client.may_pass(server.acl.as_ref()) {
            return None;
        }
        let last_resort = round != Round::Ordinary;
        let (may, is_trial) = match self.standing(position) {
            Standing::Good => (true, false),
            Standing::Pending | Standing::Closed => (false, false),
            Standing::Blacklisted(_) | Standing::LastResort => (last_resort, false),
            Standing::OnTrial => (true, !last_resort),
        };
        if !may {
            // Do not reserve a connection just to release it: each release would wake the queued clients.
            return None;
        }
        let own = self.client.remembered == Some(position);
        let lease = server.state.reserve(server.limit(own))?;
        let may = !is_trial || server.state.claim_trial(&self.service.settings, self.now);
        may.then_some(Pick { server: position, lease, last_resort })
    }

    /// The abuse or emergency server, if it can serve.
    fn pick_special(&self, position: Option<usize>, tried: &Tried) -> Option<Pick> {
        self.reserve_special(position, tried, Round::Ordinary)
            .or_else(|| self.reserve_special(position, tried, Round::LastResort))
    }

    fn reserve_special(&self, position: Option<usize>, tried: &Tried, round: Round) -> Option<Pick> {
        let position = position.filter(|position| self.is_candidate(*position, tried, round))?;
        self.try_reserve(position, round)
    }

    /// A resent request draws its turn. If it took the next one, the failing server of two would get every first
    /// attempt, and so every request that cannot be repeated.
    fn next_turn(&self, step: usize) -> u64 {
        if self.client.is_resent {
            return hash_of_bytes(self.now.0.to_le_bytes().iter().chain(&step.to_le_bytes()));
        }
        self.service.state.next_turn()
    }

    /// A turn that falls on a server that cannot serve is skipped, not given to its neighbour, so that the
    /// others share evenly.
    fn round_robin(&self, tried: &Tried, round: Round) -> Option<Pick> {
        let service = self.service;
        let attempt = |position: usize| {
            self.is_candidate(position, tried, round).then(|| self.try_reserve(position, round))?
        };
        // No turns are used up when no server can serve.
        if !(0..service.regular).any(|position| self.is_candidate(position, tried, round)) {
            return None;
        }
        let most = self.largest_fraction(tried, round);
        for step in 0..service.schedule.len() {
            let turn = self.next_turn(step);
            let position = service.schedule.server(turn)?;
            if !self.skips_turn(position, turn, most)
                && let Some(pick) = attempt(position)
            {
                return Some(pick);
            }
        }
        // Other workers took the turns of the servers that could have served: each is tried once.
        (0..service.regular).find_map(attempt)
    }

    /// The best candidate with a free connection. `is_better` compares (connections, position).
    fn pick_best(&self, tried: &Tried, round: Round, is_better: impl Fn(Load, Load) -> bool) -> Option<Pick> {
        let count = self.service.regular;
        // The search starts at another server each time, so that equal ones take turns.
        let turn = self.next_turn(0);
        let start = usize::try_from(turn.checked_rem(count as u64)?).ok()?;
        let mut passed_over = tried.clone();
        // Each round chooses a server or excludes one.
        for _ in 0..count {
            let most = self.largest_fraction(&passed_over, round);
            let best = (0..count)
                .map(|step| (start + step) % count)
                .filter(|n| self.is_candidate(*n, &passed_over, round) && !self.skips_turn(*n, turn, most))
                .map(|n| (self.server(n).state.connections(), n))
                .reduce(|best, next| if is_better(next, best) { next } else { best });
            let (_, position) = best?;
            if let Some(pick) = self.try_reserve(position, round) {
                return Some(pick);
            }
            passed_over.add(position);
        }
        None
    }

    /// The share of its turns that a server takes, relative to the others. Where connections are compared, a reported
    /// weight counts in that comparison instead, as a configured one does.
    fn turn_fraction(&self, position: usize) -> f64 {
        match self.service.settings.algorithm {
            Algorithm::LeastConnections | Algorithm::Priority => {
                self.service.slow_start_fraction(position, self.now)
            }
            _ => self.service.weight_factor(position, self.now),
        }
    }

    /// The largest [`Self::turn_fraction`] among the candidates.
    fn largest_fraction(&self, tried: &Tried, round: Round) -> f64 {
        if self.service.settings.slow_start.is_none() && !self.service.has_agents {
            return 1.0;
        }
        let candidates = (0..self.service.regular).filter(|n| self.is_candidate(*n, tried, round));
        candidates.map(|n| self.turn_fraction(n)).fold(0.0, f64::max)
    }

    /// Whether a server with a reduced share skips this turn. The servers with the largest fraction skip none.
    fn skips_turn(&self, position: usize, turn: u64, most: f64) -> bool {
        let part = self.turn_fraction(position);
        part < most && part <= draw(turn ^ self.server(position).hash) * most
    }

    /// Compares connections per weight without a division.
    fn is_less_loaded(&self, one: Load, other: Load) -> bool {
        let scaled = |connections: u32, of: usize| {
            let weight = f64::from(self.server(of).settings.weight.max(1));
            f64::from(connections) * weight * self.service.weight_factor(of, self.now)
        };
        scaled(one.0, other.1) < scaled(other.0, one.1)
    }

    /// Compares priorities; servers with the same one share by connections.
    fn has_better_priority(&self, one: Load, other: Load) -> bool {
        let (mine, theirs) = (self.server(one.1).settings.priority, self.server(other.1).settings.priority);
        mine < theirs || (mine == theirs && self.is_less_loaded(one, other))
    }

    fn pick_by_hash(&self, tried: &Tried, round: Round, client: u64) -> Option<Pick> {
        let mut passed_over = tried.clone();
        for _ in 0..self.service.regular {
            let best = (0..self.service.regular)
                .filter(|n| self.is_candidate(*n, &passed_over, round))
                .map(|n| {
                    let score = score(client, self.server(n).hash, self.server(n).settings.weight);
                    // An agent may report another load at each poll, and every change would move clients.
                    (score / self.service.slow_start_fraction(n, self.now), n)
                })
                .min_by(|one, other| one.0.total_cmp(&other.0));
            let (_, position) = best?;
            if let Some(pick) = self.try_reserve(position, round) {
                return Some(pick);
            }
            passed_over.add(position);
        }
        None
    }
}

/// A server's connections, and its position.
type Load = (u32, usize);

#[cfg(test)]
mod returning;
#[cfg(test)]
mod tests;
