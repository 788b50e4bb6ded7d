//! The regulars of a service: the clients that it has served twice, one to five minutes apart. Pure.
//!
//! A scanner is gone within a minute, so the failure of a regular says more about the service than about the client.

use std::collections::VecDeque;

use cygnet_base::time::Time;

use super::judge::{MEMORY, MINUTE};

/// Maximum number of regulars, and of clients that may become one.
const CLIENTS_MAX: usize = 1024;

/// Clients are known by their [`client_id`](cygnet_traffic::plan::client_id).
#[derive(Clone, Debug, Default)]
pub struct Regulars {
    /// The one that was served last comes last.
    regulars: VecDeque<u64>,
    /// The other served clients with the time of their first success, in that order.
    newcomers: VecDeque<(u64, Time)>,
}

impl Regulars {
    #[must_use]
    pub fn contains(&self, client: u64) -> bool {
        self.regulars.contains(&client)
    }

    /// The one that was served last comes last.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = u64> {
        self.regulars.iter().copied()
    }

    /// Adds a client that another node or an earlier process knows as a regular, or renews it.
    pub fn insert(&mut self, client: u64) {
        if let Some(position) = self.regulars.iter().rposition(|known| *known == client) {
            self.regulars.remove(position);
        } else if self.regulars.len() == CLIENTS_MAX {
            self.regulars.pop_front();
        }
        self.regulars.push_back(client);
    }

    pub(super) fn record_served(&mut self, now: Time, client: u64) {
        if self.contains(client) {
            return self.insert(client);
        }
        self.expire(now);
        match self.newcomers.iter().rfind(|(known, _)| *known == client) {
            Some((_, first)) if now.since(*first) >= MINUTE => self.insert(client),
            Some(_) => {}
            None => {
                if self.newcomers.len() == CLIENTS_MAX {
                    self.newcomers.pop_front();
                }
                self.newcomers.push_back((client, now));
            }
        }
    }

    /// Forgets the newcomers that have not returned in time.
    pub(super) fn expire(&mut self, now: Time) {
        while self.newcomers.front().is_some_and(|(_, first)| now.since(*first) > MEMORY) {
            self.newcomers.pop_front();
        }
    }
}
