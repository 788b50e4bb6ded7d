//! Finds the TCP clients whose servers do not reply, as samples for the verdict.
//!
//! The kernel reports such a connection only when it forgets it, after two minutes. So the table is listed, but only while
//! a service's connections begin and none is established.

use std::collections::{BTreeMap, HashMap};

use cygnet_netlink::netfilter::conntrack::Connection;

/// Maximum number of a service's waiting connections that are followed.
const WAITING_MAX: usize = 256;

/// By the names of the services.
#[derive(Debug, Default)]
pub(super) struct Unreplied(BTreeMap<String, Watch>);

#[derive(Debug, Default)]
struct Watch {
    begun: u64,
    established: u64,
    waiting: HashMap<Connection, Wait>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    /// The reply may be on its way.
    ListedOnce,
    Reported,
}

impl Unreplied {
    /// Returns the connections that have waited since the last call, each once. `begun` counts the translated SYNs, and
    /// `established` the completed handshakes. `list` reads the connections without a reply.
    pub(super) fn update(
        &mut self,
        service: &str,
        (begun, established): (u64, u64),
        list: impl FnOnce() -> Vec<Connection>,
    ) -> Vec<Connection> {
        let watch =
            self.0.entry(service.to_owned()).or_insert(Watch { begun, established, ..Watch::default() });
        let has_begun = std::mem::replace(&mut watch.begun, begun) != begun;
        let has_established = std::mem::replace(&mut watch.established, established) != established;
        let has_open_cases = watch.waiting.values().any(|wait| *wait == Wait::ListedOnce);
        if has_established || !(has_begun || has_open_cases) {
            return Vec::new();
        }
        let before = std::mem::take(&mut watch.waiting);
        let mut overdue = Vec::new();
        for connection in list().into_iter().take(WAITING_MAX) {
            let known = before.get(&connection);
            if known == Some(&Wait::ListedOnce) {
                overdue.push(connection);
            }
            watch.waiting.insert(connection, if known.is_some() { Wait::Reported } else { Wait::ListedOnce });
        }
        overdue
    }

    /// Forgets the services that `is_known` rejects.
    pub(super) fn keep(&mut self, is_known: impl Fn(&str) -> bool) {
        self.0.retain(|service, _| is_known(service));
    }
}

#[cfg(test)]
mod tests {
    use cygnet_netlink::netfilter::conntrack::Transport;

    use super::*;

    #[test]
    fn a_connection_is_reported_once_when_two_listings_have_it_and_none_is_established() {
        let address = |host| ([192, 0, 2, host], 80).into();
        let waiting = Connection {
            transport: Transport::Tcp,
            client: address(1),
            service: address(2),
            server: address(3),
            source: address(2),
        };
        let mut unreplied = Unreplied::default();
        // Without new connections, and beside established ones, the table is not even listed.
        for counts in [(0, 0), (5, 1), (5, 1)] {
            assert_eq!(unreplied.update("db", counts, || unreachable!()), []);
        }
        assert_eq!(unreplied.update("db", (6, 1), || vec![waiting]), []);
        assert_eq!(unreplied.update("db", (6, 1), || vec![waiting]), [waiting]);
        assert_eq!(unreplied.update("db", (7, 1), || vec![waiting]), []);
    }
}
