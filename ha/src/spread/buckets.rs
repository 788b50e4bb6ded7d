//! The owner of each bucket, and the order of its walk, by rendezvous hashing.
//!
//! Two nodes have the same order in a bucket whichever other nodes exist, so nodes that disagree for a moment still
//! walk in one direction. With equal weights the owner is the first ready node in that order, and a former owner comes
//! next: after one change, an old connection needs one more hop.

use std::collections::{BTreeMap, BTreeSet};

use super::{BUCKETS, Owners, mix};

/// For each bucket the next node; `None` keeps the packet here.
pub(crate) type NextNodes = Vec<Option<u64>>;

/// The three maps of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) owner: NextNodes,
    /// The first other node of the walk.
    pub(crate) first: NextNodes,
    /// The node that follows this one on the walk.
    pub(crate) later: NextNodes,
    /// The number of buckets that each node owns.
    pub(crate) shares: BTreeMap<u64, usize>,
}

impl Table {
    /// The table of `node`. `walk` has the other living nodes.
    pub(crate) fn new(node: u64, walk: &BTreeSet<u64>, owners: &Owners) -> Self {
        let owner: NextNodes = (0..BUCKETS).map(|bucket| owner(bucket, owners)).collect();
        let mut shares = BTreeMap::new();
        owner.iter().flatten().for_each(|owner| *shares.entry(*owner).or_default() += 1);
        Self {
            owner: owner.into_iter().map(|owner| owner.filter(|owner| *owner != node)).collect(),
            first: (0..BUCKETS).map(|bucket| next(bucket, walk, None)).collect(),
            later: (0..BUCKETS).map(|bucket| next(bucket, walk, Some(node))).collect(),
            shares,
        }
    }
}

/// A node's position in the order of a bucket; the lowest comes first. Nodes of different versions must compute the
/// same.
fn rank(bucket: usize, node: u64) -> u64 {
    mix(mix(bucket as u64 ^ 0x9e37_79b9_7f4a_7c15) ^ mix(node))
}

/// The owner of a bucket. A node of twice the weight owns twice as many.
pub fn owner(bucket: usize, owners: &Owners) -> Option<u64> {
    let score = |(node, weight): (&u64, &u16)| {
        let uniform = (rank(bucket, *node) >> 11) as f64 / (1_u64 << 53) as f64;
        (-(-uniform).ln_1p() / f64::from(*weight.max(&1)), *node)
    };
    owners.iter().map(score).min_by(|one, other| one.0.total_cmp(&other.0)).map(|(_, node)| node)
}

/// The node of `walk` that follows `after` in a bucket, or the first one.
pub fn next(bucket: usize, walk: &BTreeSet<u64>, after: Option<u64>) -> Option<u64> {
    let after = after.map(|node| (rank(bucket, node), node));
    let ranked = walk.iter().map(|node| (rank(bucket, *node), *node));
    ranked.filter(|ranked| Some(*ranked) > after).min().map(|(_, node)| node)
}
