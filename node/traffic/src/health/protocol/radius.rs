//! RADIUS (RFC 2865): Status-Server (RFC 5997), which is no login, and which a server answers without a line in its log.

use openssl::error::ErrorStack;
use openssl::hash::{MessageDigest, hash};
use openssl::memcmp;
use openssl::pkey::PKey;
use openssl::sign::Signer;

use super::{Next, PASSED, Session, Step, Unwell, not_this, unable};

const STATUS_SERVER: u8 = 12;
/// What the ports for logins and for accounting answer to it.
const ACCESS_ACCEPT: u8 = 2;
const ACCOUNTING_RESPONSE: u8 = 5;
const ACCESS_REJECT: u8 = 3;
/// Message-Authenticator, an attribute of 18 bytes. Without it a server does not answer.
const SIGNATURE: [u8; 2] = [80, 18];
const DIGEST: usize = 16;
/// Code, identifier, length, authenticator.
const HEAD: usize = 4 + DIGEST;
/// The whole question: its head and that attribute.
const LENGTH: u8 = 38;

fn md5(parts: &[&[u8]]) -> Result<[u8; DIGEST], ErrorStack> {
    let digest = hash(MessageDigest::md5(), &parts.concat())?;
    Ok(std::array::from_fn(|at| digest.get(at).copied().unwrap_or_default()))
}

fn secret(session: &Session) -> &[u8] {
    session.password.as_ref().map_or(&[], |secret| secret.as_bytes())
}

/// What makes this question unlike all others.
fn authenticator(session: &Session) -> Result<[u8; DIGEST], ErrorStack> {
    md5(&[session.nonce.as_bytes()])
}

fn signed(session: &Session) -> Result<Vec<u8>, ErrorStack> {
    let authenticator = authenticator(session)?;
    let mut question = [&[STATUS_SERVER, authenticator[0], 0, LENGTH], authenticator.as_slice()].concat();
    question.extend(SIGNATURE);
    question.extend([0; DIGEST]);
    let key = PKey::hmac(secret(session))?;
    let signature = Signer::new(MessageDigest::md5(), &key)?.sign_oneshot_to_vec(&question)?;
    question.truncate(HEAD + SIGNATURE.len());
    question.extend(signature);
    Ok(question)
}

/// Nothing, if the library refuses: the answer is judged with the same functions, and says so.
pub(super) fn question(session: &Session) -> Vec<u8> {
    signed(session).unwrap_or_default()
}

pub(super) fn answered(session: &Session, answer: &[u8]) -> Next {
    let Some((&[code, identifier, high, low], rest)) = answer.split_first_chunk() else {
        return Ok(Step::More);
    };
    if !matches!(code, ACCESS_ACCEPT | ACCOUNTING_RESPONSE | ACCESS_REJECT) {
        return Err(not_this("RADIUS", answer));
    }
    let length = usize::from(u16::from_be_bytes([high, low]));
    let Some((theirs, attributes)) = answer.get(..length).and(rest.split_first_chunk::<DIGEST>()) else {
        return Ok(Step::More);
    };
    let attributes = attributes.get(..length.saturating_sub(HEAD)).unwrap_or_default();
    let own = authenticator(session).map_err(|error| unable(&error))?;
    let proof = md5(&[&answer[..4], &own, attributes, secret(session)]).map_err(|error| unable(&error))?;
    if identifier != own[0] || !memcmp::eq(theirs, &proof) {
        return Err(Unwell::Failed("answers with another secret".to_owned()));
    }
    if code == ACCESS_REJECT {
        return Err(Unwell::Failed("rejects Status-Server (Access-Reject)".to_owned()));
    }
    PASSED
}
