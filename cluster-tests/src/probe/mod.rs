//! Measures a service as a client sees it: one connection every few milliseconds on an absolute schedule, each with a
//! request and a deadline, and some long-lived sessions beside them.
//!
//! The *gap* is the time from the start of the last request that succeeded before, to the start of the first one that
//! succeeded after. It is computed over all requests, so that a prober that was late itself makes it longer, never
//! shorter; its own delay is reported too.

mod handle;
mod hold;
mod record;
mod request;
mod run;
mod session;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

pub use handle::{Probe, ask};
pub use hold::{Held, hold};
pub use record::{Quantiles, quantiles};
pub use request::{ProbeFailure, Response, request};
pub use run::run;

use crate::figures::is_benchmark;

/// Milliseconds since 1970: the clock that all processes of the lab share.
#[must_use]
pub fn unix_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(0))
}

/// The settings of the prober.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The address to connect to.
    pub target: SocketAddr,
    /// The interval between requests.
    pub interval: Duration,
    /// A request without its response after this time has failed. Below the kernel's first retransmission of a SYN
    /// (1 s), so that an attempt that was lost and repeated does not count as a success at its start.
    pub deadline: Duration,
    /// How many long-lived sessions run beside the requests.
    pub sessions: usize,
    /// Each session exchanges a line every so often.
    pub session_interval: Duration,
    /// Every other session is made to this address, over TLS.
    pub secure: Option<SocketAddr>,
}

/// Between two requests where figures are published.
const INTERVAL: Duration = Duration::from_millis(2);
/// ... and where only limits are checked, which are far longer. Most of the CPU time of a scenario goes to requests.
const TEST_INTERVAL: Duration = Duration::from_millis(10);
/// Between two requests beside hundreds of sessions. Sessions wait for their echoes, but requests keep their schedule, so
/// at the usual rate they would queue up in a prober that has a tenth of a processor.
const CROWDED_TEST_INTERVAL: Duration = Duration::from_millis(20);
/// The deadline of a request where figures are published.
const DEADLINE: Duration = Duration::from_millis(250);
/// Elsewhere a pause of the machine fails no request, but a lost SYN does: it is retransmitted after a second.
const TEST_DEADLINE: Duration = Duration::from_millis(950);

impl Settings {
    /// The settings of the published figures: every 2 ms, 250 ms deadline, 5 sessions, a line every 50 ms.
    #[must_use]
    pub fn published(target: SocketAddr) -> Self {
        Self { interval: INTERVAL, deadline: DEADLINE, ..Self::new(target) }
    }

    /// The default settings: fewer requests with a longer deadline, unless this is a benchmark.
    #[must_use]
    pub fn new(target: SocketAddr) -> Self {
        Self {
            target,
            interval: if is_benchmark() { INTERVAL } else { TEST_INTERVAL },
            deadline: if is_benchmark() { DEADLINE } else { TEST_DEADLINE },
            sessions: 5,
            session_interval: Duration::from_millis(50),
            secure: None,
        }
    }

    /// The settings for hundreds of sessions: fewer requests, unless this is a benchmark.
    #[must_use]
    pub fn crowded(target: SocketAddr, sessions: usize) -> Self {
        let interval = if is_benchmark() { INTERVAL } else { CROWDED_TEST_INTERVAL };
        Self { interval, sessions, ..Self::new(target) }
    }

    /// The default settings, with this deadline in a benchmark.
    #[must_use]
    pub fn with_bar(target: SocketAddr, deadline: Duration) -> Self {
        if is_benchmark() { Self { deadline, ..Self::new(target) } } else { Self::new(target) }
    }
}

/// The state of a running prober, ten times a second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tick {
    /// When, ms since 1970.
    pub unix_ms: u64,
    /// Requests that succeeded so far.
    pub succeeded: u64,
    /// Requests that failed so far.
    pub failed: u64,
    /// Start of the newest request that succeeded, ms since 1970.
    pub last_success_ms: u64,
    /// Start of the newest request that failed, ms since 1970; 0 if none has.
    pub last_failure_ms: u64,
    /// Sessions that still wait for their first response.
    pub opening: usize,
    /// The server of the last response.
    pub server: String,
}

/// A run of failures without a success between them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Window {
    /// Start of the last success before the gap, ms since 1970 (start of the run if there was none).
    pub after_ms: u64,
    /// Up to the start of the first success after the gap (end of the run if there was none), ms.
    pub length_ms: f64,
    /// Requests that failed in the gap.
    pub failed: u64,
}

/// The outcome of one long-lived session, as the client sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionFate {
    /// The session's name, as in the server's report.
    pub session: String,
    /// The session's server.
    pub server: String,
    /// `up`, `silent` (no echo in time at the end of the run), `reset`, `eof`, `timeout` or another error.
    pub fate: String,
    /// Lines that came back.
    pub exchanges: u64,
    /// When the session ended (or the prober did), ms since 1970.
    pub unix_ms: u64,
}

/// The prober's report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// When the run started, ms since 1970.
    pub started_ms: u64,
    /// The length of the run, ms.
    pub duration_ms: f64,
    /// Requests started.
    pub requests: u64,
    /// Requests that got a response in time.
    pub succeeded: u64,
    /// Failures by kind.
    pub failed: BTreeMap<String, u64>,
    /// Successful requests per second over the whole run.
    pub per_second: f64,
    /// The longest gap, ms. At least the interval; infinite runs of failures end with the run.
    pub longest_gap_ms: f64,
    /// Start of the last success before the longest gap, ms since 1970.
    pub longest_gap_after_ms: u64,
    /// How late the prober itself was at most inside the longest gap, ms: noise of the machine, contained in the gap.
    pub late_in_gap_ms: f64,
    /// Runs of failures.
    pub windows: Vec<Window>,
    /// From start to response of the requests that succeeded, µs.
    pub latency_us: Quantiles,
    /// How late requests were started against the schedule, µs.
    pub late_us: Quantiles,
    /// Responses by server.
    pub servers: BTreeMap<String, u64>,
    /// The long-lived sessions.
    pub sessions: Vec<SessionFate>,
}

impl Report {
    /// All failures.
    #[must_use]
    pub fn failures(&self) -> u64 {
        self.failed.values().sum()
    }

    /// The fates of the long-lived sessions with their number: `reset 5`.
    #[must_use]
    pub fn fates(&self) -> String {
        let mut fates: BTreeMap<&str, u64> = BTreeMap::new();
        for session in &self.sessions {
            *fates.entry(&session.fate).or_default() += 1;
        }
        let fates: Vec<String> = fates.iter().map(|(fate, count)| format!("{fate} {count}")).collect();
        if fates.is_empty() { "none".to_owned() } else { fates.join(", ") }
    }
}
