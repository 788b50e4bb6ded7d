//! Times and sizes of the consensus layer, each with its reason.

use std::time::Duration;

/// Raft's unit of time.
pub const TICK: Duration = Duration::from_millis(50);

/// A node wakes for each tick for this long after some work, which covers its delayed batches and writes. Then it rests:
/// it wakes only for heartbeats, and the only member of a cluster only for its maintenance.
pub const AWAKE_FOR: Duration = Duration::from_secs(2);

/// A leader sends a heartbeat of some 20 bytes every 100 ms, and at rest every 200 ms.
pub const HEARTBEAT_TICKS: usize = 2;

/// After this many ticks without a heartbeat, a follower at rest wakes for each tick again. Far enough below
/// [`ELECTION_TICKS`] that the ticks which it makes up for after a pause of its own start no election.
pub const OVERDUE_TICKS: usize = 3 * HEARTBEAT_TICKS;

/// A follower starts an election after 500 to 1,000 ms (random) without a heartbeat. Traffic and virtual addresses do
/// not wait for this.
pub const ELECTION_TICKS: usize = 10;

/// By this time, each follower of a silent leader has begun to campaign.
pub const ELECTION_TIME_MAX: Duration = TICK.saturating_mul(2 * ELECTION_TICKS as u32);

/// Ticks between a leading witness's attempts at a leader transfer. Differs from [`ELECTION_TICKS`], at which a leader resets
/// its record of active followers: an attempt at the same ticks would never find one.
pub const LEADER_TRANSFER_TICKS: u64 = ELECTION_TICKS as u64 + 1;

/// Entries in one raft message, bytes. One entry may be longer (a configuration of 8 MiB).
pub const APPEND_BYTES: u64 = 256 * 1024;

/// Raft messages with entries on the way to one follower.
pub const APPENDS_IN_FLIGHT: usize = 64;

/// Entries that a leader holds without a quorum, bytes. More proposals are refused.
pub const UNCOMMITTED_BYTES: u64 = 16 * 1024 * 1024;

/// Committed entries that are applied in one go, bytes.
pub const APPLY_BYTES: u64 = 4 * 1024 * 1024;

/// The commit index alone is written to disk at least this often, so that a node which restarts without a quorum
/// comes back with nearly all that it had applied. In ticks: 1 s.
pub const COMMIT_SAVE_TICKS: u64 = 20;

/// A term that jumps by more than this is rejected as forged; four billion real elections still fit.
pub const TERM_JUMP_MAX: u64 = 1 << 32;

/// An index beyond this is a forgery: a thousand entries a second would take 146 million years.
pub const INDEX_MAX: u64 = 1 << 62;

/// Minimum interval between two batches of a node's events.
pub const EVENTS_EVERY: Duration = Duration::from_millis(100);

/// The sustained rate of a node's events: one in this time. At some 250 bytes each the log grows by 5 KiB a second.
/// Faster events wait in the node's own ring; those evicted from it leave a gap in the sequence.
pub const TIME_PER_EVENT: Duration = Duration::from_millis(50);

/// The burst allowed beyond [`TIME_PER_EVENT`]: more than a start, a move and an operator cause together.
pub const EVENTS_BURST: u32 = 128;

/// How long a stopping node waits for its events to reach the others.
pub const EVENTS_FLUSH_TIMEOUT: Duration = Duration::from_millis(300);

/// Maximum queued frames for one peer. Beyond that the oldest Raft message is dropped, which Raft repeats if needed.
/// A move of 255 virtual routers at once sends some for each.
pub const OUTBOX_FRAMES: usize = 4096;

/// Maximum queued bytes for one peer: one snapshot and some appends.
pub const OUTBOX_BYTES: usize = 232 * 1024 * 1024;

/// Maximum queued frames of the connection sync for one peer: eight in flight, and some acknowledgements.
pub const OUTBOX_SYNC_FRAMES: usize = 32;

/// Maximum queued inputs for the raft thread; beyond that Raft messages are dropped and proposals refused.
pub const INBOX_INPUTS: usize = 1024;

/// Maximum queued bytes for the raft thread.
pub const INBOX_BYTES: usize = 232 * 1024 * 1024;

/// Interval of pings on an idle connection. A peer's reachability is judged by them.
pub const PING_EVERY: Duration = Duration::from_millis(200);

/// A peer that is silent for this long counts as unreachable: five pings.
pub const PEER_STALE: Duration = Duration::from_secs(1);

/// An incoming connection that is silent for this long, also within a frame, is closed.
pub const READ_IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// A frame that has begun must be complete after this: the largest snapshot at some 40 Mbit/s.
pub const READ_BODY_TIMEOUT: Duration = Duration::from_secs(50);

/// Connecting, and each step of the greeting, takes at most this long.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection ends about this long after the peer has stopped acknowledging (TCP_USER_TIMEOUT).
pub const UNACKNOWLEDGED_TIMEOUT: Duration = Duration::from_secs(3);

/// The first pause before reconnecting. It doubles after each failure.
pub const RECONNECT_FIRST: Duration = Duration::from_millis(50);

/// The longest pause before reconnecting.
pub const RECONNECT_MAX: Duration = Duration::from_secs(1);

/// Interval between checks of this node's certificate, which is renewed months before it expires.
pub const RENEW_EVERY: Duration = Duration::from_secs(3600);

/// Retry interval for a renewal that found no peer to sign.
pub const RENEW_RETRY: Duration = Duration::from_secs(5);

/// Incoming connections per possible peer, so that old ones may linger while new ones come.
pub const CONNECTIONS_PER_PEER: usize = 4;

/// Maximum connections from addresses of no member. They are counted apart from the members' connections.
pub const UNKNOWN_CONNECTIONS_MAX: usize = 4;

/// Maximum pending changes by operators on one node.
pub const PENDING_MAX: usize = 64;

/// Maximum pending linearizable reads on one node. One ReadIndex request serves them all.
pub const READS_MAX: usize = 256;

/// Timeout of an operator's change, or of a linearizable read.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for a reply of the raft thread. Longer than [`PROPOSE_TIMEOUT`], within which a working thread replies.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(6);

/// A raft thread that has not finished a turn for this long is stuck, most likely in a write to a dying disk; this
/// node then counts neither for itself nor for the others. Ten times what a slow disk needs for a write.
pub const STUCK_AFTER: Duration = Duration::from_secs(3);

/// A turn of the raft thread that takes this long is reported: half of the shortest election timeout.
pub const SLOW_TURN: Duration = Duration::from_millis(250);

/// A missing leader is reported after this time. An election after a leader's death takes up to a second.
pub const LEADERLESS_REPORT_DELAY: Duration = Duration::from_secs(2);

/// Minimum interval between two reports of a slow disk.
pub const SLOW_REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// How long a stopping node waits for its raft thread.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a stopping leader waits for another node to take over.
pub const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// Without a leader and without enough reachable nodes to elect one, a proposal is refused after this: longer than
/// an election, so that the change of a leader does not disturb an operator. With enough of them a recovery waits as long for a leader.
pub const NO_QUORUM_WAIT: Duration = Duration::from_secs(2);

/// A proposal whose result was not seen is sent again after this. The log applies it once.
pub const RESEND_AFTER: Duration = Duration::from_secs(2);

/// Interval of periodic work on members and on a configuration on trial. Differs from the election timeout, because
/// only an active learner is promoted: see [`LEADER_TRANSFER_TICKS`].
pub const MAINTENANCE_INTERVAL: Duration = TICK.saturating_mul(LEADER_TRANSFER_TICKS as u32);

/// Minimum interval between batches of sticky clients, unless one is full. Each batch costs every node some 1 ms of
/// CPU, whatever its size. The first record after a quiet time is sent at once.
pub const SOFT_EVERY: Duration = Duration::from_millis(100);

/// Timeout for the response to a preflight request.
pub const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(3);

/// A preflight gets one more second for so many bytes of the text: some 200 sites, whose certificates may all be new.
pub const PREFLIGHT_BYTES_PER_SECOND: usize = 32 * 1024;

/// The timeout for the longest texts. It leaves the API time to report it.
pub const PREFLIGHT_TIMEOUT_MAX: Duration = Duration::from_secs(90);

/// Maximum concurrent preflight checks on a node.
pub const PREFLIGHTS_MAX: usize = 2;

/// A node report is repeated this often even if it did not change.
pub const REPORT_EVERY: Duration = Duration::from_secs(1);

/// Maximum queued frames of the connection sync, of all peers together: eight of each, and acknowledgements. Further
/// frames are dropped, and the sync detects the loss.
pub const CONNECTIONS_WAITING: usize = 128;

/// Maximum queued election messages, of all peers together. A move of 255 virtual routers at once sends some
/// for each. Further messages are dropped; senders repeat the important ones.
pub const MESSAGE_QUEUE_MAX: usize = 4096;
