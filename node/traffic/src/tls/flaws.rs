//! Judges a certificate as a client would: its names, purpose, dates and chain.
//!
//! Which authorities a client trusts is unknown here, so the top of the chain counts as trusted.

use std::net::IpAddr;
use std::path::Path;

use cygnet_base::names::FirstNames;
use openssl::error::ErrorStack;
use openssl::x509::{X509PurposeId, X509Ref};
use serde::{Deserialize, Serialize};

use super::credentials::{Credentials, is_root};
use super::expiry::Lifetime;
use super::needed::needed;
use super::verification::LazyVerification;

/// The start of the DER of the policies 2.23.140.1.2.N, by which the CA/Browser Forum marks public server certificates.
const PUBLIC_POLICY: &[u8] = &[0x06, 0x06, 0x67, 0x81, 0x0c, 0x01, 0x02];

/// Why handshakes of a service fail, or are about to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flaw {
    pub kind: FlawKind,
    /// The certificate's file, or its name in the configuration.
    pub file: String,
    /// The affected names; empty if the configuration has no names for the service.
    pub names: Vec<String>,
    pub what: String,
    pub remedy: String,
}

impl Flaw {
    /// Whether clients of `name` lose by this flaw, if the certificate in use has the `present` ones. Without a name, any
    /// flaw counts.
    #[must_use]
    pub fn is_worse_for(&self, name: Option<&String>, present: &[Self]) -> bool {
        let concerns =
            |flaw: &Self| flaw.names.is_empty() || name.is_none_or(|name| flaw.names.contains(name));
        let is_as_grave = |flaw: &Self| self.kind == FlawKind::Doubtful || flaw.kind != FlawKind::Doubtful;
        concerns(self) && !present.iter().any(|flaw| concerns(flaw) && is_as_grave(flaw))
    }
}

/// Everything that the operator should know about the TLS files of a service.
#[derive(Debug, Default)]
pub struct Review {
    pub flaws: Vec<Flaw>,
    /// Remarks that leave the verdict as it is, each with its remedy.
    pub notes: Vec<(String, String)>,
    /// The times at which a flaw gets worse, seconds since 1970.
    pub deadlines: Vec<i64>,
}

impl Review {
    /// Adds a flaw once, although many names or servers share its file.
    pub(super) fn add(&mut self, flaw: Flaw) {
        if !self.flaws.contains(&flaw) {
            self.flaws.push(flaw);
        }
    }

    pub(super) fn note(&mut self, what: String, remedy: &str) {
        if self.notes.iter().all(|(known, _)| *known != what) {
            self.notes.push((what, remedy.to_owned()));
        }
    }
}

/// The effect of a flaw.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FlawKind {
    /// Some kinds of client refuse the certificate.
    Doubtful,
    /// All clients refuse it.
    Refused,
    /// All clients refuse it, because it or one of its issuers has expired.
    Expired,
    /// ACME has not issued a certificate for the names.
    NotIssued,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    OtherNames,
    NotIssued,
    Expired,
    NotYetValid,
    /// With the library's reason.
    Invalid(&'static str),
    Staging,
    NoHandshake,
    /// With the version of TLS.
    NoHandshakeIn(&'static str),
    /// The second certificate of the file, for clients without ECDSA, has one of the other flaws.
    RsaFlawed,
    IssuerMissing,
    OnlyCommonName,
    TopLevelWildcard,
}

impl Cause {
    pub(super) fn kind(self) -> FlawKind {
        match self {
            Self::NotIssued => FlawKind::NotIssued,
            Self::Expired => FlawKind::Expired,
            Self::IssuerMissing
            | Self::OnlyCommonName
            | Self::NoHandshakeIn(_)
            | Self::RsaFlawed
            | Self::TopLevelWildcard => FlawKind::Doubtful,
            Self::OtherNames | Self::NotYetValid | Self::Invalid(_) | Self::Staging | Self::NoHandshake => {
                FlawKind::Refused
            }
        }
    }
}

/// The properties of a certificate that clients check.
pub(super) struct Assessment {
    /// The names for which it is valid, in lower case.
    pub(super) names: Vec<String>,
    /// The lifetime of the member of the chain that expires first.
    pub(super) lifetime: Lifetime,
    /// From when the whole chain is valid.
    begins: i64,
    chain: LazyVerification,
    /// What else is wrong at any time, and for any name.
    defect: Option<Cause>,
    has_only_common_name: bool,
    /// The RSA certificate in the same file.
    pub(super) rsa: Option<Box<Self>>,
}

impl Assessment {
    /// `trial` is the defect that a handshake has shown.
    pub(super) fn of(
        credentials: &Credentials,
        is_staging: bool,
        trial: Option<Cause>,
    ) -> Result<Self, ErrorStack> {
        let certificate: &X509Ref = &credentials.certificate;
        let chain = needed(certificate, credentials.chain.iter().map(|member| &**member).collect())?;
        let mut begins = Lifetime::of_one(certificate)?.begins;
        for member in &chain {
            begins = begins.max(Lifetime::of_one(member)?.begins);
        }
        // No public root signs a server's certificate itself.
        let is_public = certificate.to_der()?.windows(PUBLIC_POLICY.len()).any(|it| it == PUBLIC_POLICY);
        let lacks_issuer = credentials.issuer.is_none()
            && !is_root(&credentials.certificate)
            && (is_public || credentials.has_others);
        let defect =
            is_staging.then_some(Cause::Staging).or(trial).or(lacks_issuer.then_some(Cause::IssuerMissing));
        Ok(Self {
            names: credentials.names().iter().map(|name| name.to_ascii_lowercase()).collect(),
            lifetime: Lifetime::of(certificate, chain.iter().copied())?,
            begins,
            chain: LazyVerification::new(credentials, &chain, X509PurposeId::SSL_SERVER),
            defect,
            has_only_common_name: certificate.subject_alt_names().is_none(),
            rsa: None,
        })
    }

    /// The gravest reason for a client of `name` to refuse the certificate at `now`.
    pub(super) fn cause(&self, name: Option<&str>, now: i64) -> Option<Cause> {
        match name {
            Some(name) if !covers(&self.names, name) => Some(Cause::OtherNames),
            Some(name) if self.needs_top_level_wildcard(name) && now <= self.lifetime.ends => {
                self.defect().or(Some(Cause::TopLevelWildcard))
            }
            _ if now > self.lifetime.ends => Some(Cause::Expired),
            _ if now < self.begins => Some(Cause::NotYetValid),
            Some(_) if self.has_only_common_name => self.defect().or(Some(Cause::OnlyCommonName)),
            _ => self.defect().or_else(|| self.rsa.as_ref()?.cause(name, now).map(|_| Cause::RsaFlawed)),
        }
    }

    fn defect(&self) -> Option<Cause> {
        self.chain.failure().map(Cause::Invalid).or(self.defect)
    }

    /// Whether a name that the certificate covers depends on a wildcard such as `*.lan`, which OpenSSL and curl ignore.
    fn needs_top_level_wildcard(&self, name: &str) -> bool {
        name.matches('.').count() == 1 && (name.starts_with('*') || self.names.iter().all(|own| own != name))
    }

    /// The cause in words, and its remedy.
    pub(super) fn explain(&self, cause: Cause, names: &[String]) -> (String, &'static str) {
        let full_chain = "use the file with the full chain, or name the intermediate certificates in `chain`";
        let (reason, remedy) = match cause {
            Cause::OtherNames | Cause::NotIssued => {
                let only = match self.names.is_empty() {
                    true => String::new(),
                    false => format!(", only for {}", FirstNames(&self.names)),
                };
                let reason = format!("it is not valid for {}{only}", FirstNames(names));
                return (reason, "use a certificate with these names, or remove them");
            }
            Cause::Invalid(reason) => {
                let reason = format!("it does not verify as the certificate of a TLS server ({reason})");
                return (reason, "check its key usage and its chain: openssl verify -purpose sslserver");
            }
            Cause::NoHandshakeIn(version) => {
                let reason =
                    format!("no handshake of TLS {version} succeeds with its key and these settings");
                return (reason, "allow its kind of key in `ciphers` and `groups`, or exclude that version");
            }
            Cause::NoHandshake => (
                "no handshake succeeds with its key and these settings",
                "check `ciphers` and `groups`, or use a P-256 or RSA key",
            ),
            Cause::RsaFlawed => (
                "its RSA certificate has expired, or has wrong names or a wrong chain",
                "renew both certificates",
            ),
            Cause::Expired => ("it or a certificate of its chain has expired", "renew it, with its chain"),
            Cause::NotYetValid => {
                ("it or a certificate of its chain is not valid yet", "check this node's clock")
            }
            Cause::Staging => (
                "it comes from a staging authority",
                "name the production directory in [[acme]] when the trial is over",
            ),
            Cause::TopLevelWildcard => (
                "a wildcard needs two labels after it",
                "list the names themselves, or use a domain such as *.home.lan",
            ),
            Cause::IssuerMissing => ("its chain lacks the certificate of its issuer", full_chain),
            Cause::OnlyCommonName => (
                "it has no subjectAltName, and browsers ignore the common name",
                "have it issued with a subjectAltName",
            ),
        };
        (reason.to_owned(), remedy)
    }

    pub(super) fn flaw(&self, file: &Path, cause: Cause, names: Vec<String>) -> Flaw {
        let (kind, file) = (cause.kind(), file.display().to_string());
        let (reason, remedy) = self.explain(cause, &names);
        let (what, remedy) = match kind {
            FlawKind::NotIssued => {
                (format!("there is no certificate for {}", FirstNames(&names)), "cygnet certificate list")
            }
            FlawKind::Doubtful => (format!("many clients refuse the certificate {file}: {reason}"), remedy),
            _ => (format!("clients refuse the certificate {file}: {reason}"), remedy),
        };
        Flaw { kind, file, names, what, remedy: remedy.to_owned() }
    }
}

/// Whether a certificate for `names` is valid for `wanted`, which is in lower case. A wildcard needs the same wildcard.
pub(super) fn covers(names: &[String], wanted: &str) -> bool {
    if let Ok(address) = wanted.parse::<IpAddr>() {
        return names.iter().any(|name| name.parse::<IpAddr>() == Ok(address));
    }
    let parent = wanted.split_once('.').map(|(_, parent)| parent);
    let is_wildcard_for = |name: &str| name.strip_prefix("*.").is_some_and(|rest| Some(rest) == parent);
    names.iter().any(|name| name == wanted || is_wildcard_for(name))
}
