//! Keys, signing requests, and the check of an issued certificate.

use std::path::Path;

use cygnet_base::clock::unix_s;
use cygnet_config::model::KeyType;
use cygnet_traffic::tls::{
    FlawKind, Parts, bundle, facts, flaws_of, new_ecdsa_key, pem, subject_alternative_names,
};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::rsa::Rsa;
use openssl::stack::Stack;
use openssl::x509::{X509, X509Req};

use super::base64url;
use crate::features::acme::record::Chain;

const RSA_BITS: u32 = 2048;

/// A new private key in PEM.
pub(super) fn new_key(key_type: KeyType) -> Result<Vec<u8>, ErrorStack> {
    let key = match key_type {
        KeyType::Ecdsa => new_ecdsa_key()?,
        KeyType::Rsa => PKey::from_rsa(Rsa::generate(RSA_BITS)?)?,
    };
    key.private_key_to_pem_pkcs8()
}

/// The request in DER. It has no subject, because a name may be too long for one.
pub(super) fn signing_request(key: &[u8], names: &[String]) -> Result<Vec<u8>, ErrorStack> {
    let key = PKey::private_key_from_pem(key)?;
    let mut request = X509Req::builder()?;
    request.set_pubkey(&key)?;
    let mut extensions = Stack::new()?;
    let names = subject_alternative_names(names.iter().map(String::as_str));
    extensions.push(names.build(&request.x509v3_context(None))?)?;
    request.add_extensions(&extensions)?;
    request.sign(&key, MessageDigest::sha256())?;
    request.build().to_der()
}

/// Checks that a service can use a chain with this key, and that clients of all names accept it.
pub(super) fn check_chain(text: &str, key: &[u8], names: &[String]) -> Result<Chain, String> {
    let pem = pem::blocks(text.as_bytes());
    let (certificate, key) =
        ((Path::new("the issued certificate"), pem.as_bytes()), (Path::new("its key"), key));
    let bundled =
        bundle(&Parts { certificate, key: Some(key), chain: None }).map_err(|error| error.to_string())?;
    let facts = facts(&bundled).map_err(|error| error.to_string())?;
    let flaws = flaws_of("that was issued", &bundled, names, unix_s()).map_err(|error| error.to_string())?;
    if let Some(flaw) = flaws.into_iter().find(|flaw| flaw.kind != FlawKind::Doubtful) {
        return Err(flaw.what);
    }
    let ari_id = X509::from_pem(bundled.as_bytes()).ok().and_then(|certificate| ari_id(&certificate));
    Ok(Chain { pem, not_before: facts.lifetime.begins, not_after: facts.lifetime.ends, ari_id })
}

/// RFC 9773 section 4.1.
fn ari_id(certificate: &X509) -> Option<String> {
    let mut serial = certificate.serial_number().to_bn().ok()?.to_vec();
    // DER has a leading zero where the number would otherwise be negative.
    if serial.first().is_none_or(|first| *first >= 0x80) {
        serial.insert(0, 0);
    }
    Some(format!("{}.{}", base64url(certificate.authority_key_id()?.as_slice()), base64url(&serial)))
}
