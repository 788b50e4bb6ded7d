//! The interface between the API and the node behind it.

use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;

use cygnet_config::model::NodeConfig;
use cygnet_ha::vip::VipView;
use cygnet_traffic::proxy::{Open, ServiceCourse};

use super::router::Answer;
use super::types::{
    Clients, ClientsQuery, ClusterEvents, Drain, Events, EventsQuery, MemberChange, MemberChanged, Members,
    NewToken, RecoveryOutlook, ServerView, SetNode, SetServer, SwitchOver, SwitchedOver, TokenMade,
};
use crate::access::types::{AccessGiven, NewAccess};
use crate::certificates::types::{KeptCertificate, KeptList, PutCertificate, RemoveCertificate};
use crate::configuration::types::{Applied, ApplyConfig, ConfigVersion, PeerCheck};
use crate::connections::counts::{Counts, CountsQuery};
use crate::connections::routes::{
    Connections, ConnectionsEnded, ConnectionsQuery, EndConnections, Selection, SilentNode,
};
use crate::drill::types::{Drill, Drilled};
use crate::health::trial::findings::Trial;
use crate::hooks::types::{HookList, HookTested, TestHook};
use crate::load::recorder::{Load, LoadQuery};
use crate::machines::types::SetMachine;
use crate::status::Facts;
use crate::upgrade::types::{Upgrade, Upgraded};

/// The node, from the view of the API. Implementations write plain `async fn`s.
///
/// Every method must have a time limit, although the router adds its own ([`super::REQUEST_TIME_MAX`]).
pub trait NodeApi: Send + Sync + 'static {
    /// The current facts, from which the verdict is computed.
    fn facts(&self) -> impl Future<Output = Answer<Facts>> + Send;

    /// The same before a planned move, when the other nodes have heard the latest of this one.
    fn facts_before_a_move(&self) -> impl Future<Output = Answer<Facts>> + Send;

    /// The virtual addresses, from the view of this node.
    fn vips(&self) -> impl Future<Output = Answer<Vec<VipView>>> + Send;

    /// The file of this node, against which a cluster configuration is checked.
    fn node_config(&self) -> Arc<NodeConfig>;

    /// A version of the cluster's configuration; `None`: the last committed one. Version 0 is the empty
    /// configuration before the first. A version that is no longer kept is
    /// [`super::types::ErrorCode::NotFound`].
    fn config(&self, version: Option<u64>) -> impl Future<Output = Answer<ConfigVersion>> + Send;

    /// Waits, with a time limit, until this node has applied everything that was committed before the call. A
    /// quorum confirms what that is.
    fn agreed(&self) -> impl Future<Output = Answer<()>> + Send;

    /// The kept versions, newest first.
    fn history(&self) -> impl Future<Output = Answer<Vec<ConfigVersion>>> + Send;

    /// Asks all nodes whether they could run this text.
    fn preflight(&self, text: &str) -> impl Future<Output = Answer<Vec<PeerCheck>>> + Send;

    /// Tries the new and changed health checks of this text once, on each node that carries traffic. The router has
    /// checked that the caller may apply it: the checks send passwords.
    fn try_checks(&self, text: &str) -> impl Future<Output = Vec<Result<Trial, SilentNode>>> + Send;

    /// Commits a configuration that has passed the checks here and on the peers, and waits, with a time
    /// limit, until this node runs it. If a version other than `if_version` is running, the result is
    /// [`super::types::ErrorCode::Refused`].
    fn apply(&self, change: ApplyConfig) -> impl Future<Output = Answer<Applied>> + Send;

    /// Confirms the version that waits for its confirmation, and returns it. For another version, or if none
    /// waits, the result is [`super::types::ErrorCode::Refused`].
    fn confirm_config(&self, version: u64, author: &str) -> impl Future<Output = Answer<u64>> + Send;

    /// Restores the configuration from before `version`, which waits for its confirmation, and waits, with a
    /// time limit, until this node runs it.
    fn return_config(
        &self,
        version: u64,
        author: &str,
        comment: &str,
    ) -> impl Future<Output = Answer<Applied>> + Send;

    /// Hands over to a new program on this node. If that one does not start, nothing has changed
    /// ([`super::types::ErrorCode::Refused`]).
    fn upgrade(&self, wish: Upgrade) -> impl Future<Output = Answer<Upgraded>> + Send;

    /// The servers of all services, in the order of the configuration.
    fn servers(&self) -> impl Future<Output = Answer<Vec<ServerView>>> + Send;

    /// Whether a drain is stored under this name, also for a server that has left DNS or the file.
    fn is_drained(&self, service: &str, server: &str) -> bool;

    /// Commits the operator's setting for a server. The router has checked that the server exists.
    fn set_server(&self, change: SetServer) -> impl Future<Output = Answer<()>> + Send;

    /// Commits the operator's setting for the machine with this address. The router has checked that there is one.
    fn set_machine(&self, address: IpAddr, wish: SetMachine) -> impl Future<Output = Answer<()>> + Send;

    fn members(&self) -> impl Future<Output = Answer<Members>> + Send;

    /// Removes or promotes a member, moves leadership, or recovers the cluster. The router has checked the author.
    fn change_members(&self, change: MemberChange) -> impl Future<Output = Answer<MemberChanged>> + Send;

    /// Creates a token with which one node can join, once.
    fn create_token(&self, new: NewToken) -> impl Future<Output = Answer<TokenMade>> + Send;

    /// The certificates that the cluster stores, without their keys.
    fn certificates(&self) -> impl Future<Output = Answer<KeptList>> + Send;

    /// Checks a certificate with its key, and stores it in the cluster. The router has checked its name.
    fn put_certificate(&self, new: PutCertificate) -> impl Future<Output = Answer<KeptCertificate>> + Send;

    /// Removes a certificate from the cluster, unless the configuration names it.
    fn remove_certificate(&self, which: RemoveCertificate) -> impl Future<Output = Answer<()>> + Send;

    /// Signs a client certificate for a remote user of the API. The router has checked name and validity.
    fn give_access(&self, new: NewAccess) -> impl Future<Output = Answer<AccessGiven>> + Send;

    /// What a recovery would lose.
    fn recovery(&self) -> impl Future<Output = Answer<RecoveryOutlook>> + Send;

    /// Stores the operator's setting for this node, which survives restarts, and waits, with a time limit,
    /// until the elections know it. The router has checked the consequences, and has handed over the
    /// addresses where possible. Returns whether the setting has changed.
    fn set_node(&self, change: SetNode) -> impl Future<Output = Answer<bool>> + Send;

    /// Moves addresses to another node, and waits until that is done or has failed, some seconds at most. The
    /// router has checked that the other node would not serve worse.
    fn switch_over(&self, wish: SwitchOver) -> impl Future<Output = Answer<SwitchedOver>> + Send;

    /// Moves addresses to another node and back, and reports the effect on clients. Takes half a minute at
    /// most, and runs to its end even if the caller disconnects.
    fn drill(&self, wish: Drill) -> impl Future<Output = Answer<Drilled>> + Send;

    /// The hooks, and how they are.
    fn hooks(&self) -> impl Future<Output = Answer<HookList>> + Send;

    /// Runs a hook for a test. Takes as long as the hook, or until the request has to be answered.
    fn test_hook(&self, wish: TestHook) -> impl Future<Output = Answer<HookTested>> + Send;

    /// The connections that continue through this node although their address has moved, at most `limit` of
    /// them.
    fn drains(&self, limit: usize) -> impl Future<Output = Answer<Vec<Drain>>> + Send;

    /// How long the connections of each service take, and how they end.
    fn courses(&self) -> impl Future<Output = Answer<Vec<ServiceCourse>>> + Send;

    /// What the services had to do in the last hours.
    fn load(&self, query: LoadQuery) -> impl Future<Output = Answer<Load>> + Send;

    /// The selected connections of this node, at most [`crate::connections::routes::LOOKED_AT_MAX`], and the old processes that
    /// could not be queried.
    fn connections(
        &self,
        selection: Selection,
    ) -> impl Future<Output = Answer<(Vec<Open>, Vec<SilentNode>)>> + Send;

    /// The connections through each other node that carries traffic. `query.cluster` does not matter. Takes little longer
    /// than `query.over_ms`.
    fn connections_elsewhere(
        &self,
        query: &ConnectionsQuery,
    ) -> impl Future<Output = Vec<Result<Connections, SilentNode>>> + Send;

    /// Ends the selected connections of this node. Returns their number, and the old processes that could not be reached.
    fn end_connections(
        &self,
        selection: Selection,
    ) -> impl Future<Output = Answer<(u64, Vec<SilentNode>)>> + Send;

    /// The same on each other node that carries traffic, or `only` on one.
    fn end_connections_elsewhere(
        &self,
        only: Option<&str>,
        wish: &EndConnections,
    ) -> impl Future<Output = Vec<Result<ConnectionsEnded, SilentNode>>> + Send;

    /// The number of connections to each server, through all nodes.
    fn counts(&self, query: CountsQuery) -> impl Future<Output = Counts> + Send;

    /// One page of remembered clients. The router has set and limited `limit`.
    fn clients(&self, query: ClientsQuery) -> impl Future<Output = Answer<Clients>> + Send;

    /// The events after `query.after`. The router has set and limited `limit`.
    fn events(&self, query: EventsQuery) -> impl Future<Output = Answer<Events>> + Send;

    /// The events of all nodes, from the history that they share; `query.after` is a number in that history.
    fn cluster_events(&self, query: EventsQuery) -> impl Future<Output = Answer<ClusterEvents>> + Send;
}
