//! The destination and format of a service's access log.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The destination of an access log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LogTo {
    /// Standard output, which systemd passes to the journal.
    Stdout,
    /// The syslog daemon of the node.
    Syslog,
    /// A remote syslog daemon, over UDP.
    Network(SocketAddr),
    /// A file of the node.
    File(PathBuf),
}

impl fmt::Display for LogTo {
    /// Formats the destination as in the cluster file.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stdout => out.write_str("stdout"),
            Self::Syslog => out.write_str("syslog"),
            Self::Network(address) => write!(out, "syslog:{address}"),
            Self::File(path) => path.display().fmt(out),
        }
    }
}

/// The format of an access log line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// A JSON object with all known fields.
    #[default]
    Json,
    /// HAProxy's `httplog` format for HTTP services, and its `tcplog` format for others.
    Haproxy,
    /// The combined format of web servers. Only for services that speak HTTP.
    Combined,
}
