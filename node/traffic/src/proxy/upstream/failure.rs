//! Failed connects, and whether the server or this node is at fault. Only the server's faults blacklist it.

use std::fmt::{self, Display};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::CountedFailures;
use rustix::io::Errno;

use crate::availability::{self, Change, Evidence};
use crate::ending::By;
use crate::plan::{RequestFailure, ServerPlan, ServicePlan};
use crate::proxy::reporting::events;
use crate::proxy::worker_shared::WorkerShared;

/// Why a connect failed.
pub(crate) enum ConnectFailure {
    /// The server refused the connection, timed out, is unreachable, or failed in the TLS handshake.
    Server(io::Error),
    /// The backlog of the server's Unix socket is full. The server works, and a TCP client would only have waited.
    Busy,
    /// This node lacks descriptors, ports or a source address.
    Local(io::Error),
}

impl ConnectFailure {
    pub(crate) fn classify(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::WouldBlock {
            Self::Busy
        } else if is_local(&error) {
            Self::Local(error)
        } else {
            Self::Server(error)
        }
    }

    pub(crate) fn timeout(limit: Duration) -> Self {
        Self::Server(io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {limit:?}")))
    }

    pub(super) fn tls(reason: impl Display) -> Self {
        Self::Server(io::Error::new(io::ErrorKind::InvalidData, format!("TLS: {reason}")))
    }

    /// The cause that the log names if no other server takes the client.
    pub(super) fn blame(&self) -> By {
        match self {
            Self::Local(_) => By::Exhausted,
            Self::Server(error) if error.kind() == io::ErrorKind::TimedOut => By::ServerTimeout,
            Self::Server(_) | Self::Busy => By::Server,
        }
    }

    pub(super) fn cause(&self) -> RequestFailure {
        match self {
            Self::Local(_) => RequestFailure::Local,
            Self::Server(error) if error.kind() == io::ErrorKind::InvalidData => RequestFailure::Tls,
            Self::Server(_) | Self::Busy => RequestFailure::Connect,
        }
    }

    /// Reports the server at `position` if it is at fault, and records an event.
    pub(crate) fn record(&self, service: &ServicePlan, position: usize, worker: &WorkerShared, now: Time) {
        let Some(server) = service.servers.get(position) else { return };
        match self {
            Self::Busy => {}
            Self::Local(error) => events::connect_not_started(service, server, worker, now, error),
            Self::Server(error) => {
                // The retries of one client would eject a server that only restarts.
                if service.settings.counted_failures == CountedFailures::All {
                    server.state.count_failure(self.cause(), service.max_fails(server), now);
                }
                let evidence = Evidence::Failed(availability::ServerFailure::of(error));
                if service.report(position, evidence, now) == Change::Failed {
                    events::server_blacklisted(service, server, worker, now, error);
                }
            }
        }
    }
}

impl Display for ConnectFailure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(error) => write!(out, "{error}"),
            Self::Busy => out.write_str("the backlog of its socket is full"),
            Self::Local(error) => write!(out, "on this node: {error}"),
        }
    }
}

/// A failed connect, for the explanation of a client that no other server takes.
pub(crate) struct FailedConnect {
    pub(super) server: Arc<str>,
    pub(super) error: String,
}

impl FailedConnect {
    pub(super) fn new(server: &ServerPlan, error: &impl Display) -> Box<Self> {
        Box::new(Self { server: Arc::clone(&server.name), error: error.to_string() })
    }
}

/// Whether nothing listens at the server's address, as during a restart.
pub(super) fn is_refusal(error: &io::Error) -> bool {
    availability::ServerFailure::of(error) == availability::ServerFailure::Refused
}

/// Whether the cause of the error is on this node and not on the server.
#[must_use]
pub fn is_local(error: &io::Error) -> bool {
    is_exhaustion(error)
        || matches!(
            error.kind(),
            io::ErrorKind::AddrInUse
                | io::ErrorKind::AddrNotAvailable
                | io::ErrorKind::InvalidInput
                | io::ErrorKind::PermissionDenied
        )
}

/// Whether descriptors or memory are used up.
pub(crate) fn is_exhaustion(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NFILE | Errno::MFILE | Errno::NOMEM | Errno::NOBUFS))
}
