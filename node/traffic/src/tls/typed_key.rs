//! Parses the usual private keys with the library's parser for their type.
//!
//! The generic parser of OpenSSL 3 sets up all its decoders for each key, which takes thirty times as long.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use openssl::ec::EcKey;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::rsa::Rsa;

const OCTET_STRING: u8 = 0x04;
pub(super) const SEQUENCE: u8 = 0x30;
/// The tag of the curve in an `ECPrivateKey`.
const PARAMETERS: u8 = 0xa0;
const VERSION_0: &[u8] = &[0x02, 0x01, 0x00];
const VERSION_1: &[u8] = &[0x02, 0x01, 0x01];
/// The identifier `rsaEncryption`, and NULL as its parameters.
const RSA: &[u8] = &[0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01, 0x05, 0x00];
/// The identifier `id-ecPublicKey`, which the curve follows.
pub(super) const EC: &[u8] = &[0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];

/// The key in one of [`super::pem::blocks`]. `None` leaves the block to the generic parser, which also reports errors.
pub(super) fn parse(block: &[u8]) -> Option<PKey<Private>> {
    let (label, rest) = str::from_utf8(block).ok()?.strip_prefix("-----BEGIN ")?.split_once("-----")?;
    let body = rest.strip_suffix(&format!("-----END {label}-----\n"))?;
    let der = STANDARD.decode(body.replace('\n', "")).ok()?;
    match label {
        "PRIVATE KEY" => pkcs8(&der),
        "EC PRIVATE KEY" => ecdsa(&der),
        "RSA PRIVATE KEY" => rsa(&der),
        _ => None,
    }
}

/// A `PrivateKeyInfo` without attributes (RFC 5208 section 5).
fn pkcs8(der: &[u8]) -> Option<PKey<Private>> {
    let (info, []) = split(SEQUENCE, der)? else { return None };
    let (algorithm, rest) = split(SEQUENCE, info.strip_prefix(VERSION_0)?)?;
    let (key, []) = split(OCTET_STRING, rest)? else { return None };
    if algorithm == RSA { rsa(key) } else { ecdsa(&with_curve(key, algorithm.strip_prefix(EC)?)?) }
}

/// Inserts the curve into an `ECPrivateKey` (RFC 5915 section 3). Inside of PKCS #8, most programs leave it out.
fn with_curve(key: &[u8], curve: &[u8]) -> Option<Vec<u8>> {
    let (fields, []) = split(SEQUENCE, key)? else { return None };
    let (_secret, rest) = split(OCTET_STRING, fields.strip_prefix(VERSION_1)?)?;
    let parameters = encode(PARAMETERS, curve)?;
    let public_key = rest.strip_prefix(parameters.as_slice()).unwrap_or(rest);
    encode(SEQUENCE, &[fields.strip_suffix(rest)?, &parameters, public_key].concat())
}

fn ecdsa(der: &[u8]) -> Option<PKey<Private>> {
    let key = EcKey::private_key_from_der(der).ok()?;
    // Another curve may stand for another type of key, such as SM2.
    match key.group().curve_name()? {
        Nid::X9_62_PRIME256V1 | Nid::SECP384R1 | Nid::SECP521R1 => PKey::from_ec_key(key).ok(),
        _ => None,
    }
}

fn rsa(der: &[u8]) -> Option<PKey<Private>> {
    Rsa::private_key_from_der(der).and_then(PKey::from_rsa).ok()
}

/// The content of the first DER element, if it has this tag, and the bytes after it.
fn split(tag: u8, der: &[u8]) -> Option<(&[u8], &[u8])> {
    match der.strip_prefix(&[tag])? {
        [length @ 0..=0x7f, rest @ ..] | [0x81, length, rest @ ..] => {
            rest.split_at_checked(usize::from(*length))
        }
        [0x82, high, low, rest @ ..] => rest.split_at_checked(usize::from(u16::from_be_bytes([*high, *low]))),
        _ => None,
    }
}

/// A DER element of up to 255 bytes, which is enough for P-521.
fn encode(tag: u8, content: &[u8]) -> Option<Vec<u8>> {
    let length = u8::try_from(content.len()).ok()?;
    let head: &[u8] = if length < 0x80 { &[tag, length] } else { &[tag, 0x81, length] };
    Some([head, content].concat())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use openssl::ec::EcGroup;

    use super::super::credentials;
    use super::*;

    fn on_curve(curve: Nid) -> PKey<Private> {
        PKey::from_ec_key(EcKey::generate(&EcGroup::from_curve_name(curve).unwrap()).unwrap()).unwrap()
    }

    fn pkcs8_pem(key: &PKey<Private>) -> Vec<u8> {
        key.private_key_to_pem_pkcs8().unwrap()
    }

    #[test]
    fn the_usual_keys_are_parsed_in_both_forms() {
        let rsa = Rsa::generate(2048).unwrap();
        let mut keys = vec![(rsa.private_key_to_pem().unwrap(), PKey::from_rsa(rsa).unwrap())];
        for key in [Nid::X9_62_PRIME256V1, Nid::SECP384R1, Nid::SECP521R1].map(on_curve) {
            keys.push((key.ec_key().unwrap().private_key_to_pem().unwrap(), key));
        }
        for (traditional, key) in keys {
            for block in [traditional, pkcs8_pem(&key)] {
                assert_eq!(pkcs8_pem(&parse(&block).unwrap()), pkcs8_pem(&key));
            }
        }
    }

    #[test]
    fn other_keys_are_left_to_the_generic_parser() {
        for key in [PKey::generate_ed25519().unwrap(), on_curve(Nid::SECP224R1)] {
            let block = String::from_utf8(pkcs8_pem(&key)).unwrap();
            assert!(parse(block.as_bytes()).is_none());
            assert!(credentials::key(Path::new("key"), &block).unwrap().public_eq(&key));
        }
    }

    #[test]
    fn a_damaged_key_is_only_accepted_if_the_generic_parser_agrees() {
        let whole = on_curve(Nid::X9_62_PRIME256V1).private_key_to_pkcs8().unwrap();
        for at in 0..whole.len() {
            assert!(pkcs8(&whole[..at]).is_none());
            for bit in 0..8 {
                let mut der = whole.clone();
                der[at] ^= 1 << bit;
                if let Some(key) = pkcs8(&der) {
                    assert!(PKey::private_key_from_pkcs8(&der).unwrap().public_eq(&key), "{at}, {bit}");
                }
            }
        }
    }
}
