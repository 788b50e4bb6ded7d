//! The data path's configuration: one immutable [`Plan`], swapped as a whole, and the counters that outlive
//! plans.
//!
//! A plan is built from the cluster's configuration, the state that the operator has set for each server, and the
//! source address towards each server. The last two are passed in, so that this module queries neither the kernel nor
//! the replicated log. State that changes while traffic runs is in [`ServerState`] and [`ServiceState`]: atomics, which
//! the next plan finds again by (service, server, address), or for Pen's slots by their numbers alone.

mod counters;
mod files;
mod inspect;
mod model;
mod registry;
mod routing;
mod state;

pub use crate::http::rules::LocalResponse;
pub use counters::counter::Counter;
pub use counters::event_limiter::EventLimiter;
pub use counters::histogram::{BOUNDS, Distribution, Histogram};
pub use counters::last_time::LastTime;
pub use counters::responses::Responses;
pub use counters::samples::{SAMPLES_MAX, Sample, Samples, client_id};
pub use files::rule_state::check_rule_files;
pub use files::tls::{Fault, Ready, Refreshed, check_files, check_tls_library, served_names, tls_of_check};
pub use files::tls_stamps::TlsStamps;
pub use files::{parallel, roots};
pub use inspect::certificates::certificate_findings;
pub use inspect::explain::{ExplainedPolicy, Explanation, Query, explain};
pub use inspect::findings::{
    emptied_lists, empty_files, findings, findings_in_text, served_secrets, undeclared_exceptions,
};
pub use inspect::restraints::Restraint;
pub use inspect::shared_trust::{check_shared_trust, replaced_revocations};
pub use model::renames::Identities;
pub use model::routes::Routes;
pub use model::schedule::Schedule;
pub use model::sites::Sites;
pub use model::{Admin, DirectPlan, ListenAt, Plan, Role, ServerPlan, ServicePlan, SourceAddress, Sticky};
pub use registry::{AdminOf, Registry, SourceOf};
pub use routing::dispatch::{Action, Decision, Forward, dispatch, dispatch_routed};
pub use routing::review::{AccessVersion, Admitted, Review};
pub(crate) use routing::{admission, review};
pub use state::queue::{Queue, Wake};
pub use state::request_limits::{RequestLimits, TotalRate};
pub use state::results::{PassiveCheck, RequestFailure, RequestKey, Streak};
pub use state::server::{Admission, Lease, ServerShard, ServerState, Standing};
pub use state::service::{ServiceShard, ServiceState};
pub use state::slow_start::SlowStart;

#[cfg(test)]
pub(crate) mod tests;
