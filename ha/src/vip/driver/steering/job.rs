//! The operations on this process's nf_tables table. Each runs on a thread that may block.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use cygnet_netlink::netfilter::steer::{Neighbour, Steer};
use cygnet_netlink::netfilter::tunnel::Tunnel;

use super::worker::{RuleResult, RuleWorker};
use crate::vip::shared::{RouterId, RuleChange};

/// The table with the rules for moves.
pub(in crate::vip::driver) enum Table {
    /// Why connections cannot be kept.
    Unavailable(String),
    Open(Box<Steer>),
    /// A task is using the rules.
    InUse,
}

impl Table {
    pub(super) fn open() -> Self {
        Self::of(Steer::open())
    }

    fn of(opened: io::Result<Steer>) -> Self {
        opened
            .map(Box::new)
            .map_or_else(|error| Self::Unavailable(format!("nf_tables cannot be used: {error}")), Self::Open)
    }
}

/// An operation on the rules.
pub(super) enum Job {
    /// Opens the table, which may have rules of an earlier process.
    Open,
    /// Opens the table, and adopts the predecessor's rules for the `kept` addresses.
    Inherit {
        kept: BTreeSet<IpAddr>,
        tunnel: Option<Tunnel>,
    },
    /// Restores the rules that another program has deleted, and deletes stale copies.
    Restore,
    /// Mirrors the responses from these addresses.
    Mirror(BTreeMap<IpAddr, Neighbour>),
    /// Opens and probes the tunnel, or closes it.
    Tunnel(Option<Tunnel>),
    Change {
        router: RouterId,
        worker: RuleWorker,
        change: Box<RuleChange>,
    },
    /// Removes all rules of addresses that have left the settings of their router.
    Forget(RuleWorker),
}

impl Job {
    /// Returns the table, with the result.
    pub(super) fn run(self, table: Table) -> (Table, RuleResult) {
        let (job, mut steer) = match (self, table) {
            (Self::Open, _) => return (Table::open(), RuleResult::without_flows(Ok(()))),
            (Self::Inherit { kept, tunnel }, _) => {
                let steer = Steer::inherit(&kept, tunnel.as_ref()).or_else(|error| {
                    tracing::warn!(%error, "cannot adopt the rules of a move, whose connections may break");
                    Steer::open()
                });
                return (Table::of(steer), RuleResult::without_flows(Ok(())));
            }
            (job, Table::Open(steer)) => (job, steer),
            (_, table) => {
                let why = if let Table::Unavailable(why) = &table { why } else { "they are lost" };
                let result = RuleResult::of(Err(io::Error::other(why)));
                return (table, result);
            }
        };
        let result = match job {
            Self::Change { worker, change, .. } => worker.make(&mut steer, *change),
            Self::Forget(worker) => worker.forget(&mut steer),
            Self::Restore => RuleResult::without_flows(steer.restore().map(drop)),
            Self::Tunnel(wanted) => RuleResult {
                tunnel: Some(steer.keep_tunnel(wanted.as_ref())),
                ..RuleResult::without_flows(Ok(()))
            },
            Self::Mirror(wanted) => {
                let done = steer
                    .mirror(wanted)
                    .inspect_err(|error| tracing::warn!(%error, "cannot mirror the responses of a move"));
                RuleResult::without_flows(done)
            }
            Self::Open | Self::Inherit { .. } => unreachable!("they need no open table"),
        };
        (Table::Open(steer), result)
    }
}
