//! The cluster's certificate authority. It signs a certificate for each member, and the links between nodes trust no
//! other. Every node with traffic has its key, so that any of them can admit a node and renew certificates.

use openssl::asn1::Asn1Time;
use openssl::bn::{BigNum, MsbOption};
use openssl::ec::{EcGroup, EcKey};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, PKeyRef, Private, Public};
use openssl::sha::sha256;
use openssl::x509::extension::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectAlternativeName,
    SubjectKeyIdentifier,
};
use openssl::x509::{X509, X509Builder, X509Name, X509NameRef, X509Ref};

use crate::clock::unix_s;

/// Lifetime of the authority's certificate, days: longer than that of the machines.
const AUTHORITY_DAYS: i64 = 7300;

/// Lifetime of a node's certificate, days. It is renewed when a third is left, so that a node may be off for months.
pub const CERTIFICATE_DAYS: i64 = 365;

/// The authority's certificate is backdated by this many days, to tolerate wrong clocks. The certificates that it
/// signs begin at the same time.
const BACKDATE_DAYS: i64 = 1;

/// 2026-12-01, in seconds since 1970. A clock that shows an earlier time is wrong, and must not be used to judge
/// certificates.
const CLOCK_FLOOR: i64 = 1_796_083_200;

const SECONDS_PER_DAY: i64 = 86_400;

/// Replaces the node ID in the certificate of a remote API user.
const USERS: &str = "API";

/// The subject of a node's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Who {
    /// Name of the cluster.
    pub cluster: String,
    /// The node's number.
    pub id: u64,
    /// The node's name.
    pub name: String,
}

/// The certificate and the private key of the authority.
#[derive(Clone)]
pub struct Authority {
    /// The authority's public certificate.
    pub certificate: X509,
    key: PKey<Private>,
}

impl Authority {
    /// Creates the authority of a new cluster.
    ///
    /// # Errors
    /// OpenSSL fails.
    pub fn create(cluster: &str) -> Result<Self, ErrorStack> {
        let key = new_key()?;
        let mut name = X509Name::builder()?;
        name.append_entry_by_nid(Nid::ORGANIZATIONNAME, cluster)?;
        name.append_entry_by_nid(Nid::COMMONNAME, "Cygnet cluster authority")?;
        let name = name.build();
        let mut builder = builder(&name, &name, AUTHORITY_DAYS, None)?;
        builder.append_extension(BasicConstraints::new().critical().ca().pathlen(0).build()?)?;
        builder.append_extension(KeyUsage::new().critical().key_cert_sign().build()?)?;
        builder.set_pubkey(&key)?;
        let identifier = SubjectKeyIdentifier::new().build(&builder.x509v3_context(None, None))?;
        builder.append_extension(identifier)?;
        builder.sign(&key, MessageDigest::sha256())?;
        Ok(Self { certificate: builder.build(), key })
    }

    /// Loads the authority from its two PEM files.
    ///
    /// # Errors
    /// Not PEM, or a key that does not belong to the certificate.
    pub fn from_pem(certificate: &[u8], key: &[u8]) -> Result<Self, ErrorStack> {
        let (certificate, key) = (X509::from_pem(certificate)?, PKey::private_key_from_pem(key)?);
        if certificate.public_key()?.public_eq(&key) {
            Ok(Self { certificate, key })
        } else {
            Err(ErrorStack::get())
        }
    }

    /// The key as PEM.
    ///
    /// # Errors
    /// OpenSSL fails.
    pub fn key_pem(&self) -> Result<Vec<u8>, ErrorStack> {
        self.key.private_key_to_pem_pkcs8()
    }

    /// The private key as a number of fixed length, from which the cluster's other secrets are derived.
    ///
    /// # Errors
    /// The key is not an elliptic-curve key like those of [`new_key`].
    ///
    /// # Errors
    /// The key cannot be encoded.
    pub fn secret(&self) -> Result<Vec<u8>, ErrorStack> {
        let key = self.key.ec_key()?;
        key.private_key().to_vec_padded(key.group().order_bits().div_ceil(8).cast_signed())
    }

    /// The key of the cookies that name servers. Every node that has the authority derives the same one.
    ///
    /// # Errors
    /// The authority's key is not on a curve.
    pub fn cookie_key(&self) -> Result<[u8; 32], ErrorStack> {
        Ok(sha256(&[b"cygnet cookies 1".as_slice(), &self.secret()?].concat()))
    }

    /// The secret behind the connection IDs and the resets of QUIC, and its packets between nodes.
    ///
    /// # Errors
    /// The authority's key is not on a curve.
    pub fn quic_secret(&self) -> Result<[u8; 32], ErrorStack> {
        Ok(sha256(&[b"cygnet quic 1".as_slice(), &self.secret()?].concat()))
    }

    /// Issues a certificate for a node's public key that expires in `days`.
    ///
    /// # Errors
    /// OpenSSL fails.
    pub fn sign(&self, key: &PKeyRef<Public>, who: &Who, days: i64) -> Result<X509, ErrorStack> {
        let mut name = X509Name::builder()?;
        name.append_entry_by_nid(Nid::ORGANIZATIONNAME, &who.cluster)?;
        name.append_entry_by_nid(Nid::COMMONNAME, &who.name)?;
        name.append_entry_by_nid(Nid::SERIALNUMBER, &who.id.to_string())?;
        self.sign_as(key, &name.build(), ExtendedKeyUsage::new().server_auth().client_auth(), days)
    }

    /// Issues a certificate for a remote API user. It has no node ID, so no member accepts it as a node's.
    ///
    /// # Errors
    /// OpenSSL fails.
    pub fn sign_user(
        &self,
        key: &PKeyRef<Public>,
        cluster: &str,
        user: &str,
        days: i64,
    ) -> Result<X509, ErrorStack> {
        let mut name = X509Name::builder()?;
        name.append_entry_by_nid(Nid::ORGANIZATIONNAME, cluster)?;
        name.append_entry_by_nid(Nid::ORGANIZATIONALUNITNAME, USERS)?;
        name.append_entry_by_nid(Nid::COMMONNAME, user)?;
        self.sign_as(key, &name.build(), ExtendedKeyUsage::new().client_auth(), days)
    }

    /// Issues a certificate that a service presents to its clients, valid from a day ago for `days` from now. It has
    /// no node ID and no user, so it grants nothing in the cluster.
    ///
    /// # Errors
    /// OpenSSL fails.
    pub fn sign_service(
        &self,
        key: &PKeyRef<Private>,
        names: &SubjectAlternativeName,
        days: i64,
    ) -> Result<X509, ErrorStack> {
        let mut name = X509Name::builder()?;
        name.append_entry_by_nid(Nid::COMMONNAME, "Cygnet local certificate")?;
        // It does not begin with the authority, because Apple's clients refuse a lifetime above 825 days.
        let mut builder = builder(&name.build(), self.certificate.subject_name(), days, None)?;
        builder.append_extension(BasicConstraints::new().critical().build()?)?;
        builder.append_extension(KeyUsage::new().critical().digital_signature().build()?)?;
        builder.append_extension(ExtendedKeyUsage::new().server_auth().build()?)?;
        let names = names.build(&builder.x509v3_context(Some(&self.certificate), None))?;
        builder.append_extension(names)?;
        builder.set_pubkey(key)?;
        self.finish(builder)
    }

    fn sign_as(
        &self,
        key: &PKeyRef<Public>,
        subject: &X509NameRef,
        usage: &ExtendedKeyUsage,
        days: i64,
    ) -> Result<X509, ErrorStack> {
        let mut builder = builder(subject, self.certificate.subject_name(), days, Some(&self.certificate))?;
        builder.append_extension(BasicConstraints::new().critical().build()?)?;
        builder.append_extension(KeyUsage::new().critical().digital_signature().build()?)?;
        builder.append_extension(usage.build()?)?;
        builder.set_pubkey(key)?;
        self.finish(builder)
    }

    /// Names the authority's key, as RFC 5280 and strict clients require, and signs.
    fn finish(&self, mut builder: X509Builder) -> Result<X509, ErrorStack> {
        // An authority that was stored by 0.1.0 has no key identifier.
        if self.certificate.subject_key_id().is_some() {
            let context = builder.x509v3_context(Some(&self.certificate), None);
            let identifier = AuthorityKeyIdentifier::new().keyid(true).build(&context)?;
            builder.append_extension(identifier)?;
        }
        builder.sign(&self.key, MessageDigest::sha256())?;
        Ok(builder.build())
    }
}

/// Generates a P-256 key, whose signatures cost a tenth of RSA's.
///
/// # Errors
/// OpenSSL fails.
pub fn new_key() -> Result<PKey<Private>, ErrorStack> {
    let group = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1)?;
    PKey::from_ec_key(EcKey::generate(&group)?)
}

/// With `authority`, the certificate begins when the authority's does. Otherwise a node that renews its certificate
/// while its clock is ahead would be refused until that date.
fn builder(
    subject: &X509NameRef,
    issuer: &X509NameRef,
    days: i64,
    authority: Option<&X509Ref>,
) -> Result<X509Builder, ErrorStack> {
    let mut builder = X509::builder()?;
    builder.set_version(2)?;
    let mut serial = BigNum::new()?;
    serial.rand(127, MsbOption::MAYBE_ZERO, false)?;
    builder.set_serial_number(&*serial.to_asn1_integer()?)?;
    builder.set_subject_name(subject)?;
    builder.set_issuer_name(issuer)?;
    let now = unix_s();
    // Also works for an expired certificate, which tests need.
    let begin = Asn1Time::from_unix(now + (days.min(0) - BACKDATE_DAYS) * SECONDS_PER_DAY)?;
    match authority.map(X509Ref::not_before).filter(|authority| *authority < begin) {
        Some(authority) => builder.set_not_before(authority)?,
        None => builder.set_not_before(&begin)?,
    }
    builder.set_not_after(&*Asn1Time::from_unix(now + days * SECONDS_PER_DAY)?)?;
    Ok(builder)
}

/// SHA-256 of a certificate. A join token identifies the authority by it.
///
/// # Errors
/// OpenSSL fails.
pub fn fingerprint(certificate: &X509Ref) -> Result<[u8; 32], ErrorStack> {
    Ok(sha256(&certificate.to_der()?))
}

/// SHA-256 of a public key (DER). The member list identifies keys by it.
#[must_use]
pub fn key_hash(public_der: &[u8]) -> [u8; 32] {
    sha256(public_der)
}

/// Verifies that `authority` has signed the certificate and that it is valid now. Returns its owner.
///
/// # Errors
/// The reason why the certificate is not accepted.
pub fn verify_peer(certificate: &X509Ref, authority: &X509Ref) -> Result<Who, String> {
    let internal = |error: ErrorStack| error.to_string();
    let key = authority.public_key().map_err(internal)?;
    if !certificate.verify(&key).unwrap_or(false) {
        return Err(
            "its certificate is not from this cluster's authority: a node of another cluster, or none".into(),
        );
    }
    let now = Asn1Time::days_from_now(0).map_err(internal)?;
    if certificate.not_after() < now {
        return Err(format!(
            "its certificate has ended on {}; check its clock, or remove the node and join it again",
            certificate.not_after()
        ));
    }
    if certificate.not_before() > now {
        return Err(format!("its certificate begins on {}; check the clocks", certificate.not_before()));
    }
    who(certificate.subject_name()).ok_or_else(|| "its certificate names no node".to_owned())
}

fn who(subject: &X509NameRef) -> Option<Who> {
    let id = part(subject, Nid::SERIALNUMBER)?.parse().ok()?;
    Some(Who { cluster: part(subject, Nid::ORGANIZATIONNAME)?, id, name: part(subject, Nid::COMMONNAME)? })
}

fn part(subject: &X509NameRef, nid: Nid) -> Option<String> {
    subject.entries_by_nid(nid).next()?.data().to_string().ok()
}

/// The name of the remote API user in a certificate; `None` for any other certificate. Signature and validity are
/// checked by the handshake, not here.
#[must_use]
pub fn user(certificate: &X509Ref) -> Option<String> {
    let subject = certificate.subject_name();
    let is_user = part(subject, Nid::ORGANIZATIONALUNITNAME).is_some_and(|unit| unit == USERS);
    part(subject, Nid::COMMONNAME).filter(|_| is_user && part(subject, Nid::SERIALNUMBER).is_none())
}

/// Whether a node's certificate needs renewal: less than a third of its lifetime is left, or it is not valid yet
/// because a clock was ahead.
#[must_use]
pub fn is_due(certificate: &X509Ref) -> bool {
    is_due_at(certificate, unix_s())
}

fn is_due_at(certificate: &X509Ref, now: i64) -> bool {
    let Ok(time) = Asn1Time::from_unix(now) else { return true };
    // A clock that is years behind sees every certificate as not yet valid, and would issue one that has already
    // expired.
    let unbegun = now >= CLOCK_FLOOR && certificate.not_before() > time;
    let left = time.diff(certificate.not_after());
    unbegun || left.map_or(true, |left| i64::from(left.days) < CERTIFICATE_DAYS / 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(authority: &Authority, days: i64) -> X509 {
        let key = new_key().unwrap();
        let public = PKey::public_key_from_der(&key.public_key_to_der().unwrap()).unwrap();
        let who = Who { cluster: "demo".into(), id: 2, name: "lb2".into() };
        authority.sign(&public, &who, days).unwrap()
    }

    #[test]
    fn certificate_identifies_its_node() {
        let authority = Authority::create("demo").unwrap();
        let who = verify_peer(&node(&authority, CERTIFICATE_DAYS), &authority.certificate).unwrap();
        assert_eq!(who, Who { cluster: "demo".into(), id: 2, name: "lb2".into() });
    }

    #[test]
    fn node_and_user_certificates_are_not_interchangeable() {
        let authority = Authority::create("demo").unwrap();
        let public = PKey::public_key_from_der(&new_key().unwrap().public_key_to_der().unwrap()).unwrap();
        let anna = authority.sign_user(&public, "demo", "anna", 90).unwrap();
        assert_eq!(user(&anna).as_deref(), Some("anna"));
        let reason = verify_peer(&anna, &authority.certificate).unwrap_err();
        assert!(reason.contains("names no node"), "{reason}");
        assert_eq!(user(&node(&authority, 10)), None);
        assert_eq!(user(&authority.certificate), None);
    }

    #[test]
    fn foreign_and_expired_certificates_are_rejected() {
        let authority = Authority::create("demo").unwrap();
        let other = Authority::create("demo").unwrap();
        let reason = verify_peer(&node(&other, 10), &authority.certificate).unwrap_err();
        assert!(reason.contains("not from this cluster's authority"), "{reason}");
        let reason = verify_peer(&node(&authority, -1), &authority.certificate).unwrap_err();
        assert!(reason.contains("has ended on"), "{reason}");
    }

    #[test]
    fn a_certificate_is_renewed_when_a_third_of_its_life_is_left() {
        let authority = Authority::create("demo").unwrap();
        assert!(!is_due(&node(&authority, CERTIFICATE_DAYS)));
        assert!(is_due(&node(&authority, CERTIFICATE_DAYS / 3 - 1)));
        assert!(is_due(&node(&authority, -1)));
    }

    #[test]
    fn certificate_that_is_not_yet_valid_is_renewed() {
        let authority = Authority::create("demo").unwrap();
        // A clock two days behind sees this certificate as a correct clock sees one of next year.
        let certificate = node(&authority, CERTIFICATE_DAYS);
        let now = unix_s();
        assert!(!is_due_at(&certificate, now));
        assert!(is_due_at(&certificate, now - 2 * SECONDS_PER_DAY));
        // An empty battery: the clock shows 2001 until it is set, and the certificate is valid then.
        assert!(!is_due_at(&certificate, 1_000_000_000));
    }

    #[test]
    fn certificates_are_valid_from_the_start_of_the_authority() {
        let authority = Authority::create("demo").unwrap();
        let mut old = X509::builder().unwrap();
        let key = PKey::private_key_from_pem(&authority.key_pem().unwrap()).unwrap();
        old.set_pubkey(&key).unwrap();
        old.set_not_before(&Asn1Time::from_unix(CLOCK_FLOOR - 300 * SECONDS_PER_DAY).unwrap()).unwrap();
        old.set_not_after(&Asn1Time::days_from_now(3650).unwrap()).unwrap();
        old.sign(&key, MessageDigest::sha256()).unwrap();
        let authority = Authority { certificate: old.build(), key };
        // The certificate is valid at once, whatever the signer's clock shows.
        let signed = node(&authority, CERTIFICATE_DAYS);
        assert!(signed.not_before() == authority.certificate.not_before());
        assert!(verify_peer(&signed, &authority.certificate).is_ok());
    }

    #[test]
    fn authority_round_trips_through_pem() {
        let authority = Authority::create("demo").unwrap();
        let pem = authority.certificate.to_pem().unwrap();
        let back = Authority::from_pem(&pem, &authority.key_pem().unwrap()).unwrap();
        assert!(verify_peer(&node(&back, 10), &authority.certificate).is_ok());
        let other = Authority::create("demo").unwrap();
        assert!(Authority::from_pem(&pem, &other.key_pem().unwrap()).is_err());
    }
}
