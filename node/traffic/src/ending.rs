//! How connections and requests end, for the counters and the log.

/// The cause of the end of a connection or request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum By {
    /// A normal end.
    Completion,
    Client,
    Server,
    /// The proxy refused the connection or request.
    Proxy,
    /// The proxy responded by itself, without a server.
    LocalResponse,
    /// Descriptors, ports or memory are used up, or this node has no source address.
    Exhausted,
    /// The server is down by its health checks.
    ServerDown,
    /// An operator closed the connection, or this process has ended.
    Operator,
    /// The client was silent for too long.
    ClientTimeout,
    /// The server was silent for too long, or the client waited too long for one.
    ServerTimeout,
}

/// The phase in which a connection or request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The connection or request was complete.
    Done,
    /// The handshake or the request was incomplete.
    Request,
    /// The client waited in the queue.
    Queue,
    Connect,
    /// The head of the response was awaited.
    Response,
    Data,
    /// The server had closed, and the client was still receiving.
    Closing,
}

/// The cause and the phase of an end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct End {
    pub by: By,
    pub phase: Phase,
}

impl End {
    pub const NORMAL: Self = Self { by: By::Completion, phase: Phase::Done };

    #[must_use]
    pub fn new(by: By, phase: Phase) -> Self {
        Self { by, phase }
    }
}

impl By {
    /// The causes that count as a failure of a server or of this node.
    pub const FAILURES: [Self; 4] = [Self::Server, Self::ServerTimeout, Self::ServerDown, Self::Exhausted];

    /// All variants, in declaration order.
    pub const ALL: [Self; 10] = [
        Self::Completion,
        Self::Client,
        Self::Server,
        Self::Proxy,
        Self::LocalResponse,
        Self::Exhausted,
        Self::ServerDown,
        Self::Operator,
        Self::ClientTimeout,
        Self::ServerTimeout,
    ];

    /// The value of `end` in the access log and in metrics.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Completion => "done",
            Self::Client => "client",
            Self::Server => "server",
            Self::Proxy => "refused",
            Self::LocalResponse => "answered",
            Self::Exhausted => "exhausted",
            Self::ServerDown => "server-down",
            Self::Operator => "operator",
            Self::ClientTimeout => "client-timeout",
            Self::ServerTimeout => "server-timeout",
        }
    }
}
