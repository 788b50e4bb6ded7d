//! The inputs of the state machine.

use std::{fmt, io};

use serde::{Deserialize, Serialize};

/// An observation about one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    Failed(ServerFailure),
    /// The server has accepted a connection, sent a datagram, or passed its checks.
    Works,
    /// Its port has stopped refusing, or the operator has made it ready. Only a client can confirm that.
    MayBeBack,
    /// A client may be trying the server, so that it counts as failed until it responds.
    TrialBegan,
    /// The failure that another node or an earlier process has found.
    Inherited {
        failure: ServerFailure,
        is_out: bool,
    },
}

/// How a server has failed a client. The names are part of the nodes' reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ServerFailure {
    /// Nothing listens at the address, as during a restart.
    Refused,
    /// The connect has timed out, or the network has reported an error.
    Unreachable,
    /// The TLS handshake has failed, so an open port does not show a recovery.
    Tls,
    /// A UDP server does not respond to new flows.
    Silent,
}

impl ServerFailure {
    pub(super) const ALL: [Self; 4] = [Self::Refused, Self::Unreachable, Self::Tls, Self::Silent];

    /// Classifies an error that is the server's.
    #[must_use]
    pub fn of(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound => Self::Refused,
            io::ErrorKind::InvalidData => Self::Tls,
            _ => Self::Unreachable,
        }
    }
}

impl fmt::Display for ServerFailure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Refused => "it has refused a client",
            Self::Unreachable => "a client could not reach it",
            Self::Tls => "a TLS handshake with it has failed",
            Self::Silent => "it does not respond to new flows",
        })
    }
}
