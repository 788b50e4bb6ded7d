//! The types that all selection algorithms share: the client, its attempts and their result.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use crate::access::{self, Permits};
use crate::plan::{Admin, Admission, Lease, RequestKey, ServicePlan};

/// The client that needs a server.
#[derive(Clone, Debug)]
pub(super) struct Client {
    /// The client's address; 0.0.0.0:0 for a client of a Unix socket.
    pub(super) peer: SocketAddr,
    /// The address under which the client is in the sticky table.
    pub(super) name: IpAddr,
    /// The position of the server in its sticky entry.
    pub(super) remembered: Option<usize>,
    /// Whether the service permits the client.
    pub(super) permitted: bool,
    /// Whether the client is denied because it has exceeded `client_rate`.
    pub(super) rate_limited: bool,
    /// The hash of the request, for [`Algorithm::RequestHash`](cygnet_config::model::Algorithm::RequestHash).
    pub(super) hash: Option<u64>,
    /// Only for the request of a bound client.
    pub(super) request: Option<RequestKey>,
    /// Whether a server that stays in the rotation has failed this request.
    pub(super) is_resent: bool,
    /// The port that the client has used, if a server has the port `*`.
    pub(super) port: Option<u16>,
}

impl Client {
    /// Whether a list permits the client.
    pub(super) fn may_pass(&self, list: Option<&Arc<dyn Permits>>) -> bool {
        access::may_pass(list, self.peer)
    }
}

/// The servers that this connection has tried (or found full), by position.
#[derive(Clone, Debug, Default)]
pub struct Tried {
    first: u64,
    /// Servers beyond the first 64; allocated only when one of them has been tried.
    rest: Vec<u64>,
}

impl Tried {
    pub fn add(&mut self, server: usize) {
        let (word, bit) = (server / 64, 1 << (server % 64));
        if word == 0 {
            self.first |= bit;
            return;
        }
        if self.rest.len() < word {
            self.rest.resize(word, 0);
        }
        self.rest[word - 1] |= bit;
    }

    pub fn remove(&mut self, server: usize) {
        let (word, bit) = (server / 64, 1 << (server % 64));
        if let Some(marks) = if word == 0 { Some(&mut self.first) } else { self.rest.get_mut(word - 1) } {
            *marks &= !bit;
        }
    }

    #[must_use]
    pub fn has(&self, server: usize) -> bool {
        let (word, bit) = (server / 64, 1 << (server % 64));
        let marks = if word == 0 { self.first } else { self.rest.get(word - 1).copied().unwrap_or(0) };
        marks & bit != 0
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.first == 0 && self.rest.iter().all(|word| *word == 0)
    }
}

/// A chosen server, with a reserved connection.
#[derive(Debug)]
pub struct Pick {
    /// The server's position in the service.
    pub server: usize,
    pub lease: Lease,
    /// Whether the server is blacklisted or down, and was selected because no other is left.
    pub last_resort: bool,
}

/// Why a client cannot wait in the queue, or not any longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueEnd {
    /// The queue is full.
    Full,
    /// The client has waited for this long.
    TooLong(Duration),
    /// The client would have to wait too long for its turn under `total_rate`.
    TotalRate,
}

/// Why there is no server for this attempt, with the number of servers for each reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NoServer {
    /// The service does not permit this client.
    pub denied: bool,
    /// The client is denied because it is banned.
    pub is_banned: bool,
    /// This client has exceeded `client_rate`.
    pub rate_limited: Option<IpAddr>,
    /// The client's server has not accepted it at a data port, which no other server would have open.
    pub closed_port: bool,
    /// The service is stubborn, and tries one server only.
    pub stubborn: bool,
    /// The service is at its `max`, or others wait already.
    pub service_full: bool,
    /// Why the client could not wait in the queue, or not any longer.
    pub queue: Option<QueueEnd>,
    /// Servers that were tried for this connection, and failed.
    pub tried: usize,
    /// Servers that are at their `max`.
    pub full: usize,
    /// Servers that are drained.
    pub drained: usize,
    /// Servers that are not admitted: down, in another role, or an unneeded backup.
    pub down: usize,
    /// Servers that are blacklisted. Only Pen's rules refuse a client for that.
    pub blacklisted: usize,
    /// Servers whose access list denies this client.
    pub not_permitted: usize,
    /// The number of servers without a source address, and the reason for the first one.
    pub without_source: Option<(usize, Arc<str>)>,
}

impl fmt::Display for NoServer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(client) = self.rate_limited {
            return write!(out, "{client} makes more connections than its `client_rate` allows");
        }
        if self.is_banned {
            return out.write_str("the client is banned (`cygnet ban list`)");
        }
        if self.denied {
            return out.write_str("the access list of the service denies the client");
        }
        match self.queue {
            Some(QueueEnd::Full) => return out.write_str("the queue is full (`queue`)"),
            Some(QueueEnd::TooLong(time)) => {
                return write!(out, "no server became free within {time:?} (`queue_timeout`)");
            }
            Some(QueueEnd::TotalRate) => {
                return out.write_str("more clients connect than `total_rate` allows within `queue_timeout`");
            }
            None if self.service_full => return out.write_str("the service is at its `max`"),
            None => {}
        }
        let mut parts = Vec::new();
        let counted = [
            (self.tried, "failed"),
            (self.down, "excluded by health checks"),
            (self.full, "at their limit"),
            (self.drained, "drained"),
            (self.blacklisted, "blacklisted"),
            (self.not_permitted, "denied by their access lists"),
        ];
        parts.extend(counted.iter().filter(|(n, _)| *n > 0).map(|(n, what)| format!("{n} {what}")));
        if let Some((servers, reason)) = &self.without_source {
            parts.push(format!("{servers} without a source address ({reason})"));
        }
        if parts.is_empty() {
            parts.push("the service has no servers".to_owned());
        }
        if self.stubborn {
            parts.push("the service tries only one server (`stubborn`)".to_owned());
        }
        out.write_str(&parts.join(", "))
    }
}

impl NoServer {
    /// The refusal of a banned client.
    #[must_use]
    pub fn banned() -> Self {
        Self { denied: true, is_banned: true, ..Self::default() }
    }

    /// The refusal of a client beyond `total_rate`.
    #[must_use]
    pub fn beyond_total_rate() -> Self {
        Self { queue: Some(QueueEnd::TotalRate), ..Self::default() }
    }

    /// The reason as a whole sentence. By itself, a count of servers does not say what it explains.
    pub(crate) fn in_full(&self) -> impl fmt::Display {
        let counts_servers =
            !self.denied && self.rate_limited.is_none() && self.queue.is_none() && !self.service_full;
        fmt::from_fn(move |out| {
            write!(out, "{}{self}", if counts_servers { "no server is left: " } else { "" })
        })
    }

    /// Whether a server would be available if some connections ended.
    #[must_use]
    pub fn is_full(&self) -> bool {
        let is_lost = self.stubborn && self.tried > 0;
        self.service_full || (self.full > 0 && !self.denied && !is_lost)
    }

    /// Finds the reasons among the regular servers, after none was chosen.
    pub(super) fn explain(service: &ServicePlan, client: &Client, tried: &Tried, stubborn: bool) -> Self {
        let rate_limited = client.rate_limited.then(|| client.peer.ip());
        let mut why = Self { denied: !client.permitted, rate_limited, stubborn, ..Self::default() };
        for (position, server) in service.regular().iter().enumerate() {
            match (&server.source, server.admin) {
                _ if tried.has(position) => why.tried += 1,
                (Err(reason), _) => {
                    why.without_source.get_or_insert_with(|| (0, Arc::clone(reason))).0 += 1;
                }
                (_, Admin::Drain | Admin::Down | Admin::Away) => why.drained += 1,
                _ if !client.may_pass(server.acl.as_ref()) => why.not_permitted += 1,
                _ if server.state.is_suspect()
                    || matches!(server.state.admission(), Admission::Pending | Admission::Closed) =>
                {
                    why.down += 1;
                }
                _ if server.settings.max > 0 && server.state.connections() >= server.settings.max => {
                    why.full += 1;
                }
                _ => why.blacklisted += 1,
            }
        }
        why
    }
}
