//! Certificates that the cluster stores. The API accepts private keys, but never returns them.

use std::fmt;

use cygnet_traffic::tls::{Flaw, Stage};
use serde::{Deserialize, Serialize};

use crate::types::acme::AcmeCertificate;

/// A text in PEM format, which may contain a private key, or a password. Debug output omits the text.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PemText {
    /// The name of the source file, for messages.
    pub file: String,
    pub text: String,
}

impl fmt::Debug for PemText {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "PemText({}, {} bytes)", self.file, self.text.len())
    }
}

/// `POST /v1/certificates`: a certificate with its key for the cluster to store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PutCertificate {
    /// The name under which the cluster stores it.
    pub name: String,
    /// The certificate, optionally with its chain and its key. Empty if it is a password.
    #[serde(default)]
    pub certificate: PemText,
    /// A password for health checks, instead of a certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<PemText>,
    /// The private key; `None` if `certificate` contains it.
    #[serde(default)]
    pub key: Option<PemText>,
    /// Further certificates of the chain.
    #[serde(default)]
    pub chain: Option<PemText>,
    /// Replace the certificate with this name.
    #[serde(default)]
    pub replace: bool,
    /// Even if clients would refuse it, and accept the one that it replaces.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// The author of the change.
    pub author: String,
}

/// `POST /v1/certificates/remove`: removes a certificate that the configuration does not name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveCertificate {
    pub name: String,
    /// The author of the change.
    pub author: String,
}

/// `GET /v1/certificates`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCertificates {
    /// All certificates, sorted by name.
    pub certificates: Vec<StoredCertificate>,
    /// The certificates that the cluster orders by itself.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acme: Vec<AcmeCertificate>,
    /// The certificates for local names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub local: Vec<LocalCertificate>,
}

/// A certificate that each node issues and renews by itself, with the cluster's authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalCertificate {
    pub names: Vec<String>,
    /// The services that present it.
    pub services: Vec<String>,
    /// Seconds until this node's certificate expires; `None` on a node that has none, such as a witness.
    pub left_s: Option<i64>,
    /// The file on this node with the certificate of the authority, which clients must trust.
    pub authority_file: String,
}

/// A certificate that the cluster stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCertificate {
    /// The name under which the cluster stores it.
    pub name: String,
    /// The user who added it.
    pub author: String,
    /// When the certificate was added, in ms since 1970, by the clock of the node that got the request.
    pub unix_ms: u64,
    /// The services that use it.
    pub services: Vec<String>,
    /// The public contents; `None` for a password, and on a node that cannot decrypt the certificate, such as a
    /// witness.
    pub content: Option<CertificateContent>,
    /// Whether the entry is a password instead of a certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub password: bool,
    /// Why clients would refuse it; only in the response to the request that stores it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A certificate in use that clients refuse.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateFlaw {
    pub service: String,
    #[serde(flatten)]
    pub flaw: Flaw,
}

/// The public part of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateContent {
    /// The names for which it is valid.
    pub names: Vec<String>,
    /// The expiry of the certificate or of one of its issuers, whichever is earlier, seconds since 1970.
    pub not_after: i64,
    /// Seconds until the expiry; negative if it has passed.
    pub left_s: i64,
    /// The urgency of a renewal.
    pub stage: Stage,
}
