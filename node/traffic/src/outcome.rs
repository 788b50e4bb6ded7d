//! The outcomes for clients. Each request has one outcome, and so has each connection or flow that carries no requests.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ending::By;

/// The class of an [`Outcome`]: a success, or whose doing it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Served,
    /// Refused by the operator's rule, limit or command.
    Refused,
    Client,
    Server,
    Node,
}

impl Class {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Served => "served",
            Self::Refused => "refused",
            Self::Client => "client",
            Self::Server => "server",
            Self::Node => "node",
        }
    }
}

macro_rules! outcomes {
    ($($variant:ident = $class:ident, $cause:literal, $description:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Outcome {
            $(#[doc = $description] #[serde(rename = $cause)] $variant,)*
        }

        impl Outcome {
            /// In the order of the variants.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            #[must_use]
            pub fn class(self) -> Class {
                match self { $(Self::$variant => Class::$class,)* }
            }

            /// The name in logs and metrics.
            #[must_use]
            pub fn cause(self) -> &'static str {
                match self { $(Self::$variant => $cause,)* }
            }

            #[must_use]
            pub fn description(self) -> &'static str {
                match self { $(Self::$variant => $description,)* }
            }
        }
    };
}

outcomes! {
    Response = Served, "response", "a server responds";
    File = Served, "file", "a static file is sent";
    LocalResponse = Served, "local-response", "a rule redirects or responds";
    Completed = Served, "completed", "a UDP flow, or a connection without a response, ends normally";

    Denied = Refused, "denied", "a rule, an access list, a login or a rate limit refuses the client";
    Full = Refused, "full", "the connection limit is reached";
    Closed = Refused, "closed", "a command or a stop closes the connection";

    Rejected = Client, "status-4xx", "a server responds with status 4xx";
    NotFound = Client, "not-found", "the file does not exist";
    Invalid = Client, "invalid", "the request is malformed or too large, or for an unknown host";
    Left = Client, "left", "the client closes the connection, or is silent";
    ClosedPort = Client, "closed-port", "the server does not accept the client at a data port";
    Handshake = Client, "handshake", "the TLS handshake with the client fails";
    UnknownIssuer = Client, "unknown-issuer", "the client's certificate is from an unknown CA";

    NoServer = Server, "no-server", "no server is usable";
    Connect = Server, "connect", "the connect fails";
    ServerTls = Server, "server-tls", "the TLS handshake with the server fails";
    ServerName = Server, "server-name", "the TLS handshake with the server fails for the requested host";
    NoResponse = Server, "no-response", "the connection ends without a valid response";
    Timeout = Server, "timeout", "no response in time";
    Abandoned = Server, "abandoned", "clients give up waiting for a response";
    ServerError = Server, "status-5xx", "a server responds with status 5xx";
    Interrupted = Server, "interrupted", "the server fails while no response is awaited";
    Login = Server, "login", "the authentication service fails";

    CannotConnect = Node, "cannot-connect", "the node cannot open connections";
    Unreadable = Node, "unreadable", "the file is not readable";
    Disk = Node, "disk", "the directory of the files is unavailable";
    RuleFile = Node, "rule-file", "a file that the rules need is not loaded";
    Spool = Node, "spool", "the request's body cannot be buffered";
    Overloaded = Node, "overloaded", "the node lacks memory, descriptors or time";
    Certificate = Node, "certificate", "the service has no usable certificate";
    Revocations = Node, "revocations", "valid client certificates are refused, because no revocation list covers them";
}

/// A number for each outcome, indexed by its variant.
pub type Counts = [u64; Outcome::ALL.len()];

impl Outcome {
    /// The outcome of a server's response. A server that demands a login, or limits a rate, works as intended.
    #[must_use]
    pub fn of_status(status: u16) -> Self {
        match status {
            ..400 | 401 | 407 | 429 => Self::Response,
            400..500 => Self::Rejected,
            500.. => Self::ServerError,
        }
    }

    /// The outcome of an end about which no stage knows more.
    #[must_use]
    pub fn of_end(by: By) -> Self {
        match by {
            By::Completion => Self::Completed,
            By::LocalResponse => Self::LocalResponse,
            By::Client | By::ClientTimeout => Self::Left,
            By::Proxy => Self::Invalid,
            By::Operator => Self::Closed,
            By::Server | By::ServerDown | By::ServerTimeout => Self::Interrupted,
            By::Exhausted => Self::Overloaded,
        }
    }
}

/// The result that an outcome adds to its client's vote (docs/reference/verdict.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientResult {
    Served,
    Failed(FailureCause),
}

impl ClientResult {
    /// `None` if the outcome says nothing about the service. `status` is 0 without a response.
    #[inline]
    #[must_use]
    pub fn of(outcome: Outcome, status: u16) -> Option<Self> {
        match outcome {
            Outcome::Response | Outcome::File => Some(Self::Served),
            // A redirect works while all else fails. So does one to a login.
            Outcome::LocalResponse => None,
            Outcome::Denied if (300..400).contains(&status) => None,
            Outcome::Completed
            | Outcome::Closed
            | Outcome::Invalid
            | Outcome::Left
            | Outcome::ClosedPort
            | Outcome::Interrupted => None,
            Outcome::Rejected | Outcome::ServerError => Some(Self::Failed(FailureCause::Status(status))),
            _ => Some(Self::Failed(FailureCause::Outcome(outcome))),
        }
    }
}

/// Why a client was not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureCause {
    Outcome(Outcome),
    /// The status of a server's response.
    Status(u16),
    Ban,
    /// A new UDP flow has got no response.
    Silence,
}

/// How easily a client can get a failure from a service that works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// Scanners get these all the time.
    Refusal,
    Error,
    /// No client can cause these.
    Fault,
}

impl FailureCause {
    #[must_use]
    pub fn kind(self) -> FailureKind {
        match self {
            Self::Status(..500)
            | Self::Ban
            | Self::Silence
            | Self::Outcome(
                Outcome::Denied
                | Outcome::Full
                | Outcome::NotFound
                | Outcome::Unreadable
                | Outcome::Handshake
                | Outcome::UnknownIssuer,
            ) => FailureKind::Refusal,
            Self::Outcome(
                Outcome::Connect
                | Outcome::ServerTls
                | Outcome::CannotConnect
                | Outcome::RuleFile
                | Outcome::Certificate
                | Outcome::Revocations,
            ) => FailureKind::Fault,
            Self::Status(_) | Self::Outcome(_) => FailureKind::Error,
        }
    }

    /// The short form for tables.
    #[must_use]
    pub fn label(self) -> String {
        match self {
            Self::Outcome(outcome) => outcome.cause().to_owned(),
            other => other.to_string(),
        }
    }
}

impl fmt::Display for FailureCause {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Outcome(outcome) => out.write_str(outcome.description()),
            Self::Status(status) => write!(out, "status {status}"),
            Self::Ban => out.write_str("banned"),
            Self::Silence => out.write_str("no response"),
        }
    }
}
