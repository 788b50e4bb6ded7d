//! The kinds of conditions: problems that last for a while, unlike events, which happen once.
//!
//! A kind with a severity is announced by two events: one of that kind and severity when a condition begins, and one
//! with the suffix [`CLEARED`] and severity info when it ends. The other kinds appear only in the status and the
//! metrics, because they are the operator's choice, follow from another condition, or have events of their own.
//!
//! The keywords of hooks, the titles of incidents and the manual's list derive from the table below.

use self::Predicate::{Has, Is};
use super::Severity::{self, Alert, Warning};

/// The suffix of the kind of the event that ends a condition.
pub const CLEARED: &str = "-cleared";

/// The verb of an incident's title, with its complement.
#[derive(Clone, Copy, Debug)]
pub enum Predicate {
    /// As in `node lb2 is unreachable`.
    Is(&'static str),
    /// As in `service web has no usable server`.
    Has(&'static str),
}

macro_rules! kinds {
    ($($(#[doc = $doc:literal])+ $name:ident = $word:literal, $severity:expr, $predicate:expr;)+) => {
        /// The kind of a condition. The names are stable; docs/reference/conditions.md lists them.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ConditionKind {
            $($(#[doc = $doc])+ $name,)+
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

            /// The description in the manual, which is the doc comment of the kind.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self {
                    $(Self::$name => concat!($($doc),+).trim_ascii(),)+
                }
            }

            /// The severity of the event that begins such a condition; `None`: it is not announced.
            #[must_use]
            pub const fn severity(self) -> Option<Severity> {
                match self {
                    $(Self::$name => $severity,)+
                }
            }

            /// The words that follow the subjects in the title of an incident.
            #[must_use]
            pub const fn predicate(self) -> Predicate {
                match self {
                    $(Self::$name => $predicate,)+
                }
            }
        }
    };
}

kinds! {
    /// A service has no usable server.
    NoServer = "no-server", Some(Alert), Has("no usable server");
    /// A service is unavailable because of its listener, its certificate, or the `[vip.check]` of its address. Or no connected node
    /// has an address in its `listen`.
    ServiceDown = "service-down", Some(Alert), Is("unavailable");
    /// Most clients of a service fail, or none is served, although no other condition explains it. See docs/reference/verdict.md.
    RequestsFail = "requests-fail", Some(Alert), Is("not serving clients");
    /// A node has as many connections as its limit on open files allows, so new clients wait.
    ConnectionLimit = "connection-limit", Some(Alert), Is("at the connection limit");
    /// A part of a node has failed, and clients or a failover may need that part. Examples are the guard process and the
    /// copying of forwarded connections. The text names the part.
    NodeFault = "node-fault", Some(Alert), Has("a fault");
    /// A less important part of a node has failed: for example, the metrics have no listener, the password of a check is unreadable, or a switch port
    /// has a small MTU. See docs/pair/path-tests.md.
    NodeImpaired = "node-impaired", Some(Warning), Is("impaired");
    /// Several servers of a service claim to be the primary.
    TwoPrimaries = "two-primaries", Some(Alert), Has("more than one primary");
    /// Clients that write are refused, because the only server that claims to be the primary was replaced earlier. See docs/services/databases.md.
    DeposedPrimary = "deposed-primary", Some(Alert), Has("only a deposed primary");
    /// Within the last 10 s, a client was refused because of `max`, `queue` or `queue_timeout`.
    QueueFull = "queue-full", Some(Alert), Is("full and refusing clients");
    /// Within the last 10 s, a client was refused because the node could not open a connection, for example for lack of ports.
    CannotConnect = "cannot-connect", Some(Alert), Is("unable to open connections");
    /// A member is not connected.
    NodeLost = "node-lost", Some(Alert), Is("unreachable");
    /// No node holds a virtual address.
    NoHolder = "no-holder", Some(Alert), Has("no holder");
    /// Several nodes hold a virtual address: a split brain.
    TwoHolders = "two-holders", Some(Alert), Has("more than one holder");
    /// Another machine responds for a virtual address. See docs/pair/path-tests.md.
    AddressConflict = "address-conflict", Some(Alert), Is("in use on another machine");
    /// The routers deliver a routed address to no node any more. See docs/pair/routed.md.
    RouteLost = "route-lost", Some(Alert), Is("unknown to the routers");
    /// Clients try to connect to a node, and none succeeds. See docs/pair/path-tests.md.
    ClientsStalled = "clients-stalled", Some(Warning), Has("clients that cannot connect");
    /// A hook fails. The other hooks get this event.
    FailingHook = "failing-hook", Some(Alert), Is("failing");
    /// An access log cannot be written. See docs/operate/logging.md.
    LogUnwritable = "log-unwritable", Some(Alert), Is("not writable");
    /// An ACME certificate could not be obtained, renewed, or passed to the other nodes. See docs/web/acme.md.
    RenewalFailed = "renewal-failed", Some(Alert), Has("a failed certificate order");
    /// A service has fewer usable servers than `min_usable`, or a replica, emergency server or abuse server has failed.
    ServerFailed = "server-failed", Some(Warning), Has("failed servers");
    /// A quarter of the clients of a service or of one server fail, or the test of a site fails. See docs/reference/verdict.md.
    /// The server stays in use unless a health check or `max_fails` takes it out.
    ServerErrors = "server-errors", Some(Warning), Has("failing clients or a failing test");
    /// A node cannot serve a service that the other one serves, or it lacks source ports or room for uploads.
    CannotServe = "cannot-serve", Some(Warning), Is("not served by every node");
    /// A node cannot hold a virtual address, for example without its interface or after a failed rehearsal, and is not drained. See
    /// docs/pair/path-tests.md.
    CannotHold = "cannot-hold", Some(Warning), Is("unable to hold its addresses");
    /// Another firewall drops connections that the kernel forwards. See docs/services/forward.md.
    FirewallBlocks = "firewall-blocks", Some(Warning), Has("a firewall that blocks forwarding");
    /// A node lacks copies of the connections that the kernel forwards.
    ConnectionsUnsynced = "connections-unsynced", Some(Warning), Is("missing copies of connections");
    /// A host name of a server does not resolve. See docs/services/names.md.
    NameUnresolved = "name-unresolved", Some(Warning), Is("not resolving");
    /// A member is reached only at a fallback address.
    LinkLost = "link-lost", Some(Warning), Has("lost a link");
    /// A member no longer writes the cluster database, most likely because of its disk. See docs/reference/failover.md.
    LogStopped = "log-stopped", Some(Warning), Has("stopped following the cluster");
    /// The kernel's connection table is nearly full, or the source ports for a forwarded server are running out.
    TableFull = "table-full", Some(Warning), Is("running out of room for connections");
    /// A node cannot take its share of an address with `spread` or `routed`, or the nodes disagree about the shares. See
    /// docs/pair/spread.md.
    SpreadImpaired = "spread-impaired", Some(Warning), Is("not reaching every node");
    /// The cluster cannot commit changes.
    NoQuorum = "no-quorum", None, Has("no quorum");
    /// No node could take over a virtual address.
    NoStandby = "no-standby", None, Has("no standby");
    /// A node may not hold addresses.
    NotReady = "not-ready", None, Is("not ready");
    /// A node cannot take part in the election of a virtual address.
    VipDown = "vip-down", None, Is("down on this node");
    /// An address or one of its routes is missing on a node, or the address is on the wrong interface.
    AddressMisplaced = "address-misplaced", None, Has("an addressing problem");
    /// A router outside of the cluster uses an address or its identifier.
    ForeignRouter = "foreign-router", None, Is("shared with another router");
    /// A node offers the route to an address, but no router sends it packets.
    RouteUnused = "route-unused", None, Has("a route that brings no packets");
    /// A node fails its path tests, and it is unknown whether it drops clients. See docs/pair/path-tests.md.
    PathUnverified = "path-unverified", None, Is("dropping probes");
    /// A UDP port of HTTP/3 is closed on a node, or between two nodes. Browsers then use TCP. See docs/web/http3.md.
    Http3Impaired = "http3-impaired", None, Has("a fault of HTTP/3");
    /// No configuration was ever applied, or the nodes within reach run none.
    NoConfig = "no-config", None, Is("missing");
    /// A configuration waits for its confirmation.
    ConfigOnTrial = "config-on-trial", None, Is("waiting for confirmation");
    /// A node's cluster file has changes that were not applied.
    ConfigUnapplied = "config-unapplied", None, Has("changes that are not applied");
    /// A node does not run the committed configuration.
    ConfigBehind = "config-behind", None, Has("an outdated configuration");
    /// The nodes' cluster databases contradict each other, or have entries that a node cannot use.
    StateConflict = "state-conflict", None, Has("conflicting state");
    /// A certificate expires soon, or has expired.
    CertificateExpiry = "certificate-expiry", None, Has("a certificate to renew");
    /// A service waits for its first ACME certificate.
    CertificateMissing = "certificate-missing", None, Has("no certificate yet");
    /// New certificate files cannot be loaded.
    CertificateUnusable = "certificate-unusable", None, Has("an unusable certificate file");
    /// The nodes have different certificates for a service.
    CertificatesDiffer = "certificates-differ", None, Has("different certificates on the nodes");
    /// A password file, list, page, CA or revocation list differs between the nodes. See docs/reference/shared-files.md.
    FilesDiffer = "files-differ", Some(Warning), Has("different files on the nodes");
    /// The key of session tickets is overdue.
    TicketKeyOld = "ticket-key-old", None, Has("an old session ticket key");
    /// The country database cannot be used.
    CountriesUnusable = "countries-unusable", None, Has("an unusable country database");
    /// The clocks of two nodes differ.
    ClockSkew = "clock-skew", None, Has("a clock that differs");
    /// The operator has drained a machine.
    MachineDrained = "machine-drained", None, Is("drained");
    /// The links between the nodes are not encrypted.
    InsecureLinks = "insecure-links", None, Has("unencrypted links");
}

impl ConditionKind {
    /// The verdicts that such a condition can give, for the manual.
    #[must_use]
    pub const fn verdicts(self) -> &'static str {
        match self {
            Self::NoServer
            | Self::ServiceDown
            | Self::ConnectionLimit
            | Self::DeposedPrimary
            | Self::NoHolder
            | Self::TwoHolders
            | Self::RouteLost => "`DOWN`",
            Self::RequestsFail | Self::ClientsStalled => "`DOWN`; `DEGRADED` if too few clients fail",
            Self::AddressConflict => "`DOWN`; `DEGRADED` if a removed node still serves the clients",
            Self::RenewalFailed => "`DEGRADED`; `DOWN` without a valid certificate",
            Self::CertificateExpiry => "`OK`, then `DEGRADED`, and `DOWN` once it has expired",
            Self::NoConfig => "`DEGRADED`; `DOWN` if the cluster has one that no node runs",
            Self::AddressMisplaced => "`DEGRADED`; `OK` for an address outside of all networks",
            Self::FilesDiffer => "`DEGRADED`; `OK` for a page",
            Self::ConfigUnapplied => "`OK`; `DEGRADED` if a standalone node refuses its files",
            Self::NameUnresolved
            | Self::ForeignRouter
            | Self::RouteUnused
            | Self::PathUnverified
            | Self::Http3Impaired
            | Self::ConfigOnTrial
            | Self::CertificatesDiffer
            | Self::ClockSkew
            | Self::MachineDrained
            | Self::InsecureLinks => "`OK`",
            _ => "`DEGRADED`",
        }
    }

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
