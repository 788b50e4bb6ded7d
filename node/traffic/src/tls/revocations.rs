//! Reads certificate revocation lists (RFC 5280 section 5). The library applies them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cygnet_netlink::tls::ssl::is_delta_list;
use openssl::error::ErrorStack;
use openssl::x509::{X509Crl, X509CrlRef, X509NameRef, X509Ref};

use super::credentials::read;
use super::error::{ContextError, reason};
use super::expiry::{Lifetime, unix};
use super::{parsed, pem};
use crate::file_digests::digest_of_set;

/// The longest file, bytes: about half a million revoked certificates.
const FILE_MAX: u64 = 32 << 20;

/// The lists of one file; at least one.
#[derive(Clone)]
pub(super) struct Revocations {
    pub(super) path: PathBuf,
    /// The newest first.
    pub(super) lists: Vec<Arc<X509Crl>>,
    /// A digest of the lists, whatever their order and encoding in the file.
    pub(super) digest: [u8; 32],
}

impl Revocations {
    pub(super) fn load(path: &Path) -> Result<Self, ContextError> {
        let content = read(path, FILE_MAX, "a revocation list")?;
        let invalid = |stack| ContextError::NoRevocations { path: path.to_owned(), reason: reason(&stack) };
        let mut lists = parsed::revocation_lists(&pem::blocks(&content)).map_err(invalid)?;
        if lists.is_empty() {
            lists.push(Arc::new(X509Crl::from_der(&content).map_err(invalid)?));
        }
        // OpenSSL would take a delta list for the newest full one, and forget all earlier revocations.
        if lists.iter().any(|list| is_delta_list(list)) {
            return Err(ContextError::DeltaList { path: path.to_owned() });
        }
        Ok(Self::new(path, lists)?)
    }

    pub(super) fn new(path: &Path, mut lists: Vec<Arc<X509Crl>>) -> Result<Self, ErrorStack> {
        // Of two lists of one CA, OpenSSL uses the newer one, and AWS-LC may use the first.
        lists.sort_by_key(|list| std::cmp::Reverse(unix(list.last_update()).unwrap_or(0)));
        let encoded: Vec<_> = lists.iter().map(|list| list.to_der()).collect::<Result<_, _>>()?;
        Ok(Self { path: path.to_owned(), lists, digest: digest_of_set(encoded) })
    }

    /// The times in which the lists of `issuer` are valid, the newest first.
    pub(super) fn lifetimes(&self, issuer: ListIssuer<'_>) -> Result<Vec<Lifetime>, ErrorStack> {
        let mut lifetimes = Vec::new();
        for list in self.lists.iter().filter(|list| issuer.has_issued(list)) {
            let ends = list.next_update().map(unix).transpose()?.unwrap_or(i64::MAX);
            lifetimes.push(Lifetime { begins: unix(list.last_update())?, ends });
        }
        Ok(lifetimes)
    }
}

/// Of [`Revocations::lifetimes`], that of the list which the library applies at `now`.
pub(super) fn in_force(lifetimes: &[Lifetime], now: i64) -> Option<Lifetime> {
    lifetimes.iter().copied().find(|list| (list.begins..=list.ends).contains(&now))
}

/// A CA that issues revocation lists.
#[derive(Clone, Copy)]
pub(super) enum ListIssuer<'a> {
    Trusted(&'a X509Ref),
    /// An intermediate CA whose certificate only peers send, so its signatures cannot be checked here.
    Named(&'a X509NameRef),
}

impl<'a> ListIssuer<'a> {
    pub(super) fn name(self) -> &'a X509NameRef {
        match self {
            Self::Trusted(certificate) => certificate.subject_name(),
            Self::Named(name) => name,
        }
    }

    pub(super) fn is_named_by(self, list: &X509CrlRef) -> bool {
        list.issuer_name().try_cmp(self.name()).is_ok_and(std::cmp::Ordering::is_eq)
    }

    pub(super) fn has_issued(self, list: &X509CrlRef) -> bool {
        if !self.is_named_by(list) {
            return false;
        }
        let Self::Trusted(certificate) = self else { return true };
        let is_signed = certificate.public_key().and_then(|key| list.verify(&key)).unwrap_or(false);
        // A wrong signature leaves errors in the thread's queue, where the next failure would find them.
        drop(ErrorStack::get());
        is_signed
    }
}
