//! AWS-LC's interface for QUIC, by which a session exchanges handshake messages and secrets instead of records.

use std::ffi::c_int;
use std::sync::OnceLock;

use foreign_types::ForeignTypeRef;
use openssl::error::ErrorStack;
use openssl::ex_data::Index;
use openssl::ssl::{ErrorCode, Ssl, SslRef};
use openssl_sys as ffi;
use parking_lot::Mutex;

use super::TlsFailure;

/// A result of a step of the handshake. The levels are 0 for Initial, 1 for Handshake and 2 for 1-RTT.
pub enum Output {
    /// A traffic secret.
    Secret {
        /// The level of encryption.
        level: usize,
        /// Whether it protects this side's packets.
        is_own: bool,
        /// The secret, which the receiver has to erase.
        bytes: Vec<u8>,
    },
    /// Handshake messages for the peer.
    Messages {
        /// The level of encryption.
        level: usize,
        /// The messages, without records.
        bytes: Vec<u8>,
    },
    /// The description of a fatal alert.
    Alert(u8),
}

type Outputs = Mutex<Vec<Output>>;

static METHOD: ffi::SSL_QUIC_METHOD = ffi::SSL_QUIC_METHOD {
    set_read_secret: Some(on_secret::<false>),
    set_write_secret: Some(on_secret::<true>),
    add_handshake_data: Some(on_messages),
    flush_flight: Some(on_flush),
    send_alert: Some(on_alert),
};

fn outputs_index() -> Result<Index<Ssl, Outputs>, ErrorStack> {
    static INDEX: OnceLock<Index<Ssl, Outputs>> = OnceLock::new();
    if let Some(index) = INDEX.get() {
        return Ok(*index);
    }
    let index = Ssl::new_ex_index()?;
    Ok(*INDEX.get_or_init(|| index))
}

/// Makes a new session one of QUIC, which sends these transport parameters.
///
/// # Errors
/// If the library has no memory.
pub fn begin(ssl: &mut SslRef, parameters: &[u8]) -> Result<(), ErrorStack> {
    ssl.set_ex_data(outputs_index()?, Outputs::default());
    // SAFETY: `ssl` is alive and ours alone. The method lives for ever, and the library copies the parameters.
    let is_done = unsafe {
        ffi::SSL_set_quic_method(ssl.as_ptr(), &raw const METHOD) == 1
            && ffi::SSL_set_quic_transport_params(ssl.as_ptr(), parameters.as_ptr(), parameters.len()) == 1
    };
    if is_done { Ok(()) } else { Err(ErrorStack::get()) }
}

/// Continues the handshake with the peer's next bytes. The outputs count even after a failure.
pub fn advance(ssl: &mut SslRef, input: &[u8]) -> (Vec<Output>, Result<(), TlsFailure>) {
    let session = ssl.as_ptr();
    // SAFETY: the session is alive and ours alone, and the library copies the input.
    let code = unsafe {
        let level = ffi::SSL_quic_read_level(session);
        if ffi::SSL_provide_quic_data(session, level, input.as_ptr(), input.len()) == 1 {
            let result = ffi::SSL_do_handshake(session);
            (result != 1).then(|| ErrorCode::from_raw(ffi::SSL_get_error(session, result)))
        } else {
            Some(ErrorCode::SSL)
        }
    };
    let failure = code.map(|code| TlsFailure { code, stack: (code == ErrorCode::SSL).then(ErrorStack::get) });
    (with_outputs(ssl, std::mem::take).unwrap_or_default(), failure.map_or(Ok(()), Err))
}

/// The transport parameters of the peer, once its hello has been read.
#[must_use]
pub fn peer_parameters(ssl: &SslRef) -> Option<&[u8]> {
    let (mut bytes, mut length) = (std::ptr::null(), 0);
    // SAFETY: `ssl` is alive; both pointers are to our own variables.
    unsafe { ffi::SSL_get_peer_quic_transport_params(ssl.as_ptr(), &raw mut bytes, &raw mut length) };
    // SAFETY: the library returns a pointer to `length` bytes, which live as long as the session.
    (length > 0).then(|| unsafe { std::slice::from_raw_parts(bytes, length) })
}

fn with_outputs<T>(ssl: &SslRef, change: impl FnOnce(&mut Vec<Output>) -> T) -> Option<T> {
    let outputs = ssl.ex_data(outputs_index().ok()?)?;
    Some(change(&mut outputs.lock()))
}

/// Returns the result of a callback: 0 fails the handshake.
///
/// # Safety
/// `ssl` must be the session of a running callback.
unsafe fn push(ssl: *mut ffi::SSL, output: Option<Output>) -> c_int {
    // SAFETY: by this function's contract.
    let ssl = unsafe { SslRef::from_ptr(ssl) };
    c_int::from(output.and_then(|output| with_outputs(ssl, |all| all.push(output))).is_some())
}

/// `None` for 0-RTT, which is never enabled.
fn level_of(level: ffi::ssl_encryption_level_t) -> Option<usize> {
    let levels = [
        ffi::ssl_encryption_level_t_ssl_encryption_initial,
        ffi::ssl_encryption_level_t_ssl_encryption_handshake,
        ffi::ssl_encryption_level_t_ssl_encryption_application,
    ];
    levels.iter().position(|known| *known == level)
}

/// # Safety
/// Only the library calls it, with `length` bytes.
unsafe extern "C" fn on_secret<const IS_OWN: bool>(
    ssl: *mut ffi::SSL,
    level: ffi::ssl_encryption_level_t,
    _cipher: *const ffi::SSL_CIPHER,
    secret: *const u8,
    length: usize,
) -> c_int {
    // SAFETY: by this function's contract.
    unsafe {
        let bytes = std::slice::from_raw_parts(secret, length).to_vec();
        push(ssl, level_of(level).map(|level| Output::Secret { level, is_own: IS_OWN, bytes }))
    }
}

/// # Safety
/// Only the library calls it, with `length` bytes.
unsafe extern "C" fn on_messages(
    ssl: *mut ffi::SSL,
    level: ffi::ssl_encryption_level_t,
    messages: *const u8,
    length: usize,
) -> c_int {
    // SAFETY: by this function's contract.
    unsafe {
        let bytes = std::slice::from_raw_parts(messages, length).to_vec();
        push(ssl, level_of(level).map(|level| Output::Messages { level, bytes }))
    }
}

extern "C" fn on_flush(_: *mut ffi::SSL) -> c_int {
    1
}

/// # Safety
/// Only the library calls it.
unsafe extern "C" fn on_alert(ssl: *mut ffi::SSL, _: ffi::ssl_encryption_level_t, alert: u8) -> c_int {
    // SAFETY: by this function's contract.
    unsafe { push(ssl, Some(Output::Alert(alert))) }
}
