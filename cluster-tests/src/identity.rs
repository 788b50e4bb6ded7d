//! A self-signed certificate for a proxy or a server.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use openssl::asn1::Asn1Time;
use openssl::bn::{BigNum, MsbOption};
use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::rsa::Rsa;
use openssl::x509::extension::SubjectAlternativeName;
use openssl::x509::{X509, X509NameBuilder};

/// The name in the certificate, which clients also send as SNI.
pub const NAME: &str = "bench.example";
/// Bits of an RSA key, as most sites use.
const RSA_BITS: u32 = 2048;
/// A week; a run takes minutes.
const VALIDITY: Duration = Duration::from_secs(7 * 86_400);

/// The kind of the certificate's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    /// ECDSA on P-256.
    Ecdsa,
    /// RSA with 2048 bits.
    Rsa,
}

/// A certificate, its key, and their files.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The certificate.
    pub certificate: X509,
    /// The certificate in PEM.
    pub certificate_file: PathBuf,
    /// The private key in PEM.
    pub key_file: PathBuf,
    /// Certificate and key in one file, as HAProxy reads them.
    pub joint_file: PathBuf,
}

impl Identity {
    /// Generates a key and a self-signed certificate.
    pub fn make(kind: Key, folder: &Path) -> Result<Self> {
        Self::valid_for(VALIDITY, kind, folder)
    }

    /// As [`Identity::make`], with a certificate that expires after `validity`.
    pub fn valid_for(validity: Duration, kind: Key, folder: &Path) -> Result<Self> {
        let key = private_key(kind).context("cannot make a key")?;
        let certificate = self_signed(&key, validity).context("cannot make a certificate")?;
        let (certificate_pem, key_pem) = (certificate.to_pem()?, key.private_key_to_pem_pkcs8()?);
        let identity = Self {
            certificate,
            certificate_file: folder.join("bench.crt"),
            key_file: folder.join("bench.key"),
            joint_file: folder.join("bench.pem"),
        };
        let joint = [certificate_pem.as_slice(), &key_pem].concat();
        for (path, text) in [
            (&identity.certificate_file, &certificate_pem),
            (&identity.key_file, &key_pem),
            (&identity.joint_file, &joint),
        ] {
            fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(identity)
    }
}

fn private_key(kind: Key) -> Result<PKey<Private>> {
    Ok(match kind {
        Key::Ecdsa => {
            PKey::from_ec_key(EcKey::generate(&*EcGroup::from_curve_name(Nid::X9_62_PRIME256V1)?)?)?
        }
        Key::Rsa => PKey::from_rsa(Rsa::generate(RSA_BITS)?)?,
    })
}

fn self_signed(key: &PKey<Private>, validity: Duration) -> Result<X509> {
    let mut name = X509NameBuilder::new()?;
    name.append_entry_by_text("CN", NAME)?;
    let name = name.build();
    let mut serial = BigNum::new()?;
    serial.rand(127, MsbOption::MAYBE_ZERO, false)?;
    let serial = serial.to_asn1_integer()?;
    let from = Asn1Time::days_from_now(0)?;
    let until = Asn1Time::from_unix((UNIX_EPOCH.elapsed()? + validity).as_secs().try_into()?)?;
    let mut builder = X509::builder()?;
    builder.set_version(2)?; // counted from 0: X.509 version 3
    builder.set_serial_number(&serial)?;
    builder.set_subject_name(&name)?;
    builder.set_issuer_name(&name)?;
    builder.set_not_before(&from)?;
    builder.set_not_after(&until)?;
    builder.set_pubkey(key)?;
    let alternative = SubjectAlternativeName::new().dns(NAME).build(&builder.x509v3_context(None, None))?;
    builder.append_extension(alternative)?;
    builder.sign(key, MessageDigest::sha256())?;
    Ok(builder.build())
}
