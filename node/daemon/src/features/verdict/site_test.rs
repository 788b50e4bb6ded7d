//! When a site is tested, and what its results mean. Pure.
//!
//! ```text
//!        a start, a change, a failing client, or a client of an untested site
//! Idle -------------------------------------------------------------------------> Wanted --> Running
//!  ^                                                                                ^          |
//!  +------------------------- it does not fail -------------------------------------|----------+
//!                                                                                   +-- fails -+
//! ```

use std::time::Duration;

use cygnet_ha::time::Time;
use cygnet_traffic::health::site_test::SiteTestResult;
use serde::{Deserialize, Serialize};

/// The shortest time between two tests that clients cause.
const INTERVAL: Duration = Duration::from_secs(10);
/// The time between two tests while they fail.
const FAILING_INTERVAL: Duration = Duration::from_secs(5);
/// An address moves after this many tests in a row that fail here and pass on another node. After only one, the server
/// may have recovered between the two nodes' requests.
const COMPARISONS_MIN: u8 = 2;

/// Whether another node passes a test that has not passed here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Elsewhere {
    Passes,
    DoesNotPass,
    /// No other node has responded.
    Unknown,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SiteTest {
    /// Identifies the request.
    id: u64,
    /// On any node.
    has_passed: bool,
    result: Option<SiteTestResult>,
    began: Option<Time>,
    is_wanted: bool,
    #[serde(skip)]
    is_running: bool,
    /// The tests in a row that have failed here and passed elsewhere; `None` until a failure was compared.
    only_here: Option<u8>,
}

impl SiteTest {
    #[must_use]
    pub fn new(id: u64) -> Self {
        Self { id, ..Self::default() }
    }

    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    #[must_use]
    pub fn result(&self) -> Option<&SiteTestResult> {
        self.result.as_ref()
    }

    #[must_use]
    pub fn has_passed(&self) -> bool {
        self.has_passed
    }

    /// An earlier process has seen the test pass.
    pub fn set_passed(&mut self) {
        self.has_passed = true;
    }

    #[must_use]
    pub fn fails(&self) -> bool {
        match self.result {
            Some(SiteTestResult::Failed(_)) => true,
            Some(SiteTestResult::Doubtful(_)) => self.has_passed,
            Some(SiteTestResult::Passed(_) | SiteTestResult::Skipped(_)) | None => false,
        }
    }

    #[must_use]
    pub fn fails_only_here(&self) -> bool {
        self.fails() && self.only_here.is_some_and(|count| count >= COMPARISONS_MIN)
    }

    /// Whether the last test leaves open if another node is better. `needs_peer`: a failure that no other node has
    /// repeated does.
    #[must_use]
    pub fn is_undecided(&self, needs_peer: bool) -> bool {
        if self.result.is_none() {
            return self.is_wanted || self.is_running;
        }
        match self.only_here {
            None => self.is_running || (self.fails() && needs_peer),
            Some(count) => (1..COMPARISONS_MIN).contains(&count),
        }
    }

    /// The node has started, or the site has changed.
    pub fn want_now(&mut self) {
        self.is_wanted = true;
        self.began = None;
    }

    /// The site has changed, and is tested when it has a client.
    pub fn outdate(&mut self) {
        if !self.fails() {
            self.result = None;
        }
    }

    pub fn on_clients(&mut self, has_failure: bool) {
        self.is_wanted |= has_failure || matches!(self.result, None | Some(SiteTestResult::Skipped(_)));
    }

    /// If a test is due: when the last one began, by which the tests take turns.
    #[must_use]
    pub fn due(&self, now: Time) -> Option<Time> {
        let interval = if self.fails() { FAILING_INTERVAL } else { INTERVAL };
        let has_rested = self.began.is_none_or(|began| now.since(began) >= interval);
        ((self.is_wanted || self.fails()) && has_rested && !self.is_running)
            .then(|| self.began.unwrap_or_default())
    }

    pub fn begin(&mut self, now: Time) {
        debug_assert!(!self.is_running, "a site has one test at a time");
        self.began = Some(now);
        self.is_wanted = false;
        self.is_running = true;
    }

    /// Takes this node's result. Returns whether the test goes on, until [`Self::compare`].
    pub fn record(&mut self, result: SiteTestResult) -> bool {
        self.has_passed |= matches!(result, SiteTestResult::Passed(_));
        self.is_running = matches!(result, SiteTestResult::Doubtful(_) | SiteTestResult::Failed(_));
        self.result = Some(result);
        if !self.is_running {
            self.only_here = None;
        }
        self.is_running
    }

    pub fn compare(&mut self, elsewhere: Elsewhere) {
        self.is_running = false;
        match elsewhere {
            Elsewhere::Passes => {
                self.has_passed = true;
                self.only_here = Some(self.only_here.unwrap_or(0).saturating_add(1));
            }
            Elsewhere::DoesNotPass => self.only_here = Some(0),
            Elsewhere::Unknown => {}
        }
    }

    /// Takes the result of a test that another node has requested. If it is news, this node runs its own.
    pub fn record_for_peer(&mut self, result: &SiteTestResult) {
        let passes = matches!(result, SiteTestResult::Passed(_));
        self.has_passed |= passes;
        self.is_wanted |= passes != matches!(self.result, Some(SiteTestResult::Passed(_)));
    }
}
