//! Deviations from normal service behaviour, for compatibility with Pen.

/// Behaviour switches that no configuration key sets. The defaults are the behaviour of services from a cluster file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quirks {
    /// A listener on `::` takes IPv4 clients too.
    pub dual_stack: bool,
    /// Enables TCP keepalive towards clients even without `keepalive`.
    pub probes_clients: bool,
    /// Lets the kernel choose the source address if the configured one cannot be bound.
    pub any_source: bool,
    /// Counts a connection for its server from the completed connect until both sides have closed. Normally it counts from the
    /// attempt until the server has closed.
    pub counts_to_the_end: bool,
    /// A blacklisting always lasts its full time, and only a failed TCP connect starts one.
    pub fixed_blacklist: bool,
    /// Makes a client sticky to any server that it was sent to, even if the connection failed.
    pub remembers_attempts: bool,
    /// Servers are numbered slots: a slot keeps its counters when it gets another address.
    pub numbered_servers: bool,
    /// Closes the connection of a refused client normally, instead of resetting it.
    pub closes_refused: bool,
    /// A client keeps its connection when a changed access list or revocation list refuses it.
    pub keeps_refused_clients: bool,
    /// At the limit of UDP flows, a new flow replaces an old one even if that is active.
    pub replaces_active_flows: bool,
}

impl Quirks {
    /// Pen's behaviour.
    pub const PEN: Self = Self {
        dual_stack: true,
        probes_clients: true,
        any_source: true,
        counts_to_the_end: true,
        fixed_blacklist: true,
        remembers_attempts: true,
        numbered_servers: true,
        closes_refused: true,
        keeps_refused_clients: true,
        replaces_active_flows: true,
    };
}
