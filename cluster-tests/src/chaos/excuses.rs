//! The reasons for which a promise forgives an observation or leaves out a check, and how often each was used.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

macro_rules! excuses {
    ($($variant:ident $name:literal $manual:literal, $text:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Excuse {
            $(#[doc = $text] $variant,)*
        }

        /// In the order of the variants of [`Excuse`].
        pub(super) const ALL: &[Description] = &[$(Description { name: $name, manual: $manual, text: $text },)*];
    };
}

pub(super) struct Description {
    pub name: &'static str,
    /// The section of the manual that states the limit.
    pub manual: &'static str,
    pub text: &'static str,
}

excuses! {
    ServerFailed "server-failed" "failures.md#a-server-fails", "The server was dead, or failed its checks.";
    NoServer "no-server" "http.md#timeouts-and-errors", "All servers of the service were down or drained.";
    NoRetry "no-retry" "http.md#retries", "More servers failed under the request than it has retries.";
    Evicted "evicted" "operation.md#take-a-server-out-of-service", "The server was drained with `--move`.";
    Unlisted "unlisted" "names.md#a-server-at-each-address", "The machine had left DNS.";
    OwnChecks "own-checks" "health-checks.md#when-sessions-end", "A node without contact acted on its own checks.";

    RoleChanged "role-changed" "health-checks.md#when-sessions-end", "The database had another role.";
    RoleUnseen "role-unseen" "health-checks.md#the-states-of-a-server", "No check had seen the new role yet.";
    RoleHidden "role-hidden" "databases.md#rare-cases", "A fault kept the checks from seeing the new role.";
    NoReplica "no-replica" "databases.md#readers", "The replica was down, starting, or a primary.";
    ChoseAlone "chose-alone" "databases.md#the-primary-during-a-split", "A node chose the primary without the other one.";
    Deposed "deposed" "databases.md#a-deposed-primary", "The primary had lost the writers, and needed `server ready`.";

    NodeDown "node-down" "failures.md#a-node-or-its-program-fails", "The node of the connection died or was stopped.";
    LinkDown "link-down" "failures.md#a-network-fails", "The holder had lost a link.";
    UnplannedMove "unplanned-move" "moves.md#when-a-step-fails", "The address moved while the nodes had no contact.";
    SpreadApart "spread-apart" "spread.md#what-clients-notice", "The nodes of a spread address had no contact.";
    HinderedStop "hindered-stop" "failures.md#a-node-or-its-program-fails", "A stop had no ready standby, or slow servers.";
    Flush "flush" "forward.md#firewalls", "A firewall dropped packets, or had replaced Cygnet's rules.";
    NotCopied "not-copied" "forward.md#limits", "The address moved before the other node had a copy of a new connection.";
    CopiesLost "copies-lost" "forward.md#limits", "A second fault came before a restarted node had its copies again.";
    ConntrackExpired "conntrack-expired" "forward.md#limits", "The server was unreachable until the conntrack entry had expired.";
    Retransmission "retransmission" "forward.md#how-a-server-is-chosen", "The session paused for packets that a fault had lost.";
    MissedEnd "missed-end" "failures.md#sessions-whose-clients-are-gone", "A node missed the last packets of a connection.";
    AddressLeft "address-left" "http.md#moves-upgrades-and-stops", "The node's address, share or process was replaced.";
    HolderBehindCut "holder-behind-cut" "failures.md#rare-cases", "A node that is cut off held the address too.";
    LastResort "last-resort" "failures.md#a-node-that-is-not-fit", "The other node could not take over either.";

    NotReplicated "not-replicated" "operation.md#take-a-server-out-of-service", "A change could not reach the node yet.";
    StickyUnshared "sticky-unshared" "failures.md#a-node-or-its-program-fails", "The client first connected while the log was held up.";
    OldProcess "old-process" "upgrade.md#rare-cases", "The old process of an upgrade had the connection.";
    YoungProcess "young-process" "http.md#the-cookie", "A new process could not know yet that a drained server was idle.";
    OlderProgram "older-program" "upgrade.md#two-versions-in-one-cluster", "A node ran a program that lacks the promise.";
    UpgradeAfterMove "upgrade-after-move" "upgrade.md#when-it-is-refused", "Connections of a move still went through a former holder.";
    CheckUntried "check-untried" "man/cygnet-config.5.md#changing-the-cluster-file", "A wrong check met only servers that were down.";
    Partitioned "partitioned" "failures.md#a-network-fails", "A link was broken, so the nodes' views were not compared.";
    TotalsLost "totals-lost" "api.md#statistics", "A node lost its totals in a crash.";

    HookFails "hook-fails" "hooks.md#when-and-where-a-hook-runs", "The hook failed on every node that could run it.";
    Flapping "flapping" "operation.md#conditions-and-alerts", "The all-clear of a flapping condition waited.";
    AnnouncedApart "announced-apart" "operation.md#conditions-and-alerts", "Nodes without contact each announced a condition.";
    SenderDown "sender-down" "hooks.md#rare-cases", "The all-clear waited for the node that had sent the alert.";
    RenewedApart "renewed-apart" "acme.md#renewal-during-a-failure", "Nodes without contact each renewed.";
    RenewalHindered "renewal-hindered" "acme.md#renewal-during-a-failure", "Faults left no time for a renewal before the expiry.";
    RenewalUnshared "renewal-unshared" "acme.md#renewal-during-a-failure", "A request to renew had not reached the log, or joined an open order.";
}

impl Excuse {
    pub(super) fn when(self, applies: bool) -> Option<Self> {
        applies.then_some(self)
    }

    /// The first excuse that applies.
    pub(super) fn first<const N: usize>(candidates: [(Self, bool); N]) -> Option<Self> {
        candidates.into_iter().find_map(|(excuse, applies)| excuse.when(applies))
    }
}

/// The result for one observation: `None` if it keeps the promise, else its excuse, else the evidence against it.
pub(super) type Finding = Result<Option<Excuse>>;

/// The finding for an observation that contradicts a promise.
pub(super) fn excused_by(excuse: Option<Excuse>, evidence: impl FnOnce() -> String) -> Finding {
    excuse.with_context(evidence).map(Some)
}

/// How often each excuse was used, by promise.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Tally(BTreeMap<String, BTreeMap<String, usize>>);

impl Tally {
    pub(super) fn count(&mut self, promise: &str, excuses: &[Excuse]) {
        excuses.iter().for_each(|excuse| *self.entry(ALL[*excuse as usize].name, promise) += 1);
    }

    pub(super) fn add(&mut self, other: &Self) {
        for (excuse, uses) in &other.0 {
            uses.iter().for_each(|(promise, count)| *self.entry(excuse, promise) += count);
        }
    }

    fn entry(&mut self, excuse: &str, promise: &str) -> &mut usize {
        self.0.entry(excuse.to_owned()).or_default().entry(promise.to_owned()).or_default()
    }

    /// A line for each excuse, the unused ones too.
    pub(super) fn table(&self) -> String {
        let mut table = String::new();
        for Description { name, .. } in ALL {
            let uses = self.0.get(*name).into_iter().flatten();
            let total: usize = uses.clone().map(|(_, count)| count).sum();
            let notes: Vec<_> = uses.map(|(promise, count)| format!("{promise} {count}")).collect();
            let _ =
                writeln!(table, "{}", format!("  {name:<19} {total:>6}  {}", notes.join(", ")).trim_end());
        }
        table
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let totals = self.0.iter().map(|(excuse, uses)| format!("{excuse} {}", uses.values().sum::<usize>()));
        match self.0.is_empty() {
            true => f.write_str("none"),
            false => f.write_str(&totals.collect::<Vec<_>>().join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cited_section_is_in_the_manual() {
        for excuse in ALL {
            assert!(crate::manual::has_section(excuse.manual), "{}", excuse.manual);
        }
    }

    #[test]
    fn tallies_add_up_by_excuse_and_promise() {
        let (mut one, mut other) = (Tally::default(), Tally::default());
        one.count("cookie", &[Excuse::Evicted, Excuse::ServerFailed, Excuse::Evicted]);
        other.count("sticky", &[Excuse::Evicted]);
        one.add(&other);
        assert_eq!(one.to_string(), "evicted 3, server-failed 1");
        assert!(one.table().contains("3  cookie 2, sticky 1\n"), "{}", one.table());
    }
}
