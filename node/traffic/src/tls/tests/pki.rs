//! Certificates for tests: a root, an intermediate authority, and the certificates that it signs.

use std::fs;
use std::path::PathBuf;

use cygnet_config::model::TlsListen;
use openssl::asn1::{Asn1Object, Asn1OctetString, Asn1Time};
use openssl::bn::{BigNum, MsbOption};
use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::x509::extension::{
    AuthorityKeyIdentifier, BasicConstraints, CrlNumber, KeyUsage, SubjectAlternativeName,
};
use openssl::x509::{
    X509, X509Builder, X509CrlBuilder, X509Extension, X509Name, X509NameBuilder, X509RevokedBuilder,
};
use tempfile::TempDir;

/// A certificate and its key.
pub(crate) struct Pair {
    pub(crate) certificate: X509,
    pub(crate) key: PKey<Private>,
}

/// A root, an intermediate authority, and a directory for files.
pub(crate) struct Pki {
    pub(super) root: Pair,
    pub(super) authority: Pair,
    pub(super) directory: TempDir,
}

/// The properties of a certificate.
#[derive(Clone, Copy)]
pub(crate) struct Wish {
    /// Valid from and until, s from now.
    pub(crate) life: (i64, i64),
    pub(crate) authority: bool,
}

/// s.
pub(super) const DAY: i64 = 86_400;
pub(crate) const LEAF: Wish = Wish { life: (-DAY, 30 * DAY), authority: false };
const AUTHORITY: Wish = Wish { authority: true, ..LEAF };

pub(super) fn key() -> PKey<Private> {
    let group = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1).unwrap();
    PKey::from_ec_key(EcKey::generate(&group).unwrap()).unwrap()
}

/// s since 1970.
pub(super) fn now() -> i64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs().cast_signed()
}

fn from_now(seconds: i64) -> Asn1Time {
    Asn1Time::from_unix(now() + seconds).unwrap()
}

fn name(common: &str) -> X509Name {
    let mut name = X509NameBuilder::new().unwrap();
    name.append_entry_by_nid(Nid::COMMONNAME, common).unwrap();
    name.build()
}

/// Signs a certificate for `common` by `by`, or by itself.
pub(crate) fn issue(common: &str, by: Option<&Pair>, wish: Wish) -> Pair {
    issue_for(common, &key(), by, wish)
}

/// Issues a certificate for an existing key.
pub(crate) fn issue_for(common: &str, key: &PKey<Private>, by: Option<&Pair>, wish: Wish) -> Pair {
    issue_with(common, key, by, wish, None)
}

/// Like [`issue_for`], with a further extension.
pub(super) fn issue_with(
    common: &str,
    key: &PKey<Private>,
    by: Option<&Pair>,
    wish: Wish,
    extension: Option<X509Extension>,
) -> Pair {
    let mut builder = X509Builder::new().unwrap();
    builder.set_version(2).unwrap();
    let mut serial = BigNum::new().unwrap();
    serial.rand(120, MsbOption::MAYBE_ZERO, false).unwrap();
    builder.set_serial_number(&serial.to_asn1_integer().unwrap()).unwrap();
    builder.set_subject_name(&name(common)).unwrap();
    let issuer = by.map_or_else(|| name(common), |by| by.certificate.subject_name().to_owned().unwrap());
    builder.set_issuer_name(&issuer).unwrap();
    builder.set_not_before(&from_now(wish.life.0)).unwrap();
    builder.set_not_after(&from_now(wish.life.1)).unwrap();
    builder.set_pubkey(key).unwrap();
    if wish.authority {
        builder.append_extension(BasicConstraints::new().critical().ca().build().unwrap()).unwrap();
        let usage =
            KeyUsage::new().critical().key_cert_sign().crl_sign().digital_signature().build().unwrap();
        builder.append_extension(usage).unwrap();
    } else {
        let mut names = SubjectAlternativeName::new();
        names.dns(common).ip("127.0.0.1");
        let names = names.build(&builder.x509v3_context(by.map(|by| &*by.certificate), None)).unwrap();
        builder.append_extension(names).unwrap();
    }
    if let Some(extension) = extension {
        builder.append_extension(extension).unwrap();
    }
    builder.sign(by.map_or(key, |by| &by.key), MessageDigest::sha256()).unwrap();
    Pair { certificate: builder.build(), key: key.clone() }
}

/// A revocation list in PEM, which is valid from and until these seconds from now.
pub(super) fn revocation_list(by: &Pair, revoked: &[&Pair], life: (i64, i64)) -> Vec<u8> {
    revocation_list_with(by, revoked, life, None)
}

/// Like [`revocation_list`], with a critical extension of this OID whose value is the number 1.
pub(super) fn revocation_list_with(
    by: &Pair,
    revoked: &[&Pair],
    life: (i64, i64),
    oid: Option<&str>,
) -> Vec<u8> {
    let mut list = X509CrlBuilder::new().unwrap();
    if let Some(oid) = oid {
        let value = Asn1OctetString::new_from_bytes(&[2, 1, 1]).unwrap();
        let extension = X509Extension::new_from_der(&Asn1Object::from_str(oid).unwrap(), true, &value);
        list.append_extension(extension.unwrap()).unwrap();
    }
    list.set_issuer_name(by.certificate.subject_name()).unwrap();
    list.set_last_update(&from_now(life.0)).unwrap();
    list.set_next_update(&from_now(life.1)).unwrap();
    let subject = X509Builder::new().unwrap();
    let issuer = AuthorityKeyIdentifier::new()
        .issuer(true)
        .build(&subject.x509v3_context(Some(&by.certificate), None));
    list.append_extension(issuer.unwrap()).unwrap();
    list.append_extension(CrlNumber::new(BigNum::from_u32(1).unwrap()).unwrap().build().unwrap()).unwrap();
    // The builder refuses a list without entries.
    for pair in revoked.iter().copied().chain([&issue("retired", Some(by), LEAF)]) {
        let mut entry = X509RevokedBuilder::new().unwrap();
        entry.set_serial_number(pair.certificate.serial_number()).unwrap();
        entry.set_revocation_date(&from_now(life.0)).unwrap();
        list.add_revoked(entry.build()).unwrap();
    }
    list.sign(&by.key, MessageDigest::sha256()).unwrap();
    list.build().unwrap().to_pem().unwrap()
}

/// A certificate that ends in two days.
pub(crate) fn short_lived() -> X509 {
    issue("short.test", None, Wish { life: (-DAY, 2 * DAY), ..LEAF }).certificate
}

/// A different name each time: roots with the same name would count as forgeries of each other.
fn root_name(directory: &TempDir) -> String {
    format!("Test Root {}", directory.path().display())
}

impl Pki {
    pub(crate) fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let root = issue(&root_name(&directory), None, AUTHORITY);
        let authority = issue("Test Authority", Some(&root), AUTHORITY);
        let pki = Self { root, authority, directory };
        pki.write("root.pem", &pki.root.certificate.to_pem().unwrap());
        pki.write("authority.pem", &pki.authority.certificate.to_pem().unwrap());
        pki
    }

    pub(super) fn root_name(&self) -> String {
        root_name(&self.directory)
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join(file)
    }

    pub(crate) fn write(&self, file: &str, content: &[u8]) -> PathBuf {
        let path = self.path(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        // The way that files should be replaced: never a half-written file, and a new inode for each content.
        let new = path.with_extension("new");
        fs::write(&new, content).unwrap();
        fs::rename(&new, &path).unwrap();
        path
    }

    /// A leaf of the intermediate authority.
    pub(crate) fn leaf(&self, common: &str) -> Pair {
        issue(common, Some(&self.authority), LEAF)
    }

    /// Writes `STEM.crt` (with the authority's certificate below it) and `STEM.key`.
    pub(super) fn store(&self, stem: &str, pair: &Pair) {
        let mut pem = pair.certificate.to_pem().unwrap();
        pem.extend(self.authority.certificate.to_pem().unwrap());
        self.write(&format!("{stem}.crt"), &pem);
        self.write(&format!("{stem}.key"), &pair.key.private_key_to_pem_pkcs8().unwrap());
    }

    /// Certificate and key in one file.
    pub(crate) fn store_together(&self, file: &str, pair: &Pair) -> PathBuf {
        let mut pem = pair.certificate.to_pem().unwrap();
        pem.extend(self.authority.certificate.to_pem().unwrap());
        pem.extend(pair.key.private_key_to_pem_pkcs8().unwrap());
        self.write(file, &pem)
    }

    /// Writes `revoked.crl`, with the lists of both authorities.
    pub(crate) fn revoke(&self, revoked: &[&Pair]) -> PathBuf {
        self.write(
            "revoked.crl",
            &[&self.root, &self.authority].map(|by| revocation_list(by, revoked, LEAF.life)).concat(),
        )
    }

    /// A service with a fresh certificate for `common`.
    pub(crate) fn listen(&self, common: &str) -> TlsListen {
        self.store("default", &self.leaf(common));
        TlsListen { key: Some(self.path("default.key")), ..TlsListen::new(self.path("default.crt")) }
    }
}
