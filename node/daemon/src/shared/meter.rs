//! Reads how much the workers' counters have grown.

use std::any::Any;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

use cygnet_traffic::ending::By;
use cygnet_traffic::outcome::Outcome;
use cygnet_traffic::plan::{Plan, ServerState, ServiceState};
use parking_lot::Mutex;

use crate::types::tally::{Counters, SERVERS_MAX, Subject, Tally};

/// The counters at the last reading, by the address of their state: a state outlives a rename, but not a new address
/// of its server. The weak pointer keeps another state from getting the same address.
type Readings = HashMap<usize, (Weak<dyn Any + Send + Sync>, Counters)>;

#[derive(Default)]
pub(crate) struct Meter(Mutex<(Readings, Readings)>);

impl Meter {
    /// The traffic of this process since the last call. Servers beyond [`SERVERS_MAX`] count only in their service.
    pub(crate) fn growth(&self, plan: &Plan) -> Tally {
        let mut readings = self.0.lock();
        let (own, shared) = &mut *readings;
        let (mut own, mut shared) = (Pass::over(own), Pass::over(shared));
        let (mut growth, mut position) = (Tally::default(), 0);
        for service in &plan.services {
            if !service.state.is_used() && !service.servers.iter().any(|server| server.state.is_used()) {
                position += service.servers.len();
                continue;
            }
            let (state, is_http) = (&service.state, service.settings.http.is_some());
            let mut of_service = own.growth(state, read_service(state, is_http));
            for server in &service.servers {
                let of_server = own.growth(&server.state, read_server(&server.state, is_http));
                of_service =
                    of_service.plus(&Counters::of_bytes(of_server.bytes_in(), of_server.bytes_out()));
                if position < SERVERS_MAX {
                    growth.add(Subject::server(&service.name, &server.name), &of_server);
                }
                position += 1;
            }
            growth.add(Subject::CLUSTER, &of_service.minus(&shared.growth(state, read_passed_on(state))));
            growth.add(Subject::service(&service.name), &of_service);
        }
        growth
    }
}

/// One pass over all states, which forgets those that it does not meet.
struct Pass<'r> {
    before: Readings,
    now: &'r mut Readings,
}

impl<'r> Pass<'r> {
    fn over(readings: &'r mut Readings) -> Self {
        let empty = Readings::with_capacity(readings.len());
        Self { before: std::mem::replace(readings, empty), now: readings }
    }

    fn growth<S: Any + Send + Sync>(&mut self, state: &Arc<S>, now: Counters) -> Counters {
        let address = Arc::as_ptr(state).addr();
        let growth = self.before.get(&address).map_or_else(|| now.clone(), |(_, before)| now.minus(before));
        if !now.is_zero() {
            let state: Weak<S> = Arc::downgrade(state);
            self.now.insert(address, (state, now));
        }
        growth
    }
}

fn read_service(state: &ServiceState, is_http: bool) -> Counters {
    // These faults of the node give neither status 5xx, nor an end that counts as a failure.
    let count = |outcome: Outcome| state.sum(|shard| &shard.outcomes[outcome as usize]);
    let handshakes = count(Outcome::Certificate) + count(Outcome::Revocations);
    let events = if is_http {
        Counters::of_responses(state.responses())
            .plus(&Counters::of_events(handshakes, handshakes + count(Outcome::Unreadable)))
    } else {
        let failed: u64 = By::FAILURES.iter().map(|by| state.sum(|shard| &shard.ends[*by as usize])).sum();
        Counters::of_events(state.sum(|shard| &shard.accepted), failed + handshakes)
    };
    let bytes = Counters::of_bytes(
        state.sum(|shard| &shard.local_from_client),
        state.sum(|shard| &shard.local_to_client),
    );
    events.plus(&bytes).plus(&Counters::of_distribution(&state.distribution(|shard| &shard.first_byte)))
}

/// The traffic of a service that the target of a route or rule counts too, and the cluster must count once.
fn read_passed_on(state: &ServiceState) -> Counters {
    Counters::of_responses(state.delegated()).plus(&Counters::of_events(state.sum(|shard| &shard.routed), 0))
}

fn read_server(state: &ServerState, is_http: bool) -> Counters {
    let connected = if is_http { 0 } else { state.sum(|shard| &shard.connected) };
    Counters::of_responses(state.responses())
        .plus(&Counters::of_events(connected, state.sum(|shard| &shard.failed)))
        .plus(&Counters::of_bytes(state.sum(|shard| &shard.to_server), state.sum(|shard| &shard.to_client)))
        .plus(&Counters::of_latencies(
            state.sum(|shard| &shard.first_bytes),
            state.sum(|shard| &shard.first_byte_us),
        ))
}

#[cfg(test)]
mod tests {
    use cygnet_traffic::clients::ClientTable;
    use cygnet_traffic::plan::{Admin, Registry, SourceAddress};

    use super::*;

    #[test]
    fn a_rename_repeats_no_traffic_and_a_new_address_loses_none() {
        let (registry, clients, meter) = (Registry::new(1), ClientTable::new(16), Meter::default());
        let connect = |name: &str, address: &str, count| {
            let text = format!(
                "[[service]]\nname = '{name}'\nlisten = ['127.0.0.1:80']\nserver = [{{ name = 's1', address = '{address}' }}]"
            );
            let config = cygnet_config::parse_cluster(&text, "cluster.toml").unwrap();
            let plan =
                registry.plan(&config, &clients, &|_, _| Admin::Ready, &|_, _| Ok(SourceAddress::Kernel));
            plan.services[0].servers[0].state.shard(0).connected.add(count);
            meter.growth(&plan).get(&Subject::server(name, "s1")).total()
        };
        assert_eq!(connect("web", "127.0.0.2:80", 100), 100);
        assert_eq!(connect("shop", "127.0.0.2:80", 5), 5);
        assert_eq!(connect("shop", "127.0.0.3:80", 200), 200);
    }
}
