//! RADIUS (RFC 2865): a Status-Server request (RFC 5997), which is not a login, and which servers do not log.

use openssl::error::ErrorStack;
use openssl::hash::{MessageDigest, hash};
use openssl::memcmp;
use openssl::pkey::PKey;
use openssl::sign::Signer;

use super::{Next, PASSED, Session, Step, Unhealthy, library_failure, wrong_protocol};

const STATUS_SERVER: u8 = 12;
/// The response codes of the authentication port and of the accounting port.
const ACCESS_ACCEPT: u8 = 2;
const ACCOUNTING_RESPONSE: u8 = 5;
const ACCESS_REJECT: u8 = 3;
/// Message-Authenticator, an attribute of 18 bytes. A server ignores a request without it.
const SIGNATURE: [u8; 2] = [80, 18];
const DIGEST: usize = 16;
/// The length of the header: code, identifier, length and authenticator.
const HEAD: usize = 4 + DIGEST;
/// The length of the request: the header and the Message-Authenticator attribute.
const LENGTH: u8 = 38;

fn md5(parts: &[&[u8]]) -> Result<[u8; DIGEST], ErrorStack> {
    let digest = hash(MessageDigest::md5(), &parts.concat())?;
    Ok(std::array::from_fn(|at| digest.get(at).copied().unwrap_or_default()))
}

fn secret(session: &Session) -> &[u8] {
    session.password.as_ref().map_or(&[], |secret| secret.as_bytes())
}

/// The Request Authenticator, which makes each request unique.
fn authenticator(session: &Session) -> Result<[u8; DIGEST], ErrorStack> {
    md5(&[session.nonce.as_bytes()])
}

fn signed_request(session: &Session) -> Result<Vec<u8>, ErrorStack> {
    let authenticator = authenticator(session)?;
    let mut request = [&[STATUS_SERVER, authenticator[0], 0, LENGTH], authenticator.as_slice()].concat();
    request.extend(SIGNATURE);
    request.extend([0; DIGEST]);
    let key = PKey::hmac(secret(session))?;
    let signature = Signer::new(MessageDigest::md5(), &key)?.sign_oneshot_to_vec(&request)?;
    request.truncate(HEAD + SIGNATURE.len());
    request.extend(signature);
    Ok(request)
}

/// Empty if the TLS library refuses MD5. Judging the response then fails in the same way, and reports the
/// error.
pub(super) fn request(session: &Session) -> Vec<u8> {
    signed_request(session).unwrap_or_default()
}

pub(super) fn on_response(session: &Session, response: &[u8]) -> Next {
    let Some((&[code, identifier, high, low], rest)) = response.split_first_chunk() else {
        return Ok(Step::More);
    };
    if !matches!(code, ACCESS_ACCEPT | ACCOUNTING_RESPONSE | ACCESS_REJECT) {
        return Err(wrong_protocol("RADIUS", response));
    }
    let length = usize::from(u16::from_be_bytes([high, low]));
    let Some((theirs, attributes)) = response.get(..length).and(rest.split_first_chunk::<DIGEST>()) else {
        return Ok(Step::More);
    };
    let attributes = attributes.get(..length.saturating_sub(HEAD)).unwrap_or_default();
    let own = authenticator(session).map_err(|error| library_failure(&error))?;
    let proof =
        md5(&[&response[..4], &own, attributes, secret(session)]).map_err(|error| library_failure(&error))?;
    if identifier != own[0] || !memcmp::eq(theirs, &proof) {
        return Err(Unhealthy::Failed("the response is signed with a different secret".to_owned()));
    }
    if code == ACCESS_REJECT {
        return Err(Unhealthy::Failed("rejects Status-Server (Access-Reject)".to_owned()));
    }
    PASSED
}
