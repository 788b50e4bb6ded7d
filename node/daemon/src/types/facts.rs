//! The data on which the status is based. Each feature fills its own part.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU64;
use std::time::Duration;

use cygnet_base::events::{Event, OpenFault};
use cygnet_base::names::FirstNames;
use cygnet_ha::consensus::{Confirmation, Contradiction, TicketStatus, Unusable};
use cygnet_ha::vip::ranking::fitness::Check;
use cygnet_ha::vip::{Role, Shortfall, VipView};
use cygnet_traffic::tls::Stage;
use serde::{Deserialize, Serialize};

use crate::types::acme::AcmeCertificate;
use crate::types::certificates::CertificateFlaw;
use crate::types::cluster::RemovedHolder;
use crate::types::configuration::FileFacts;
use crate::types::findings::VIP;
use crate::types::forward::ForwardFacts;
use crate::types::health::ServerCheck;
use crate::types::hooks::FailingHook;
use crate::types::machines::MachineFacts;
use crate::types::obstacle::Obstacle;
use crate::types::report::{NodeReport, Phase, Unable, Unfit, is_zero};
use crate::types::trouble_state::TroubleState;
use crate::types::upgrade::OldProcessView;
use crate::types::verdict::{Alarm, BanFacts, Evidence};

/// The source of the facts, for operations that judge the whole node before they act. The status implements it.
pub(crate) trait FactSource: Send + Sync {
    /// The current status data of this node.
    fn facts(&self) -> Facts;

    /// The same without the services, which take a fifth of a second if there are 10,000.
    fn node_facts(&self) -> Facts;

    /// This node's report to the others.
    fn report(&self) -> NodeReport;

    /// The names of the services whose verdict is `DOWN`.
    fn services_down(&self) -> Vec<String>;
}

/// The status data: everything that a node knows about itself and the other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts {
    pub node: String,
    pub cluster: String,
    /// The version of the program, with the commit if its build knew it.
    pub program: String,
    /// Time since the start of this process.
    pub uptime_ms: u64,
    /// Whether this node may hold virtual addresses.
    pub ready: bool,
    /// The reason for `ready`, in one line.
    pub ready_reason: String,
    /// Whether the operator has drained the node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
    pub config: ConfigFacts,
    pub quorum: QuorumFacts,
    /// The links between the nodes are not encrypted.
    #[serde(default)]
    pub insecure: bool,
    /// The state of the session ticket keys, without the keys. `None` on a witness, which has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tickets: Option<TicketStatus>,
    /// Nodes whose logs contradict each other, because one of them has lost committed entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub contradictions: Vec<Contradiction>,
    /// Nodes with log entries that this node cannot use.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unusable: Vec<Unusable>,
    /// All members in the order of the node file, including this node.
    pub members: Vec<MemberFacts>,
    /// The cluster has removed this node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// The removed nodes that claim virtual addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed_holders: Vec<RemovedHolder>,
    /// The virtual addresses from the view of this node; empty on a witness.
    pub vips: Vec<VipView>,
    pub services: Vec<ServiceFacts>,
    /// Virtual addresses outside of all networks of their interface.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub far_vips: Vec<FarVip>,
    /// Why the country database of the access lists cannot be used, and the consequences.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub countries_problem: Option<String>,
    /// Host names of servers that cannot be looked up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<NameFacts>,
    /// Hooks that are failing on this node. Those of other nodes are in their reports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failing_hooks: Vec<FailingHook>,
    /// ACME certificates that are missing, or whose renewal fails or waits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acme: Vec<AcmeCertificate>,
    /// The certificates in use that clients refuse.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificate_flaws: Vec<CertificateFlaw>,
    /// Machines that are drained in all services.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub machines: Vec<MachineFacts>,
    /// The newest events about virtual addresses from the shared history, with the reporting node, oldest
    /// first.
    #[serde(skip)]
    pub remembered: Vec<(String, Event)>,
    pub soft: SoftFacts,
    /// The services that the kernel forwards; `None`: there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forward: Option<ForwardFacts>,
    /// Earlier processes of this node that still have connections.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub before: Vec<OldProcessView>,
    /// Recent refusals of clients, logs that cannot be written, and servers with many errors.
    #[serde(default, skip_serializing_if = "TrafficFaults::is_empty")]
    pub faults: TrafficFaults,
    /// `None` while no ban is in force.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bans: Option<BanFacts>,
}

impl Facts {
    /// A lone node without virtual addresses has neither a role nor a quorum to speak of.
    #[must_use]
    pub fn is_one_machine(&self) -> bool {
        self.members.len() == 1 && self.vips.is_empty()
    }

    /// A public page must not show where the files of the sites are, nor a digest against which passwords could be guessed.
    pub(crate) fn hide_directories(&mut self) {
        for service in &mut self.services {
            service.directories.clear();
        }
        for report in self.members.iter_mut().filter_map(|member| member.report.as_mut()) {
            report.local_files.digests.clear();
        }
    }
}

/// Why a server with a host name gets no clients, after the name.
pub(crate) const NO_ADDRESS: &str = "has no known address";

/// A host name that cannot be looked up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameFacts {
    pub name: String,
    /// Time since the first failure.
    pub for_ms: u64,
    pub reason: String,
    /// DNS denies the name, and some of its addresses are out of use, because they may belong to other machines by now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub withdrawn: bool,
}

/// The configuration on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigFacts {
    /// The version that traffic uses; 0: none was ever applied.
    pub running: u64,
    /// The newest version that this node knows to be committed.
    pub committed: u64,
    /// Why the committed version does not run here.
    pub problem: Option<String>,
    /// This node lacks a part of the log, and waits for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fetching: bool,
    /// Set if the committed version waits for its confirmation.
    #[serde(default)]
    pub confirmation: Option<Confirmation>,
    /// The file of a standalone node, or the edited `cluster.toml` of another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<FileFacts>,
    /// The settings of servers that are in effect here, and wait for a quorum.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending_drains: Vec<String>,
    /// The number of such bans and removals of bans.
    #[serde(default, skip_serializing_if = "crate::types::report::is_zero")]
    pub pending_bans: u64,
}

impl ConfigFacts {
    #[must_use]
    pub fn describe_pending_drains(&self) -> Option<String> {
        let all = FirstNames(&self.pending_drains);
        (!self.pending_drains.is_empty())
            .then(|| format!("until there is a quorum, only the nodes that can be reached know: {all}"))
    }
}

/// The voters, and whether changes can be committed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumFacts {
    /// Whether enough voters can be reached.
    pub reached: bool,
    /// Number of connected voters, including this node.
    pub connected: usize,
    /// Number of voters; 0 on a new node that does not know them yet.
    pub voters: usize,
    /// Number of voters that are needed.
    pub needed: usize,
    /// The leader.
    pub leader: Option<String>,
    /// The Raft term.
    pub term: u64,
    /// Why this node itself no longer takes part: a fault, or its disk.
    #[serde(default)]
    pub stopped: Option<String>,
    /// Whether that is only because this process hands its log over in an upgrade.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub upgrading: bool,
    /// Whether the log only hangs, and goes on without a restart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stalled: bool,
}

impl QuorumFacts {
    /// The connected voters and all voters, as in `2/3`.
    #[must_use]
    pub fn fraction(&self) -> String {
        if self.voters == 0 { "unknown".to_owned() } else { format!("{}/{}", self.connected, self.voters) }
    }
}

/// A member as seen from here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberFacts {
    pub id: u64,
    pub name: String,
    /// The address for connections between the nodes.
    pub address: SocketAddr,
    /// The member votes, but has no traffic.
    pub witness: bool,
    /// True for the node that responds.
    pub here: bool,
    /// Whether the member is connected; true for this node.
    pub connected: bool,
    /// The member's alternative address that is in use because its first one does not work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<SocketAddr>,
    /// Time since the member's last message; `None`: there was none, or it is this node.
    pub heard_age_ms: Option<u64>,
    /// The member's last report; `None`: none has arrived yet.
    pub report: Option<NodeReport>,
    /// The age of the report; `None` for this node.
    pub report_age_ms: Option<u64>,
    /// Why one of the two nodes refuses the connection, with the remedy after a semicolon.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    /// The direction in which the link to the member fails, if the other one works.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub one_way: Option<cygnet_ha::consensus::OneWay>,
    /// Whether the member is there, or is waited for; `None` for this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub presence: Option<Presence>,
    /// Why the member holds an address or a share only as the last resort, or as a witness cannot vote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfit: Option<Unfit>,
    /// The member keeps disappearing. Only the node itself knows that.
    #[serde(skip)]
    pub is_unsteady: bool,
}

impl MemberFacts {
    /// Whether the member is connected, and its reports arrive.
    #[must_use]
    pub fn is_present(&self) -> bool {
        self.connected && self.presence.is_none_or(|presence| presence == Presence::Connected)
    }

    /// Whether the member is silent because it hands over to a new process. It still serves.
    #[must_use]
    pub fn is_upgrading(&self) -> bool {
        self.presence == Some(Presence::Upgrading)
    }

    /// Whether the member is starting or being upgraded. An upgrade lasts from the announcement by the old
    /// process, through the silence, until the new one has completed its start.
    #[must_use]
    pub fn awaits_process(&self) -> bool {
        let phase = self.current_report().map(|report| report.phase);
        self.is_upgrading() || matches!(phase, Some(Phase::Upgrading | Phase::Starting))
    }

    /// Whether the member runs no configuration although the cluster has one, most likely because it has lost the log.
    #[must_use]
    pub fn lacks_config(&self) -> bool {
        matches!(self.unfit, Some(Unfit::Behind { version: 0, .. }))
            && self.current_report().is_some_and(|report| report.phase.is_running())
    }

    /// The member's report, unless it is outdated.
    #[must_use]
    pub fn current_report(&self) -> Option<&NodeReport> {
        self.report.as_ref().filter(|_| self.is_present())
    }

    /// The report that has the member's roles, which an upgrade does not change.
    #[must_use]
    pub fn report_of_roles(&self) -> Option<&NodeReport> {
        self.report.as_ref().filter(|_| self.is_present() || self.is_upgrading())
    }
}

/// What is known of another node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Presence {
    /// This process has just started, and has had no report from the node yet.
    Awaited,
    /// The link works, and the node's report is current.
    Connected,
    /// The node has just fallen silent. It may be dead, or cut off, or back in a moment.
    Restarting,
    /// The node has announced an upgrade, and its new process has not connected yet. It still serves.
    Upgrading,
    /// The node has been silent for too long to wait for it.
    Lost,
}

/// A service on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceFacts {
    pub name: String,
    /// The addresses on which the service listens.
    pub listen: Vec<String>,
    /// The kernel forwards its connections. Only the node itself knows that.
    #[serde(skip)]
    pub is_forwarded: bool,
    /// The addresses on which the service should listen but cannot, with the reason.
    pub listen_problems: Vec<String>,
    /// Current connections.
    pub connections: u64,
    /// Connections since start.
    pub total: u64,
    /// Number of clients in the queue (`queue`).
    #[serde(default)]
    pub waiting: u64,
    /// Connections since start that no server accepted.
    pub failed: u64,
    /// The number of access log lines that were dropped since the start, because the writer could not keep up.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub unlogged: u64,
    /// The directories that its rules serve. Empty on a public page.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub directories: Vec<String>,
    /// Number of servers.
    pub servers: usize,
    /// Number of servers that can get new clients.
    pub servers_usable: usize,
    /// Number of servers that the operator has drained.
    pub servers_drained: usize,
    /// The drained servers. They are listed only while no server is usable.
    #[serde(skip)]
    pub drained: Vec<DrainedServer>,
    /// Servers that are down, start, or are blacklisted. A drained server is not among them.
    pub servers_failed: Vec<String>,
    /// Direct server return, if the service uses it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub direct: Option<DirectFacts>,
    /// Servers that are down from this or another node by their health checks; at most [`CHECKS_SHOWN`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<ServerCheck>,
    /// Why this node cannot serve any client, as text after the service's name and a colon.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unable: Option<Obstacle>,
    /// Number of usable servers that are sufficient.
    #[serde(default)]
    pub servers_enough: usize,
    /// The names of the virtual addresses of this service, including those of services that route to it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub vips: Vec<String>,
    /// Addresses in `listen` that are neither virtual nor on an interface of this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<IpAddr>,
    /// For a service that may have one primary: the server that has its clients, or had them last, followed by second
    /// primaries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub primaries: Vec<String>,
    /// The deposed primaries that would get the writers, which are refused instead.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deposed: Vec<String>,
    /// Servers that have failed, and that neither a check nor a client has tried since their blacklisting.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub servers_untried: Vec<String>,
    /// Why no Sentinel confirms the primary, if the check has some.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sentinel_failure: Option<String>,
    /// The problems of the service's servers; at most [`TROUBLES_SHOWN`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub troubles: Vec<Trouble>,
    /// The certificates that the service presents to clients and servers, earliest expiry first; at most
    /// [`CERTIFICATES_SHOWN`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<CertificateFacts>,
    /// Why new certificate files could not be loaded. The previous ones stay in use until the node restarts.
    #[serde(rename = "spoilt", default, skip_serializing_if = "Option::is_none")]
    pub reload_error: Option<String>,
    /// The check that will then fail at the next start. Only the node itself knows that.
    #[serde(skip)]
    pub reload_check: Option<Check>,
    /// The recent clients and the test, on which the service's verdict rests.
    #[serde(default)]
    pub evidence: Evidence,
    /// The services to which its rules forward requests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leads_to: Vec<String>,
}

impl ServiceFacts {
    /// Whether this node cannot serve it for lack of a server.
    #[must_use]
    pub fn has_no_server(&self) -> bool {
        self.unable.as_ref().is_some_and(|why| why.check == Check::Servers)
    }
}

/// Maximum number of servers of a service whose problems are listed.
pub const TROUBLES_SHOWN: usize = 64;

/// A server that gets no new clients here although it is not drained, or that another node cannot reach.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trouble {
    pub server: String,
    #[serde(default)]
    pub address: String,
    /// The server's machine: an IP address, or the path of a socket.
    pub host: String,
    /// The problem, worded to follow "is".
    pub what: String,
    /// The short form of `what`: `down`, `full`.
    #[serde(default)]
    pub state: TroubleState,
    /// The error behind the state, without times and counts; may be empty.
    #[serde(default)]
    pub cause: String,
    /// The remedy.
    pub remedy: String,
    /// Whether the server is down from this node, rather than only from another one.
    pub here: bool,
    /// The server is a spare: it is used only if no other server is available, or for clients that the
    /// service refuses.
    #[serde(default)]
    pub spare: bool,
    /// The problem counts although the service has enough usable servers: a dead replica, or a full server.
    #[serde(default)]
    pub failed: bool,
    /// Whether all servers on that machine have this problem.
    #[serde(default)]
    pub whole_host: bool,
}

impl Trouble {
    /// The server in a sentence.
    pub(crate) fn label(&self) -> String {
        cygnet_base::names::server_label(&self.server, &self.address)
    }
}

/// A server that the operator or its agent has drained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DrainedServer {
    /// The server in a sentence.
    pub label: String,
    /// Whether it fails its health check or connect check, so that the end of its drain alone would not help.
    pub is_down: bool,
    /// The operator ends the drain by these steps: running a command, changing the report of the agent, or both.
    pub remedy: String,
}

/// A virtual address that no host on its link can find, because it is outside of the interface's networks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FarVip {
    /// The name in the configuration.
    pub vip: String,
    pub address: IpAddr,
    pub interface: String,
    /// The interface whose network contains the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub right: Option<String>,
    /// Whether the virtual router has further addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_one_of_several: bool,
}

/// A certificate that a service presents to clients or servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateFacts {
    pub file: String,
    /// The expiry of the certificate or of one of its issuers, whichever is earlier, seconds since 1970.
    pub not_after: i64,
    /// Seconds until the expiry by the clock of the node; negative: it has expired.
    pub left_s: i64,
    /// The urgency of a renewal.
    pub stage: Stage,
}

/// Maximum number of certificates that are listed for a service.
pub const CERTIFICATES_SHOWN: usize = 8;

/// Direct server return on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectFacts {
    /// This node forwards frames.
    pub serving: bool,
    /// Why this node intentionally does not forward frames.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Why this node cannot forward frames although it should.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The interface.
    pub interface: Option<String>,
    /// Frames received since this node began to forward.
    pub received: u64,
    /// Frames sent to servers, and ARP replies.
    pub sent: u64,
    /// Frames that were dropped because they were too long, or the interface's queue was full.
    pub lost: u64,
    /// The number of servers that have replied to ARP and can get clients.
    pub reachable: usize,
}

/// The soft state on this node: it may be lost, and is shared asynchronously.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SoftFacts {
    /// Number of remembered clients.
    pub clients: u64,
    /// Maximum number of remembered clients; the oldest are replaced.
    pub clients_max: u64,
    /// Clients that were replaced before their time since the node started.
    #[serde(default)]
    pub evicted: u64,
    /// Lookups and changes that were skipped since the node started, because another thread used the same entry.
    #[serde(default)]
    pub busy: u64,
    /// Changes that wait to be shared.
    pub queued: u64,
    /// Maximum length of that queue. Changes that do not fit are found again later.
    pub queued_max: u64,
    /// Changes that were not shared because the queue was full.
    #[serde(default)]
    pub dropped: u64,
}

/// Maximum number of servers of a service whose health checks are listed. `servers_failed` has all names.
pub const CHECKS_SHOWN: usize = 8;

/// A refused client counts as a fault for this time.
pub const REFUSALS_SHOWN_FOR: Duration = Duration::from_secs(10);

/// The faults of a node's data path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficFaults {
    /// Services that have just refused clients because they or their servers are at their `max`.
    pub full: Vec<String>,
    /// Services that have just refused clients because the node could not open a connection.
    pub cannot_connect: Vec<String>,
    /// The destinations of logs that cannot be written, with the error.
    pub logs: BTreeMap<String, String>,
    /// The services and servers whose clients fail, by service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alarms: Vec<Alarm>,
    /// The services in which a quarter of the clients fail without an alarm.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unconfirmed_errors: Vec<String>,
    /// The requests that were refused before a site was chosen, since the start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_without_site: Option<NonZeroU64>,
    /// A sample of the hosts that were requested lately, and that no site has; the most frequent first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unknown_hosts: Vec<String>,
    /// The number of open connections, while the node can accept no more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connection_limit: Option<usize>,
    /// The addresses, by name, that are watched or held outside of the cluster, and whose holder serves no client.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unserved_vips: Vec<String>,
    /// The problem of the page's port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page: Option<String>,
    /// The node's open faults that have no condition of their own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub open: Vec<OpenFault>,
}

impl TrafficFaults {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Whether another node could take the address over. A cluster of one node is not expected to have a standby.
pub(crate) fn has_standby(facts: &Facts, vip: &VipView) -> bool {
    if facts.members.iter().filter(|member| !member.witness).count() < 2 {
        return true;
    }
    let mut reports =
        facts.members.iter().filter(|member| !member.here).filter_map(MemberFacts::current_report);
    reports.any(|report| report.stands_by(&vip.name)) || (vip.role == Role::Standby && facts.ready)
}

/// The services that this node cannot serve, from its own report.
pub(crate) fn own_unable(facts: &Facts) -> Option<&Unable> {
    facts.members.iter().find(|member| member.here)?.report.as_ref()?.unable.as_ref()
}

/// Describes a failed rehearsal with this shortfall, if it makes `member` a worse holder than this node.
pub(crate) fn failed_rehearsal(facts: &Facts, member: &MemberFacts, shortfall: Shortfall) -> Option<String> {
    let report = member.current_report()?;
    facts.vips.iter().find_map(|vip| {
        let blocker = report.takeover.get(&vip.name)?.blocker_beyond(&vip.takeover)?;
        (blocker.shortfall() == shortfall)
            .then(|| format!("{} cannot hold vip {}: {}", member.name, vip.name, blocker.what))
    })
}

/// The services that become unavailable when the addresses move to `member`, because this node can serve them
/// and that one cannot, with the reason. `None`: there are none, or that node does not report it.
pub(crate) fn services_lost_by_move(facts: &Facts, member: &MemberFacts) -> Option<String> {
    if let Some(why) = failed_rehearsal(facts, member, Shortfall::Addresses) {
        return Some(why);
    }
    let unable = member.current_report()?.unable.as_ref()?;
    let serves = |name: &&String| {
        let is_known = match name.strip_prefix(VIP) {
            Some(vip) => facts.vips.iter().any(|it| it.name == vip),
            None => facts.services.iter().any(|service| service.name == **name && service.unable.is_none()),
        };
        // A failure that leaves some clients served here excuses only its like.
        let own = own_unable(facts).and_then(|own| own.services.get(*name));
        is_known
            && own.is_none_or(|own| match own.check {
                Check::Ports | Check::Uploads => unable.services[*name].check.stops_service(),
                _ => false,
            })
    };
    let lost: Vec<&String> = unable.services.keys().filter(serves).collect();
    let why = unable.services.get(*lost.first()?)?;
    Some(format!("{} cannot serve {}: {why}", member.name, FirstNames(&lost)))
}
