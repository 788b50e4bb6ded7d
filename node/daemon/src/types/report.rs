//! The report that each node sends to the others twice a second. It bypasses the replicated log, so it needs no quorum.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cygnet_base::events::Event;
use cygnet_base::vip::RouteView;
use cygnet_ha::vip::ranking::fitness::{Check, CheckResult, CheckState};
use cygnet_ha::vip::{Role, TakeoverView, VipView};
use serde::{Deserialize, Serialize};

use crate::types::acme::AcmeReport;
use crate::types::findings::Condition;
use crate::types::forward::FormerService;
use crate::types::health::HealthReport;
use crate::types::hooks::{FailingHook, HooksReport};
use crate::types::http3::Http3Report;
use crate::types::local_files::LocalFilesReport;
use crate::types::obstacle::Obstacle;
use crate::types::probes::ProbeReport;
use crate::types::traffic_report::TrafficReport;

/// Maximum length of a node's report, bytes. Reports are sent several times a minute, and one is kept per
/// node.
pub const REPORT_BYTES_MAX: usize = 16 * 1024;

/// Maximum number of host names in a report. A full list stands for all names.
pub const UNRESOLVED_REPORTED: usize = 8;

/// Maximum number of virtual addresses with a failed rehearsal or a conflict in a report. Each takes up to 600 bytes.
const TAKEOVERS_REPORTED: usize = 4;

/// Maximum length of [`NodeReport::why_down`], characters.
const WHY_DOWN_CHARS_MAX: usize = 200;

/// Maximum number of events in a report. At some 400 bytes each, they take half of its maximum length.
pub const MOVES_REPORTED: usize = 16;

/// The regular report of a node to the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// Whether the node may hold virtual addresses.
    pub ready: bool,
    /// The reason for `ready`, in one line.
    pub ready_reason: String,
    /// Whether the operator has drained the node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
    /// The configuration version that the node runs.
    pub config_version: u64,
    /// A digest that distinguishes configurations with the same version; 0: not reported.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub config_digest: u64,
    /// The node's role for each virtual address.
    pub roles: BTreeMap<String, Role>,
    /// The first route of each virtual address that the node holds and the kernel has refused.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub missing_routes: BTreeMap<String, RouteView>,
    /// The first virtual addresses that have a failed rehearsal or a conflict on the node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub takeover: BTreeMap<String, TakeoverView>,
    /// For the first virtual addresses, the check for which the node waits before it takes them from a working node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub waits: BTreeMap<String, CheckResult>,
    /// Why the node is out of the election of a virtual address; of several, the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why_down: Option<String>,
    /// The keepalived or ucarp that moves the node's watched addresses has ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_daemon: bool,
    /// Number of client connections at the time of the report.
    #[serde(default)]
    pub connections: u64,
    /// The number of servers to which the node can send new clients.
    #[serde(default)]
    pub servers_usable: u64,
    /// The node's clock at the time of the report, ms since 1970. The ages of the following fields refer to it.
    #[serde(default)]
    pub unix_ms: u64,
    /// The node's health check results; `None`: not reported, or no checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthReport>,
    /// The progress of the node's hooks; `None` if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hooks: Option<HooksReport>,
    /// The hooks that are failing on the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failing_hooks: Vec<FailingHook>,
    /// The services that the node cannot serve; `None` if it does not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unable: Option<Unable>,
    /// The results of the probes of the clients' path; `None` if the node has nothing to probe, or does not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probes: Option<ProbeReport>,
    /// The state of HTTP/3 on the node.
    #[serde(default, skip_serializing_if = "Http3Report::is_empty")]
    pub http3: Http3Report,
    /// The node's real addresses, without virtual ones; `None`: not reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addresses: Option<Vec<IpAddr>>,
    /// The expiry of each service's certificate, seconds since 1970.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub certificates: BTreeMap<String, i64>,
    /// A digest of the `index.html` in each service's directories of `files`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub index_digests: BTreeMap<String, u32>,
    /// The digests of the files that each node reads from its own disk, and their differences.
    #[serde(default, skip_serializing_if = "LocalFilesReport::is_empty")]
    pub local_files: LocalFilesReport,
    /// The services whose certificates clients refuse; `None` if the node has not checked them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused_certificates: Option<Unable>,
    /// Host names that the node fails to resolve or to commit, so that the other nodes try; at most [`UNRESOLVED_REPORTED`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unresolved: Vec<String>,
    /// Blacklisted servers, and clients near their rate limit.
    #[serde(rename = "learnt", default, skip_serializing_if = "TrafficReport::is_empty")]
    pub traffic: TrafficReport,
    /// The former kernel services whose connections the node still forwards.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_services: Vec<FormerService>,
    /// The node's conditions; `None` if it does not announce any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conditions: Option<ConditionsReport>,
    /// The newest events about the node's virtual addresses, oldest first, so that the other nodes know them if it
    /// fails.
    #[serde(default)]
    pub moves: Vec<Event>,
    /// Its progress with the records of ACME.
    #[serde(default, skip_serializing_if = "AcmeReport::is_empty")]
    pub acme: AcmeReport,
    /// The connections, flows and requests that its bans have refused since its process started.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub ban_hits: u64,
    /// See `compat.rs`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub request_level: u64,
    /// The phase of the node's process.
    #[serde(default, skip_serializing_if = "Phase::is_running")]
    pub phase: Phase,
    /// Why the node is not fit, by its own judgement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfit: Option<Unfit>,
}

/// The phase of a node's process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The process does not act for its node yet. An old process may still do that.
    Starting,
    /// The process hands over to a new one. If that fails, it is running again.
    Upgrading,
    Stopping,
    /// Also stands for the phases of newer versions.
    #[default]
    #[serde(other)]
    Running,
}

impl Phase {
    #[must_use]
    pub fn is_running(&self) -> bool {
        *self == Self::Running
    }
}

/// Why a node should hold an address or a share only as the last resort.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "cause", rename_all = "snake_case")]
pub enum Unfit {
    /// The node takes no part in the log, most likely because it cannot write it.
    LogStopped {
        reason: String,
        /// The log only hangs, and goes on without a restart.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_stalled: bool,
    },
    /// The node does not run the newest version of the configuration.
    Behind { version: u64, newest: u64 },
    /// A cause that only a newer version knows.
    #[serde(other)]
    Other,
}

impl Unfit {
    /// The cause, worded to follow the node's name.
    #[must_use]
    pub fn describe(&self) -> String {
        match self {
            Self::LogStopped { .. } => "takes no part in the cluster any more".to_owned(),
            Self::Behind { version, newest } => format!("runs config v{version}, not v{newest}"),
            Self::Other => "reports a fault".to_owned(),
        }
    }
}

impl NodeReport {
    /// Encodes the report. If it exceeds [`REPORT_BYTES_MAX`], it loses its counts of rates first, then its events,
    /// digests and failed servers, then its conditions and assignments, then its servers, clients and roles, with a note in
    /// `ready_reason`: an incomplete report is better than none.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let fitting =
            |report: &Self| serde_json::to_vec(report).ok().filter(|it| it.len() <= REPORT_BYTES_MAX);
        if let Some(whole) = fitting(self) {
            return whole;
        }
        // Clients determine the size of this part, so it must displace no other.
        let mut without_requests = self.clone();
        without_requests.traffic.rates.clear();
        if let Some(bytes) = fitting(&without_requests) {
            return bytes;
        }
        let mut without_moves =
            Self { moves: Vec::new(), index_digests: BTreeMap::new(), ..without_requests };
        if let Some(health) = &mut without_moves.health {
            health.failed.clear();
        }
        let mut short = Self { conditions: None, ..without_moves.clone() };
        if let Some(bytes) = fitting(&without_moves).or_else(|| fitting(&short)) {
            return bytes;
        }
        if short.hooks.as_mut().and_then(|hooks| hooks.assignments.take()).is_some()
            && let Some(bytes) = fitting(&short)
        {
            return bytes;
        }
        let ready_reason = "too many virtual addresses for a report of their roles".to_owned();
        let traffic = TrafficReport::default();
        let (roles, certificates) = (BTreeMap::new(), BTreeMap::new());
        let mut short = Self { ready_reason, roles, certificates, health: None, traffic, ..short };
        short.local_files = LocalFilesReport::default();
        if let Some(hooks) = &mut short.hooks {
            hooks.claims.vips.clear();
        }
        serde_json::to_vec(&short).unwrap_or_default()
    }

    /// Parses another node's report; `None` if it is malformed.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.len() > REPORT_BYTES_MAX {
            return None;
        }
        serde_json::from_slice(bytes).ok()
    }

    /// The value of [`NodeReport::takeover`] for a node with these views.
    pub(crate) fn takeover_of(views: &[VipView]) -> BTreeMap<String, TakeoverView> {
        let troubled = views.iter().filter(|view| !view.takeover.is_empty()).take(TAKEOVERS_REPORTED);
        troubled.map(|view| (view.name.clone(), view.takeover.clone())).collect()
    }

    /// Whether the node waits for a check whose result is still to come.
    pub(crate) fn has_pending_check(&self) -> bool {
        self.waits.values().any(|wait| wait.state == CheckState::Pending)
    }

    /// The value of [`NodeReport::waits`] for a node with these views.
    pub(crate) fn waits_of(views: &[VipView]) -> BTreeMap<String, CheckResult> {
        let waiting = views.iter().filter_map(|view| Some((view.name.clone(), view.ranking.wait.clone()?)));
        waiting.take(TAKEOVERS_REPORTED).collect()
    }

    /// The value of [`NodeReport::why_down`] for a node with these views.
    pub(crate) fn why_down_of(views: &[VipView]) -> Option<String> {
        let down = views.iter().find(|view| view.role == Role::Down)?;
        Some(down.reason.chars().take(WHY_DOWN_CHARS_MAX).collect())
    }

    /// Whether the node could take this virtual address over.
    #[must_use]
    pub fn stands_by(&self, vip: &str) -> bool {
        self.ready && self.roles.get(vip) == Some(&Role::Standby)
    }

    /// Whether the node holds a virtual address.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.roles.values().any(|role| *role == Role::Active)
    }
}

pub(crate) fn is_zero(digest: &u64) -> bool {
    *digest == 0
}

/// Maximum number of services in a node's report. With their reasons they take some 4 KiB, a quarter of its
/// maximum length.
pub const UNABLE_REPORTED: usize = 16;

/// The services that a node cannot serve, as it reports them to the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "UnableJson", into = "UnableJson")]
pub struct Unable {
    /// The reasons, by service; at most [`UNABLE_REPORTED`].
    pub services: BTreeMap<String, Obstacle>,
    /// The number of further services that the node cannot serve.
    pub more: usize,
}

/// [`Unable`] with the texts and the checks in separate fields.
#[derive(Serialize, Deserialize)]
struct UnableJson {
    services: BTreeMap<String, Obstacle>,
    /// The check of each service, in their order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    checks: Vec<Check>,
    #[serde(default)]
    more: usize,
}

impl From<Unable> for UnableJson {
    fn from(Unable { services, more }: Unable) -> Self {
        Self { checks: services.values().map(|why| why.check).collect(), services, more }
    }
}

impl From<UnableJson> for Unable {
    fn from(UnableJson { mut services, checks, more }: UnableJson) -> Self {
        for (why, check) in services.values_mut().zip(checks) {
            why.check = check;
        }
        Self { services, more }
    }
}

impl Unable {
    /// The number of services that the node cannot serve.
    #[must_use]
    pub fn count(&self) -> usize {
        self.services.len() + self.more
    }

    /// The services that get no client served on the node.
    pub fn stopped(&self) -> impl Iterator<Item = (&String, &Obstacle)> {
        self.services.iter().filter(|(_, why)| why.check.stops_service())
    }
}

/// The conditions in a node's report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConditionsReport {
    /// The conditions that the node sees or has announced, in the encoding of its tracker.
    pub marks: String,
    /// The counter of each mark.
    pub counters: Vec<u64>,
    /// The first of the conditions that only this node can observe.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub local: Vec<Condition>,
    /// The condition behind the node's verdict, once that has lasted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worst: Option<Condition>,
}
