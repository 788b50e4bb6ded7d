//! Functions of the TLS library that the `openssl` crate lacks: session tickets under our own keys, the
//! number of tickets, revocation lists, and with AWS-LC TLS 1.3 cipher suites and OCSP stapling. Also a session type for very
//! many connections ([`Channel`]), and memory that sessions reuse ([`reusing_memory`]).
//!
//! Everything here works with OpenSSL 1.1.1, 3.x and AWS-LC (feature `fast-tls`), behind safe types.

mod channel;
mod clients;
mod memory;
#[cfg(feature = "fast-tls")]
pub mod quic;

use std::ffi::{CString, c_int, c_uchar};
use std::fmt;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use foreign_types::{ForeignType, ForeignTypeRef};
use openssl::cipher::{Cipher, CipherRef};
use openssl::cipher_ctx::CipherCtxRef;
use openssl::error::ErrorStack;
use openssl::ex_data::Index;
use openssl::md::{Md, MdRef};
#[cfg(not(feature = "fast-tls"))]
use openssl::pkey::{PKey, Private};
use openssl::ssl::{Ssl, SslContext, SslContextBuilder, SslContextRef, SslRef, SslSessionRef, SslVersion};
use openssl::x509::X509CrlRef;
use openssl::x509::store::X509StoreBuilderRef;
use openssl_sys as ffi;

pub use channel::{Channel, TlsFailure, Wire};
#[cfg(not(feature = "fast-tls"))]
pub use clients::end_with_certificate;
pub use clients::request_client_certificates;
pub use memory::{manage_memory, reusing_memory};

/// Length of a ticket key's name, which starts each ticket in clear text (RFC 5077 section 4), bytes.
const NAME_LEN: usize = 16;
/// Length of an AES-256 key, and of an HMAC-SHA-256 key, bytes.
const SECRET_LEN: usize = 32;
/// Length of an AES block, and so of the IV in CBC mode, bytes.
const IV_LEN: usize = 16;
/// Length of a whole key, bytes: name, AES key, HMAC key. It is the same with each library, so that nodes can
/// share keys.
pub const TICKET_KEY_LEN: usize = NAME_LEN + 2 * SECRET_LEN;
/// Maximum number of accepted keys: the current one and those before it.
pub const TICKET_KEYS_MAX: usize = 4;

/// A key that encrypts session tickets: AES-256-CBC, then HMAC-SHA-256 (RFC 5077 section 4).
#[derive(Clone, PartialEq, Eq)]
pub struct TicketKey([u8; TICKET_KEY_LEN]);

impl TicketKey {
    /// Creates a key from the library's random numbers.
    ///
    /// # Errors
    /// The library has no random numbers.
    pub fn random() -> Result<Self, ErrorStack> {
        let mut key = [0; TICKET_KEY_LEN];
        openssl::rand::rand_bytes(&mut key)?;
        Ok(Self(key))
    }

    /// Uses a key that was created elsewhere, such as on another node.
    #[must_use]
    pub fn from_bytes(bytes: [u8; TICKET_KEY_LEN]) -> Self {
        Self(bytes)
    }

    /// The whole key. It decrypts every ticket that was encrypted with it, so it must not get into a log or a
    /// file that others can read.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8; TICKET_KEY_LEN] {
        &self.0
    }

    fn name(&self) -> &[u8] {
        &self.0[..NAME_LEN]
    }

    fn cipher_key(&self) -> &[u8] {
        &self.0[NAME_LEN..NAME_LEN + SECRET_LEN]
    }

    fn mac_key(&self) -> &[u8] {
        &self.0[NAME_LEN + SECRET_LEN..]
    }
}

impl fmt::Debug for TicketKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TicketKey(..)")
    }
}

/// The keys of session tickets: new tickets use the first one, and all of them decrypt old ones. Handshakes
/// read them without a lock.
#[derive(Debug)]
pub struct TicketKeys(ArcSwap<Vec<TicketKey>>);

impl TicketKeys {
    /// Starts with one random key.
    ///
    /// # Errors
    /// If the library has no random numbers.
    pub fn random() -> Result<Self, ErrorStack> {
        Ok(Self(ArcSwap::from_pointee(vec![TicketKey::random()?])))
    }

    /// Puts `key` first. The previous one still decrypts its tickets; older ones are forgotten.
    pub fn rotate(&self, key: TicketKey) {
        let previous = self.0.load().first().cloned();
        self.set(key, previous);
    }

    /// Uses `current` for new tickets and `previous` for old ones, at most [`TICKET_KEYS_MAX`] together.
    pub fn set(&self, current: TicketKey, previous: impl IntoIterator<Item = TicketKey>) {
        let keys = std::iter::once(current).chain(previous).take(TICKET_KEYS_MAX).collect();
        self.0.store(Arc::new(keys));
    }

    /// The current keys, the one for new tickets first.
    #[must_use]
    pub fn keys(&self) -> Vec<TicketKey> {
        self.0.load().to_vec()
    }
}

/// Return value of the ticket callback.
#[derive(Clone, Copy)]
enum TicketStatus {
    Failed = -1,
    Unknown = 0,
    Ready = 1,
    /// The ticket is valid, and the client gets a new one.
    Renew = 2,
}

fn keys_index() -> Result<Index<SslContext, Arc<TicketKeys>>, ErrorStack> {
    static INDEX: OnceLock<Index<SslContext, Arc<TicketKeys>>> = OnceLock::new();
    if let Some(index) = INDEX.get() {
        return Ok(*index);
    }
    let index = SslContext::new_ex_index()?;
    Ok(*INDEX.get_or_init(|| index))
}

/// Encrypts the session tickets of this context with `keys`, which may change later.
///
/// # Errors
/// If the library refuses.
pub fn set_ticket_keys(context: &mut SslContextBuilder, keys: Arc<TicketKeys>) -> Result<(), ErrorStack> {
    context.set_ex_data(keys_index()?, keys);
    // SAFETY: `context` is alive, and `ticket_key` has the signature that the library documents for this
    // callback. It is a function, so it lives as long as the program.
    let done = unsafe { install(context.as_ptr()) };
    if done { Ok(()) } else { Err(ErrorStack::get()) }
}

/// # Safety
/// `context` must point to a live context.
#[cfg(not(feature = "fast-tls"))]
unsafe fn install(context: *mut ffi::SSL_CTX) -> bool {
    /// `SSL_CTRL_SET_TLSEXT_TICKET_KEY_CB` of openssl/ssl.h, the same in 1.1.1 and 3.x.
    const SET_TICKET_KEY_CB: c_int = 72;
    type Callback = unsafe extern "C" fn(
        *mut ffi::SSL,
        *mut c_uchar,
        *mut c_uchar,
        *mut ffi::EVP_CIPHER_CTX,
        *mut ffi::HMAC_CTX,
        c_int,
    ) -> c_int;
    let callback: Callback = ticket_key;
    // SAFETY: the library casts the pointer back to the type above before it calls it (ssl/s3_lib.c).
    let callback = unsafe { std::mem::transmute::<Callback, unsafe extern "C" fn()>(callback) };
    // SAFETY: `context` is live by this function's contract.
    unsafe { ffi::SSL_CTX_callback_ctrl__fixed_rust(context, SET_TICKET_KEY_CB, Some(callback)) == 1 }
}

/// # Safety
/// `context` must point to a live context.
#[cfg(feature = "fast-tls")]
unsafe fn install(context: *mut ffi::SSL_CTX) -> bool {
    // SAFETY: `context` is live by this function's contract.
    unsafe { ffi::SSL_CTX_set_tlsext_ticket_key_cb(context, Some(ticket_key)) == 1 }
}

/// The library's ticket callback: chooses the key, and initialises both contexts with it.
///
/// # Safety
/// Only the library calls it, with pointers that are valid for this call: `name` and `iv` to 16 octets each.
unsafe extern "C" fn ticket_key(
    ssl: *mut ffi::SSL,
    name: *mut c_uchar,
    iv: *mut c_uchar,
    cipher: *mut ffi::EVP_CIPHER_CTX,
    mac: *mut ffi::HMAC_CTX,
    seal: c_int,
) -> c_int {
    // SAFETY: the library hands over the session that it works on, and no other code uses it meanwhile.
    let ssl = unsafe { SslRef::from_ptr(ssl) };
    // SAFETY: the library's buffers, of the length that it documents.
    let (name, iv) = unsafe {
        (std::slice::from_raw_parts_mut(name, NAME_LEN), std::slice::from_raw_parts_mut(iv, IV_LEN))
    };
    // SAFETY: the library's own context, not shared during this call.
    let cipher = unsafe { CipherCtxRef::from_ptr_mut(cipher) };
    let Some(keys) = keys_index().ok().and_then(|index| ssl.ssl_context().ex_data(index)) else {
        return TicketStatus::Failed as c_int;
    };
    let keys = keys.0.load();
    let found = if seal == 1 { keys.first() } else { keys.iter().find(|key| key.name() == &*name) };
    let Some(key) = found else { return TicketStatus::Unknown as c_int };
    // SAFETY: `mac` is the library's own context, not shared during this call.
    let prepared = unsafe { prepare(key, name, iv, cipher, mac, seal == 1) };
    // A TLS 1.3 client uses each ticket once (RFC 8446 appendix C.4), and OpenSSL sends the next one only on request.
    let is_used_up = || keys.first() != Some(key) || ssl.version2() == Some(SslVersion::TLS1_3);
    match prepared {
        Err(_) => TicketStatus::Failed as c_int,
        Ok(()) if seal != 1 && is_used_up() => TicketStatus::Renew as c_int,
        Ok(()) => TicketStatus::Ready as c_int,
    }
}

/// # Safety
/// `mac` must point to a context of the library that no other code uses.
unsafe fn prepare(
    key: &TicketKey,
    name: &mut [u8],
    iv: &mut [u8],
    cipher: &mut CipherCtxRef,
    mac: *mut ffi::HMAC_CTX,
    seal: bool,
) -> Result<(), ErrorStack> {
    if seal {
        name.copy_from_slice(key.name());
        openssl::rand::rand_bytes(iv)?;
        cipher.encrypt_init(Some(aes_256_cbc()), Some(key.cipher_key()), Some(iv))?;
    } else {
        cipher.decrypt_init(Some(aes_256_cbc()), Some(key.cipher_key()), Some(iv))?;
    }
    let secret = key.mac_key();
    // SAFETY: `mac` is live by this function's contract, the key is copied by the call, no engine is requested.
    let done = unsafe {
        ffi::HMAC_Init_ex(
            mac,
            secret.as_ptr().cast(),
            SECRET_LEN as _,
            sha_256().as_ptr(),
            std::ptr::null_mut(),
        )
    };
    if done == 1 { Ok(()) } else { Err(ErrorStack::get()) }
}

/// The cipher for tickets. OpenSSL 3 looks up an algorithm at each use unless it was fetched, three times per
/// ticket.
fn aes_256_cbc() -> &'static CipherRef {
    #[cfg(openssl3)]
    {
        static FETCHED: OnceLock<Option<Cipher>> = OnceLock::new();
        if let Some(cipher) = FETCHED.get_or_init(|| Cipher::fetch(None, "AES-256-CBC", None).ok()) {
            return cipher;
        }
    }
    Cipher::aes_256_cbc()
}

/// The digest that authenticates tickets, fetched as above.
fn sha_256() -> &'static MdRef {
    #[cfg(openssl3)]
    {
        static FETCHED: OnceLock<Option<Md>> = OnceLock::new();
        if let Some(digest) = FETCHED.get_or_init(|| Md::fetch(None, "SHA2-256", None).ok()) {
            return digest;
        }
    }
    Md::sha256()
}

/// Creates a server session. [`Ssl::new`] would store a reference to its context, with four allocations, for
/// callbacks that our server contexts do not use: those for certificates, pre-shared keys and a session
/// cache.
///
/// # Errors
/// If the library has no memory.
pub fn server(context: &SslContextRef) -> Result<Ssl, ErrorStack> {
    // SAFETY: `context` is alive, and the session counts its own reference to it.
    let ssl = unsafe { ffi::SSL_new(context.as_ptr()) };
    if ssl.is_null() {
        return Err(ErrorStack::get());
    }
    // SAFETY: it is a new session, which is ours alone.
    let mut ssl = unsafe { Ssl::from_ptr(ssl) };
    ssl.set_accept_state();
    Ok(ssl)
}

/// Sets how many tickets a TLS 1.3 client gets after a full handshake.
///
/// # Errors
/// If the library refuses.
pub fn set_num_tickets(context: &mut SslContextBuilder, tickets: usize) -> Result<(), ErrorStack> {
    // SAFETY: `context` is alive and not yet shared.
    let done = unsafe { ffi::SSL_CTX_set_num_tickets(context.as_ptr(), tickets) };
    if done == 1 { Ok(()) } else { Err(ErrorStack::get()) }
}

/// Sets the cipher suites of TLS 1.3, most preferred first, in OpenSSL's notation.
///
/// # Errors
/// If the library knows none of them.
pub fn set_ciphersuites(context: &mut SslContextBuilder, suites: &str) -> Result<(), ErrorStack> {
    let Ok(suites) = CString::new(suites) else { return Err(ErrorStack::get()) };
    // SAFETY: `context` is alive and not yet shared; the library copies the list.
    let done = unsafe { ffi::SSL_CTX_set_ciphersuites(context.as_ptr(), suites.as_ptr()) };
    if done == 1 { Ok(()) } else { Err(ErrorStack::get()) }
}

/// Sets the signature algorithms of handshakes, most preferred first, in OpenSSL's notation. AWS-LC only: the
/// `openssl` crate has it for OpenSSL.
///
/// # Errors
/// If the library does not know one of them.
#[cfg(feature = "fast-tls")]
pub fn set_signatures(context: &mut SslContextBuilder, signatures: &str) -> Result<(), ErrorStack> {
    let Ok(signatures) = CString::new(signatures) else { return Err(ErrorStack::get()) };
    // SAFETY: `context` is alive and not yet shared; the library copies the list.
    let done = unsafe { ffi::SSL_CTX_set1_sigalgs_list(context.as_ptr(), signatures.as_ptr()) };
    if done == 1 { Ok(()) } else { Err(ErrorStack::get()) }
}

/// Staples the OCSP response (DER) in this session if the client requests it. AWS-LC only: OpenSSL uses a callback,
/// which the `openssl` crate supports.
///
/// # Errors
/// If there is no memory for the copy.
#[cfg(feature = "fast-tls")]
pub fn set_ocsp_response(ssl: &mut SslRef, response: &[u8]) -> Result<(), ErrorStack> {
    // SAFETY: `ssl` is alive and ours alone; the library copies the octets.
    let done = unsafe { ffi::SSL_set_ocsp_response(ssl.as_ptr(), response.as_ptr(), response.len()) };
    if done == 1 { Ok(()) } else { Err(ErrorStack::get()) }
}

/// Frees the data that only the handshake needs as soon as it is over. AWS-LC only.
#[cfg(feature = "fast-tls")]
pub fn shed_handshake_config(ssl: &mut SslRef) {
    // SAFETY: `ssl` is alive and ours alone.
    unsafe { ffi::SSL_set_shed_handshake_config(ssl.as_ptr(), 1) };
}

/// Erases both keys of the key exchange after a handshake. OpenSSL would keep them as long as the session:
/// half a KiB for nothing, and a secret that decrypts the whole connection.
#[cfg(not(feature = "fast-tls"))]
pub fn forget_exchange(ssl: &mut SslRef) {
    for key in exchanged(ssl).into_iter().flatten() {
        // SAFETY: the key is alive, and only the session and this function have it. Assigning a null pointer
        // frees the key material; the empty object stays with the session, which frees it at its end or
        // before its next key exchange. The type is X25519, because an empty key of this type answers all
        // queries with an error.
        unsafe { ffi::EVP_PKEY_assign(key.as_ptr(), ffi::EVP_PKEY_X25519, std::ptr::null_mut()) };
    }
}

/// The keys of the key exchange, ours and the peer's.
#[cfg(not(feature = "fast-tls"))]
fn exchanged(ssl: &mut SslRef) -> [Option<PKey<Private>>; 2] {
    [ffi::SSL_CTRL_GET_TMP_KEY, ffi::SSL_CTRL_GET_PEER_TMP_KEY].map(|which| {
        let mut key: *mut ffi::EVP_PKEY = std::ptr::null_mut();
        // SAFETY: `ssl` is alive and not shared. The library writes a key, of which we then own a reference,
        // and returns 1, or there is no key.
        let there = unsafe { ffi::SSL_ctrl(ssl.as_ptr(), which, 0, (&raw mut key).cast()) } == 1;
        // SAFETY: as above.
        (there && !key.is_null()).then(|| unsafe { PKey::from_ptr(key) })
    })
}

/// Offers `session` for resumption. It must come from a context with the same settings.
///
/// # Errors
/// If the library refuses.
pub fn resume(ssl: &mut SslRef, session: &SslSessionRef) -> Result<(), ErrorStack> {
    // SAFETY: both are alive, and the library counts its own reference. That the session should come from the
    // same context matters for what it vouches for (the verified peer), not for memory safety.
    unsafe { ssl.set_session(session) }
}

/// Adds a certificate revocation list. The `openssl` crate can only add one from a file, and not with AWS-LC.
///
/// # Errors
/// If the library has no memory.
pub fn add_revocation_list(store: &mut X509StoreBuilderRef, list: &X509CrlRef) -> Result<(), ErrorStack> {
    #[cfg(feature = "fast-tls")]
    use ffi::X509_STORE_add_crl;
    #[cfg(not(feature = "fast-tls"))]
    // SAFETY: the declaration of openssl/x509_vfy.h, the same in 1.1.1 and 3.x; `openssl-sys` lacks it.
    unsafe extern "C" {
        fn X509_STORE_add_crl(store: *mut ffi::X509_STORE, list: *mut ffi::X509_CRL) -> c_int;
    }
    // SAFETY: both are alive, and the store counts its own reference to the list.
    let done = unsafe { X509_STORE_add_crl(store.as_ptr(), list.as_ptr()) };
    if done == 1 { Ok(()) } else { Err(ErrorStack::get()) }
}

/// Whether a revocation list has only the changes since another one (RFC 5280 section 5.2.4).
#[must_use]
pub fn is_delta_list(list: &X509CrlRef) -> bool {
    // SAFETY: the list is alive, and is only read.
    unsafe { ffi::X509_CRL_get_ext_by_NID(list.as_ptr(), ffi::NID_delta_crl, -1) >= 0 }
}

/// Adds a directory of certificates under the hashes of their names. AWS-LC only: the `openssl` crate has it for OpenSSL.
///
/// # Errors
/// If the library refuses.
#[cfg(feature = "fast-tls")]
pub fn add_directory(store: &mut X509StoreBuilderRef, directory: &str) -> Result<(), ErrorStack> {
    let Ok(directory) = CString::new(directory) else { return Err(ErrorStack::get()) };
    // SAFETY: `store` is alive and ours alone; the library copies the path, and no file is named.
    let done =
        unsafe { ffi::X509_STORE_load_locations(store.as_ptr(), std::ptr::null(), directory.as_ptr()) };
    if done == 1 { Ok(()) } else { Err(ErrorStack::get()) }
}

/// The stapled OCSP response (DER) that a client received. AWS-LC only: the `openssl` crate has it for
/// OpenSSL.
#[cfg(feature = "fast-tls")]
#[must_use]
pub fn ocsp_response(ssl: &SslRef) -> Option<&[u8]> {
    let (mut response, mut length) = (std::ptr::null(), 0);
    // SAFETY: `ssl` is alive; both pointers are to our own variables.
    unsafe { ffi::SSL_get0_ocsp_response(ssl.as_ptr(), &raw mut response, &raw mut length) };
    if response.is_null() || length == 0 {
        return None;
    }
    // SAFETY: the library returns a pointer to `length` bytes, which live as long as the session.
    Some(unsafe { std::slice::from_raw_parts(response, length) })
}

#[cfg(test)]
mod tests;
