//! Health check results: their exchange between the nodes, and their combined view. Pure.

use std::collections::BTreeMap;

use cygnet_traffic::availability::ServerFailure;
use cygnet_traffic::hash::hash_of_name;
use cygnet_traffic::health::{ActiveReport, Claim};
use cygnet_traffic::plan::RequestFailure;
use serde::{Deserialize, Serialize};

use crate::base::age::age;

/// Maximum number of servers in a node's report. With names of 63 bytes they take some 8 KiB, half of the
/// maximum length of a report. The other nodes know nothing about servers beyond that.
pub const SERVERS_REPORTED: usize = 64;
/// Maximum number of reported servers that are about to go up or down.
pub const WAVERING_REPORTED: usize = 8;
/// Maximum number of reported servers that have failed clients. With usual names they take some 4 KiB.
pub const FAILED_REPORTED: usize = 32;

/// Maximum number of services whose primary is reported. With the longest names they take some 7 KiB.
pub const CLAIMS_REPORTED: usize = 32;
/// Maximum number of terms in all of these claims, which then take some 3 KiB.
pub const TERMS_REPORTED: usize = 64;
/// Maximum number of servers in [`Passing`], which then takes 4 KiB.
const PASSING_MAX: usize = 16_384;

/// Whether the last check or connect test of each server has passed, in the order of the configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Passing {
    /// Identifies the list of servers. Host names can make it differ within one version of the configuration.
    servers: u64,
    /// A hexadecimal digit for every four servers; the first one has the lowest bit.
    bits: String,
}

impl Passing {
    /// Takes the first [`PASSING_MAX`] servers. Those of services, which may have roles, precede those of sites.
    pub(crate) fn new(servers: u64, passes: impl Iterator<Item = bool>) -> Self {
        let passes: Vec<bool> = passes.take(PASSING_MAX).collect();
        let digit = |four: &[bool]| {
            char::from_digit(four.iter().rev().fold(0, |sum, bit| sum * 2 + u32::from(*bit)), 16)
        };
        Self { servers, bits: passes.chunks(4).filter_map(digit).collect() }
    }

    /// The value is compared between nodes, so it must be the same in every version.
    pub(crate) fn digest(servers: impl Iterator<Item = String>) -> u64 {
        hash_of_name(&servers.collect::<Vec<_>>().join("\0"))
    }

    /// `None` if this is about another list of servers.
    pub(crate) fn has(&self, servers: u64, position: usize) -> Option<bool> {
        let digit = char::from(*self.bits.as_bytes().get(position / 4)?).to_digit(16)?;
        (self.servers == servers).then_some(digit >> (position % 4) & 1 == 1)
    }
}

/// The health check results that a node reports to the others. Every checked server that is not listed is up on the
/// reporting node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// Servers that are down on the reporting node, by service.
    pub down: BTreeMap<String, Vec<String>>,
    /// Servers whose state the reporting node does not know yet.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unknown: BTreeMap<String, Vec<String>>,
    /// There are more than [`SERVERS_REPORTED`], so nothing is known about servers that are not listed.
    #[serde(default)]
    pub cut: bool,
    /// Servers whose last check contradicts their state: service and name. `None`: there are more than
    /// [`WAVERING_REPORTED`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wavering: Option<Vec<(String, String)>>,
    /// The last result for all servers, also those without a health check. `None`: not reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passing: Option<Passing>,
    /// The server that has the clients, for services that may have one primary; at most [`CLAIMS_REPORTED`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub primaries: BTreeMap<String, Claim>,
    /// The failures that only clients find; at most [`FAILED_REPORTED`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed: Vec<FailedServer>,
}

/// A server that has failed clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedServer {
    pub service: String,
    pub address: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<ReportedOutage>,
    /// Why the passive check has ejected the server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ejection: Option<RequestFailure>,
}

/// An outage without its times, which mean nothing to another process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedOutage {
    pub failure: ServerFailure,
    pub is_out: bool,
    pub may_be_back: bool,
}

impl HealthReport {
    /// Creates a report from the servers that are not up: service, server, and whether it is known to be
    /// down. Those that are down take precedence.
    pub fn of<'a>(not_up: impl Iterator<Item = (&'a str, &'a str, bool)> + Clone) -> Self {
        let mut report = Self { cut: not_up.clone().count() > SERVERS_REPORTED, ..Self::default() };
        let down = not_up.clone().filter(|(.., down)| *down);
        let all = down.chain(not_up.filter(|(.., down)| !*down));
        for (service, server, down) in all.take(SERVERS_REPORTED) {
            let list = if down { &mut report.down } else { &mut report.unknown };
            list.entry(service.to_owned()).or_default().push(server.to_owned());
        }
        report
    }

    /// Whether a checked server is up on the reporting node; `None` if that is unknown.
    #[must_use]
    pub fn is_up(&self, service: &str, server: &str) -> Option<bool> {
        let has = |list: &BTreeMap<String, Vec<String>>| {
            list.get(service).is_some_and(|servers| servers.iter().any(|known| known == server))
        };
        match (has(&self.down), has(&self.unknown)) {
            (true, _) => Some(false),
            (false, true) => None,
            (false, false) => (!self.cut).then_some(true),
        }
    }

    /// The state of a checked server on the reporting node, including whether its last check agrees with that state.
    pub(crate) fn heard(&self, service: &str, server: &str) -> ActiveReport {
        let is_it = |(of, name): &(String, String)| of == service && name == server;
        match (self.is_up(service, server), self.wavering.as_ref().map(|all| all.iter().any(is_it))) {
            (_, Some(true)) => ActiveReport::Wavering,
            (Some(true), Some(false)) => ActiveReport::Up,
            (Some(false), Some(false)) => ActiveReport::Down,
            (None, _) | (_, None) => ActiveReport::Nothing,
        }
    }
}

/// The state of a server according to its health checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CheckState {
    /// No check has finished yet.
    #[default]
    Unknown,
    /// The server serves clients of the service; it may be full.
    Up,
    /// The server is down, starts, or has another role.
    Down,
}

/// The health checks of a server, as this node and the others see it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckView {
    /// The state as seen from this node.
    pub state: CheckState,
    /// Time since the last change of state.
    pub state_age_ms: u64,
    /// Why the server is down, or why the last check failed.
    pub reason: Option<String>,
    /// Consecutive checks that passed most recently.
    pub passed_row: u32,
    /// Consecutive checks that failed most recently.
    pub failed_row: u32,
    /// Consecutive passes that are needed to come up.
    pub rise: u32,
    /// Consecutive failures that are needed to go down.
    pub fall: u32,
    /// Checks that passed since this node began to check the server.
    pub passed: u64,
    /// Checks that failed.
    pub failed: u64,
    /// Checks that this node could not perform.
    pub not_asked: u64,
    /// Changes between up and down.
    pub flips: u64,
    /// Duration of the last check that passed, microseconds.
    pub took_us: Option<u64>,
    /// The state as seen from the other nodes.
    pub elsewhere: Vec<Elsewhere>,
}

/// The state of a server from another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elsewhere {
    pub node: String,
    /// Whether the server is up on that node.
    pub up: bool,
    /// The age of this information.
    pub age_ms: u64,
}

/// The health checks of a server, by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerCheck {
    pub server: String,
    pub check: CheckView,
}

impl CheckView {
    /// Whether the server is down from this node.
    #[must_use]
    pub fn is_down(&self) -> bool {
        self.state == CheckState::Down
    }

    /// Whether the server is down from another node.
    #[must_use]
    pub fn is_down_elsewhere(&self) -> bool {
        self.elsewhere.iter().any(|other| !other.up)
    }

    /// Describes the state: `down from here, up from lb2: HTTP 503 instead of 200-399, for 12s`.
    #[must_use]
    pub fn describe(&self) -> String {
        let nodes = |up: bool| {
            let names = self.elsewhere.iter().filter(|other| other.up == up).map(|other| other.node.as_str());
            names.collect::<Vec<_>>().join(", ")
        };
        let (ups, downs) = (nodes(true), nodes(false));
        let place = match (self.is_down(), ups.is_empty(), downs.is_empty()) {
            (true, false, _) => format!("down from here, up from {ups}"),
            (true, true, false) => format!("down, from {downs} too"),
            (true, true, true) => "down".to_owned(),
            (false, _, false) if self.state == CheckState::Up => format!("up from here, down from {downs}"),
            (false, _, false) => format!("not checked yet here, down from {downs}"),
            (false, _, true) => "up".to_owned(),
        };
        match &self.reason {
            Some(reason) => format!("{place}: {reason}, for {}{}", age(self.state_age_ms), self.row()),
            None => place,
        }
    }

    /// The progress towards the other state, if there is some.
    fn row(&self) -> String {
        match (self.is_down(), self.passed_row, self.failed_row) {
            (true, passed @ 1.., _) => format!(", {passed} of {} passed", self.rise),
            (false, _, failed @ 1..) => format!(", {failed} of {} failed", self.fall),
            _ => String::new(),
        }
    }

    /// Another node that sees the opposite state, unless one of the two is probably about to follow the other.
    #[must_use]
    pub fn dissent(&self) -> Option<&Elsewhere> {
        /// The time in which another node's checks and its report normally confirm a failure.
        const CONFIRMATION_MS: u64 = 3000;
        let is_settled =
            if self.is_down() { self.state_age_ms >= CONFIRMATION_MS } else { self.failed_row == 0 };
        self.elsewhere.iter().find(|other| is_settled && other.up == self.is_down())
    }

    /// The remedy to show for the server at `address`.
    #[must_use]
    pub fn remedy(&self, address: &str) -> String {
        match self.dissent() {
            Some(other) if is_on_the_node(address) => {
                format!("check the server on {}", if other.up { "this node" } else { &other.node })
            }
            Some(other) if other.up => "check the network path from this node to the server".to_owned(),
            Some(other) => format!("check the network path from {} to the server", other.node),
            None => CHECK_THE_SERVER.to_owned(),
        }
    }

    /// The duration of the last check that passed, as text.
    #[must_use]
    pub fn took(&self) -> Option<String> {
        self.took_us.map(|us| format!("{}.{:03}ms", us / 1000, us % 1000))
    }
}

/// Whether each node has its own server at this address, with no network in between.
pub(crate) fn is_on_the_node(address: &str) -> bool {
    address.starts_with('/') || address.parse().is_ok_and(|at: std::net::SocketAddr| at.ip().is_loopback())
}

/// The remedy for a server that fails for a reason of its own. The status replaces it with the step for its service.
pub(crate) const CHECK_THE_SERVER: &str = "check the server";

#[cfg(test)]
mod tests {
    use super::*;

    const REMOTE: &str = "10.1.0.11:80";

    fn elsewhere(node: &str, up: bool) -> Elsewhere {
        Elsewhere { node: node.into(), up, age_ms: 300 }
    }

    fn down() -> CheckView {
        CheckView {
            state: CheckState::Down,
            state_age_ms: 12_400,
            reason: Some("HTTP 503 instead of 200-399".into()),
            failed_row: 7,
            rise: 2,
            fall: 3,
            ..CheckView::default()
        }
    }

    #[test]
    fn down_from_here_is_reported_apart_from_down() {
        let why = "HTTP 503 instead of 200-399, for 12s";
        let reported = |elsewhere: Vec<Elsewhere>| {
            let view = CheckView { elsewhere, ..down() };
            (view.describe(), view.remedy(REMOTE))
        };
        assert_eq!(reported(vec![]), (format!("down: {why}"), "check the server".into()));
        let one_sided = (
            format!("down from here, up from lb2: {why}"),
            "check the network path from this node to the server".into(),
        );
        assert_eq!(reported(vec![elsewhere("lb2", true)]), one_sided);
        let both = (format!("down, from lb2 too: {why}"), "check the server".into());
        assert_eq!(reported(vec![elsewhere("lb2", false)]), both);
        let rising = CheckView { passed_row: 1, failed_row: 0, ..down() };
        assert!(rising.describe().ends_with("for 12s, 1 of 2 passed"), "{}", rising.describe());
        let up = CheckView {
            state: CheckState::Up,
            elsewhere: vec![elsewhere("lb2", false)],
            ..CheckView::default()
        };
        assert_eq!(up.describe(), "up from here, down from lb2");
        assert_eq!(up.remedy(REMOTE), "check the network path from lb2 to the server");
        for address in ["/run/app.sock", "127.0.0.1:9000", "[::1]:9000"] {
            assert_eq!(up.remedy(address), "check the server on lb2");
        }
    }

    #[test]
    fn the_network_is_not_blamed_while_a_failure_is_being_confirmed() {
        let first = CheckView { state_age_ms: 400, elsewhere: vec![elsewhere("lb2", true)], ..down() };
        let second = CheckView {
            state: CheckState::Up,
            failed_row: 2,
            elsewhere: vec![elsewhere("lb1", false)],
            ..down()
        };
        assert_eq!([first.remedy(REMOTE), second.remedy(REMOTE)], [CHECK_THE_SERVER; 2]);
    }

    #[test]
    fn a_report_has_the_known_state_of_each_server() {
        let not_up = [("web", "s1", true), ("web", "s2", false), ("dns", "s1", true)];
        let report = HealthReport::of(not_up.into_iter());
        assert_eq!(report.is_up("web", "s1"), Some(false));
        assert_eq!(report.is_up("web", "s2"), None, "not known yet there");
        assert_eq!(report.is_up("web", "s3"), Some(true));
        assert_eq!(report.is_up("dns", "s1"), Some(false));
    }

    #[test]
    fn a_node_that_does_not_report_pending_results_is_not_relied_on() {
        let all = |text| {
            let report: HealthReport = serde_json::from_str(text).unwrap();
            ["s1", "s2", "s3"].map(|server| report.heard("web", server))
        };
        assert_eq!(all(r#"{"down":{"web":["s1"]},"cut":false}"#), [ActiveReport::Nothing; 3]);
        let heard = all(r#"{"down":{"web":["s1"]},"wavering":[["web","s2"]]}"#);
        assert_eq!(heard, [ActiveReport::Down, ActiveReport::Wavering, ActiveReport::Up]);
    }

    #[test]
    fn the_last_results_of_thousands_of_servers_are_reported_for_the_same_list_only() {
        let passing = Passing::new(7, (0..2_001).map(|n| n % 3 == 0));
        assert!((0..2_001).all(|n| passing.has(7, n) == Some(n % 3 == 0)));
        assert_eq!((passing.has(8, 0), passing.has(7, 2_004)), (None, None));
    }

    #[test]
    fn a_report_is_bounded_and_omitted_servers_are_unknown() {
        let names: Vec<String> = (0..1000).map(|n| format!("{n:0>63}")).collect();
        // The last ones are down, and must take precedence all the same.
        let not_up = names.iter().enumerate().map(|(n, name)| (name.as_str(), name.as_str(), n >= 990));
        let report = HealthReport::of(not_up);
        assert_eq!(report.is_up(&names[995], &names[995]), Some(false));
        assert_eq!(report.is_up(&names[989], &names[989]), None);
        assert_eq!(report.is_up("web", "s1"), None);
        let named = |list: &BTreeMap<String, Vec<String>>| list.values().map(Vec::len).sum::<usize>();
        assert_eq!(named(&report.down) + named(&report.unknown), SERVERS_REPORTED);
        assert!(serde_json::to_vec(&report).unwrap().len() < crate::types::report::REPORT_BYTES_MAX * 2 / 3);
    }
}
