//! Writes the log of services that the kernel forwards. `ledger.rs` decides which connection gets a line.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use cygnet_netlink::netfilter::conntrack::{Connection, Counted, Event, Table, Transport};
use cygnet_traffic::ending::By;
use cygnet_traffic::hash::number_of_forwarded;
use cygnet_traffic::log::{ClientText, Kind, Queue, Record, Spans};
use cygnet_traffic::plan::ServicePlan;
use cygnet_traffic::proxy::Workers;

use super::ledger::{Ledger, Line};
use super::state::Services;

/// The id of a connection in the log and in `cygnet connections`. It is the same on all nodes.
pub(crate) fn number(connection: &Connection) -> u64 {
    number_of_forwarded(connection.client, connection.service, connection.transport == Transport::Udp)
}

/// The services with a log.
#[derive(Default)]
struct LoggedServices {
    addresses: Services,
    plans: BTreeMap<String, Arc<ServicePlan>>,
}

impl LoggedServices {
    fn get(&self, at: &(Transport, SocketAddr)) -> Option<&Arc<ServicePlan>> {
        if self.plans.is_empty() {
            return None;
        }
        self.plans.get(self.addresses.at(at)?)
    }
}

pub(super) struct ConnectionLog<'w> {
    workers: &'w Workers,
    queue: Queue,
    services: LoggedServices,
    /// The plan that the services are from.
    generation: u64,
    ledger: Ledger,
    /// The closed connections whose counters are still to be read.
    closed: Vec<Connection>,
    /// The virtual addresses that were here at the last list.
    held: Option<BTreeSet<IpAddr>>,
}

impl<'w> ConnectionLog<'w> {
    /// Takes the log's queue for the kernel; `None`: it was taken before.
    pub(super) fn new(workers: &'w Workers) -> Option<Self> {
        let (services, ledger, closed) = Default::default();
        Some(Self {
            workers,
            queue: workers.take_kernel_log()?,
            services,
            generation: 0,
            ledger,
            closed,
            held: None,
        })
    }

    fn is_logged(&self, connection: &Connection) -> bool {
        self.services.get(&(connection.transport, connection.service)).is_some()
    }

    /// Handles an event. `is_new`: a connection that begins is no copy from another node.
    pub(super) fn take(&mut self, event: &Event, is_new: bool) {
        let line = match *event {
            Event::Begun(connection) if self.is_logged(&connection) => {
                if !self.ledger.begun(self.workers.now(), &connection, !is_new) {
                    self.lose((connection.transport, connection.service));
                }
                None
            }
            Event::Closed { connection, reset } => {
                self.closed.extend(self.ledger.closed(&connection, reset).then_some(connection));
                None
            }
            Event::Ended(counted) => self.ledger.forgotten(counted),
            Event::Unreplied(counted) => self.ledger.unreplied(counted),
            Event::New(_) | Event::Begun(_) | Event::Stream(_) | Event::Lost => None,
        };
        self.write(line);
    }

    /// Adds the connections of another node. The kernel's next list would lack those that have ended by then.
    pub(super) fn take_over(&mut self, connections: &[Connection]) {
        connections.iter().for_each(|connection| self.take(&Event::Begun(*connection), false));
    }

    /// Logs a connection that this node has reset.
    pub(super) fn cut(&mut self, counted: Counted, by: By) {
        let line = self.ledger.cut(counted, by);
        self.write(line);
    }

    /// Compares the ledger with the kernel's list of connections.
    pub(super) fn listed(&mut self, connections: &[Connection], held: &BTreeSet<IpAddr>) {
        let before = self.held.replace(held.clone());
        let is_here = |transport, at: SocketAddr| {
            self.services.get(&(transport, at)).is_some() && held.contains(&at.ip())
        };
        let is_gained = |at: SocketAddr| before.as_ref().is_some_and(|before| !before.contains(&at.ip()));
        for service in self.ledger.listed(self.workers.now(), connections, is_here, is_gained) {
            self.lose(service);
        }
    }

    /// Invalidates the cached services, because their addresses have changed.
    pub(super) fn forget_services(&mut self) {
        self.generation = 0;
    }

    /// Follows the plan, and sends the lines that are due to the log's thread.
    pub(super) fn turn(&mut self, table: &Table, services: &Services) -> io::Result<()> {
        let plan = self.workers.plan();
        if std::mem::replace(&mut self.generation, plan.generation) != plan.generation {
            let logged =
                |name: &str| plan.services.iter().find(|service| service.is_logged && *service.name == *name);
            let plans =
                services.all().filter_map(|(_, name)| Some((name.clone(), Arc::clone(logged(name)?))));
            self.services = LoggedServices { addresses: services.clone(), plans: plans.collect() };
        }
        for counted in table.count(&std::mem::take(&mut self.closed))? {
            let line = self.ledger.counted(counted);
            self.write(line);
        }
        self.queue.tick();
        Ok(())
    }

    fn lose(&self, service: (Transport, SocketAddr)) {
        if let Some(service) = self.services.get(&service) {
            service.state.shard(0).unlogged.add(1);
        }
    }

    fn write(&mut self, line: Option<Line>) {
        let Some(Line { counted: Counted { connection, bytes, begun }, end, seen, taken_over }) = line else {
            return;
        };
        let Some(service) = self.services.get(&(connection.transport, connection.service)) else { return };
        let ended = self.workers.now();
        let lasted = begun.and_then(|begun| SystemTime::now().duration_since(UNIX_EPOCH + begun).ok());
        let lasted = lasted.unwrap_or_else(|| ended.since(seen.unwrap_or(ended)));
        let address = service.settings.server_address(connection.service.port(), connection.server);
        let server = service.servers.iter().position(|server| server.address.inet() == Some(address));
        let [from_client, to_client] = bytes.unwrap_or_default();
        let record = Record {
            kind: Kind::Forwarded { taken_over, lasted },
            id: number(&connection),
            client: connection.client,
            begun: ended,
            ended,
            spans: Spans::default(),
            server: server.and_then(|position| position.try_into().ok()),
            retries: 0,
            to_client,
            outcome: None,
            from_client,
            end,
            status: 0,
            tls: "",
        };
        self.queue.push(service, &record, &ClientText::default());
    }
}
