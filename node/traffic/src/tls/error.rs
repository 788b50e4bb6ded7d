//! The errors of TLS, with texts that name the cause.

use std::io;
use std::path::{Path, PathBuf};

use cygnet_config::{CLUSTER_FILE, Problem};
use cygnet_netlink::tls::ssl::TlsFailure;
use openssl::error::ErrorStack;
use openssl::ssl::{ErrorCode, SslRef};
use openssl::x509::X509VerifyResult;
use thiserror::Error;

use super::client_hello::HELLO_MAX;
use super::session::LEFT_MAX;

/// Why a session has failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum TlsError {
    /// The first bytes are not TLS.
    #[error("the peer does not speak TLS ({0})")]
    NotTls(String),
    /// The ClientHello exceeds the length limit.
    #[error("the ClientHello is longer than {HELLO_MAX} bytes")]
    HelloTooLong,
    /// The peer ended the session with an alert; its description (RFC 8446 section 6).
    #[error("the peer ended the session with the alert: {0}")]
    Alert(String),
    /// The peer's certificate was rejected, or is missing.
    #[error("the peer's certificate: {0}")]
    Certificate(CertificateError),
    /// The handshake failed: no common parameters, or a protocol violation.
    #[error("handshake: {0}")]
    Handshake(String),
    /// A site with `tls = "refuse"` has the client's server name.
    #[error("the server name (SNI) is missing or not served, and a site has tls = \"refuse\"")]
    UnrecognizedName,
    /// A record that cannot be decrypted, or violates the protocol.
    #[error("record: {0}")]
    Record(String),
    /// The caller kept feeding a session without reading its plain bytes.
    #[error("more than {LEFT_MAX} bytes wait to be read")]
    Backlog,
    /// Neither the configuration nor the address says which name the server must have.
    #[error("no name to check the server's certificate against: set its tls name")]
    NoName,
    /// Data before the end of the handshake.
    #[error("the handshake is not done")]
    NotReady,
    /// The library failed for another reason.
    #[error("TLS library: {0}")]
    Library(String),
}

/// Why the peer's certificate was rejected.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("{text}")]
pub struct CertificateError {
    pub(super) kind: CertificateErrorKind,
    text: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CertificateErrorKind {
    Missing,
    Revoked,
    /// The revocation list of its CA is missing or unusable.
    NoRevocationList,
    UnknownIssuer,
    Other,
}

impl CertificateError {
    pub(crate) const fn missing(text: &'static str) -> Self {
        Self { kind: CertificateErrorKind::Missing, text }
    }
}

impl From<X509VerifyResult> for CertificateError {
    fn from(result: X509VerifyResult) -> Self {
        // The `openssl` crate names none of the codes, so the library's text classifies them.
        let text = result.error_string();
        let kind = if text.contains("CRL") {
            CertificateErrorKind::NoRevocationList
        } else if text.contains("revoked") {
            CertificateErrorKind::Revoked
        } else if text.contains("issuer certificate") || text.contains("in certificate chain") {
            CertificateErrorKind::UnknownIssuer
        } else {
            CertificateErrorKind::Other
        };
        Self { kind, text }
    }
}

impl From<ErrorStack> for TlsError {
    fn from(stack: ErrorStack) -> Self {
        Self::Library(error_text(&stack))
    }
}

impl TlsError {
    /// Whether a certificate was refused for want of a usable revocation list. A client's then has valid signatures.
    pub(crate) fn lacks_revocation_list(&self) -> bool {
        matches!(self, Self::Certificate(error) if error.kind == CertificateErrorKind::NoRevocationList)
    }

    pub(crate) fn has_unknown_issuer(&self) -> bool {
        matches!(self, Self::Certificate(error) if error.kind == CertificateErrorKind::UnknownIssuer)
    }

    /// The error of a session with a client, in words that say whose doing it is.
    pub(crate) fn explain_for_client(&self) -> String {
        match self {
            Self::NotTls(reason) => format!("the client does not speak TLS ({reason})"),
            Self::Alert(alert) => format!("the client has ended TLS with the alert: {alert}"),
            Self::Certificate(error) => format!("the client's certificate: {error}"),
            Self::Handshake(reason) if NO_COMMON_VERSION.iter().any(|known| reason.contains(known)) => {
                format!(
                    "the client's TLS version is not accepted: see `oldest` and `newest` in `tls` ({reason})"
                )
            }
            Self::Handshake(reason) => format!("the TLS handshake has failed: {reason}"),
            other => format!("TLS: {other}"),
        }
    }

    /// Classifies the library's error about `ssl`. `handshake_done`: the handshake was complete.
    pub(crate) fn of(ssl: &SslRef, error: &openssl::ssl::Error, handshake_done: bool) -> Self {
        let reason = error.ssl_error().map_or_else(|| error.to_string(), error_text);
        Self::judge(ssl, error.code(), reason, handshake_done)
    }

    /// Classifies the failure of a session that reads and writes memory buffers.
    pub(super) fn of_failure(ssl: &SslRef, failure: &TlsFailure, handshake_done: bool) -> Self {
        let reason = failure.stack.as_ref().map_or_else(|| "no further details".to_owned(), error_text);
        Self::judge(ssl, failure.code, reason, handshake_done)
    }

    /// The numbers of reasons differ between the libraries, so their text classifies them.
    fn judge(ssl: &SslRef, code: ErrorCode, reason: String, handshake_done: bool) -> Self {
        let verified = ssl.verify_result();
        if let Some(alert) = reason.split_once("alert ").map(|(_, alert)| alert) {
            Self::Alert(alert.to_owned())
        } else if reason.contains("certificate verify failed") && verified != X509VerifyResult::OK {
            Self::Certificate(verified.into())
        } else if reason.contains("did not return a certificate") {
            Self::Certificate(CertificateError::missing("none was presented, but one is required"))
        } else if handshake_done {
            Self::Record(reason)
        } else if NOT_TLS.iter().any(|known| reason.contains(known)) {
            Self::NotTls(reason)
        } else if code == ErrorCode::SSL {
            Self::Handshake(reason)
        } else {
            Self::Library(reason)
        }
    }
}

/// Why a client's handshake has failed, in few enough classes for a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeFailure {
    NotTls,
    /// There is no common version, cipher, group or protocol.
    Negotiation,
    /// The client has ended it, usually because it refuses our certificate.
    ClientAlert,
    CertificateMissing,
    CertificateRevoked,
    CertificateInvalid,
    Other,
}

impl HandshakeFailure {
    /// All of them, each with its label.
    pub const ALL: [(Self, &str); 7] = [
        (Self::NotTls, "not-tls"),
        (Self::Negotiation, "negotiation"),
        (Self::ClientAlert, "client-alert"),
        (Self::CertificateMissing, "certificate-missing"),
        (Self::CertificateRevoked, "certificate-revoked"),
        (Self::CertificateInvalid, "certificate-invalid"),
        (Self::Other, "other"),
    ];

    pub(crate) fn of(error: &TlsError) -> Self {
        match error {
            TlsError::NotTls(_) => Self::NotTls,
            TlsError::Handshake(_) => Self::Negotiation,
            TlsError::Alert(_) => Self::ClientAlert,
            TlsError::Certificate(error) => match error.kind {
                CertificateErrorKind::Missing => Self::CertificateMissing,
                CertificateErrorKind::Revoked => Self::CertificateRevoked,
                _ => Self::CertificateInvalid,
            },
            _ => Self::Other,
        }
    }
}

/// The errors that the TLS libraries report for a client without an accepted version.
const NO_COMMON_VERSION: &[&str] = &["unsupported protocol", "version too low"];

/// The errors that the TLS libraries report for bytes that are not TLS.
const NOT_TLS: &[&str] = &[
    "http request",
    "https proxy request",
    "wrong version number",
    "unknown protocol",
    "packet length too long",
];

/// The library's reason in one form: OpenSSL writes "no shared cipher", AWS-LC "NO_SHARED_CIPHER". A reason
/// of the library's TLS part is preferred to those of the parts below, which is often "EVP lib".
fn error_text(stack: &ErrorStack) -> String {
    let of_tls =
        |error: &&openssl::error::Error| error.library().is_some_and(|library| library.contains("SSL"));
    let (reason, errors) = (openssl::error::Error::reason, stack.errors());
    match errors.iter().filter(of_tls).find_map(reason).or_else(|| errors.iter().find_map(reason)) {
        Some(reason) => reason.replace('_', " ").to_lowercase(),
        None => stack.to_string(),
    }
}

/// Why a context cannot be built from its files and settings. Each message names a remedy.
#[derive(Debug, Error)]
pub enum ContextError {
    /// A configured file is missing or cannot be read.
    #[error("{path}: {source}: {}", readable(.source), path = .path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    /// A file is longer than any file of its kind.
    #[error("{path}: longer than {limit} bytes, so it is not {what}", path = .path.display())]
    TooLong {
        path: PathBuf,
        /// The expected content.
        what: &'static str,
        /// The limit in bytes.
        limit: u64,
    },
    /// The file has no certificate.
    #[error("{path}: no certificate in PEM form (BEGIN CERTIFICATE) in it ({reason})", path = .path.display())]
    NoCertificate {
        path: PathBuf,
        /// The library's reason.
        reason: String,
    },
    /// The file has no revocation list.
    #[error("{path}: no revocation list in PEM form (BEGIN X509 CRL) or DER in it ({reason})", path = .path.display())]
    NoRevocations {
        path: PathBuf,
        /// The library's reason.
        reason: String,
    },
    /// The file has a delta list, which the library cannot apply.
    #[error("{path}: it has a delta revocation list, which would hide the revocations of the full list: have the CA issue \
             a new full list, and leave the delta out", path = .path.display())]
    DeltaList { path: PathBuf },
    /// A new revocation list would refuse all peers of its CA, or undo revocations.
    #[error("{path}: the revocation list of {issuer} {defect}", path = .path.display())]
    WorseList {
        path: PathBuf,
        issuer: String,
        /// The cause and the remedy.
        defect: String,
    },
    /// No certificate would pass with a new file of authorities.
    #[error("{path}: no certificate would pass with these CAs ({reason}): it needs a valid root CA, and with revocation \
             lists a list of that root", path = .path.display())]
    WorseAuthorities { path: PathBuf, reason: &'static str },
    /// The file has no key.
    #[error("{path}: no private key in PEM form (BEGIN PRIVATE KEY) in it ({reason}): name the key's file, \
             or append the key to the certificate", path = .path.display())]
    NoKey {
        path: PathBuf,
        /// The library's reason.
        reason: String,
    },
    /// The key has a passphrase, which a daemon cannot prompt for.
    #[error("{path}: the key is protected by a passphrase: store it without (openssl pkey -in {path} -out NEW), \
             readable by the user of Cygnet alone", path = .path.display())]
    Passphrase { path: PathBuf },
    /// The key has explicit curve parameters.
    #[error("{path}: its key spells out an elliptic curve instead of naming it (explicit parameters), which clients refuse: have \
             a certificate made for a new key (openssl ecparam -name prime256v1 -genkey -noout)", path = .path.display())]
    ExplicitCurve { path: PathBuf },
    /// The key does not belong to the certificate.
    #[error("{key}: this key does not belong to the certificate in {certificate}: after a renewal both must be replaced",
            key = .key.display(), certificate = .certificate.display())]
    KeyMismatch {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's file.
        key: PathBuf,
    },
    /// The cluster stores no certificate of that name.
    #[error("{name}: the cluster keeps no such certificate: `cygnet certificate add` puts it there, `cygnet certificate \
             list` shows what it keeps", name = .name.display())]
    NotKept {
        /// The name in the configuration.
        name: PathBuf,
    },
    /// The cluster stores the certificate, but this node cannot decrypt it.
    #[error("{name}: this node cannot open it: authority.key is missing in its state directory, or is not that of the \
             cluster: remove the node from the cluster, and join it again", name = .name.display())]
    Locked {
        /// The name in the configuration.
        name: PathBuf,
    },
    /// The certificate has expired.
    #[error("{path}: the certificate expired on {since}: renew it", path = .path.display())]
    Expired {
        path: PathBuf,
        /// The certificate's notAfter.
        since: String,
    },
    /// The certificate is not valid yet.
    #[error("{path}: the certificate is valid only from {from} on: check this node's clock", path = .path.display())]
    NotYetValid {
        path: PathBuf,
        /// The certificate's notBefore.
        from: String,
    },
    /// Clients would refuse a new certificate, and accept the one in use.
    #[error("{path}: clients would refuse the new certificate, because {reason}", path = .path.display())]
    Worse { path: PathBuf, reason: String },
    /// Servers would refuse a new client certificate, and accept the one in use.
    #[error("{path}: servers would refuse the new certificate ({reason}): it needs the usage clientAuth, and its chain", path = .path.display())]
    NotForClients { path: PathBuf, reason: &'static str },
    /// The library rejects the content of a file.
    #[error("{path}: the TLS library refuses it: {reason}", path = .path.display())]
    Refused {
        path: PathBuf,
        /// The library's reason.
        reason: String,
    },
    /// The library rejects a setting.
    #[error("{setting} = {value:?}: the TLS library ({library}) refuses it: {reason}")]
    Setting {
        setting: &'static str,
        value: String,
        /// The library's name and version.
        library: &'static str,
        /// The library's reason.
        reason: String,
    },
    /// Client certificates are required, but no authority for them is configured.
    #[error("client certificates are required, but no authority for them is named: set client_authorities")]
    NoClientAuthorities,
    /// A directory has more certificates than the limit.
    #[error("{path}: more than {limit} certificates", path = .path.display())]
    TooManyNames { path: PathBuf, limit: usize },
    /// An OCSP response that clients would reject.
    #[error("{path}: {reason}: nothing is stapled until the file is replaced", path = .path.display())]
    Ocsp {
        path: PathBuf,
        /// The library's reason.
        reason: String,
    },
    /// The library failed for another reason.
    #[error("TLS library: {0}")]
    Library(#[from] ErrorStack),
}

impl ContextError {
    /// The error as a problem of this key of the cluster file. Its text has the remedy.
    pub fn to_problem(&self, key: impl Into<String>) -> Problem {
        Problem::new(CLUSTER_FILE, key, self.to_string(), "").with_unusable_file(self.path())
    }

    /// The file that is at fault.
    fn path(&self) -> Option<&Path> {
        match self {
            Self::Unreadable { path, .. }
            | Self::TooLong { path, .. }
            | Self::NoCertificate { path, .. }
            | Self::NoRevocations { path, .. }
            | Self::DeltaList { path }
            | Self::WorseList { path, .. }
            | Self::WorseAuthorities { path, .. }
            | Self::NoKey { path, .. }
            | Self::Passphrase { path }
            | Self::ExplicitCurve { path }
            | Self::Expired { path, .. }
            | Self::NotYetValid { path, .. }
            | Self::Worse { path, .. }
            | Self::NotForClients { path, .. }
            | Self::Refused { path, .. }
            | Self::TooManyNames { path, .. }
            | Self::Ocsp { path, .. }
            | Self::KeyMismatch { key: path, .. } => Some(path),
            Self::NotKept { .. }
            | Self::Locked { .. }
            | Self::Setting { .. }
            | Self::NoClientAuthorities
            | Self::Library(_) => None,
        }
    }

    /// The library's error about the content of `path`.
    pub(super) fn refused(path: &Path, stack: &ErrorStack) -> Self {
        Self::Refused { path: path.to_owned(), reason: error_text(stack) }
    }

    /// The library's error about a setting.
    pub(super) fn setting(setting: &'static str, value: &str, stack: &ErrorStack) -> Self {
        let (value, library) = (value.to_owned(), openssl::version::version());
        Self::Setting { setting, value, library, reason: error_text(stack) }
    }
}

/// The remedy for a file that cannot be read.
fn readable(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "the user that Cygnet runs as must be able to read it, and to enter the directories above it"
        }
        _ => "check the path",
    }
}

/// The library's reason alone, for messages.
pub(super) fn reason(stack: &ErrorStack) -> String {
    error_text(stack)
}
