//! Certificates that the cluster stores with their keys, decrypted by this node, and the checks before one is
//! added. They are in memory only.

use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use cygnet_base::secrets::{CertificateSet, PrivatePem};
use cygnet_config::model::{Certificate, TlsListen};
use cygnet_netlink::tls::ssl::TicketKeys;
use tokio::sync::watch;

use super::acme::AcmeState;
use super::credentials::{are_pair, further_keys, key, names, of_key, parse, to_pem, valid_now};
use super::error::ContextError;
use super::expiry::Lifetime;
use super::flaws::Flaw;
use super::inherited::InheritedCertificates;
use super::local::LocalIssuer;
use super::server::ServerContext;

/// The stored certificates by name. Replaced as a whole; handshakes do not read it.
#[derive(Debug, Default)]
pub struct KeptCertificates {
    stored: watch::Sender<Arc<CertificateSet>>,
    /// The certificates that the cluster has ordered itself, and its pending challenges.
    pub acme: AcmeState,
    /// The certificates for names that no configured authority issues.
    pub local: LocalIssuer,
    /// Empty once the first plan after an upgrade has taken them.
    pub inherited: ArcSwap<InheritedCertificates>,
}

/// A stored certificate, as a service finds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kept {
    /// The cluster stores no certificate of that name.
    Missing,
    /// This node cannot decrypt the certificate.
    Locked,
    /// Certificate, chain and key.
    Open(PrivatePem),
    /// The same from ACME, for each key type; empty before the first certificate.
    Issued(Vec<PrivatePem>),
}

impl KeptCertificates {
    /// Replaces all certificates.
    pub fn replace(&self, set: CertificateSet) {
        self.stored.send_if_modified(|known| {
            let changed = **known != set;
            if changed {
                *known = Arc::new(set);
            }
            changed
        });
    }

    /// All certificates, and a notification when they change.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<CertificateSet>> {
        self.stored.subscribe()
    }

    pub(super) fn find(&self, name: &str) -> Kept {
        match self.stored.borrow().get(name) {
            None => Kept::Missing,
            Some(None) => Kept::Locked,
            Some(Some(pem)) => Kept::Open(pem.clone()),
        }
    }
}

impl Kept {
    /// The PEM text; `name` is used in messages.
    pub(super) fn pem(&self, name: &Path) -> Result<&PrivatePem, ContextError> {
        match self {
            Self::Open(pem) => Ok(pem),
            Self::Missing | Self::Issued(_) => Err(ContextError::NotKept { name: name.to_owned() }),
            Self::Locked => Err(ContextError::Locked { name: name.to_owned() }),
        }
    }
}

/// The certificate that an operator adds: PEM texts, each with the name of its file for messages.
pub struct Parts<'p> {
    /// The certificate, which may include its chain and its key.
    pub certificate: (&'p Path, &'p [u8]),
    /// The key; `None`: in the same file.
    pub key: Option<(&'p Path, &'p [u8])>,
    /// More certificates of the chain.
    pub chain: Option<(&'p Path, &'p [u8])>,
}

/// Combines certificate, chain and key into one PEM text, after all checks that a service makes: the key belongs to the
/// certificate, which is valid now, and the library accepts both. Comments and other text in the files are dropped.
///
/// # Errors
/// A file cannot be used; the error names it, with a remedy.
pub fn bundle(parts: &Parts<'_>) -> Result<PrivatePem, ContextError> {
    let (path, pem) = parts.certificate;
    let certificates = parse(path, pem)?;
    let (key_path, key_pem) = parts.key.unwrap_or(parts.certificate);
    let key_blocks = super::pem::blocks(key_pem);
    let key = key(key_path, &key_blocks)?;
    let (own, mut chain) = of_key(&key, certificates, path, key_path)?;
    valid_now(path, &own)?;
    if let Some((path, pem)) = parts.chain {
        chain.extend(parse(path, pem)?);
    }
    let mut made = to_pem(&own, &chain, &key)?;
    if let Some(second) = further_keys(key_path, &key_blocks).iter().find(|other| are_pair(&key, other)) {
        made = PrivatePem::new([made.as_bytes(), &second.private_key_to_pem_pkcs8()?].concat());
    }
    try_out(path, &made)?;
    Ok(made)
}

/// Why clients of `names` would refuse the result of [`bundle`] at `now`, if the cluster stored it as `label`.
///
/// # Errors
/// No service could use the certificate.
pub fn flaws_of(
    label: &str,
    pem: &PrivatePem,
    names: &[String],
    now: i64,
) -> Result<Vec<Flaw>, ContextError> {
    let context = try_out(Path::new(label), pem)?;
    context.set_served_names(names.to_vec());
    Ok(context.flaws(now))
}

/// Builds a TLS context from the certificate, as a service would.
fn try_out(path: &Path, pem: &PrivatePem) -> Result<ServerContext, ContextError> {
    let name = path.display().to_string();
    let kept = KeptCertificates::default();
    kept.replace([(name.clone(), Some(pem.clone()))].into());
    let listen = TlsListen::new(Certificate::Cluster(name));
    let made = ServerContext::new(&listen, &Arc::new(TicketKeys::random()?), &Arc::new(kept));
    made.map(|(context, _)| context).map_err(|error| match error {
        ContextError::Refused { reason, .. } => ContextError::Refused { path: path.to_owned(), reason },
        other => other,
    })
}

/// The public properties of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Named {
    /// The names for which the certificate is valid, or else its subject's name.
    pub names: Vec<String>,
    /// The lifetime, limited by the chain that clients need.
    pub lifetime: Lifetime,
}

/// The public properties of a stored certificate.
///
/// # Errors
/// This version's TLS library cannot parse the certificate.
pub fn facts(pem: &PrivatePem) -> Result<Named, ContextError> {
    let certificates = parse(Path::new("the certificate"), pem.as_bytes())?;
    let chain = certificates[1..].iter().map(|member| &**member);
    let lifetime = Lifetime::of(&certificates[0], chain)?;
    Ok(Named { names: names(&certificates[0]), lifetime })
}
