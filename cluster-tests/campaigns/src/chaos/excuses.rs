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
    /// The anchor of the section of docs/reference/known-limits.md that states the limit.
    pub manual: &'static str,
    pub text: &'static str,
}

excuses! {
    ServerFailed "server-failed" "a-failed-server-loses-its-connections", "The server was dead, or failed its checks.";
    NoServer "no-server" "requests-fail-while-no-server-is-available", "All servers of the service were down or drained.";
    NoRetry "no-retry" "a-request-is-retried-only-once", "More servers failed under the request than it has retries.";
    Evicted "evicted" "a-drain-can-disconnect-clients", "The server was drained with `--move`.";
    Unlisted "unlisted" "a-machine-that-leaves-dns-loses-its-clients", "The machine had left DNS.";
    OwnChecks "own-checks" "a-node-without-contact-relies-on-its-own-checks", "A node without contact acted on its own checks.";

    RoleChanged "role-changed" "a-change-of-role-ends-sessions", "The database had another role.";
    RoleUnseen "role-unseen" "a-new-role-is-seen-only-at-the-next-check", "No check had seen the new role yet.";
    RoleHidden "role-hidden" "a-fault-can-hide-a-new-role", "A fault kept the checks from seeing the new role.";
    NoReplica "no-replica" "readers-can-reach-the-primary", "The replica was down, starting, or a primary.";
    ChoseAlone "chose-alone" "nodes-without-contact-can-choose-different-primaries", "A node chose the primary without the other one.";
    Deposed "deposed" "writers-are-refused-if-the-only-primary-is-deposed", "The primary had lost the writers, and needed `server ready`.";

    NodeDown "node-down" "a-failed-node-loses-its-proxied-connections", "The node of the connection died or was stopped.";
    LinkDown "link-down" "a-broken-link-interrupts-clients", "The holder had lost a link.";
    UnplannedMove "unplanned-move" "a-move-keeps-connections-only-while-the-nodes-have-contact", "The address moved while the nodes had no contact.";
    SpreadApart "spread-apart" "nodes-without-contact-reset-each-others-connections", "The nodes of a spread address had no contact.";
    HinderedStop "hindered-stop" "a-failed-node-loses-its-proxied-connections", "A stop had no ready standby, or slow servers.";
    Flush "flush" "flushing-the-firewall-breaks-connections", "A firewall dropped packets, or had replaced Cygnet's rules.";
    NotCopied "not-copied" "connections-without-a-copy-can-be-lost", "The address moved before the other node had a copy of a new connection.";
    CopiesLost "copies-lost" "a-restarted-node-has-no-copies-at-first", "A second fault came before a restarted node had its copies again.";
    ConntrackExpired "conntrack-expired" "connections-to-an-unreachable-server-expire", "The server was unreachable until the conntrack entry had expired.";
    Retransmission "retransmission" "connections-pause-during-a-failover", "The session paused for packets that a fault had lost.";
    MissedEnd "missed-end" "sessions-can-outlive-their-clients", "A node missed the last packets of a connection.";
    AddressLeft "address-left" "keep-alive-connections-end-after-a-move-or-an-upgrade", "The node's address, share or process was replaced.";
    HolderBehindCut "holder-behind-cut" "a-node-that-is-cut-off-keeps-the-address", "A node that is cut off held the address too.";
    LastResort "last-resort" "an-impaired-node-serves-if-no-better-one-can", "The other node could not take over either.";

    NotReplicated "not-replicated" "a-drain-reaches-only-the-connected-nodes", "A change could not reach the node yet.";
    StickyUnshared "sticky-unshared" "new-sticky-clients-are-not-saved-without-a-quorum", "The client first connected while the log was held up.";
    OldProcess "old-process" "an-old-process-does-not-follow-every-change", "The old process of an upgrade had the connection.";
    YoungProcess "young-process" "a-drain-waits-longer-after-a-restart", "A new process could not know yet that a drained server was idle.";
    OlderProgram "older-program" "an-older-node-lacks-newer-behaviour", "A node ran a program that lacks the promise.";
    UpgradeAfterMove "upgrade-after-move" "an-upgrade-waits-for-the-connections-of-a-move", "Connections of a move still went through a former holder.";
    CheckUntried "check-untried" "a-wrong-health-check-can-pass-its-test-run", "A wrong check met only servers that were down.";
    Partitioned "partitioned" "a-broken-link-interrupts-clients", "A link was broken, so the nodes' views were not compared.";
    TotalsLost "totals-lost" "a-crash-loses-the-newest-totals", "A node lost its totals in a crash.";

    HookFails "hook-fails" "a-hook-can-fail-or-run-twice", "The hook failed on every node that could run it.";
    Flapping "flapping" "an-all-clear-can-be-late", "The all-clear of a flapping condition waited.";
    AnnouncedApart "announced-apart" "nodes-without-contact-each-send-an-alert", "Nodes without contact each announced a condition.";
    SenderDown "sender-down" "an-all-clear-can-be-late", "The all-clear waited for the node that had sent the alert.";
    RenewedApart "renewed-apart" "nodes-without-contact-can-order-twice", "Nodes without contact each renewed.";
    RenewalHindered "renewal-hindered" "several-faults-can-delay-a-renewal-past-the-expiry", "Faults left no time for a renewal before the expiry.";
    RenewalUnshared "renewal-unshared" "a-request-to-renew-can-have-no-effect", "A request to renew had not reached the log, or joined an open order.";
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
    fn each_excuse_is_a_known_limit() {
        for excuse in ALL {
            assert!(crate::manual::is_known_limit(excuse.manual), "{}", excuse.manual);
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
