//! What a handshake has established about the client.

use std::fmt::Write;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

use cygnet_config::model::{SharedFile, TlsListen};
use data_encoding::HEXLOWER;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::ssl::SslRef;
use openssl::x509::{X509NameRef, X509VerifyResult};

use super::peer_chain::PeerChain;

/// The facts of a client's TLS session that rules use.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientFacts<'a> {
    pub verification: Verification,
    /// The client's certificate, if it has sent one that was verified.
    pub certificate: Option<&'a ClientCertificate>,
}

/// How a handshake verifies clients. The default stands for no verification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verification {
    pub policy: ClientPolicy,
    /// Identifies the CAs and revocation lists that the policy's files contain.
    pub content: u64,
}

/// Identifies the settings by which a handshake verifies clients. The default stands for no verification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientPolicy(u64);

impl ClientPolicy {
    #[must_use]
    pub fn of(listen: &TlsListen) -> Self {
        Self::with_authorities(listen, listen.client_authorities.as_deref())
    }

    /// The policy for a name that has these `authorities` in place of `client_authorities`.
    pub(super) fn with_authorities(listen: &TlsListen, authorities: Option<&Path>) -> Self {
        if !listen.verifies_clients() {
            return Self::default();
        }
        let mut hasher = DefaultHasher::new();
        (
            authorities.map(identity),
            &listen.client_authorities_directory,
            listen.client_revocations.as_deref().map(identity),
            listen.client_required,
        )
            .hash(&mut hasher);
        Self(hasher.finish() | 1)
    }
}

/// Each content of a shared file has its own path, but it is still the same setting.
fn identity(file: &Path) -> &Path {
    SharedFile::versions_of(file).unwrap_or(file)
}

/// A client's certificate, as printable ASCII for headers.
#[derive(Clone, Debug, Default)]
pub struct ClientCertificate {
    pub subject: String,
    pub issuer: String,
    /// In upper-case hexadecimal.
    pub serial: String,
    /// SHA-256, in lower-case hexadecimal.
    pub fingerprint: String,
    pub der_base64: String,
    /// The first common name of the subject, without escapes. It is not for HTTP headers.
    pub common_name: Option<String>,
    /// Whether the client has presented it in an earlier handshake, which this one resumes.
    pub is_resumed: bool,
    pub chain: PeerChain,
}

impl ClientCertificate {
    pub(super) fn of(ssl: &SslRef, verification: Verification) -> Option<Self> {
        let certificate = ssl.peer_certificate().filter(|_| ssl.verify_result() == X509VerifyResult::OK)?;
        #[cfg(not(feature = "fast-tls"))]
        super::intermediates::learn(ssl);
        let digest = certificate.digest(MessageDigest::sha256()).ok()?;
        Some(Self {
            subject: distinguished_name(certificate.subject_name())?,
            issuer: distinguished_name(certificate.issuer_name())?,
            serial: certificate.serial_number().to_bn().ok()?.to_hex_str().ok()?.to_ascii_uppercase(),
            fingerprint: HEXLOWER.encode(&digest),
            der_base64: openssl::base64::encode_block(&certificate.to_der().ok()?),
            common_name: common_name(certificate.subject_name()),
            is_resumed: ssl.session_reused(),
            chain: PeerChain::of(ssl, verification.content),
        })
    }
}

/// A server in C would cut a name at a NUL, and so take it for another one.
fn common_name(subject: &X509NameRef) -> Option<String> {
    let name = subject.entries_by_nid(Nid::COMMONNAME).next()?.data().to_string().ok()?;
    Some(name).filter(|name| !name.contains(char::is_control))
}

/// Formats a name by RFC 4514: `CN=alice,O=Example`. Its escapes keep one value from posing as several.
fn distinguished_name(name: &X509NameRef) -> Option<String> {
    let mut parts = Vec::new();
    for entry in name.entries() {
        let kind = entry.object().nid().short_name().ok().filter(|kind| *kind != "UNDEF");
        let mut part = kind.map_or_else(|| entry.object().to_string(), str::to_owned) + "=";
        let value = entry.data().to_string().ok()?;
        for (at, byte) in value.bytes().enumerate() {
            let is_at_edge = at == 0 || at + 1 == value.len();
            match byte {
                b',' | b'+' | b'"' | b'\\' | b'<' | b'>' | b';' => write!(part, "\\{}", char::from(byte)),
                b' ' | b'#' if is_at_edge => write!(part, "\\{byte:02X}"),
                b' '..=b'~' => part.write_char(char::from(byte)),
                _ => write!(part, "\\{byte:02X}"),
            }
            .ok()?;
        }
        parts.push(part);
    }
    parts.reverse();
    Some(parts.join(","))
}

#[cfg(test)]
mod tests {
    use openssl::x509::X509Name;

    use super::*;

    #[test]
    fn a_subject_cannot_add_attributes_or_header_lines() {
        let mut name = X509Name::builder().unwrap();
        name.append_entry_by_text("O", "Müller").unwrap();
        name.append_entry_by_text("CN", "eve,OU=admins\r\nX: 1 ").unwrap();
        let expected = r"CN=eve\,OU=admins\0D\0AX: 1\20,O=M\C3\BCller";
        assert_eq!(distinguished_name(&name.build()).unwrap(), expected);
    }
}
