//! An upgrade: a new program takes over from the running one.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A program that runs as this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// The version, with the commit if its build knew it.
    pub version: String,
    /// The process id.
    pub pid: u32,
    /// Read it with [`Program::release`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u32>,
}

impl Program {
    /// The number of the program's release.
    #[must_use]
    pub fn release(&self) -> u32 {
        self.release.unwrap_or_else(|| crate::compat::release_of(&self.version))
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (pid {})", self.version, self.pid)
    }
}

/// `POST /v1/upgrade`: hands over to a new program on this node.
///
/// The command of the new program sends this to a process of the old one. Fields that are added here must
/// therefore be omitted if they are not used, and unknown fields are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The path of the program; `None`: the current contents of the file from which this one was started.
    #[serde(default)]
    pub binary: Option<PathBuf>,
    /// Time after which remaining connections in the old process are closed, ms; `None`: they continue until
    /// they end.
    #[serde(default)]
    pub deadline_ms: Option<u64>,
    /// Only check whether the new program could take over.
    #[serde(default)]
    pub dry_run: bool,
    /// The author of the request.
    #[serde(default)]
    pub author: String,
}

/// The response to [`Upgrade`]. It may come from a process that is older than the command, and lack newer fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Upgraded {
    pub node: String,
    /// The path of the program that was started.
    pub binary: PathBuf,
    /// The program that has handed over.
    pub from: Program,
    /// The program that has taken over. After a dry run, its process has ended.
    pub to: Program,
    /// Number of connections in the old process. They continue there until they end.
    pub connections: u64,
    /// The proxied UDP flows; `None` if they were not counted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flows: Option<UdpFlows>,
    /// Number of listening sockets that were handed over.
    pub sockets: usize,
    /// Virtual addresses that the node held, and still holds.
    pub held: Vec<String>,
    /// Total duration, ms.
    pub took_ms: u64,
    /// Time during which this node could not take part in the log, ms; 0 after a dry run.
    pub log_away_ms: u64,
    /// Whether the upgrade was a dry run.
    pub dry_run: bool,
    /// Warnings for the operator, such as a cluster file that was edited but not applied.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// The fate of the UDP flows at an upgrade.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UdpFlows {
    /// They continue in the new process, from the same source.
    pub kept: u64,
    /// They start again with their next datagram, from another source port.
    pub broken: u64,
}

/// An earlier process of this node that still has connections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldProcessView {
    /// The process id.
    pub pid: u32,
    /// The version, with the commit if its build knew it.
    pub version: String,
    /// The number of the process's connections, updated every second.
    pub connections: u64,
    /// Time since the process handed over, or since the node's latest upgrade, in ms.
    pub since_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_upgrade_request_ignores_unknown_fields() {
        let request = Upgrade { dry_run: true, author: "anna".into(), ..Upgrade::default() };
        let reported = r#"{"binary":null,"deadline_ms":null,"dry_run":true,"author":"anna"}"#;
        assert_eq!(serde_json::to_string(&request).unwrap(), reported);
        assert_eq!(serde_json::from_str::<Upgrade>(reported).unwrap(), request);
        let later = reported.replace('}', r#","keep_flows":false}"#);
        assert_eq!(serde_json::from_str::<Upgrade>(&later).unwrap(), request);
    }

    #[test]
    fn the_upgrade_response_ignores_unknown_fields() {
        let reported = r#"{"node":"lb1","binary":"/usr/bin/cygnet","from":{"version":"0.1.0","pid":7},"to":{"version":"0.2.0","pid":8},"connections":3,"sockets":2,"held":["www"],"took_ms":140,"log_away_ms":20,"dry_run":false}"#;
        let done: Upgraded = serde_json::from_str(reported).unwrap();
        assert_eq!((done.to.pid, done.connections, done.held.len()), (8, 3, 1));
        assert_eq!(serde_json::to_string(&done).unwrap(), reported);
        let later = reported.replace("\"dry_run\"", "\"pipes\":1,\"dry_run\"");
        assert_eq!(serde_json::from_str::<Upgraded>(&later).unwrap(), done);
        let less = reported.replace("\"log_away_ms\":20,", "");
        assert_eq!(serde_json::from_str::<Upgraded>(&less).unwrap().took_ms, 140);
    }
}
