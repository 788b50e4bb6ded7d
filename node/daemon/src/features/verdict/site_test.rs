//! When a site is tested, and what its results mean. Pure.
//!
//! ```text
//!        a start, a change, a failing client, a client of an untested site, or a comparison
//! Idle -------------------------------------------------------------------------> Wanted --> Running
//!  ^                                                                                ^          |
//!  +------------------------- it does not fail -------------------------------------|----------+
//!                                                                                   +-- fails -+
//! ```

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::vip::ranking::fitness::{CheckState, Elsewhere, compare};
use cygnet_traffic::health::site_test::SiteTestResult;
use serde::{Deserialize, Serialize};

/// The shortest time between two tests that clients cause.
const INTERVAL: Duration = Duration::from_secs(10);
/// The same after a test that found no server. Such tests cost the servers nothing, and the first real one is overdue.
const NO_SERVER_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two tests while they fail.
const FAILING_INTERVAL: Duration = Duration::from_secs(5);
/// An address moves once each test for this long has failed here and passed on another node. Meanwhile the tests follow
/// each other at once, so that a page that fails only now and then is unlikely to look like a fault of one node.
const COMPARED_FOR: Duration = Duration::from_secs(4);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SiteTest {
    /// Identifies the request.
    id: u64,
    /// It has passed on some node, or the operator has named its page.
    must_pass: bool,
    result: Option<SiteTestResult>,
    began: Option<Time>,
    is_wanted: bool,
    #[serde(skip)]
    is_running: bool,
    /// Has a meaning while the last result is an error.
    #[serde(default)]
    state: CheckState,
    /// Another node has passed each test since the one that began at this time, but not for long enough yet.
    #[serde(default)]
    suspected: Option<Time>,
    /// Since the start or `node ready`, the test has neither passed, nor failed on all nodes.
    #[serde(default)]
    is_unproven: bool,
}

impl SiteTest {
    #[must_use]
    pub fn new(id: u64, must_pass: bool) -> Self {
        Self { id, must_pass, is_unproven: true, ..Self::default() }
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
    pub fn must_pass(&self) -> bool {
        self.must_pass
    }

    /// An earlier process has seen the test pass.
    pub fn set_passed(&mut self) {
        self.must_pass = true;
    }

    #[must_use]
    pub fn fails(&self) -> bool {
        match self.result {
            Some(SiteTestResult::Failed(_)) => true,
            Some(SiteTestResult::Doubtful(_)) => self.must_pass,
            Some(SiteTestResult::Passed(_) | SiteTestResult::Skipped(_) | SiteTestResult::NoServer)
            | None => false,
        }
    }

    /// Whether the test has failed while another node passed it, and has not passed since.
    #[must_use]
    pub fn has_local_failure(&self) -> bool {
        self.fails() && matches!(self.state, CheckState::FailsHere | CheckState::FailedHereFirst)
    }

    /// Whether the test has a local failure, and another node still passes it.
    #[must_use]
    pub fn fails_only_here(&self) -> bool {
        self.fails() && self.state == CheckState::FailsHere
    }

    /// The entry for the node's record of fitness; `None` if nothing speaks against this node.
    #[must_use]
    pub fn state(&self) -> Option<CheckState> {
        if self.has_error() {
            return Some(self.state);
        }
        if self.awaits_server() {
            return Some(CheckState::Untestable);
        }
        let is_overdue = self.is_unproven && self.must_pass && (self.is_wanted || self.is_running);
        is_overdue.then_some(CheckState::Pending)
    }

    fn has_error(&self) -> bool {
        matches!(self.result, Some(SiteTestResult::Doubtful(_) | SiteTestResult::Failed(_)))
    }

    /// Whether a site that has worked could not be tested yet. It may be broken on this node when its servers return.
    fn awaits_server(&self) -> bool {
        self.is_unproven && self.must_pass && self.result == Some(SiteTestResult::NoServer)
    }

    /// Whether the last test leaves open if another node is better. `needs_peer`: a failure that no other node has
    /// repeated does.
    #[must_use]
    pub fn is_undecided(&self, needs_peer: bool) -> bool {
        if self.result.is_none() {
            return self.is_wanted || self.is_running;
        }
        self.suspected.is_some()
            || (self.state == CheckState::Pending && (self.is_running || (self.fails() && needs_peer)))
    }

    /// The node has started or is made ready, or the site has changed.
    pub fn want_now(&mut self) {
        self.is_wanted = true;
        self.began = None;
    }

    /// The node is made ready, so earlier passes prove nothing.
    pub fn expire(&mut self) {
        self.is_unproven = true;
        self.outdate();
        self.want_now();
    }

    /// This node may get the site's address, so the last result should be a recent one.
    pub fn refresh(&mut self) {
        self.is_wanted = true;
    }

    /// Discards the last result unless it is a failure. The next client then causes a test.
    pub fn outdate(&mut self) {
        if !self.fails() {
            self.result = None;
        }
    }

    pub fn on_clients(&mut self, has_failure: bool) {
        self.is_wanted |= has_failure
            || matches!(self.result, None | Some(SiteTestResult::Skipped(_) | SiteTestResult::NoServer));
    }

    /// If a test is due: when the last one began, by which the tests take turns.
    #[must_use]
    pub fn due(&self, now: Time) -> Option<Time> {
        let interval = match self.result {
            _ if self.suspected.is_some() => Duration::ZERO,
            _ if self.fails() => FAILING_INTERVAL,
            Some(SiteTestResult::NoServer) => NO_SERVER_INTERVAL,
            _ => INTERVAL,
        };
        let has_rested = self.began.is_none_or(|began| now.since(began) >= interval);
        ((self.is_wanted || self.fails() || self.awaits_server()) && has_rested && !self.is_running)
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
        if self.has_local_failure() && result == SiteTestResult::NoServer {
            // The last failure stands until a server can show otherwise.
            return true;
        }
        self.must_pass |= matches!(result, SiteTestResult::Passed(_));
        self.is_unproven &= !matches!(result, SiteTestResult::Passed(_) | SiteTestResult::Skipped(_));
        self.result = Some(result);
        self.is_running = self.has_error();
        if !self.is_running {
            self.state = CheckState::Pending;
            self.suspected = None;
        }
        self.is_running
    }

    pub fn compare(&mut self, elsewhere: Elsewhere) {
        self.is_running = false;
        self.must_pass |= elsewhere == Elsewhere::Passes;
        let began = self.began.unwrap_or_default();
        let is_new = matches!(self.state, CheckState::Pending | CheckState::FailsEverywhere);
        let suspected = (is_new && elsewhere == Elsewhere::Passes).then(|| self.suspected.unwrap_or(began));
        self.suspected = suspected.filter(|since| began.since(*since) < COMPARED_FOR);
        self.state =
            if self.suspected.is_some() { CheckState::Pending } else { compare(self.state, elsewhere) };
        self.is_unproven &= self.state != CheckState::FailsEverywhere;
    }

    /// Takes the result of a test that another node or a planned move has requested. If it is news, a regular test follows.
    pub fn record_for_comparison(&mut self, result: &SiteTestResult) {
        let passes = matches!(result, SiteTestResult::Passed(_));
        self.must_pass |= passes;
        self.is_wanted |= passes != matches!(self.result, Some(SiteTestResult::Passed(_)));
        // Another node has sent a request, so it can probably repeat our test too.
        self.is_wanted |= self.has_error() && self.state == CheckState::Pending;
    }
}
