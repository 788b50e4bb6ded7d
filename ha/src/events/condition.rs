//! The kinds of conditions: problems that last for a while, unlike events, which happen once.
//!
//! A kind with a severity is announced by two events: one of that kind and severity when a condition begins, and one
//! with the suffix [`CLEARED`] and severity info when it ends. The other kinds appear only in the status and the
//! metrics, because they are the operator's choice, follow from another condition, or have events of their own.

use super::Severity::{self, Alert, Warning};

/// The suffix of the kind of the event that ends a condition.
pub const CLEARED: &str = "-cleared";

macro_rules! kinds {
    ($($(#[$doc:meta])+ $name:ident = $word:literal, $severity:expr;)+) => {
        /// The kind of a condition. The names are stable; docs/operation.md lists them.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum ConditionKind {
            $($(#[$doc])+ $name,)+
        }

        impl ConditionKind {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$name),+];

            /// The name in events, hooks, metrics and JSON.
            #[must_use]
            pub const fn word(self) -> &'static str {
                match self {
                    $(Self::$name => $word,)+
                }
            }

            /// The severity of the event that begins such a condition; `None`: it is not announced.
            #[must_use]
            pub const fn severity(self) -> Option<Severity> {
                match self {
                    $(Self::$name => $severity,)+
                }
            }
        }
    };
}

kinds! {
    /// A service has no usable server.
    NoServer = "no-server", Some(Alert);
    /// A service is unavailable for another reason, such as a listener that cannot be opened.
    ServiceDown = "service-down", Some(Alert);
    /// All requests or connections of a service fail, although it has usable servers.
    RequestsFail = "requests-fail", Some(Alert);
    /// A node accepts no more clients, because it has as many connections as it can hold.
    ConnectionLimit = "connection-limit", Some(Alert);
    /// A node has a [`Fault`](super::Fault) that may cost service.
    NodeFault = "node-fault", Some(Alert);
    /// Several servers of a service claim to be its primary.
    TwoPrimaries = "two-primaries", Some(Alert);
    /// Writers are refused, because the only primary has lost them to another server before.
    DeposedPrimary = "deposed-primary", Some(Alert);
    /// Clients are refused because all servers are at their limit.
    QueueFull = "queue-full", Some(Alert);
    /// Clients are refused because the node cannot open connections, for example for lack of ports.
    CannotConnect = "cannot-connect", Some(Alert);
    /// A member of the cluster is not connected.
    NodeLost = "node-lost", Some(Alert);
    /// No node holds a virtual address.
    NoHolder = "no-holder", Some(Alert);
    /// The routers deliver the packets for a routed address to no node.
    RouteLost = "route-lost", Some(Alert);
    /// Several nodes hold a virtual address.
    TwoHolders = "two-holders", Some(Alert);
    /// A machine outside the cluster responds for a virtual address.
    AddressConflict = "address-conflict", Some(Alert);
    /// A hook fails.
    FailingHook = "failing-hook", Some(Alert);
    /// The log of connections cannot be written.
    LogUnwritable = "log-unwritable", Some(Alert);
    /// An ACME certificate could not be obtained, renewed, or passed to the other nodes.
    RenewalFailed = "renewal-failed", Some(Alert);
    /// A service lacks servers, or a replica or a spare server has failed.
    ServerFailed = "server-failed", Some(Warning);
    /// A server responds to many of its requests with a status of 500 or more.
    ServerErrors = "server-errors", Some(Warning);
    /// A node cannot serve a service that another one serves.
    CannotServe = "cannot-serve", Some(Warning);
    /// Real clients try to connect to a node, and none succeeds.
    ClientsStalled = "clients-stalled", Some(Warning);
    /// A node cannot hold its virtual addresses, although the operator has not drained it.
    CannotHold = "cannot-hold", Some(Warning);
    /// A node has a lesser [`Fault`](super::Fault).
    NodeImpaired = "node-impaired", Some(Warning);
    /// A host name of a server does not resolve.
    NameUnresolved = "name-unresolved", Some(Warning);
    /// A member is reached only at a fallback address.
    LinkLost = "link-lost", Some(Warning);
    /// A member no longer takes part in the replicated log, most likely because it cannot write it.
    LogStopped = "log-stopped", Some(Warning);
    /// The kernel's connection table is nearly full, or the source ports for a server are nearly used up.
    TableFull = "table-full", Some(Warning);
    /// A node cannot take its share of a spread or routed address, or the nodes disagree about the shares.
    SpreadImpaired = "spread-impaired", Some(Warning);
    /// The cluster cannot commit changes.
    NoQuorum = "no-quorum", None;
    /// No node could take over a virtual address.
    NoStandby = "no-standby", None;
    /// A node may not hold addresses.
    NotReady = "not-ready", None;
    /// A node cannot take part in the election of a virtual address.
    VipDown = "vip-down", None;
    /// An address or one of its routes is missing on a node, or the address is on the wrong interface.
    AddressMisplaced = "address-misplaced", None;
    /// A router outside of the cluster uses an address or its identifier.
    ForeignRouter = "foreign-router", None;
    /// A node offers the route to an address, but no router sends it packets.
    RouteUnused = "route-unused", None;
    /// A node drops probes, and it is unknown whether it drops clients.
    PathUnverified = "path-unverified", None;
    /// No configuration was ever applied, or the nodes within reach run none.
    NoConfig = "no-config", None;
    /// A configuration waits for its confirmation.
    ConfigOnTrial = "config-on-trial", None;
    /// A node's cluster file has changes that were not applied.
    ConfigUnapplied = "config-unapplied", None;
    /// A node does not run the committed configuration.
    ConfigBehind = "config-behind", None;
    /// The replicated logs contradict each other, or have entries that a node cannot use.
    StateConflict = "state-conflict", None;
    /// A certificate expires soon, or has expired.
    CertificateExpiry = "certificate-expiry", None;
    /// A service waits for its first ACME certificate.
    CertificateMissing = "certificate-missing", None;
    /// New certificate files cannot be loaded.
    CertificateUnusable = "certificate-unusable", None;
    /// The nodes have different certificates for a service.
    CertificatesDiffer = "certificates-differ", None;
    /// The key of session tickets is overdue.
    TicketKeyOld = "ticket-key-old", None;
    /// The country database cannot be used.
    CountriesUnusable = "countries-unusable", None;
    /// Another firewall drops forwarded connections.
    FirewallBlocks = "firewall-blocks", Some(Warning);
    /// Another node does not know the connections that the kernel forwards.
    ConnectionsUnsynced = "connections-unsynced", Some(Warning);
    /// The clocks of two nodes differ.
    ClockSkew = "clock-skew", None;
    /// The operator has drained a machine.
    MachineDrained = "machine-drained", None;
    /// The links between the nodes are not encrypted.
    InsecureLinks = "insecure-links", None;
}

impl ConditionKind {
    /// The kind with this name.
    #[must_use]
    pub fn from_word(word: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.word() == word)
    }

    /// The kind of condition that an event of the kind `word` begins or ends.
    #[must_use]
    pub fn of_event(word: &str) -> Option<Self> {
        Self::from_word(word.strip_suffix(CLEARED).unwrap_or(word))
    }
}
