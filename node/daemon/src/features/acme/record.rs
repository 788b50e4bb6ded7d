//! The documents in the replicated log and in the state directory, and how two versions of one are merged. Pure.
//!
//! They are JSON, and other versions of the program read them: keep the names, and give new fields a default.
//! Times are seconds since 1970.

use std::collections::BTreeMap;

use cygnet_base::coverage;
use cygnet_config::model::{Authority, KeyType};
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

/// A private key, encrypted for its record, in base64.
pub type SealedKey = String;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Record {
    Account(Account),
    Renewal(Box<Renewal>),
}

/// The cluster's account at one authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    pub url: String,
    /// The library's credentials, which include the key.
    pub credentials: SealedKey,
    pub email: Option<String>,
    /// Whether the authority no longer knows the account.
    pub is_gone: bool,
}

/// The certificates for one set of names, and the progress towards the next one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Renewal {
    pub names: Vec<String>,
    pub certificates: BTreeMap<KeyType, Issued>,
    pub order: Option<Order>,
    pub failures: Failures,
    /// The dns-01 challenges of former orders whose records are still to be removed, by directory.
    pub stale_dns: BTreeMap<String, Vec<Challenge>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issued {
    pub directory: String,
    #[serde(flatten)]
    pub chain: Chain,
    pub key: SealedKey,
    pub obtained: i64,
    /// The challenge that has worked last, which the next renewal tries first.
    pub challenge: Option<ChallengeKind>,
    /// The names for which dns-01 has worked instead.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dns_names: Vec<String>,
    /// The time of renewal within the window that the authority suggests (ARI).
    pub suggested: Option<i64>,
    /// Whether an operator has requested its renewal.
    pub is_requested: bool,
}

/// A certificate with its issuers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    pub pem: String,
    pub not_before: i64,
    pub not_after: i64,
    /// The identifier for ARI (RFC 9773 section 4.1), if the certificate names the key of its issuer.
    pub ari_id: Option<String>,
}

/// An open order, with everything that another node needs to finish it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub directory: String,
    /// The URL of the account that has placed it.
    pub account: String,
    pub url: String,
    pub key_type: KeyType,
    pub key: SealedKey,
    /// One for each name that the authority has not validated recently.
    pub challenges: Vec<Challenge>,
    /// Whether the DNS records of its challenges were added.
    pub has_dns_records: bool,
    /// How many attempts have ended because the authority was unavailable.
    pub interruptions: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    pub kind: ChallengeKind,
    /// The name as ordered, with `*.` for a wildcard.
    pub name: String,
    pub token: String,
    pub key_authorization: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChallengeKind {
    #[serde(rename = "tls-alpn-01")]
    TlsAlpn,
    #[serde(rename = "http-01")]
    Http,
    #[serde(rename = "dns-01")]
    Dns,
}

/// The failures since the last certificate. An attempt tries each authority with each challenge.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Failures {
    /// The number of failed attempts.
    pub attempts: u32,
    /// Why the last one has failed.
    pub reason: String,
    /// The end of the back-off.
    pub retry_at: i64,
    /// The digest of the settings with which it has failed. Other settings end the back-off.
    pub settings: String,
    /// The failures within the current attempt.
    pub tried: Vec<Tried>,
    /// Whether an operator has requested the current attempt.
    pub is_requested: bool,
    /// Whether the next attempt is left to a standby, because the holder could not reach the authority.
    pub is_delegated: bool,
    /// The end of each authority's `Retry-After`, by directory.
    pub blocked: BTreeMap<String, i64>,
    /// Those of them that hold for all certificates.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub blocked_for_all: BTreeMap<String, i64>,
    /// The last result of each authority and challenge that was about names.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub refusals: Vec<Refusal>,
}

/// The names that have made an order fail.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub directory: String,
    /// `None` if no other challenge would help at this authority.
    pub challenge: Option<ChallengeKind>,
    /// Empty if the authority does not say which.
    pub names: Vec<String>,
}

impl Failures {
    /// Forgets everything but each `Retry-After` that still holds.
    pub(super) fn clear(&mut self, now: i64) {
        self.blocked.retain(|_, until| *until > now);
        self.blocked_for_all.retain(|_, until| *until > now);
        let Self { blocked, blocked_for_all, .. } = std::mem::take(self);
        *self = Self { blocked, blocked_for_all, ..Self::default() };
    }

    /// Adds a refusal in place of those that it outdates.
    pub(super) fn note_refusal(&mut self, new: Refusal) {
        self.refusals.retain(|old| {
            old.directory != new.directory
                || old.challenge.zip(new.challenge).is_some_and(|(one, other)| one != other)
        });
        self.refusals.push(new);
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tried {
    pub directory: String,
    /// `None` if no other challenge would help at this authority.
    pub challenge: Option<ChallengeKind>,
    pub reason: String,
    /// Whether the authority has refused a name, which counts towards its limits.
    #[serde(default)]
    pub is_refusal: bool,
    /// The names that the authority could not validate by dns-01. The other challenges fail for all names at once.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dns_names: Vec<String>,
    /// The names whose DNS records could not be added, which has cost no validation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unpublished: Vec<String>,
}

/// A short digest in hexadecimal, the same on all nodes.
pub(super) fn digest(text: &str) -> String {
    HEXLOWER.encode(&openssl::sha::sha256(text.as_bytes())[..8])
}

/// The name of the record for these names.
pub(super) fn renewal_id(names: &[String]) -> String {
    format!("certificate {}", digest(&names.join(",")))
}

/// The name of the record for the account at an authority. Another external account is another account.
pub(super) fn account_id(authority: &Authority) -> String {
    let external = authority.eab.as_ref().map_or("", |eab| &eab.id);
    format!("account {}", digest(&format!("{} {external}", authority.directory)))
}

impl ChallengeKind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::TlsAlpn => "tls-alpn-01",
            Self::Http => "http-01",
            Self::Dns => "dns-01",
        }
    }
}

impl Chain {
    pub(super) fn lifetime(&self) -> i64 {
        self.not_after - self.not_before
    }
}

impl Order {
    pub fn dns_challenges(&self) -> Vec<Challenge> {
        self.challenges.iter().filter(|challenge| challenge.kind == ChallengeKind::Dns).cloned().collect()
    }

    /// The kind of its challenges that the nodes respond to themselves.
    pub(super) fn served_challenge(&self) -> Option<ChallengeKind> {
        self.challenges.iter().map(|challenge| challenge.kind).find(|kind| *kind != ChallengeKind::Dns)
    }
}

impl Record {
    /// Merges a version that this node has written with one that another node has committed meanwhile.
    pub(super) fn merge(committed: &Self, own: &Self) -> Self {
        match (committed, own) {
            (Self::Renewal(committed), Self::Renewal(own)) => Self::Renewal(Box::new(committed.merge(own))),
            (Self::Account(committed), Self::Account(account))
                if committed.is_gone && committed.url != account.url =>
            {
                own.clone()
            }
            _ => committed.clone(),
        }
    }
}

impl Renewal {
    /// The certificate that was obtained last.
    pub(super) fn newest(&self) -> Option<&Issued> {
        self.certificates.values().max_by_key(|issued| issued.obtained)
    }

    /// Ends the open order, and notes its DNS records for removal: a node that has died may have added some of them.
    pub(super) fn close_order(&mut self) {
        if let Some(order) = self.order.take() {
            self.note_stale(&order.directory, order.dns_challenges());
        }
    }

    fn note_stale(&mut self, directory: &str, challenges: Vec<Challenge>) {
        for challenge in challenges {
            let stale = self.stale_dns.entry(directory.to_owned()).or_default();
            if !stale.contains(&challenge) {
                stale.push(challenge);
            }
        }
    }

    /// Of two certificates the later expiry wins. Otherwise the committed version does, unless it has made no progress.
    fn merge(&self, own: &Self) -> Self {
        let expiry = |of: &Self, key_type| of.certificates.get(key_type).map(|it| it.chain.not_after);
        let newer: Vec<_> =
            own.certificates.iter().filter(|(it, _)| expiry(own, it) > expiry(self, it)).collect();
        let is_behind = self.certificates.keys().any(|it| expiry(self, it) > expiry(own, it));
        let has_failed_later = own.failures.retry_at > self.failures.retry_at;
        let mut merged = self.clone();
        if !newer.is_empty() || (!is_behind && has_failed_later) {
            merged.failures = own.failures.clone();
        }
        for (key_type, issued) in newer {
            merged.certificates.insert(*key_type, issued.clone());
            if merged.order.as_ref().is_some_and(|order| order.key_type == *key_type) {
                merged.close_order();
            }
        }
        if merged.order.is_none() && !is_behind {
            merged.order.clone_from(&own.order);
        }
        let abandoned = own.order.iter().map(|order| (&order.directory, order.dns_challenges()));
        let stale = own.stale_dns.iter().map(|(directory, challenges)| (directory, challenges.clone()));
        for (directory, mut challenges) in abandoned.chain(stale) {
            challenges.retain(|it| merged.order.as_ref().is_none_or(|order| !order.challenges.contains(it)));
            merged.note_stale(directory, challenges);
        }
        debug_assert!(
            self.certificates
                .keys()
                .chain(own.certificates.keys())
                .all(|it| expiry(&merged, it) == expiry(self, it).max(expiry(own, it))),
            "a merge keeps the later certificate of each key type"
        );
        coverage::mark_if("acme: a merge drops an open order", || {
            own.order
                .as_ref()
                .is_some_and(|order| merged.order.as_ref().is_none_or(|kept| kept.url != order.url))
        });
        merged
    }
}
