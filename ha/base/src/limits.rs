//! The limits of the replicated state that the configuration and the data path must know too.

/// Most addresses of one member: one for each link between the nodes.
pub const MEMBER_ADDRESSES_MAX: usize = 4;

/// The most sticky clients. A full table takes 130 MiB in memory, and 16 to 30 MiB in a snapshot.
pub const CLIENTS_MAX: usize = 1 << 20;

/// The longest host name, bytes.
pub const HOST_MAX: usize = 255;

/// A snapshot is taken after this many entries, or after [`SNAPSHOT_BYTES`].
pub const SNAPSHOT_ENTRIES: u64 = 8192;

/// A snapshot is taken after this many bytes of log, or the size of the last snapshot if that is more. So snapshots
/// cost no more than the log.
pub const SNAPSHOT_BYTES: u64 = 8 * 1024 * 1024;

/// Entries kept after compaction, so that a follower which is slightly behind needs no snapshot.
pub const TAIL_ENTRIES: u64 = 1024;

/// Maximum size of the entries kept after compaction.
pub const TAIL_BYTES: u64 = 4 * 1024 * 1024;

/// The limits for log compaction. Each node may have its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLimits {
    /// Entries between two snapshots ([`SNAPSHOT_ENTRIES`]).
    pub snapshot_entries: u64,
    /// Bytes of log between two snapshots ([`SNAPSHOT_BYTES`]), or the size of the last snapshot if that is more.
    pub snapshot_bytes: u64,
    /// Entries kept after compaction ([`TAIL_ENTRIES`]).
    pub tail_entries: u64,
    /// Maximum size of those entries ([`TAIL_BYTES`]).
    pub tail_bytes: u64,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self {
            snapshot_entries: SNAPSHOT_ENTRIES,
            snapshot_bytes: SNAPSHOT_BYTES,
            tail_entries: TAIL_ENTRIES,
            tail_bytes: TAIL_BYTES,
        }
    }
}
