//! Active health checks: this node itself checks whether the servers of a service work.
//!
//! ```text
//! configuration -> Checks::configure
//! time          -> Checks::start   -> tickets -> probe::probe -> Outcome -> Checks::result -> Flip -> the plan's servers
//! ```
//!
//! [`Checks`] is a state machine without sockets and clock; [`probe`] makes one check. A server that is down
//! gets no new connections (`ServerState::set_down`), as if it were blacklisted, until it is up again.
//! Nothing here runs on a worker.

mod checks;
mod event_limit;
mod password;
pub mod probe;
mod protocol;
mod verdict;

pub use checks::{Checks, Figures, Heard, PROBES_AT_ONCE, Ticket, Wanted};
pub use event_limit::{EVENTS_AT_ONCE, EventLimit, WINDOW};
pub use password::{PASSWORD_BYTES_MAX, Password};
pub use verdict::{Flip, Outcome, State, Verdict};
