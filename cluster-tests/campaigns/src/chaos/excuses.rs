//! The reasons for which a promise forgives an observation or leaves out a check, and how often each was used.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

macro_rules! excuses {
    ($($variant:ident $name:literal $text:literal, $kind:ident($reason:literal);)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Excuse {
            $(#[doc = $text] $variant,)*
        }

        /// In the order of the variants of [`Excuse`].
        pub(super) const ALL: &[Description] =
            &[$(Description { name: $name, text: $text, reason: Reason::$kind($reason) },)*];
    };
}

pub(super) struct Description {
    pub name: &'static str,
    pub text: &'static str,
    pub reason: Reason,
}

/// Why an excused observation is no fault of the program.
pub(super) enum Reason {
    /// It would surprise an administrator. The anchor of its section in docs/reference/known-limits.md.
    KnownLimit(&'static str),
    /// It needs several faults at once. The first cell of its row in docs/develop/rare-cases.md.
    RareCase(&'static str),
    /// It follows from the fault, the command or the configuration, as this sentence explains.
    Expected(&'static str),
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::KnownLimit(anchor) => write!(f, "See known-limits.md#{anchor}"),
            Self::RareCase(case) => write!(f, "See rare-cases.md: {case}"),
            Self::Expected(why) => f.write_str(why),
        }
    }
}

excuses! {
    ServerFailed "server-failed" "The server was dead, or failed its checks.",
        Expected("A connection ends with its server, and `on_down` may reset it.");
    NoServer "no-server" "All servers of the service were down or drained.",
        Expected("Without a server, the only response is status 503.");
    NoRetry "no-retry" "More servers failed under the request than it has retries.",
        Expected("A request is repeated only once, so that it cannot crash all servers.");
    Evicted "evicted" "The server was drained with `--move`.",
        Expected("The operator has asked to end these connections.");
    Unlisted "unlisted" "The machine had left DNS.",
        Expected("DNS defines the servers, so a machine without a record is none.");
    Banned "banned" "The client was banned.",
        Expected("A ban ends the connections of its clients.");
    OwnChecks "own-checks" "A node without contact acted on its own checks.",
        Expected("No other node can confirm a failed check then.");

    RoleChanged "role-changed" "The database had another role.",
        Expected("`on_down` ends sessions so that clients reconnect to the right server.");
    RoleUnseen "role-unseen" "No check had seen the new role yet.",
        Expected("Only a check reveals a role.");
    RoleHidden "role-hidden" "A fault kept the checks from seeing the new role.",
        KnownLimit("a-demoted-primary-can-keep-getting-writers");
    NoReplica "no-replica" "The replica was down, starting, or a primary.",
        Expected("Readers fall back to the primary, unless `when_none` forbids it.");
    ChoseAlone "chose-alone" "A node chose the primary without the other one.",
        RareCase("Two chosen primaries");
    Deposed "deposed" "The primary had lost the writers, and needed `server ready`.",
        Expected("A deposed primary lacks the writes of its successor.");

    NodeDown "node-down" "The node of the connection died or was stopped.",
        Expected("A proxied connection ends with the process that has its sockets.");
    LinkDown "link-down" "The holder had lost a link.",
        Expected("No traffic passes a broken link, and the address takes time to move.");
    UnplannedMove "unplanned-move" "The address moved while the nodes had no contact.",
        KnownLimit("a-move-keeps-connections-only-while-the-nodes-have-contact");
    SpreadApart "spread-apart" "The nodes of a spread address had no contact.",
        KnownLimit("nodes-without-contact-reset-each-others-connections");
    ShareMoved "share-moved" "A node of a spread address lost or regained its share during a UDP flow.",
        Expected("The flows of a share begin anew on the node that gets it.");
    FaultyHolder "faulty-holder" "The address left a node that had a fault, during a UDP flow.",
        Expected("The flow begins anew on the node that does better.");
    OneExchange "one-exchange" "A UDP flow had had only one request and one response.",
        Expected("Such a flow is not kept, so that a flood of queries cannot delay a move.");
    PortsReleased "ports-released" "The node of a UDP flow was set to coexist.",
        Expected("It releases its ports to another program, and the command warns of that.");
    HinderedStop "hindered-stop" "A stop had no ready standby, or slow servers.",
        Expected("A stop waits two seconds for connections, and new ones need another node.");
    Flush "flush" "A firewall dropped packets, or had replaced Cygnet's rules.",
        KnownLimit("flushing-the-firewall-breaks-connections");
    NotCopied "not-copied" "The address moved before the other node had a copy of a new connection.",
        KnownLimit("connections-without-a-copy-can-be-lost");
    CopiesLost "copies-lost" "A second fault came before a restarted node had its copies again.",
        KnownLimit("a-restarted-standby-is-not-ready-at-once");
    ConntrackExpired "conntrack-expired" "The server was unreachable until the conntrack entry had expired.",
        Expected("The kernel drops an entry whose data stays unacknowledged.");
    Retransmission "retransmission" "The session paused for packets that a fault had lost.",
        Expected("TCP backs off, so a pause can last twice as long as the outage.");
    MissedEnd "missed-end" "A node missed the last packets of a connection.",
        KnownLimit("sessions-can-outlive-their-clients");
    AddressLeft "address-left" "The node's address, share or process was replaced.",
        Expected("HTTP connections are closed between requests, so that clients follow.");
    HolderBehindCut "holder-behind-cut" "A node that is cut off held the address too.",
        KnownLimit("a-node-that-is-cut-off-keeps-the-address");
    LastResort "last-resort" "The other node could not take over either.",
        Expected("An impaired node serves more clients than none.");

    NotReplicated "not-replicated" "A change could not reach the node yet.",
        KnownLimit("a-drain-reaches-only-the-connected-nodes");
    StickyUnshared "sticky-unshared" "The client first connected while the log was held up.",
        RareCase("Unsaved sticky client");
    OldProcess "old-process" "The old process of an upgrade had the connection.",
        KnownLimit("an-old-process-does-not-follow-every-change");
    YoungProcess "young-process" "A new process could not know yet that a drained server was idle.",
        Expected("It waits for `keep_alive`, in which a sticky client may still return.");
    CheckUntried "check-untried" "A wrong check met only servers that were down.",
        RareCase("Wrong check accepted");
    Partitioned "partitioned" "A link was broken, so the nodes' views were not compared.",
        Expected("Nodes without contact cannot agree on a view.");
    TotalsLost "totals-lost" "A node lost its totals in a crash.",
        KnownLimit("a-crash-loses-the-newest-totals");

    HookFails "hook-fails" "The hook failed on every node that could run it.",
        KnownLimit("a-hook-can-fail-or-run-twice");
    Flapping "flapping" "The all-clear of a flapping condition waited.",
        KnownLimit("an-all-clear-can-be-late");
    AnnouncedApart "announced-apart" "Nodes without contact each announced a condition.",
        KnownLimit("nodes-without-contact-each-send-an-alert");
    SenderDown "sender-down" "The all-clear waited for the node that had sent the alert.",
        KnownLimit("an-all-clear-can-be-late");
    LostWhileDrained "lost-while-drained" "The node that was lost had been drained.",
        Expected("A drained node may be stopped on purpose, so that sends no alert.");
    NamedInOutage "named-in-outage" "The alert about an outage named the node that was lost with the servers.",
        Expected("One incident sends one alert.");
    RenewedApart "renewed-apart" "Nodes without contact each renewed.",
        Expected("Neither node can know of the other's order.");
    RenewalHindered "renewal-hindered" "Faults left no time for a renewal before the expiry.",
        RareCase("Late renewal");
    RenewalUnshared "renewal-unshared" "A request to renew had not reached the log, or joined an open order.",
        RareCase("Lost request to renew");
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
    fn each_excuse_cites_the_manual_or_states_its_reason() {
        for excuse in ALL {
            match excuse.reason {
                Reason::KnownLimit(anchor) => assert!(crate::manual::is_known_limit(anchor), "{anchor}"),
                Reason::RareCase(case) => assert!(crate::manual::is_rare_case(case), "{case}"),
                Reason::Expected(why) => assert!(why.ends_with('.'), "{}: no sentence", excuse.name),
            }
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
