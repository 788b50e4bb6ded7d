//! Remembers recently parsed certificates, keys and revocation lists by the digest of their PEM, and likewise
//! verified chains and accepted settings.
//!
//! Parsing is most of the time that OpenSSL 3 needs to load a certificate. A change loads each one for its warnings, its
//! preflight and its plan, and all certificates of one authority have the same chain.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use openssl::error::ErrorStack;
use openssl::pkey::{PKey, Private};
use openssl::sha::Sha256;
use openssl::x509::store::{X509Store, X509StoreBuilder};
use openssl::x509::{X509, X509Crl};
use parking_lot::{Mutex, MutexGuard};

use super::error::ContextError;
use super::lazy::SharedSettings;

/// Longer than the steps of the largest change.
const KEPT_FOR: Duration = Duration::from_secs(120);
/// Maximum number of entries of each kind.
const ENTRIES_MAX: usize = 4 * cygnet_config::SERVICES_MAX;

static CERTIFICATES: LazyLock<Cache<Vec<X509>>> = LazyLock::new(Cache::new);
static KEYS: LazyLock<Cache<PKey<Private>>> = LazyLock::new(Cache::new);
static LISTS: LazyLock<Cache<Arc<X509Crl>>> = LazyLock::new(Cache::new);
static SYSTEM: LazyLock<Cache<Arc<X509Store>>> = LazyLock::new(Cache::new);
static VERDICTS: LazyLock<Cache<Option<&str>>> = LazyLock::new(Cache::new);
static SETTINGS: LazyLock<Cache<Arc<SharedSettings>>> = LazyLock::new(Cache::new);

type Entries<T> = HashMap<[u8; 32], (T, Instant)>;

struct Cache<T>(Mutex<Entries<T>>);

impl<T: Clone> Cache<T> {
    fn new() -> Self {
        Self(Mutex::default())
    }

    fn entries(&self) -> MutexGuard<'_, Entries<T>> {
        self.0.lock()
    }

    fn get<E>(&self, input: impl AsRef<[u8]>, parse: impl FnOnce(&[u8]) -> Result<T, E>) -> Result<T, E> {
        // The library's one-shot function looks the algorithm up each time, under a lock.
        let mut hasher = Sha256::new();
        hasher.update(input.as_ref());
        let digest = hasher.finish();
        if let Some((known, _)) = self.entries().get(&digest) {
            return Ok(known.clone());
        }
        let parsed = parse(input.as_ref())?;
        let mut entries = self.entries();
        if entries.len() < ENTRIES_MAX {
            entries.insert(digest, (parsed.clone(), Instant::now()));
        }
        Ok(parsed)
    }

    fn forget_old(&self) {
        let mut entries = self.entries();
        entries.retain(|_, (_, since)| since.elapsed() < KEPT_FOR);
        entries.shrink_to_fit();
    }
}

/// The certificates in the result of [`super::pem::blocks`].
pub(super) fn certificates(blocks: &str) -> Result<Vec<X509>, ErrorStack> {
    let mut all = Vec::new();
    for block in each_block(blocks) {
        all.extend(CERTIFICATES.get(block, X509::stack_from_pem)?);
    }
    Ok(all)
}

/// The key in the result of [`super::pem::blocks`]. The library would try all its decoders on each block before it.
pub(super) fn key(
    blocks: &str,
    parse: impl FnOnce(&[u8]) -> Result<PKey<Private>, ErrorStack>,
) -> Result<PKey<Private>, ErrorStack> {
    KEYS.get(key_blocks(blocks).next().unwrap_or(blocks), parse)
}

/// The blocks with private keys in the result of [`super::pem::blocks`].
pub(super) fn key_blocks(blocks: &str) -> impl Iterator<Item = &str> {
    each_block(blocks).filter(|block| block.contains("PRIVATE KEY-----"))
}

/// The revocation lists in the result of [`super::pem::blocks`].
pub(super) fn revocation_lists(blocks: &str) -> Result<Vec<Arc<X509Crl>>, ErrorStack> {
    let lists = each_block(blocks).filter(|block| block.starts_with("-----BEGIN X509 CRL"));
    lists.map(|block| LISTS.get(block, |pem| X509Crl::from_pem(pem).map(Arc::new))).collect()
}

/// The authorities that the system trusts.
pub(super) fn system_authorities() -> Result<Arc<X509Store>, ErrorStack> {
    SYSTEM.get("", |_| {
        let mut store = X509StoreBuilder::new()?;
        store.set_default_paths()?;
        Ok(Arc::new(store.build()))
    })
}

/// The result of `verify`, which must depend on nothing but `input`.
pub(super) fn verdict(
    input: &[u8],
    verify: impl FnOnce() -> Result<Option<&'static str>, ErrorStack>,
) -> Result<Option<&'static str>, ErrorStack> {
    VERDICTS.get(input, |_| verify())
}

/// The settings that `description` lists in full.
pub(super) fn settings(
    description: &str,
    build: impl FnOnce() -> Result<Arc<SharedSettings>, ContextError>,
) -> Result<Arc<SharedSettings>, ContextError> {
    SETTINGS.get(description, |_| build())
}

/// Frees what no change in progress needs.
pub(crate) fn forget_parsed() {
    CERTIFICATES.forget_old();
    KEYS.forget_old();
    LISTS.forget_old();
    SYSTEM.forget_old();
    VERDICTS.forget_old();
    SETTINGS.forget_old();
}

fn each_block(blocks: &str) -> impl Iterator<Item = &str> {
    let starts = || blocks.match_indices("-----BEGIN ").map(|(at, _)| at);
    starts().zip(starts().skip(1).chain([blocks.len()])).map(|(start, end)| &blocks[start..end])
}
