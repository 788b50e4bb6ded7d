//! The JSON types of the routes about servers.

use std::fmt;
use std::net::IpAddr;

use cygnet_ha::state::{self, DrainedMachine};
use cygnet_traffic::health::Health;
use serde::{Deserialize, Serialize};

use crate::base::age::age;
use crate::base::api::types::Admin;
use crate::types::health::CheckView;
use crate::types::machines::MachineDrain;

/// `GET /v1/servers`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerList {
    /// The servers of all services, in the order of the configuration.
    pub servers: Vec<ServerView>,
}

/// A server from the view of this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerView {
    /// The name of the server's service.
    pub service: String,
    pub name: String,
    /// With `same_port`, it has the service's control port.
    pub address: String,
    /// Whether the port is `*`: each client reaches the port that it has used itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub same_port: bool,
    /// The host name that the address belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The target host of the server's SRV record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The server's share of connections, relative to the other servers.
    pub weight: u16,
    /// Maximum number of concurrent connections; 0: no limit.
    pub max: u32,
    /// The operator's setting.
    pub admin: Admin,
    /// Number of clients in the queue of the server's service.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub waiting: u64,
    /// During `slow_start`: the percentage of its normal share of new connections that the server gets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starting: Option<u8>,
    /// Remaining time for which the server is blacklisted because it failed. `None`: it is not.
    pub blacklisted_ms: Option<u64>,
    /// The source address of connections to the server.
    pub source: Option<IpAddr>,
    /// Why there is no source address, if there is none.
    pub source_problem: Option<String>,
    /// The server has a host name without a known address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unresolved: bool,
    /// Current connections.
    pub connections: u64,
    /// Connections since start.
    pub total: u64,
    /// Failed connection attempts since start.
    pub failed: u64,
    /// HTTP responses with 5xx since start, including the 502 and 504 that the server has caused.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub responses_5xx: u64,
    /// Bytes sent from clients to the server since start.
    #[serde(default)]
    pub to_server: u64,
    /// Bytes sent from the server to clients since start.
    #[serde(default)]
    pub to_client: u64,
    /// The server's health check results; `None` if it has no check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<CheckView>,
    /// The server's overall state on this node.
    pub health: Health,
    /// The server is a backup that is not needed now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backup: bool,
    /// Ordinary clients do not reach the server's service, so all its servers may be drained.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub idle: bool,
    /// The server has lost the writers to another one, and has not been a replica since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deposed: bool,
    /// Why the passive check has taken the server out of the rotation, while it is out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ejected: Option<String>,
    /// Set if the server has no health checks, and accepts no connection from here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silence: Option<Silence>,
    /// The time since the server's last connect check; `None` if it has had none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connect_check_age_ms: Option<u64>,
    /// The server's last health check or connect check from this node; `None` if it has had none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_result: Option<LastResult>,
    /// Set if the server's machine is drained in all services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<MachineDrain>,
    /// What the server's agent has reported to this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<AgentView>,
}

/// The result of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastResult {
    /// The time since the check began.
    pub age_ms: u64,
    /// Whether the server works, in whatever role.
    pub passed: bool,
}

/// The reports of a server's agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentView {
    /// The percentage of `weight` that the server gets.
    pub percent: u16,
    /// The word because of which the server gets no new clients: `drain`, `0%`, `maint` or `down`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub withdrawn_by: Option<String>,
    /// The error of the last poll. The earlier reports stay in effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

impl AgentView {
    /// A phrase for people; `None` if the agent works, and reports nothing special.
    #[must_use]
    pub fn describe(&self) -> Option<String> {
        let report =
            self.withdrawn_by.clone().or_else(|| (self.percent != 100).then(|| format!("{}%", self.percent)));
        match (report, &self.problem) {
            (Some(report), Some(problem)) => {
                Some(format!("its agent has reported {report}, and now fails: {problem}"))
            }
            (Some(report), None) => Some(format!("its agent reports {report}")),
            (None, Some(problem)) => Some(format!("its agent fails: {problem}")),
            (None, None) => None,
        }
    }
}

impl ServerView {
    /// The address for people, whose port may be `*`.
    #[must_use]
    pub fn shown_address(&self) -> String {
        match self.address.rsplit_once(':') {
            Some((host, _)) if self.same_port => format!("{host}:*"),
            _ => self.address.clone(),
        }
    }

    /// Whether `name` is the target of the server's SRV record, in any spelling.
    #[must_use]
    pub fn is_target(&self, name: &str) -> bool {
        self.target.as_ref().is_some_and(|target| target.eq_ignore_ascii_case(name.trim_end_matches('.')))
    }

    /// Whether the server can get new clients.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        self.health.is_usable() && self.blacklisted_ms.is_none()
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde wants it so")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A server that accepts no connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    /// Time since the first attempt that failed.
    pub for_ms: u64,
    /// The result of the attempts.
    pub why: String,
}

impl Silence {
    /// Describes the state: `down: it refuses connections, for 12s`.
    #[must_use]
    pub fn describe(&self) -> String {
        format!("down: {}, for {}", self.why, age(self.for_ms))
    }
}

/// `POST /v1/servers`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetServer {
    pub service: String,
    pub server: String,
    /// The new setting.
    pub admin: Admin,
    /// The author of the change.
    pub author: String,
}

/// `POST /v1/servers/batch`: one setting for several servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetServers {
    pub servers: Vec<ServerName>,
    /// The new setting.
    pub admin: Admin,
    /// The author of the change.
    pub author: String,
}

/// Identifies a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServerName {
    pub service: String,
    pub server: String,
}

impl SetServer {
    #[must_use]
    pub fn name(&self) -> ServerName {
        ServerName { service: self.service.clone(), server: self.server.clone() }
    }
}

/// An operator's setting. It is stored and sent in this form while it cannot be committed.
///
/// Its stamp orders it among the others (`cygnet_ha::state::drain_order`). One that was stored by 0.3.0 or earlier has none, which reads as 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DrainSetting {
    Server {
        service: String,
        server: String,
        admin: state::Admin,
        #[serde(default)]
        stamp: u64,
    },
    Machine {
        address: IpAddr,
        drain: Option<DrainedMachine>,
        #[serde(default)]
        stamp: u64,
    },
}

impl DrainSetting {
    pub(crate) fn stamp(&self) -> u64 {
        let (Self::Server { stamp, .. } | Self::Machine { stamp, .. }) = self;
        *stamp
    }

    pub(crate) fn with_stamp(mut self, new: u64) -> Self {
        let (Self::Server { stamp, .. } | Self::Machine { stamp, .. }) = &mut self;
        *stamp = new;
        self
    }

    /// The setting in the form of the log.
    pub(crate) fn change(&self) -> state::DrainChange {
        match self.clone() {
            Self::Server { service, server, admin, .. } => {
                state::DrainChange::Server(state::SetServer { service, server, state: admin as i32 })
            }
            Self::Machine { address, drain: Some(drain), .. } => {
                state::DrainChange::Machine(state::SetMachine::drain(address, drain))
            }
            Self::Machine { address, drain: None, .. } => {
                state::DrainChange::Machine(state::SetMachine::ready(address))
            }
        }
    }

    pub(crate) fn replaces(&self, other: &Self) -> bool {
        match (self, other) {
            (
                Self::Server { service, server, .. },
                Self::Server { service: other_service, server: other, .. },
            ) => (service, server) == (other_service, other),
            (Self::Machine { address, .. }, Self::Machine { address: other, .. }) => address == other,
            _ => false,
        }
    }
}

impl fmt::Display for DrainSetting {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = |is_drained: bool| if is_drained { "drained" } else { "ready" };
        match self {
            Self::Server { service, server, admin, .. } => {
                write!(out, "{service}/{server} is {}", word(*admin == state::Admin::Drain))
            }
            Self::Machine { address, drain, .. } => write!(out, "{address} is {}", word(drain.is_some())),
        }
    }
}
