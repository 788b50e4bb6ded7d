//! Loads certificates and keys from files or from the cluster's store, and checks them.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use cygnet_base::secrets::PrivatePem;
use openssl::asn1::Asn1Time;
use openssl::ec::Asn1Flag;
use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::pkey::{Id, PKey, Private};
use openssl::stack::Stack;
use openssl::x509::store::X509StoreBuilder;
use openssl::x509::{X509, X509Ref, X509StoreContext, X509VerifyResult};

use super::error::{ContextError, reason};
use super::kept::Kept;
use super::{pem, typed_key};

/// The longest PEM file that is read, bytes: the authorities of a whole system are 220 KiB.
pub(super) const PEM_MAX: u64 = 4 << 20;

/// A certificate, its key, and the chain that is sent with it.
#[derive(Clone)]
pub(super) struct Credentials {
    pub(super) certificate: X509,
    pub(super) key: PKey<Private>,
    /// From the certificate's issuer upwards, without the root: clients have that, or do not trust it.
    pub(super) chain: Vec<X509>,
    /// The certificate of the issuer, if a file has it; it may be a root.
    pub(super) issuer: Option<X509>,
    /// Whether the certificate's own file also has certificates for other keys, which are meant as its chain.
    pub(super) has_others: bool,
}

/// The certificates that a service presents for one name.
#[derive(Clone)]
pub(super) struct Presented {
    pub(super) preferred: Credentials,
    /// For clients without ECDSA.
    pub(super) rsa: Option<Credentials>,
    /// Whether `preferred` is self-signed, because ACME has issued no certificate yet.
    pub(super) is_stand_in: bool,
    /// Whether the file has further keys.
    pub(super) has_unused_keys: bool,
}

impl Presented {
    /// Loads the certificate of the first key, or an ECDSA and an RSA certificate if the files have both.
    pub(super) fn load(paths: &Paths) -> Result<Self, ContextError> {
        let (first, further) = Credentials::load_all(paths)?;
        let keys = 1 + further.len();
        let is_valid = |it: &Credentials| valid_now(&paths.certificate, &it.certificate).is_ok();
        let second = further.into_iter().flatten().find(|other| are_pair(&first.key, &other.key));
        let (preferred, rsa) = match second {
            Some(rsa) if first.key.id() == Id::EC => (first, Some(rsa)),
            Some(ecdsa) if is_valid(&ecdsa) || !is_valid(&first) => (ecdsa, Some(first)),
            _ => (first, None),
        };
        let has_unused_keys = keys > 1 + usize::from(rsa.is_some());
        Ok(Self { preferred, rsa, is_stand_in: false, has_unused_keys })
    }
}

/// Whether one key is for ECDSA and the other for RSA.
pub(super) fn are_pair(one: &PKey<Private>, other: &PKey<Private>) -> bool {
    matches!((one.id(), other.id()), (Id::EC, Id::RSA) | (Id::RSA, Id::EC))
}

/// The keys of a file after the first one, as far as they can be read.
pub(super) fn further_keys(path: &Path, blocks: &str) -> Vec<PKey<Private>> {
    super::parsed::key_blocks(blocks).skip(1).filter_map(|block| key(path, block).ok()).collect()
}

/// The files in which the parts may be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Paths {
    pub(super) certificate: PathBuf,
    /// The entry in the cluster's store, which includes the key. Then `certificate` is no file, but the name
    /// for messages.
    pub(super) kept: Option<Kept>,
    pub(super) key: Option<PathBuf>,
    pub(super) chain: Vec<PathBuf>,
    pub(super) chain_directory: Option<PathBuf>,
}

impl Credentials {
    /// Reads the files, whose key must belong to the certificate. Dates are not checked: a certificate that expires
    /// stays in use, so it must also load after a restart.
    pub(super) fn load(paths: &Paths) -> Result<Self, ContextError> {
        Self::load_all(paths).map(|(first, _)| first)
    }

    /// The credentials of the first key, and those of each further key if it has a certificate.
    fn load_all(paths: &Paths) -> Result<(Self, Vec<Option<Self>>), ContextError> {
        let path = &paths.certificate;
        let blocks = match &paths.kept {
            None => pem::blocks(&read(path, PEM_MAX, "a certificate")?),
            Some(kept) => pem::blocks(kept.pem(path)?.as_bytes()),
        };
        let certificates = parse_blocks(path, &blocks)?;
        let (key_path, key_blocks) = match &paths.key {
            Some(file) => (file, pem::blocks(&read(file, PEM_MAX, "a key")?)),
            None => (path, blocks),
        };
        let first = key(key_path, &key_blocks)?;
        let further = further_keys(key_path, &key_blocks);
        let has_key = |certificate: &X509| {
            certificate
                .public_key()
                .is_ok_and(|public| further.iter().chain([&first]).any(|key| public.public_eq(key)))
        };
        let has_others = !certificates.iter().all(has_key);
        let load =
            |key: &PKey<Private>| Self::with_chain(paths, key.clone(), certificates.clone(), has_others);
        Ok((load(&first)?, further.iter().map(|key| load(key).ok()).collect()))
    }

    fn with_chain(
        paths: &Paths,
        key: PKey<Private>,
        certificates: Vec<X509>,
        has_others: bool,
    ) -> Result<Self, ContextError> {
        let key_path = paths.key.as_ref().unwrap_or(&paths.certificate);
        let (certificate, mut others) = of_key(&key, certificates, &paths.certificate, key_path)?;
        for path in &paths.chain {
            others.extend(parse(path, &read(path, PEM_MAX, "a chain of certificates")?)?);
        }
        let mut chain = chain(&certificate, others, paths.chain_directory.as_deref())?;
        let issuer = chain.first().cloned();
        chain.retain(|member| !is_root(member));
        Ok(Self { certificate, key, chain, issuer, has_others })
    }

    /// Refuses a certificate that is not valid now as the successor of one that is.
    pub(super) fn check_dates_after(&self, former: &Self, path: &Path) -> Result<(), ContextError> {
        match valid_now(path, &former.certificate) {
            Ok(()) => valid_now(path, &self.certificate),
            Err(_) => Ok(()),
        }
    }

    /// Whether the issuer is missing that `former` was sent with. With a private CA, nothing else shows that peers need it.
    pub(super) fn drops_chain_of(&self, former: &Self) -> bool {
        let is_issuer = |member: &X509| member.issued(&self.certificate) == X509VerifyResult::OK;
        self.issuer.is_none() && former.chain.first().is_some_and(is_issuer)
    }

    pub(super) fn names(&self) -> Vec<String> {
        names(&self.certificate)
    }

    pub(super) fn to_pem(&self) -> Result<PrivatePem, ErrorStack> {
        to_pem(&self.certificate, &self.chain, &self.key)
    }
}

/// One PEM text, with the server's own certificate first.
pub(super) fn to_pem(own: &X509, chain: &[X509], key: &PKey<Private>) -> Result<PrivatePem, ErrorStack> {
    let mut text = Vec::new();
    for certificate in std::iter::once(own).chain(chain) {
        text.extend(certificate.to_pem()?);
    }
    text.extend(key.private_key_to_pem_pkcs8()?);
    Ok(PrivatePem::new(text))
}

/// Reads a file of limited length. `what` is the expected content, for messages.
pub(super) fn read(path: &Path, limit: u64, what: &'static str) -> Result<Vec<u8>, ContextError> {
    let unreadable = |source| ContextError::Unreadable { path: path.to_owned(), source };
    let mut content = Vec::new();
    let file = File::open(path).map_err(unreadable)?;
    file.take(limit + 1).read_to_end(&mut content).map_err(unreadable)?;
    if content.len() as u64 > limit {
        return Err(ContextError::TooLong { path: path.to_owned(), what, limit });
    }
    Ok(content)
}

/// The certificate that `key` belongs to, preferably one that is valid now, and the others. Bundles may have
/// the server's own certificate first or last.
pub(super) fn of_key(
    key: &PKey<Private>,
    mut certificates: Vec<X509>,
    path: &Path,
    key_path: &Path,
) -> Result<(X509, Vec<X509>), ContextError> {
    let fits = |certificate: &X509| certificate.public_key().is_ok_and(|public| public.public_eq(key));
    let counts = |certificate: &X509| fits(certificate) && valid_now(path, certificate).is_ok();
    // After a renewal with the same key, the file may have both the old and the new certificate.
    let own = certificates.iter().position(counts).or_else(|| certificates.iter().position(fits));
    let Some(own) = own else {
        // A certificate whose key the library cannot read belongs to no key.
        for certificate in &certificates {
            certificate.public_key().map_err(|stack| ContextError::refused(path, &stack))?;
        }
        return Err(ContextError::KeyMismatch { certificate: path.to_owned(), key: key_path.to_owned() });
    };
    let certificate = certificates.remove(own);
    names_its_curve(path, &certificate)?;
    Ok((certificate, certificates))
}

/// Refuses a key with explicit curve parameters. Clients refuse it, too, unless they trust this very
/// certificate (X509_V_ERR_EC_KEY_EXPLICIT_PARAMS).
fn names_its_curve(path: &Path, certificate: &X509) -> Result<(), ContextError> {
    // Such parameters are a sequence. Most certificates are thus spared the copy of their key that `ec_key` leaves in them.
    let explicit = [typed_key::EC, &[typed_key::SEQUENCE]].concat();
    if memchr::memmem::find(&certificate.to_der()?, &explicit).is_none() {
        return Ok(());
    }
    let curve = certificate.public_key().and_then(|public| public.ec_key());
    let spelled_out = curve.is_ok_and(|key| key.group().asn1_flag() != Asn1Flag::NAMED_CURVE);
    if spelled_out && !is_root(certificate) {
        return Err(ContextError::ExplicitCurve { path: path.to_owned() });
    }
    Ok(())
}

pub(super) fn parse(path: &Path, pem: &[u8]) -> Result<Vec<X509>, ContextError> {
    parse_blocks(path, &pem::blocks(pem))
}

fn parse_blocks(path: &Path, blocks: &str) -> Result<Vec<X509>, ContextError> {
    let none = |reason| ContextError::NoCertificate { path: path.to_owned(), reason };
    let found = super::parsed::certificates(blocks).map_err(|stack| none(reason(&stack)))?;
    if found.is_empty() { Err(none("no start line".to_owned())) } else { Ok(found) }
}

/// The first key in the [`pem::blocks`] of the file at `path`.
pub(super) fn key(path: &Path, blocks: &str) -> Result<PKey<Private>, ContextError> {
    let mut needs_passphrase = false;
    let key = super::parsed::key(blocks, |block| {
        if let Some(key) = typed_key::parse(block) {
            return Ok(key);
        }
        // Without this callback the library would ask for the passphrase at the terminal.
        PKey::private_key_from_pem_callback(block, |_| {
            needs_passphrase = true;
            Err(ErrorStack::get())
        })
    });
    match key {
        Ok(key) => Ok(key),
        Err(_) if needs_passphrase => Err(ContextError::Passphrase { path: path.to_owned() }),
        Err(stack) => Err(ContextError::NoKey { path: path.to_owned(), reason: reason(&stack) }),
    }
}

pub(super) fn valid_now(path: &Path, certificate: &X509) -> Result<(), ContextError> {
    let now = Asn1Time::days_from_now(0)?;
    if *certificate.not_after() < now {
        let since = certificate.not_after().to_string();
        return Err(ContextError::Expired { path: path.to_owned(), since });
    }
    if *certificate.not_before() > now {
        let from = certificate.not_before().to_string();
        return Err(ContextError::NotYetValid { path: path.to_owned(), from });
    }
    Ok(())
}

/// The chain above `certificate`, in order, as far as it can be built from `others` and the hashed directory.
fn chain(certificate: &X509, others: Vec<X509>, directory: Option<&Path>) -> Result<Vec<X509>, ContextError> {
    if is_root(certificate) {
        return Ok(Vec::new());
    }
    let mut store = X509StoreBuilder::new()?;
    if let Some(directory) = directory {
        add_directory(&mut store, directory)?;
    }
    let mut untrusted = Stack::new()?;
    for other in others {
        untrusted.push(other)?;
    }
    let mut context = X509StoreContext::new()?;
    Ok(context.init(&store.build(), certificate, &untrusted, |context| {
        // Whether the chain ends at a trusted authority is for the clients to decide; only the chain itself
        // is needed here.
        let _ = context.verify_cert();
        let mut built = Vec::new();
        for member in context.chain().into_iter().flatten().skip(1) {
            built.push(member.to_owned());
        }
        Ok(built)
    })?)
}

pub(super) fn is_root(certificate: &X509) -> bool {
    certificate.issued(certificate) == X509VerifyResult::OK
}

/// The names for which a certificate is valid, or else its common name.
pub(super) fn names(certificate: &X509) -> Vec<String> {
    let others = certificate.subject_alt_names();
    let others = others.iter().flatten();
    let named: Vec<String> = others
        .filter_map(|name| {
            let address = || name.ipaddress().and_then(address);
            name.dnsname().map(str::to_owned).or_else(address)
        })
        .collect();
    if named.is_empty() { common_name(certificate).into_iter().collect() } else { named }
}

/// Formats an IP address of 4 or 16 octets.
fn address(octets: &[u8]) -> Option<String> {
    let v4 = <[u8; 4]>::try_from(octets).map(std::net::IpAddr::from);
    let any = v4.or_else(|_| <[u8; 16]>::try_from(octets).map(std::net::IpAddr::from));
    any.ok().map(|address| address.to_string())
}

fn common_name(certificate: &X509Ref) -> Option<String> {
    let entry = certificate.subject_name().entries_by_nid(Nid::COMMONNAME).next()?;
    entry.data().to_string().ok()
}

/// Adds a directory of certificates under the hashes of their names (`openssl rehash`).
pub(super) fn add_directory(store: &mut X509StoreBuilder, directory: &Path) -> Result<(), ContextError> {
    std::fs::read_dir(directory)
        .map_err(|source| ContextError::Unreadable { path: directory.to_owned(), source })?;
    let name =
        directory.to_str().filter(|name| !name.contains('\0')).ok_or_else(|| ContextError::Unreadable {
            path: directory.to_owned(),
            source: std::io::ErrorKind::InvalidFilename.into(),
        })?;
    Ok(look_up_in(store, name)?)
}

#[cfg(not(feature = "fast-tls"))]
fn look_up_in(store: &mut X509StoreBuilder, directory: &str) -> Result<(), ErrorStack> {
    use openssl::ssl::SslFiletype;
    use openssl::x509::store::X509Lookup;

    store.add_lookup(X509Lookup::hash_dir())?.add_dir(directory, SslFiletype::PEM)
}

#[cfg(feature = "fast-tls")]
fn look_up_in(store: &mut X509StoreBuilder, directory: &str) -> Result<(), ErrorStack> {
    cygnet_netlink::tls::ssl::add_directory(store, directory)
}
