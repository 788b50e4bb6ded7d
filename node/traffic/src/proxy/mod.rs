//! Moving bytes: listeners, connections to servers, and the relay between them.
//!
//! Each worker is a thread with its own epoll loop and its own listening sockets
//! (`SO_REUSEPORT`); the kernel spreads the clients over them. Workers share the current plan, the counters and the
//! table of sticky clients, and never wait for each other.
//!
//! Each folder is a layer, and ARCHITECTURE.md lists them. A client takes one of these ways:
//!
//! ```text
//! event_loop --+--> tcp --+-----------------+--> upstream --> a server
//!              |          +--> requests ----+
//!              +--> quic -+
//!              +--> udp ------------------------------------> a server
//! ```
//!
//! There is no async runtime here, though the rest of the node has one. A runtime removes each socket from epoll before
//! closing it, which costs two needless system calls per connection. It also needs about 3 KiB per connection where 300
//! bytes are enough, and a task wake-up for each step. Here a socket is registered once, edge-triggered, and its
//! readiness is tracked (io/socket.rs): a short read means that no input is left, and the end of stream is known from the
//! kernel's event. Timeouts use one coarse clock per worker (io/timeouts.rs), so moving bytes touches no timer.

mod control;
mod disk;
pub mod dsr;
mod event_loop;
mod io;
mod limits;
mod pool;
mod quic;
mod reporting;
mod requests;
mod tcp;
mod udp;
mod upstream;
mod worker_local;
mod worker_shared;

pub use control::inherited::InheritedSockets;
pub use control::quic::QuicControl;
pub use control::stats::{ServerStats, ServiceStats, ServiceTimings, Stats, WorkerStats};
pub use control::udp::UdpControl;
pub use control::{BACKLOG, ListenError, Settings, StopReport, Workers, connections_that_fit};
pub use event_loop::open::{ConnectionFilter, OpenConnection};
pub(crate) use io::proxy_protocol;
pub use reporting::stage::Stage;
pub(crate) use requests::files::{Finding, find_file};
pub use tcp::connection::ConnectionInfo;
pub use tcp::sweep::Sweep;
pub use udp::UdpSession;
pub use udp::passed::{FlowState, PassedFlow};
pub use upstream::failure::is_local;
pub use worker_local::reconnect::RECONNECT_TIME;
pub use worker_shared::quic::QuicSettings;

#[cfg(test)]
mod tests;
