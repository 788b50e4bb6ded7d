//! Judges new CAs and revocation lists before they replace working ones.
//!
//! Each CA's lists are judged alone, so one bad list delays neither the revocations of another CA nor the removal of one.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cygnet_base::clock::unix_s;
use openssl::error::ErrorStack;
use openssl::stack::Stack;
use openssl::x509::store::X509StoreRef;
use openssl::x509::{X509, X509CrlRef, X509Ref, X509StoreContext};

use super::authorities::Authorities;
use super::error::{CertificateError, CertificateErrorKind, ContextError};
use super::expiry::Lifetime;
use super::revocations::{ListIssuer, Revocations, in_force};
use super::session::subject;
use super::stamp::Stamp;
use crate::file_digests::digest_of_set;

/// The authorities that a context uses.
#[derive(Clone)]
pub(super) struct Accepted {
    pub(super) authorities: Arc<Authorities>,
    /// The state of their files. If a part is from a former version, it matches no files, so each scan tries them.
    pub(super) stamp: Stamp,
}

impl Accepted {
    /// Authorities that differ from their files.
    pub(super) fn retained(authorities: Authorities) -> Self {
        let stamp = Stamp { directory: Some(content_digest(&authorities)), ..Stamp::of([]) };
        Self { authorities: Arc::new(authorities), stamp }
    }

    /// The authorities to use now that their files have `stamp`, and why these are not taken as they are.
    pub(super) fn successor(&self, stamp: Stamp) -> (Self, Option<ContextError>) {
        if stamp == self.stamp {
            return (self.clone(), None);
        }
        let former = &*self.authorities;
        match former.reload().and_then(|new| replace(former, new)) {
            Ok((new, None)) => (Self { authorities: Arc::new(new), stamp }, None),
            Ok((new, problem)) if content_digest(&new) == content_digest(former) => (self.clone(), problem),
            Ok((new, problem)) => (Self::retained(new), problem),
            Err(problem) => (self.clone(), Some(problem)),
        }
    }
}

/// The paths of a set of CAs and revocation lists.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct TrustFiles<'a> {
    pub(crate) authorities: Option<&'a Path>,
    pub(crate) directory: Option<&'a Path>,
    pub(crate) revocations: Option<&'a Path>,
}

impl TrustFiles<'_> {
    /// Why these files are worse than the `former` ones; `None` also if either cannot be loaded. Blocks on them.
    pub(crate) fn regression(self, former: Self) -> Option<ContextError> {
        let load =
            |files: Self| Authorities::load(files.authorities, files.directory, files.revocations).ok();
        replace(&load(former)?, load(self)?).ok()?.1
    }

    /// A file among the CAs with a revocation list that is not used; `None` also if they cannot be loaded. Blocks on them.
    pub(crate) fn ignored_list(self) -> Option<PathBuf> {
        Authorities::load(self.authorities, self.directory, self.revocations).ok()?.ignored_list
    }
}

fn content_digest(authorities: &Authorities) -> [u8; 32] {
    let lists = authorities.revocations.iter().map(|lists| lists.digest);
    digest_of_set(lists.chain([authorities.members_digest]).collect())
}

/// `new`, with the `former` version of each part that is worse, and the first reason for that.
fn replace(
    former: &Authorities,
    mut new: Authorities,
) -> Result<(Authorities, Option<ContextError>), ContextError> {
    let mut merged = new.clone();
    let problem = restore_lists(former, &mut merged)?;
    // The library reads a directory by itself, so that has no former version.
    if let (Some(path), None) = (&merged.file, &merged.directory)
        && new.members_digest != former.members_digest
        && let Some(reason) = refusal_of_all(&merged)?
        && refusal_of_all(former)?.is_none()
    {
        new.set_members(former.members.clone())?;
        restore_lists(former, &mut new)?;
        return Ok((new, Some(ContextError::WorseAuthorities { path: path.clone(), reason })));
    }
    Ok((merged, problem))
}

/// Puts the `former` lists of each CA back whose `new` ones are worse, and returns the first reason.
fn restore_lists(former: &Authorities, new: &mut Authorities) -> Result<Option<ContextError>, ContextError> {
    let (Some(before), Some(after)) = (&former.revocations, &new.revocations) else { return Ok(None) };
    let certificates = new.all().unwrap_or_else(|| new.members.clone());
    let mut issuers: Vec<_> = certificates.iter().map(|it| ListIssuer::Trusted(it)).collect();
    // The list of an unknown CA may be dropped: that CA may have been retired.
    for list in &after.lists {
        if !issuers.iter().any(|issuer| issuer.is_named_by(list)) {
            issuers.push(ListIssuer::Named(list.issuer_name()));
        }
    }
    let with_former_lists = Authorities { revocations: Some(before.clone()), ..new.clone() }.store()?;
    let with_new_lists = new.store()?;
    let now = unix_s();
    let mut lists = after.lists.clone();
    let mut problem = None;
    for issuer in issuers {
        let Some(working) = in_force(&before.lifetimes(issuer)?, now) else { continue };
        let mut defect = date_defect(working, &after.lifetimes(issuer)?, now).map(str::to_owned);
        if let ListIssuer::Trusted(certificate) = issuer {
            if refusal(&with_former_lists, certificate)?.is_some() {
                continue;
            }
            // The library checks a root against its own list, and any other CA against those above it.
            if defect.is_none() && certificate.issuer_name().try_cmp(issuer.name())?.is_eq() {
                defect = refusal(&with_new_lists, certificate)?.map(|why| {
                    format!("is refused by the TLS library ({why}): have the CA issue a plain, full list")
                });
            }
        }
        let Some(defect) = defect else { continue };
        lists.retain(|list| !issuer.has_issued(list) && !is_forged(list, issuer, &certificates));
        lists.extend(before.lists.iter().filter(|list| issuer.has_issued(list)).cloned());
        problem.get_or_insert(ContextError::WorseList {
            path: after.path.clone(),
            issuer: subject(issuer.name()),
            defect,
        });
    }
    if problem.is_some() {
        new.revocations = Some(Revocations::new(&after.path, lists)?);
    }
    Ok(problem)
}

/// Whether a list names `issuer`, and none of the CAs has signed it. The library could prefer it to the genuine one.
fn is_forged(list: &X509CrlRef, issuer: ListIssuer<'_>, certificates: &[X509]) -> bool {
    issuer.is_named_by(list) && !certificates.iter().any(|it| ListIssuer::Trusted(it).has_issued(list))
}

/// Why the `new` lists of a CA must not replace its `working` one, with the remedy.
fn date_defect(working: Lifetime, new: &[Lifetime], now: i64) -> Option<&'static str> {
    match (in_force(new, now), new.first()) {
        (Some(list), _) if list.begins >= working.begins => None,
        (Some(_), _) => {
            Some("is older than the one in use, and could undo revocations: install the newest one")
        }
        (None, None) => Some("is missing, or is signed with another key: add it"),
        (None, Some(list)) if list.begins > now => {
            Some("is not valid yet: check the clocks of the CA and of this node")
        }
        (None, Some(_)) => Some("has expired: have the CA issue a new one"),
    }
}

/// Why the library refuses every CA of the file, and so every peer.
fn refusal_of_all(authorities: &Authorities) -> Result<Option<&'static str>, ContextError> {
    let store = authorities.store()?;
    let mut first = None;
    for member in &authorities.members {
        let Some(reason) = refusal(&store, member)? else { return Ok(None) };
        first.get_or_insert(reason);
    }
    Ok(first)
}

/// Why the library refuses a CA. A revocation does not count, because it is intended.
fn refusal(store: &X509StoreRef, authority: &X509Ref) -> Result<Option<&'static str>, ErrorStack> {
    let no_chain = Stack::new()?;
    let reason = X509StoreContext::new()?
        .init(store, authority, &no_chain, |context| Ok((!context.verify_cert()?).then(|| context.error())));
    // A wrong signature leaves errors in the thread's queue, where the next failure would find them.
    drop(ErrorStack::get());
    let is_revocation = |result| CertificateError::from(result).kind == CertificateErrorKind::Revoked;
    Ok(reason?.filter(|result| !is_revocation(*result)).map(|result| result.error_string()))
}
