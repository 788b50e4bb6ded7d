//! Reads certificate revocation lists (RFC 5280 section 5). The library applies them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use openssl::error::ErrorStack;
use openssl::sha::sha256;
use openssl::x509::{X509Crl, X509Ref};

use super::credentials::read;
use super::error::{ContextError, reason};
use super::expiry::{Lifetime, unix};
use super::{parsed, pem};

/// The longest file, bytes: about half a million revoked certificates.
const FILE_MAX: u64 = 32 << 20;

/// The lists of one file; at least one.
pub(super) struct Revocations {
    pub(super) path: PathBuf,
    pub(super) lists: Vec<Arc<X509Crl>>,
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
        // Of two lists of one CA, OpenSSL uses the newer one, and AWS-LC may use the first.
        lists.sort_by_key(|list| std::cmp::Reverse(unix(list.last_update()).unwrap_or(0)));
        Ok(Self { path: path.to_owned(), lists, digest: sha256(&content) })
    }

    /// The time in which the newest list that `authority` has signed is valid; `None` if there is none.
    pub(super) fn lifetime(&self, authority: &X509Ref) -> Result<Option<Lifetime>, ErrorStack> {
        let Ok(key) = authority.public_key() else { return Ok(None) };
        let newest = self.lists.iter().find(|list| {
            list.issuer_name().try_cmp(authority.subject_name()).is_ok_and(std::cmp::Ordering::is_eq)
                && list.verify(&key).unwrap_or(false)
        });
        // A wrong signature leaves errors in the thread's queue, where the next failure would find them.
        drop(ErrorStack::get());
        let Some(list) = newest else { return Ok(None) };
        let ends = list.next_update().map(unix).transpose()?.unwrap_or(i64::MAX);
        Ok(Some(Lifetime { begins: unix(list.last_update())?, ends }))
    }
}
