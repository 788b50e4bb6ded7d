//! A TLS session that reads its records from memory and writes them to memory.
//!
//! The `openssl` crate's stream gives each session its own BIO, method and state: half a KiB and seven
//! allocations. Here all sessions of a thread share one BIO without any contents, which points to a session's
//! [`Wire`] during each call.

use std::cell::OnceCell;
use std::ffi::{c_char, c_int, c_long, c_void};
use std::fmt;
use std::marker::PhantomData;
use std::ptr;

use foreign_types::ForeignTypeRef;
use openssl::error::ErrorStack;
use openssl::ssl::{ErrorCode, Ssl, SslRef};
use openssl_sys as ffi;

/// The source and sink of a session's records. Its methods must not panic, because the library calls them and
/// a panic cannot unwind through C code.
pub trait Wire {
    /// Copies bytes to `into` and returns how many; 0: none are available now.
    fn read(&mut self, into: &mut [u8]) -> usize;

    /// Accepts all of the bytes.
    fn write(&mut self, bytes: &[u8]);
}

/// The reason why a call returned no data.
#[derive(Debug)]
pub struct TlsFailure {
    /// The library's code. `WANT_READ` means that more input is needed, which is no error.
    pub code: ErrorCode,
    /// Details, if it is an error.
    pub stack: Option<ErrorStack>,
}

/// A session on the BIO of its thread, which it cannot leave.
pub struct Channel {
    ssl: Ssl,
    _stays: PhantomData<*const ()>,
}

impl Channel {
    /// Wraps a session whose role (client or server) is set.
    ///
    /// # Errors
    /// If the library has no memory.
    pub fn new(ssl: Ssl) -> Result<Self, ErrorStack> {
        thread_local!(static BIO: OnceCell<Bio> = const { OnceCell::new() });
        BIO.with(|cell| {
            let bio = match cell.get() {
                Some(bio) => bio,
                None => {
                    let made = Bio::new()?;
                    cell.get_or_init(|| made)
                }
            };
            // SAFETY: both are alive. The session takes over the reference that is counted here, one for both
            // directions.
            unsafe {
                up_ref(bio.0);
                ffi::SSL_set_bio(ssl.as_ptr(), bio.0, bio.0);
            }
            Ok(())
        })?;
        Ok(Self { ssl, _stays: PhantomData })
    }

    /// The library's session.
    #[must_use]
    pub fn ssl(&self) -> &SslRef {
        &self.ssl
    }

    /// The library's session, mutable.
    pub fn ssl_mut(&mut self) -> &mut SslRef {
        &mut self.ssl
    }

    /// Continues the handshake.
    ///
    /// # Errors
    /// The handshake is not complete.
    pub fn handshake(&mut self, wire: &mut dyn Wire) -> Result<(), TlsFailure> {
        // SAFETY: the session is alive, and its BIO has its wire.
        self.call(wire, |ssl| unsafe { ffi::SSL_do_handshake(ssl) }).map(drop)
    }

    /// Decrypts into `plain` and returns the number of bytes.
    ///
    /// # Errors
    /// No data: an incomplete record, the end (`ZERO_RETURN`), or an error.
    pub fn read(&mut self, wire: &mut dyn Wire, plain: &mut [u8]) -> Result<usize, TlsFailure> {
        let length = c_int::try_from(plain.len()).unwrap_or(c_int::MAX);
        // SAFETY: as above; the library writes at most `length` octets to `plain`.
        self.call(wire, |ssl| unsafe { ffi::SSL_read(ssl, plain.as_mut_ptr().cast(), length) })
    }

    /// Encrypts `plain`, which must not be empty, or a first part of it, and returns the length of that part.
    ///
    /// # Errors
    /// Nothing was encrypted.
    pub fn write(&mut self, wire: &mut dyn Wire, plain: &[u8]) -> Result<usize, TlsFailure> {
        let length = c_int::try_from(plain.len()).unwrap_or(c_int::MAX);
        // SAFETY: as above; the library reads at most `length` octets of `plain`.
        self.call(wire, |ssl| unsafe { ffi::SSL_write(ssl, plain.as_ptr().cast(), length) })
    }

    /// Sends a close_notify alert.
    pub fn close(&mut self, wire: &mut dyn Wire) {
        // SAFETY: as above. It does not matter whether the peer has closed too, and writing to memory does
        // not fail.
        let _ = self.call(wire, |ssl| unsafe { ffi::SSL_shutdown(ssl) });
    }

    /// Marks the session as closed. Otherwise the library would not resume a session whose connection ended
    /// without close_notify, as SSL 3.0 demanded.
    pub fn set_closed(&mut self) {
        // SAFETY: the session is alive; this sets two flags.
        unsafe {
            ffi::SSL_set_shutdown(self.ssl.as_ptr(), ffi::SSL_SENT_SHUTDOWN | ffi::SSL_RECEIVED_SHUTDOWN);
        }
    }

    /// Points the BIO to its wire for the duration of one call.
    fn call(
        &mut self,
        mut wire: &mut dyn Wire,
        call: impl FnOnce(*mut ffi::SSL) -> c_int,
    ) -> Result<usize, TlsFailure> {
        let ssl = self.ssl.as_ptr();
        // SAFETY: the session is alive, so its BIO is too. The BIO's data is the address of this frame's
        // `wire` during the call, and null after it.
        let result = unsafe {
            let bio = ffi::SSL_get_rbio(ssl);
            ffi::BIO_set_data(bio, (&raw mut wire).cast());
            let result = call(ssl);
            ffi::BIO_set_data(bio, ptr::null_mut());
            result
        };
        if let Ok(count) = usize::try_from(result)
            && count > 0
        {
            return Ok(count);
        }
        // SAFETY: the session is alive, and this was its last call.
        let code = ErrorCode::from_raw(unsafe { ffi::SSL_get_error(ssl, result) });
        let has_reason = code == ErrorCode::SSL || code == ErrorCode::SYSCALL;
        Err(TlsFailure { code, stack: has_reason.then(ErrorStack::get) })
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Channel").field("ssl", &self.ssl).finish()
    }
}

/// A reference to a thread's BIO.
struct Bio(*mut ffi::BIO);

impl Bio {
    fn new() -> Result<Self, ErrorStack> {
        // SAFETY: `method` lives as long as the program, which any thread needs.
        let bio = unsafe { ffi::BIO_new(method()?) };
        if bio.is_null() {
            return Err(ErrorStack::get());
        }
        // SAFETY: the BIO is alive and not shared. Without this call it would accept no reads or writes.
        unsafe { ffi::BIO_set_init(bio, 1) };
        Ok(Self(bio))
    }
}

impl Drop for Bio {
    fn drop(&mut self) {
        // SAFETY: this is the reference of `Bio::new`; remaining sessions have their own.
        unsafe { ffi::BIO_free_all(self.0) };
    }
}

/// Counts one more reference.
///
/// # Safety
/// `bio` must be alive.
unsafe fn up_ref(bio: *mut ffi::BIO) {
    #[cfg(feature = "fast-tls")]
    use ffi::BIO_up_ref;
    #[cfg(not(feature = "fast-tls"))]
    // SAFETY: the declaration of openssl/bio.h, since 1.1.0; `openssl-sys` lacks it.
    unsafe extern "C" {
        fn BIO_up_ref(bio: *mut ffi::BIO) -> c_int;
    }
    // SAFETY: it is alive by this function's contract.
    unsafe { BIO_up_ref(bio) };
}

/// The library's function table for the BIOs, created once and never freed.
fn method() -> Result<*const ffi::BIO_METHOD, ErrorStack> {
    struct Method(*const ffi::BIO_METHOD);
    // SAFETY: the table does not change after its creation.
    unsafe impl Send for Method {}
    // SAFETY: as above.
    unsafe impl Sync for Method {}
    static METHOD: std::sync::OnceLock<Method> = std::sync::OnceLock::new();
    if let Some(method) = METHOD.get() {
        return Ok(method.0);
    }
    #[cfg(feature = "fast-tls")]
    use ffi::{BIO_meth_set_ctrl, BIO_meth_set_read, BIO_meth_set_write};
    #[cfg(not(feature = "fast-tls"))]
    use ffi::{
        BIO_meth_set_ctrl__fixed_rust as BIO_meth_set_ctrl,
        BIO_meth_set_read__fixed_rust as BIO_meth_set_read,
        BIO_meth_set_write__fixed_rust as BIO_meth_set_write,
    };
    // SAFETY: the method is new and ours alone; the functions have the signatures of openssl/bio.h and live for ever.
    let made = unsafe {
        let made = ffi::BIO_meth_new(ffi::BIO_TYPE_NONE, c"memory of a worker".as_ptr());
        if made.is_null() {
            return Err(ErrorStack::get());
        }
        BIO_meth_set_read(made, Some(read));
        BIO_meth_set_write(made, Some(write));
        BIO_meth_set_ctrl(made, Some(control));
        made
    };
    // If two threads create one at the same time, one table of a hundred bytes is leaked.
    Ok(METHOD.get_or_init(|| Method(made)).0)
}

/// The wire to which the BIO points.
///
/// # Safety
/// Only within [`Channel::call`], and only one at a time.
unsafe fn wire<'a>(bio: *mut ffi::BIO) -> Option<&'a mut dyn Wire> {
    // SAFETY: the BIO is alive, and its data is null or the address of a live `&mut dyn Wire` that no other code
    // uses.
    unsafe { ffi::BIO_get_data(bio).cast::<&mut dyn Wire>().as_mut().map(|wire| &mut **wire) }
}

/// # Safety
/// Only the library calls it, within [`Channel::call`], with room for `length` octets.
unsafe extern "C" fn read(bio: *mut ffi::BIO, into: *mut c_char, length: c_int) -> c_int {
    // SAFETY: by this function's contract.
    let taken = unsafe {
        ffi::BIO_clear_retry_flags(bio);
        let length = usize::try_from(length).unwrap_or(0);
        // The library reads this many bytes from the buffer, so a wrong count must not exceed it.
        wire(bio).map_or(0, |wire| wire.read(std::slice::from_raw_parts_mut(into.cast(), length)).min(length))
    };
    match c_int::try_from(taken) {
        Ok(taken) if taken > 0 => taken,
        _ => {
            // SAFETY: as above.
            unsafe { ffi::BIO_set_retry_read(bio) };
            -1
        }
    }
}

/// # Safety
/// Only the library calls it, within [`Channel::call`], with `length` octets.
unsafe extern "C" fn write(bio: *mut ffi::BIO, bytes: *const c_char, length: c_int) -> c_int {
    // SAFETY: by this function's contract.
    unsafe {
        ffi::BIO_clear_retry_flags(bio);
        let (Ok(count), Some(wire)) = (usize::try_from(length), wire(bio)) else { return -1 };
        wire.write(std::slice::from_raw_parts(bytes.cast(), count));
    }
    length
}

/// Nothing is buffered, so a flush always succeeds; there is nothing else to control.
extern "C" fn control(_: *mut ffi::BIO, command: c_int, _: c_long, _: *mut c_void) -> c_long {
    c_long::from(command == ffi::BIO_CTRL_FLUSH)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A wire that claims to have read more than the buffer holds.
    struct OverreportingWire;

    impl Wire for OverreportingWire {
        fn read(&mut self, into: &mut [u8]) -> usize {
            into.len() + 1
        }

        fn write(&mut self, _: &[u8]) {}
    }

    #[test]
    fn read_never_reports_more_than_the_buffer_holds() {
        let bio = Bio::new().expect("a BIO");
        let mut wire: &mut dyn Wire = &mut OverreportingWire;
        let mut room = [0; 4];
        // SAFETY: the BIO is alive, `wire` outlives the call, and there is room for that many bytes.
        let count = unsafe {
            ffi::BIO_set_data(bio.0, (&raw mut wire).cast());
            read(bio.0, room.as_mut_ptr(), 4)
        };
        assert_eq!(count, 4);
    }
}
