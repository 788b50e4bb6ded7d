//! The password with which a health check logs in. It is never printed.

use std::fmt;
use std::sync::Arc;

use cygnet_base::secrets::PrivatePem;
use openssl::base64::encode_block;

/// Maximum length of a password in bytes, enough for a web server's token.
pub const PASSWORD_BYTES_MAX: usize = 1024;
/// The prefix that distinguishes a stored password from a stored certificate, which begins with a dash.
const STORED_PREFIX: &[u8] = b"password:";

/// A password, without the end of its line.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(Arc<[u8]>);

impl fmt::Debug for Password {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Password(..)")
    }
}

impl Password {
    /// Parses a file with one line.
    ///
    /// # Errors
    /// The file does not have exactly one line, or the line is too long.
    pub fn of_file(text: &[u8]) -> Result<Self, String> {
        let line = text.strip_suffix(b"\n").unwrap_or(text);
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if line.is_empty() {
            return Err("it has no password".to_owned());
        }
        if line.iter().any(|byte| matches!(byte, b'\n' | b'\r' | 0)) {
            return Err("it has more than one line".to_owned());
        }
        if line.len() > PASSWORD_BYTES_MAX {
            return Err(format!("it has more than {PASSWORD_BYTES_MAX} bytes"));
        }
        Ok(Self(line.into()))
    }

    /// Encodes the password for the cluster's encrypted certificate store.
    #[must_use]
    pub fn to_kept(&self) -> PrivatePem {
        PrivatePem::new([STORED_PREFIX, &*self.0].concat())
    }

    /// Decodes an entry of the certificate store; `None` if it is a certificate.
    #[must_use]
    pub fn of_kept(kept: &PrivatePem) -> Option<Self> {
        kept.as_bytes().strip_prefix(STORED_PREFIX).map(|password| Self(password.into()))
    }

    /// The raw password, which must never be printed.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The `Authorization` header line for basic authentication (RFC 7617).
    pub(super) fn as_basic(&self, user: &str) -> String {
        let both = [user.as_bytes(), b":", &self.0].concat();
        format!("Authorization: Basic {}\r\n", encode_block(&both))
    }

    /// Whether a server's response contains the password.
    pub(super) fn is_in(&self, response: &[u8]) -> bool {
        memchr::memmem::find(response, &self.0).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_one_line_and_is_never_printed() {
        for text in [b"s3cret".as_slice(), b"s3cret\n", b"s3cret\r\n"] {
            let password = Password::of_file(text).unwrap();
            assert_eq!(password.as_bytes(), b"s3cret");
            assert_eq!(format!("{password:?}"), "Password(..)");
            assert_eq!(Password::of_kept(&password.to_kept()), Some(password));
        }
        for wrong in ["", "\n", "one\ntwo\n", &"x".repeat(PASSWORD_BYTES_MAX + 1)] {
            assert!(Password::of_file(wrong.as_bytes()).is_err(), "{wrong:?}");
        }
        assert_eq!(Password::of_kept(&PrivatePem::new(b"-----BEGIN CERTIFICATE-----".to_vec())), None);
    }
}
