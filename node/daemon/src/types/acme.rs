//! The state of ACME certificates in the API and in the reports between nodes.

use cygnet_config::model::ACME_CERTIFICATE;
use serde::{Deserialize, Serialize};

/// A certificate that the cluster orders and renews by itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeCertificate {
    pub names: Vec<String>,
    /// The services that present it.
    pub services: Vec<String>,
    /// The directory of the authority that has issued it; `None` before the first certificate.
    pub directory: Option<String>,
    /// The expiry, seconds since 1970; of two key types, the earlier one.
    pub not_after: Option<i64>,
    /// Seconds until then; negative: it has expired.
    pub left_s: Option<i64>,
    /// The time of the next order, seconds since 1970.
    pub next_attempt: i64,
    /// Seconds until then; 0 while an order is due or in progress.
    pub next_attempt_in_s: i64,
    /// Whether the renewal is due, and postponed because this node has no quorum.
    pub waits_for_quorum: bool,
    /// The number of attempts that have failed since the last certificate.
    pub failed_attempts: u32,
    /// Why the last one has failed, in the authority's words.
    pub error: Option<String>,
    /// Why the other nodes do not get this node's progress, although there is a quorum.
    pub replication_error: Option<String>,
    /// Whether it is not renewed, because clients trust it and the only authority is one for staging.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_authority: bool,
}

impl AcmeCertificate {
    /// Whether there is a certificate that has not expired.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.left_s.is_some_and(|left| left >= 0)
    }

    /// Whether the status has something to say about it.
    pub(crate) fn needs_attention(&self) -> bool {
        !self.is_valid()
            || self.lacks_authority
            || self.waits_for_quorum
            || self.error.is_some()
            || self.replication_error.is_some()
    }
}

/// `POST /v1/certificates/renew`: renews ACME certificates now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RenewCertificate {
    /// The name of a site or service, or one of the names of a certificate.
    pub name: String,
    /// The author of the request.
    pub author: String,
}

/// The response to [`RenewCertificate`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewing {
    /// The certificates that are due now.
    pub acme: Vec<AcmeCertificate>,
}

/// A node's progress with the records of ACME.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeReport {
    /// The revision whose certificates and challenges its data path has.
    pub revision: u64,
    /// Whether it has writes that the log lacks.
    pub has_unshared: bool,
    /// See `compat.rs`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub knows_refusals: bool,
}

impl AcmeReport {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Whether the `file` of a certificate in the status stands for one from ACME.
pub(crate) fn is_acme(file: &str) -> bool {
    file.strip_prefix(ACME_CERTIFICATE).is_some_and(|names| names.starts_with(':'))
}
