//! Limits sessions of clients with a certificate to the lifetime of that certificate.
//!
//! A resumed session relies on the certificate of the first handshake, which is not checked again. Once the session
//! has expired, the client makes a full handshake with its current certificate.

use std::ffi::c_int;

use foreign_types::ForeignTypeRef;
use openssl::asn1::Asn1Time;
use openssl::error::ErrorStack;
use openssl::ssl::{SslContextBuilder, SslRef, SslVerifyMode};
use openssl::x509::{X509Ref, X509StoreContext, X509StoreContextRef, X509VerifyResult};
use openssl_sys as ffi;

/// Seconds.
const DAY: i64 = 86_400;

/// Requests a certificate from clients, as `mode` says. Their sessions expire with the certificate, or with
/// an issuer's.
pub fn request_client_certificates(context: &mut SslContextBuilder, mode: SslVerifyMode) {
    // The `openssl` crate has this call too, but its callback needs the references that `server` leaves out.
    // SAFETY: `context` is alive and not yet shared, and `judged` is a function, so it lives as long as the
    // program.
    unsafe { ffi::SSL_CTX_set_verify(context.as_ptr(), mode.bits(), Some(judged)) };
}

/// Makes sure that a resumed session expires when it was meant to, by sending the client no new ticket. With
/// TLS 1.3, OpenSSL would start the full lifetime again, beyond the expiry of an issuer that the ticket does
/// not know of. AWS-LC does not. Call it before the client's last flight is read.
#[cfg(not(feature = "fast-tls"))]
pub fn end_with_certificate(ssl: &mut SslRef) {
    if ssl.session_reused() && ssl.peer_certificate().is_some() {
        // Fails only if the library has no session.
        let _ = ssl.set_num_tickets(0);
    }
}

/// The library's callback for each certificate in a client's chain.
extern "C" fn judged(passed: c_int, chain: *mut ffi::X509_STORE_CTX) -> c_int {
    // SAFETY: the library's own context, which is valid for this call.
    let chain = unsafe { X509StoreContextRef::from_ptr_mut(chain) };
    let ssl = X509StoreContext::ssl_idx().ok().and_then(|index| chain.ex_data(index));
    if let (Some(ssl), Some(certificate)) = (ssl, chain.current_cert()) {
        limit(ssl, certificate);
    }
    // The library consults the revocation lists before the signatures, so a forgery could make the lists look faulty.
    // Many codes concern the lists, and only their text has that in common in all libraries.
    if passed == 0 && chain.error().error_string().contains("CRL") && !has_valid_signatures(chain) {
        // SAFETY: one of the library's own codes.
        chain.set_error(unsafe { X509VerifyResult::from_raw(ffi::X509_V_ERR_CERT_SIGNATURE_FAILURE) });
    }
    passed
}

/// Whether each certificate of the chain is signed by the next.
fn has_valid_signatures(context: &X509StoreContextRef) -> bool {
    let Some(chain) = context.chain() else { return false };
    chain.iter().zip(chain.iter().skip(1)).all(|(certificate, issuer)| {
        issuer.public_key().and_then(|key| certificate.verify(&key)).unwrap_or(false)
    })
}

/// Makes the session of `ssl` expire with `certificate` at the latest.
fn limit(ssl: &SslRef, certificate: &X509Ref) {
    #[cfg(feature = "fast-tls")]
    use ffi::SSL_SESSION_set_timeout;
    #[cfg(not(feature = "fast-tls"))]
    // SAFETY: the declaration of openssl/ssl.h, the same in 1.1.1 and 3.x; `openssl-sys` lacks it.
    unsafe extern "C" {
        fn SSL_SESSION_set_timeout(
            session: *mut ffi::SSL_SESSION,
            seconds: std::ffi::c_long,
        ) -> std::ffi::c_long;
    }
    let Some(session) = ssl.session() else { return };
    // An unreadable expiry date counts as expired. At least one second, because OpenSSL fails to create a
    // ticket without a lifetime.
    let seconds = left(certificate).unwrap_or(0).min(session.timeout()).max(1);
    // SAFETY: the session is alive, and in the middle of a handshake this connection alone has it.
    unsafe { SSL_SESSION_set_timeout(session.as_ptr(), seconds as _) };
}

/// The remaining validity, seconds.
fn left(certificate: &X509Ref) -> Result<i64, ErrorStack> {
    let left = Asn1Time::days_from_now(0)?.diff(certificate.not_after())?;
    Ok(i64::from(left.days) * DAY + i64::from(left.secs))
}
