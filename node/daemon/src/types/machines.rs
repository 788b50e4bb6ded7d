//! The JSON types about drained machines.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::base::age::age;
use crate::base::api::types::Admin;
use crate::types::connections::SilentNode;
use crate::types::counts::plural;

/// Why the servers of a machine get no new clients.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MachineDrain {
    /// The name of the machine.
    pub machine: String,
    /// The operator who drained the machine.
    pub author: String,
    /// The reason; may be empty.
    pub comment: String,
    /// Time since the drain, by the clocks of the nodes.
    pub for_ms: u64,
    /// Connected and remembered clients are sent to other servers, too.
    #[serde(rename = "move")]
    pub moves: bool,
}

impl MachineDrain {
    /// `drained by anna for 2h: new disk`.
    #[must_use]
    pub fn describe(&self) -> String {
        let comment = if self.comment.is_empty() { String::new() } else { format!(": {}", self.comment) };
        format!("drained by {} for {}{comment}", self.author, age(self.for_ms))
    }
}

/// A machine that is drained.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineFacts {
    /// The address of the machine.
    pub address: IpAddr,
    #[serde(flatten)]
    pub drain: MachineDrain,
    /// The services that have a server on the machine.
    pub services: Vec<String>,
    /// Number of connections to the machine through all nodes.
    pub connections: u64,
    /// The nodes and old processes that `connections` lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<SilentNode>,
}

impl MachineFacts {
    /// Whether `name` is the name or the address of this machine.
    #[must_use]
    pub fn has_name(&self, name: &str) -> bool {
        self.drain.machine == name
            || name.parse().is_ok_and(|address: IpAddr| address.to_canonical() == self.address)
    }

    /// `db3 (10.0.0.13) is drained by anna for 2h: new disk (6 services, 12 connections)`.
    #[must_use]
    pub fn describe(&self) -> String {
        let Self { address, drain, services, connections, silent } = self;
        let address =
            if drain.machine == address.to_string() { String::new() } else { format!(" ({address})") };
        let services = match services.len() {
            0 => "no service has a server there".to_owned(),
            1 => "1 service".to_owned(),
            some => format!("{some} services"),
        };
        let unknown: Vec<String> = silent.iter().map(SilentNode::location).collect();
        let connections = match unknown.is_empty() {
            true => plural(*connections),
            false => format!("{}, and an unknown number {}", plural(*connections), unknown.join(" and ")),
        };
        format!("{}{address} is {} ({services}, {connections})", drain.machine, drain.describe())
    }
}

/// `POST /v1/machines`: drains a machine in all services, or ends that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetMachine {
    /// The machine, by the name of its servers, its host name, or its address.
    pub machine: String,
    /// The new setting.
    pub admin: Admin,
    /// Send connected and remembered clients to other servers, too.
    #[serde(default, rename = "move")]
    pub moves: bool,
    /// The operator's reason.
    #[serde(default)]
    pub comment: String,
    /// Only show the effect.
    #[serde(default)]
    pub dry_run: bool,
    /// The author of the change.
    pub author: String,
}

/// The response to [`SetMachine`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineSet {
    pub machine: String,
    pub address: IpAddr,
    pub admin: Admin,
    /// Whether the setting has changed, or would.
    pub changed: bool,
    /// The servers on the machine.
    pub servers: Vec<MachineServer>,
    /// Services that have no other usable server.
    pub without_server: Vec<String>,
}

/// A server on the machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineServer {
    pub service: String,
    pub server: String,
    /// Number of connections through the responding node.
    pub connections: u64,
}
