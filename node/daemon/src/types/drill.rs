//! A drill: an address moves to another node and back by command, and the effect on clients is measured.

use serde::{Deserialize, Serialize};

/// `POST /v1/drill`: moves addresses from this node to another one and back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Drill {
    /// The other node; `None`: the best standby.
    #[serde(default)]
    pub to: Option<String>,
    /// Names of virtual addresses; empty: all that this node holds.
    #[serde(default)]
    pub vips: Vec<String>,
    /// Move nothing, but report what would move.
    #[serde(default)]
    pub dry_run: bool,
    /// The author of the request.
    #[serde(default)]
    pub author: String,
}

/// The response to [`Drill`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drilled {
    /// The node that held the addresses, and holds them again after a drill that has passed.
    pub node: String,
    /// The other node.
    pub other: String,
    /// The author of the request.
    pub author: String,
    /// The start time, ms since 1970 (UTC), by the clock of `node`.
    pub began_ms: u64,
    /// The duration, ms; 0 for a dry run.
    pub took_ms: u64,
    /// The result; `None` for a dry run.
    pub verdict: Option<DrillVerdict>,
    /// The reasons for the verdict, one per line; empty if it has simply passed.
    pub reasons: Vec<String>,
    /// The moves, in their order.
    pub moves: Vec<DrillMove>,
    /// The results of the probes.
    pub seen: Vec<ProbeResult>,
}

/// The result of a drill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrillVerdict {
    /// The addresses moved there and back, without any effect on clients.
    Passed,
    /// The same, but the drill has not tested everything: a service was down, or an address had left by itself.
    Incomplete,
    /// The addresses moved there and back, but connections were lost or refused.
    WithLosses,
    /// An address did not move. All are where they were.
    NotMoved,
    /// An address has not returned.
    NotBack,
}

impl DrillVerdict {
    /// The name in JSON and in the output.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Incomplete => "incomplete",
            Self::WithLosses => "with-losses",
            Self::NotMoved => "not-moved",
            Self::NotBack => "not-back",
        }
    }
}

/// One of the two moves of a drill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Leg {
    /// The move to the other node.
    There,
    /// The move back to the first node.
    Back,
}

/// One move of one address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillMove {
    pub leg: Leg,
    /// The name of the virtual address.
    pub vip: String,
    /// The node that held the address.
    pub from: String,
    /// The node that should hold the address.
    pub to: String,
    /// Time from the request to the new holder's first advertisement, ms. `None`: it has not moved, or
    /// returned by itself (`preempt`).
    pub took_ms: Option<u64>,
    /// The number of connections to the address at the time; `None` if they were not counted.
    pub connections: Option<usize>,
    /// Why the connections were broken; `None`: they continue until they end.
    pub broken: Option<String>,
    /// Why the address has not moved; `None` if it has.
    pub stays: Option<String>,
}

/// The node on which a probe runs, relative to the move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Vantage {
    /// On a node that has no part in the move, like a client.
    Outside,
    /// On the node that gives the address away. It reaches itself until it has removed the address, and the
    /// new holder after that.
    #[serde(rename = "giver")]
    OldHolder,
    /// On the node that takes the address. It reaches the old holder until it has the address, and itself
    /// after that.
    #[serde(rename = "taker")]
    NewHolder,
}

/// The results of one node for one move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeResult {
    /// The probing node.
    pub node: String,
    /// The move.
    pub leg: Leg,
    pub vantage: Vantage,
    /// Number of connection attempts.
    pub attempts: usize,
    /// Number of connections that another node accepted, over the network.
    pub over_network: usize,
    /// Number of failed attempts.
    pub failed: usize,
    /// The longest time in which no new connection was accepted, ms. Without any problem it is the time
    /// between two attempts.
    pub gap_ms: u64,
    /// The last error.
    pub error: Option<String>,
}
