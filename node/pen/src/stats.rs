//! Reads the statistics of the running balancer.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use cygnet_base::time::Time;
use cygnet_traffic::plan::{ServerPlan, ServicePlan};
use cygnet_traffic::proxy::{ConnectionInfo, Stage, Workers};

use super::accounts::Account;
use super::observe::TrafficObserver;
use super::{ClientStats, ConnectionStats, ServerId, ServerStats, Statistics, clock};

/// The statistics at the start, when commands of the command line and of the file run.
#[derive(Debug)]
pub struct StartupStatistics;

impl Statistics for StartupStatistics {
    fn unix_time(&self) -> i64 {
        clock::unix()
    }

    fn local_time(&self) -> String {
        clock::local_time(clock::unix())
    }

    fn pid(&self) -> u32 {
        std::process::id()
    }

    fn server(&self, _server: ServerId) -> ServerStats {
        ServerStats::default()
    }

    fn current_server(&self) -> ServerId {
        ServerId::Regular(0)
    }

    fn clients(&self) -> Vec<ClientStats> {
        Vec::new()
    }

    fn connections(&self) -> Vec<ConnectionStats> {
        Vec::new()
    }

    fn newest_connection(&self) -> usize {
        0
    }

    fn idlers(&self) -> u32 {
        0
    }
}

/// The statistics of the running balancer.
#[derive(Clone, Copy)]
pub(super) struct LiveStatistics<'a> {
    pub(super) workers: &'a Workers,
    pub(super) observer: &'a TrafficObserver,
    /// Maximum number of connections.
    pub(super) conn_max: usize,
    /// Number of worker threads.
    pub(super) threads: usize,
    /// Whether a country database is in use.
    pub(super) has_countries: bool,
}

/// The only service of the current plan.
pub(super) fn service(workers: &Workers) -> Option<Arc<ServicePlan>> {
    workers.plan().services.first().cloned()
}

/// Finds a server by Pen's number.
pub(super) fn find(service: &ServicePlan, id: ServerId) -> Option<&ServerPlan> {
    let position = match id {
        ServerId::Regular(slot) => (slot < service.regular).then_some(slot),
        ServerId::Emergency => service.emergency,
        ServerId::Abuse => service.abuse,
    };
    service.servers.get(position?)
}

/// Pen's number of the server at this position.
fn id_at(service: &ServicePlan, position: usize) -> ServerId {
    match Some(position) {
        at if at == service.emergency => ServerId::Emergency,
        at if at == service.abuse => ServerId::Abuse,
        _ => ServerId::Regular(position),
    }
}

impl LiveStatistics<'_> {
    /// Converts a time of the workers' clock, in nanoseconds, to seconds since 1970.
    fn unix_of(&self, nanos: i64) -> i64 {
        let Time(now) = self.workers.now();
        let ago = i64::try_from(now).unwrap_or(i64::MAX).saturating_sub(nanos) / 1_000_000_000;
        clock::unix().saturating_sub(ago)
    }
}

impl Statistics for LiveStatistics<'_> {
    fn unix_time(&self) -> i64 {
        StartupStatistics.unix_time()
    }

    fn local_time(&self) -> String {
        StartupStatistics.local_time()
    }

    fn is_running(&self) -> bool {
        true
    }

    fn has_countries(&self) -> bool {
        self.has_countries
    }

    fn pid(&self) -> u32 {
        StartupStatistics.pid()
    }

    fn server(&self, server: ServerId) -> ServerStats {
        let Some(service) = service(self.workers) else { return ServerStats::default() };
        let Some(server) = find(&service, server) else { return ServerStats::default() };
        let state = &server.state;
        ServerStats {
            connections: state.connections(),
            sent: state.sum(|shard| &shard.to_server),
            received: state.sum(|shard| &shard.to_client),
            blacklisted_at: state.fixed_blacklist.began().map_or(0, |at| self.unix_of(at)),
        }
    }

    fn current_server(&self) -> ServerId {
        let service = service(self.workers);
        service.map_or(ServerId::Regular(0), |service| id_at(&service, service.state.current()))
    }

    fn clients(&self) -> Vec<ClientStats> {
        let Some(service) = service(self.workers) else { return Vec::new() };
        // The accounts are updated when a connection ends, so current connections are added here.
        let mut running: HashMap<IpAddr, (u64, u64)> = HashMap::new();
        for info in self.workers.connections(self.conn_max) {
            let (sent, received) = running.entry(info.peer.ip()).or_default();
            *sent += info.to_client;
            *received += info.from_client;
        }
        let stats = |(slot, account): (usize, Account)| {
            let (sent, received) = running.get(&account.address).copied().unwrap_or_default();
            ClientStats {
                slot,
                address: account.address,
                last_used: account.last_used,
                server: id_at(&service, account.server.unwrap_or(0)),
                connects: account.connects,
                sent: account.sent + sent,
                received: account.received + received,
            }
        };
        self.observer.accounts.all().into_iter().enumerate().map(stats).collect()
    }

    fn connections(&self) -> Vec<ConnectionStats> {
        let Some(service) = service(self.workers) else { return Vec::new() };
        let accounts = self.observer.accounts.all().into_iter().enumerate();
        let slots: HashMap<IpAddr, usize> = accounts.map(|(slot, account)| (account.address, slot)).collect();
        let stats = |info: ConnectionInfo| ConnectionStats {
            number: number_of(info.id, self.threads),
            state: state_of(info.stage),
            client_fd: info.client_fd,
            server_fd: info.server_fd.unwrap_or(-1),
            pending_down: info.pending_down,
            pending_up: info.pending_up,
            pending: i32::from(info.stage == Stage::Connecting),
            client: slots.get(&info.peer.ip()).map_or(-1, |slot| i64::try_from(*slot).unwrap_or(-1)),
            server: info.server.map(|position| id_at(&service, position)),
        };
        let mut all: Vec<_> = self.workers.connections(self.conn_max).into_iter().map(stats).collect();
        all.sort_unstable_by_key(|connection| connection.number);
        all
    }

    /// The highest number in use, because the most recently assigned one is not stored.
    fn newest_connection(&self) -> usize {
        self.connections().last().map_or(0, |newest| newest.number)
    }

    fn idlers(&self) -> u32 {
        u32::try_from(self.workers.idlers()).unwrap_or(u32::MAX)
    }
}

/// Pen's number of a connection: its index in the table. With several workers, the tables are interleaved.
fn number_of(id: u64, threads: usize) -> usize {
    let (worker, slot) = ((id >> 32) as usize, (id & u64::from(u32::MAX)) as usize);
    slot.saturating_mul(threads.max(1)).saturating_add(worker)
}

/// The connection with this number; the inverse of [`number_of`].
pub(super) fn id_of(number: usize, threads: usize) -> u64 {
    let threads = threads.max(1);
    ((number % threads) as u64) << 32 | (number / threads) as u64
}

/// Pen's number of a state: 1 while connecting, 2 when connected, plus 4 when the server's end of stream was
/// forwarded.
fn state_of(stage: Stage) -> i32 {
    match stage {
        Stage::New | Stage::Queued | Stage::Retrying | Stage::Connecting | Stage::ServerHandshake => 1,
        Stage::Handshake | Stage::Relaying | Stage::LocalResponse => 2,
        Stage::Lingering => 6,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_number_maps_back_to_the_connection() {
        for (id, threads, number) in [(7, 1, 7), (1 << 32 | 3, 2, 7), (3, 2, 6)] {
            assert_eq!((number_of(id, threads), id_of(number, threads)), (number, id));
        }
    }
}
