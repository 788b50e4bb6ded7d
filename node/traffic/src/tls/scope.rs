//! Defines where a TLS session can be resumed.
//!
//! A ticket can be decrypted wherever its key is known: at every service of every node. But it must only be
//! accepted where the client would get the same names, and where its own certificate would be verified by the
//! same rules. The library compares a digest of both, the session id context, and makes a full handshake if
//! it differs.
//!
//! The digest covers the names, not the certificate: that may be renewed on one node before the other, or
//! differ between nodes.

use openssl::error::ErrorStack;
use openssl::hash::{Hasher, MessageDigest};
use openssl::x509::{GeneralNameRef, X509Ref};

use super::rules::Rules;

/// The session id context of a certificate with these settings.
pub(super) fn scope(rules: &Rules<'_>, certificate: &X509Ref) -> Result<[u8; 32], ErrorStack> {
    digest(rules, &names(certificate)?)
}

/// A digest of the rules for client certificates, and of these names.
pub(super) fn digest(rules: &Rules<'_>, names: &[Vec<u8>]) -> Result<[u8; 32], ErrorStack> {
    let mut hasher = Hasher::new(MessageDigest::sha256())?;
    let mut part = |what: &[u8]| {
        hasher.update(&(what.len() as u64).to_be_bytes())?;
        hasher.update(what)
    };
    part(&(names.len() as u64).to_be_bytes())?;
    names.iter().try_for_each(|name| part(name))?;
    part(&[u8::from(rules.authorities.is_some()), u8::from(rules.listen.client_required)])?;
    if let Some(authorities) = rules.authorities {
        for member in &authorities.members {
            part(&member.to_der()?)?;
        }
        if let Some(revocations) = &authorities.revocations {
            part(&revocations.digest)?;
        }
    }
    if let Some(directory) = &rules.directory {
        part(directory)?;
    }
    let mut scope = [0; 32];
    scope.copy_from_slice(&hasher.finish()?);
    Ok(scope)
}

/// The names that clients compare with the requested one, sorted; the subject if there are none.
fn names(certificate: &X509Ref) -> Result<Vec<Vec<u8>>, ErrorStack> {
    let name = |name: &GeneralNameRef| {
        let dns = name.dnsname().map(|name| [b"dns:", name.to_ascii_lowercase().as_bytes()].concat());
        dns.or_else(|| name.ipaddress().map(|address| [b"ip:", address].concat()))
    };
    let mut names: Vec<Vec<u8>> = certificate.subject_alt_names().iter().flatten().filter_map(name).collect();
    names.sort();
    names.dedup();
    if names.is_empty() {
        names.push(certificate.subject_name().to_der()?);
    }
    Ok(names)
}
