//! The messages of requests between nodes. Their names on the wire are fixed, and a new request waits until no member is older.

use std::net::SocketAddr;

use cygnet_ha::state::BanWrite;
use serde::{Deserialize, Serialize};

use super::comparison::TestKind;
use crate::base::api::ApiResult;
use crate::types::configuration::BaseRecord;
use crate::types::configuration::Trial;
use crate::types::connections::{Connections, ConnectionsEnded, ConnectionsQuery, EndConnections};
use crate::types::counts::{Counts, CountsQuery};
use crate::types::drill::{Leg, ProbeResult, Vantage};
use crate::types::failures::{ClientReport, FailuresQuery};
use crate::types::probes::{ProbeRequest, ServedClients};
use crate::types::report::NodeReport;
use crate::types::responses::ResponseCount;
use crate::types::servers::DrainSetting;
use crate::types::stats::Point;
use crate::types::switchover::{Relayed, SwitchOver, SwitchedOver};
use crate::types::tally::{Reading, Subject};
use crate::types::verdict::{ServiceVotes, VotesQuery};

/// A request to another node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PeerRequest {
    /// Probe these listeners until [`PeerRequest::StopProbe`].
    #[serde(rename = "look")]
    StartProbe { drill: u64, leg: Leg, vantage: Vantage, targets: Vec<SocketAddr> },
    /// End the probes of this drill.
    #[serde(rename = "enough")]
    StopProbe { drill: u64 },
    /// Send these probes of the clients' path to the requesting node.
    SendProbes(ProbeRequest),
    /// Move addresses to another node, without checking how well that one serves.
    SwitchOver(SwitchOver),
    /// Check and carry out an operator's switchover.
    RelayedSwitchOver(Relayed),
    /// Send the node's report now.
    Report,
    /// Run `verify` for these virtual addresses now.
    VerifyAssignments(Vec<String>),
    /// List the connections through that node.
    Connections(ConnectionsQuery),
    /// Count the connections through that node.
    Counts(CountsQuery),
    /// End connections through that node.
    EndConnections(EndConnections),
    /// Try the new and changed checks of this configuration.
    TryChecks(String),
    /// The same for the text with this digest, whose preflight that node has just made.
    TryChecksOf([u8; 32]),
    /// Compare the routes, peers and ports of this configuration with that node's network.
    ReviewVips(String),
    /// Read the changed certificates and other local files now.
    ReloadFiles,
    /// Store these bases of a remote operator's files.
    StoreBases(Vec<BaseRecord>),
    /// Count the recent HTTP responses through that node.
    Responses,
    /// Report the totals and the open connections of that node.
    Stats,
    /// Send the next part of a reading that has named one.
    StatsFrom(Subject),
    /// Report the history that that node has recorded of a service, or of the cluster.
    History(Option<String>),
    /// Send the node file, for a backup.
    NodeFile,
    /// Run the checks of a drain of that node, and change nothing.
    CheckDrain,
    /// Apply a setting that cannot be committed now.
    PendingDrain(DrainSetting),
    /// Enforce the committed bans, or this write that cannot be committed now.
    EnforceBans(Option<BanWrite>),
    /// Run these tests now.
    RunTests { kind: TestKind, names: Vec<String> },
    /// Report the recent clients of that node.
    Votes(VotesQuery),
    /// Report the failures of clients through that node.
    Failures(FailuresQuery),
}

/// The result of a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PeerResponse {
    #[serde(rename = "seen")]
    Probed(ProbeResult),
    #[serde(rename = "ended")]
    ProbeStopped,
    ProbesSent(Vec<ServedClients>),
    SwitchedOver(SwitchedOver),
    /// An error keeps its code and its remedy.
    RelayedSwitchOver(ApiResult<SwitchedOver>),
    Report(Box<NodeReport>),
    /// The first error, if a query has failed.
    AssignmentsVerified(Option<String>),
    Connections(Connections),
    Counts(Counts),
    ConnectionsEnded(ConnectionsEnded),
    Trial(Trial),
    VipWarnings(Vec<String>),
    /// A description of the unusable files, if there are any.
    FilesReloaded(Option<String>),
    BasesStored,
    Responses(Vec<ResponseCount>),
    Stats(Reading),
    History(Vec<Point>),
    NodeFile(String),
    DrainObjection(Option<String>),
    DrainApplied,
    /// The error, if the node does not enforce all bans.
    BansEnforced(Option<String>),
    #[serde(rename = "programs_passed")]
    TestsPassed(Vec<String>),
    Votes(Vec<ServiceVotes>),
    Failures(Box<ClientReport>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Envelope {
    #[serde(rename = "ask")]
    Request {
        id: u64,
        #[serde(rename = "errand")]
        request: PeerRequest,
    },
    #[serde(rename = "answer")]
    Response {
        id: u64,
        #[serde(rename = "answer")]
        result: Result<PeerResponse, String>,
    },
}
