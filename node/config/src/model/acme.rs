//! Certificates that the cluster orders from an authority by ACME (RFC 8555).

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::local_names::{is_local, is_within};
use super::{ClusterConfig, Page, SecretSource, TlsConnect};

/// The directory of the default authority.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// The directory for trials at Let's Encrypt. No client trusts its certificates.
pub const LETS_ENCRYPT_STAGING: &str = "https://acme-staging-v02.api.letsencrypt.org/directory";

/// The domains of the authorities that are known to be public. Any other one may be private.
const PUBLIC_AUTHORITIES: [&str; 7] =
    ["actalis.com", "buypass.com", "buypass.no", "letsencrypt.org", "pki.goog", "ssl.com", "zerossl.com"];

/// The hosts of the authorities for trials.
const STAGING_HOSTS: [&str; 3] =
    ["acme-staging-v02.api.letsencrypt.org", "api.test4.buypass.no", "dv.acme-v02.test-api.pki.goog"];
/// Maximum number of labels in a name at Let's Encrypt.
const LABELS_MAX: usize = 10;

/// The value of `certificate` for ACME, and the prefix of a list of names.
pub const ACME_CERTIFICATE: &str = "acme";

/// A certificate authority: `[[acme]]`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Authority {
    /// The `https://` URL of its directory; unique in the file.
    pub directory: String,
    /// TLS towards the authority; `None`: the defaults.
    pub tls: Option<TlsConnect>,
    /// The contact address of the account.
    pub email: Option<String>,
    /// The certificate profile; `None`: the authority's default.
    pub profile: Option<String>,
    /// The types of key, each of which gets a certificate. Not empty, sorted, and equal for all authorities.
    pub keys: Vec<KeyType>,
    /// The external account binding.
    pub eab: Option<ExternalAccount>,
    /// The program that edits DNS records for dns-01, with its arguments; empty if there is none.
    pub dns: Vec<String>,
    /// The name server that takes these records as updates, instead of a program.
    pub rfc2136: Option<Rfc2136>,
}

impl Default for Authority {
    fn default() -> Self {
        Self {
            directory: LETS_ENCRYPT.to_owned(),
            tls: None,
            email: None,
            profile: None,
            keys: vec![KeyType::Ecdsa],
            eab: None,
            dns: Vec::new(),
            rfc2136: None,
        }
    }
}

impl Authority {
    /// The host of the directory, for messages.
    #[must_use]
    pub fn host(&self) -> &str {
        self.directory.split('/').nth(2).unwrap_or(&self.directory)
    }

    /// Whether the authority at a directory is meant for trials, so that no client trusts its certificates.
    #[must_use]
    pub fn is_staging(directory: &str) -> bool {
        let host = directory.split(['/', ':']).nth(3).unwrap_or_default();
        STAGING_HOSTS.iter().any(|known| known.eq_ignore_ascii_case(host))
    }

    fn is_lets_encrypt(&self) -> bool {
        [LETS_ENCRYPT, LETS_ENCRYPT_STAGING].contains(&self.directory.as_str())
    }

    /// Why the authority is known to refuse every order with this name. These are the rules of Boulder's `policy/pa.go`.
    #[must_use]
    pub fn objection(&self, name: &str) -> Option<String> {
        if !self.is_lets_encrypt() {
            return None;
        }
        let labels: Vec<&str> = name.trim_start_matches("*.").split('.').collect();
        let is_reserved = |label: &&str| label.get(2..4) == Some("--") && !label.starts_with("xn");
        let why = if name.parse::<IpAddr>().is_ok() {
            matches!(self.profile.as_deref(), None | Some("classic" | "tlsserver" | "tlsclient"))
                .then_some("an address needs profile = \"shortlived\"")?
        } else if name.contains('_') {
            "it has an underscore"
        } else if labels.iter().any(|label| label.starts_with('-') || label.ends_with('-')) {
            "a label begins or ends with a hyphen"
        } else if labels.iter().any(is_reserved) {
            "a label has hyphens as its third and fourth character"
        } else if labels.last()?.bytes().all(|byte| byte.is_ascii_digit()) {
            "it does not end with a top-level domain"
        } else {
            (labels.len() > LABELS_MAX).then_some("it has more than 10 labels")?
        };
        Some(format!("Let's Encrypt issues no certificate for {name}: {why}"))
    }

    /// The contact address to send. Let's Encrypt creates no account for one of the domains for examples.
    #[must_use]
    pub fn contact(&self) -> Option<&str> {
        let is_example = |email: &str| {
            let email = email.to_ascii_lowercase();
            ["@example.com", "@example.net", "@example.org"].iter().any(|domain| email.ends_with(domain))
        };
        self.email.as_deref().filter(|email| !(self.is_lets_encrypt() && is_example(email)))
    }

    /// Whether it is known to be public, and so to refuse local names.
    pub(crate) fn is_public(&self) -> bool {
        let host = self.host().split(':').next().unwrap_or_default().to_ascii_lowercase();
        PUBLIC_AUTHORITIES.iter().any(|domain| is_within(host.trim_end_matches('.'), domain))
    }

    /// Whether the records for dns-01 can be published.
    #[must_use]
    pub fn has_dns(&self) -> bool {
        !self.dns.is_empty() || self.rfc2136.is_some()
    }

    /// The keys of the external account and of the name server.
    pub fn secrets(&self) -> impl Iterator<Item = &SecretSource> {
        self.eab.iter().map(|eab| &eab.key).chain(self.rfc2136.iter().map(|updates| &updates.key))
    }

    /// Whether it can validate these names: a wildcard needs dns-01, and a local name a private authority.
    #[must_use]
    pub fn can_validate(&self, names: &[String]) -> bool {
        let lacks_dns = !self.has_dns() && names.iter().any(|name| name.starts_with('*'));
        let refuses_local = self.is_public() && names.iter().any(|name| is_local(name));
        !(lacks_dns || refuses_local)
    }
}

/// The type of a certificate's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeyType {
    /// ECDSA with P-256.
    Ecdsa,
    /// RSA with 2048 bits.
    Rsa,
}

/// The credentials that bind an ACME account to a customer account (RFC 8555 section 7.3.4).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ExternalAccount {
    /// The key identifier.
    pub id: String,
    /// The location of the MAC key, which is in base64url.
    pub key: SecretSource,
}

/// A primary name server that takes dynamic updates (RFC 2136), which are signed with TSIG (RFC 8945).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Rfc2136 {
    /// Its address.
    pub server: SocketAddr,
    /// The name by which it knows the key.
    pub key_name: String,
    /// The location of the key, which is in base64.
    pub key: SecretSource,
    /// The algorithm of the key.
    pub algorithm: TsigAlgorithm,
}

/// The algorithm of a TSIG key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum TsigAlgorithm {
    /// `hmac-sha256`
    #[default]
    Sha256,
    /// `hmac-sha384`
    Sha384,
    /// `hmac-sha512`
    Sha512,
}

impl ClusterConfig {
    /// The authorities in the order in which they are tried; Let's Encrypt if the file has none.
    #[must_use]
    pub fn authorities(&self) -> Cow<'_, [Authority]> {
        if self.acme.is_empty() { Cow::Owned(vec![Authority::default()]) } else { Cow::Borrowed(&self.acme) }
    }

    /// The names of each ACME certificate, with those of the services that present it, or [`Page::NAME`].
    #[must_use]
    pub fn acme_certificates(&self) -> BTreeMap<Vec<String>, Vec<&str>> {
        users_by_names(self.tls_listeners().map(|(user, tls)| (user, tls.ordered_names())))
    }

    /// The same for the certificates from the cluster's own authority.
    #[must_use]
    pub fn local_certificates(&self) -> BTreeMap<Vec<String>, Vec<&str>> {
        // The page presents one certificate to all clients.
        let presented =
            self.tls_listeners().filter(|(user, tls)| *user != Page::NAME || tls.ordered_names().is_empty());
        users_by_names(presented.map(|(user, tls)| (user, tls.local_names.clone())))
    }
}

fn users_by_names<'c>(
    all: impl Iterator<Item = (&'c str, Vec<String>)>,
) -> BTreeMap<Vec<String>, Vec<&'c str>> {
    let mut users: BTreeMap<Vec<String>, Vec<&str>> = BTreeMap::new();
    for (user, names) in all.filter(|(_, names)| !names.is_empty()) {
        users.entry(names).or_default().push(user);
    }
    users
}
