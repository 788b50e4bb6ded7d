//! ACME in the data path: the issued certificates, the stand-in before the first one, and the responses to challenges.
//! The daemon decides what they are.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use cygnet_base::secrets::PrivatePem;
use openssl::asn1::{Asn1Object, Asn1OctetString, Asn1Time};
use openssl::bn::{BigNum, MsbOption};
use openssl::ec::{EcGroup, EcKey};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::sha::sha256;
use openssl::ssl::{AlpnError, SslContext, SslContextBuilder, SslMethod, select_next_proto};
use openssl::x509::extension::SubjectAlternativeName;
use openssl::x509::{X509, X509Builder, X509Extension, X509NameBuilder};
use tokio::sync::watch;

use super::credentials::{Credentials, Paths, Presented, valid_now};
use super::error::ContextError;
use super::issued::{CertificateIndex, IssuedCertificate};
use super::kept::Kept;
use super::rules::{harden, install};
use crate::challenges::HttpChallenges;

/// The ALPN list of a validation, with the length of its only entry (RFC 8737 section 6.2).
pub(super) const ACME_TLS: &[u8] = b"\x0aacme-tls/1";
/// The object identifier of the extension `acmeIdentifier` (RFC 8737 section 6.1).
const ACME_IDENTIFIER: &str = "1.3.6.1.5.5.7.1.31";
/// The subject of the stand-in, which a browser shows in its warning.
const STAND_IN: &str = "Cygnet has no certificate for this name yet";
/// The lifetime of self-signed certificates, days. No client trusts them anyway.
const SELF_SIGNED_DAYS: u32 = 3650;

/// The state of ACME that all services share.
#[derive(Debug, Default)]
pub struct AcmeState {
    issued: watch::Sender<Arc<CertificateIndex>>,
    /// The contexts for pending tls-alpn-01 challenges, by server name.
    tls_challenges: ArcSwap<HashMap<String, SslContext>>,
    /// The pending http-01 challenges.
    pub http_challenges: Arc<HttpChallenges>,
}

impl AcmeState {
    /// Replaces all issued certificates. Services use them after their next refresh.
    pub fn replace_issued(&self, issued: Vec<IssuedCertificate>) {
        let issued: Arc<CertificateIndex> = Arc::new(issued.into_iter().map(Arc::new).collect());
        self.issued.send_if_modified(|known| std::mem::replace(known, issued) != *known);
    }

    /// Notifies when the issued certificates change.
    #[must_use]
    pub fn watch_issued(&self) -> watch::Receiver<Arc<CertificateIndex>> {
        self.issued.subscribe()
    }

    /// Replaces all tls-alpn-01 challenges by these names with their key authorizations.
    ///
    /// # Errors
    /// The library cannot make a certificate; the former challenges stay.
    pub fn replace_tls_challenges<'a>(
        &self,
        challenges: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<(), ContextError> {
        let entry = |(name, authorization)| Ok((server_name(name), challenge_context(name, authorization)?));
        self.tls_challenges
            .store(Arc::new(challenges.into_iter().map(entry).collect::<Result<_, ErrorStack>>()?));
        Ok(())
    }

    pub(super) fn tls_challenge(&self, server_name: &str) -> Option<SslContext> {
        self.tls_challenges.load().get(server_name).cloned()
    }

    /// Why no certificate that was issued for one of these names can be used at the time `now`.
    pub(super) fn defect(&self, names: &[String], now: i64) -> Option<&'static str> {
        let issued = self.issued();
        let all = names.iter().flat_map(|name| issued.covering(name));
        let newest = all.max_by_key(|certificate| certificate.not_after)?;
        match newest.pem {
            None => Some("the key of its ACME certificate cannot be decrypted"),
            Some(_) => (newest.not_after < now).then_some("its ACME certificate has expired"),
        }
    }

    #[must_use]
    pub fn issued(&self) -> Arc<CertificateIndex> {
        Arc::clone(&self.issued.borrow())
    }
}

/// Loads the issued certificates that have not expired. Without one, the service gets a stand-in: it must listen to be
/// validated.
pub(super) fn load_issued(paths: &Paths, pems: &[PrivatePem]) -> Result<Presented, ContextError> {
    let load = |pem: &PrivatePem| {
        let loaded = Credentials::load(&Paths { kept: Some(Kept::Open(pem.clone())), ..paths.clone() })?;
        valid_now(&paths.certificate, &loaded.certificate).map(|()| loaded)
    };
    let mut issued = pems.iter().map(load).filter(|it| !matches!(it, Err(ContextError::Expired { .. })));
    let (first, rsa) = (issued.next().transpose()?, issued.next().transpose()?);
    let is_stand_in = first.is_none();
    Ok(Presented { preferred: first.map_or_else(stand_in, Ok)?, rsa, is_stand_in, has_unused_keys: false })
}

/// The one stand-in of this process. Thousands of sites may wait for their first certificates.
fn stand_in() -> Result<Credentials, ErrorStack> {
    static SHARED: OnceLock<Credentials> = OnceLock::new();
    match SHARED.get() {
        Some(known) => Ok(known.clone()),
        None => self_signed(STAND_IN, |_| Ok(())).map(|new| SHARED.get_or_init(|| new).clone()),
    }
}

/// The server name that an authority sends: for an address, its name in the reverse zone (RFC 8738 section 6).
fn server_name(name: &str) -> String {
    match name.parse() {
        Ok(IpAddr::V4(address)) => {
            let [a, b, c, d] = address.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa")
        }
        Ok(IpAddr::V6(address)) => {
            let digits = format!("{:032x}", address.to_bits());
            digits.chars().rev().flat_map(|digit| [digit, '.']).chain("ip6.arpa".chars()).collect()
        }
        Err(_) => name.to_owned(),
    }
}

/// A context that requests no client certificate, and shares no sessions with the service (RFC 8737 section 3).
fn challenge_context(name: &str, key_authorization: &str) -> Result<SslContext, ErrorStack> {
    let credentials = self_signed("ACME challenge", |certificate| {
        let names = subject_alternative_names([name]).build(&certificate.x509v3_context(None, None))?;
        certificate.append_extension(names)?;
        // An OCTET STRING of 32 bytes in DER.
        let digest =
            Asn1OctetString::new_from_bytes(&[&[4, 32][..], &sha256(key_authorization.as_bytes())].concat())?;
        let identifier = Asn1Object::from_str(ACME_IDENTIFIER)?;
        certificate.append_extension(X509Extension::new_from_der(&identifier, true, &digest)?)
    })?;
    let mut context = SslContextBuilder::new(SslMethod::tls_server())?;
    harden(&mut context);
    install(&mut context, &credentials)?;
    context.set_alpn_select_callback(|_, offered| {
        select_next_proto(ACME_TLS, offered).ok_or(AlpnError::ALERT_FATAL)
    });
    Ok(context.build())
}

/// The extension for these host names and addresses.
pub fn subject_alternative_names<'a>(names: impl IntoIterator<Item = &'a str>) -> SubjectAlternativeName {
    let mut extension = SubjectAlternativeName::new();
    for name in names {
        match name.parse::<IpAddr>() {
            Ok(_) => extension.ip(name),
            Err(_) => extension.dns(name),
        };
    }
    extension
}

/// A new key for ECDSA with P-256.
///
/// # Errors
/// The library has no memory or no random numbers.
pub fn new_ecdsa_key() -> Result<PKey<Private>, ErrorStack> {
    let curve = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1)?;
    PKey::from_ec_key(EcKey::generate(&curve)?)
}

fn self_signed(
    common_name: &str,
    extend: impl FnOnce(&mut X509Builder) -> Result<(), ErrorStack>,
) -> Result<Credentials, ErrorStack> {
    let key = new_ecdsa_key()?;
    let mut name = X509NameBuilder::new()?;
    name.append_entry_by_nid(Nid::COMMONNAME, common_name)?;
    let name = name.build();
    let mut serial = BigNum::new()?;
    serial.rand(64, MsbOption::ONE, false)?;
    let mut certificate = X509::builder()?;
    certificate.set_version(2)?;
    certificate.set_serial_number(&*serial.to_asn1_integer()?)?;
    certificate.set_subject_name(&name)?;
    certificate.set_issuer_name(&name)?;
    certificate.set_pubkey(&key)?;
    certificate.set_not_before(&*Asn1Time::days_from_now(0)?)?;
    certificate.set_not_after(&*Asn1Time::days_from_now(SELF_SIGNED_DAYS)?)?;
    extend(&mut certificate)?;
    certificate.sign(&key, MessageDigest::sha256())?;
    Ok(Credentials {
        certificate: certificate.build(),
        key,
        chain: Vec::new(),
        issuer: None,
        has_others: false,
    })
}
