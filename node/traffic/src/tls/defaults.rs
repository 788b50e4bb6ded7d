//! The defaults for TLS: versions 1.2 and 1.3, forward secrecy and AEAD only, AES-128 first (AES-256 costs 9
//! to 37 % more per handshake, and AES-128 is secure), no signature with SHA-1 or SHA-224.

/// Cipher suites of TLS 1.3, in order of preference.
pub(super) const SUITES: &str = "TLS_AES_128_GCM_SHA256:TLS_CHACHA20_POLY1305_SHA256:TLS_AES_256_GCM_SHA384";
/// The suites for a client that supports AES-128: between the two AES, AWS-LC would follow the client's preference.
#[cfg(feature = "fast-tls")]
pub(super) const SUITES_WITHOUT_AES_256: &str = "TLS_AES_128_GCM_SHA256:TLS_CHACHA20_POLY1305_SHA256";
/// Ciphers of TLS 1.2, in order of preference.
pub(super) const CIPHERS: &str = "ECDHE-ECDSA-AES128-GCM-SHA256:ECDHE-RSA-AES128-GCM-SHA256:\
    ECDHE-ECDSA-CHACHA20-POLY1305:ECDHE-RSA-CHACHA20-POLY1305:\
    ECDHE-ECDSA-AES256-GCM-SHA384:ECDHE-RSA-AES256-GCM-SHA384";
/// Groups for the key exchange with OpenSSL: its own, without the finite-field ones. The smallest of those has only 112
/// bits of security, and the others let any client cause milliseconds of work. The first list needs OpenSSL 3.5, and
/// the second is the same for an OpenSSL before that. AWS-LC has no such groups.
#[cfg(not(feature = "fast-tls"))]
pub(super) const GROUPS: [&str; 2] = ["DEFAULT:-ffdhe2048:-ffdhe3072", "X25519:P-256:P-384:X448:P-521"];
/// The accepted signature algorithms of a handshake. The libraries' own lists have SHA-1 or SHA-224, and there is no
/// syntax to remove only those.
pub(super) const SIGNATURES: &str = "ECDSA+SHA256:RSA-PSS+SHA256:RSA+SHA256:ECDSA+SHA384:RSA-PSS+SHA384:RSA+SHA384:\
    ed25519:ECDSA+SHA512:RSA-PSS+SHA512:RSA+SHA512";
/// The rest of OpenSSL's own list. The first entry needs OpenSSL 3.3, which skips unknown names that have a `?`.
#[cfg(not(feature = "fast-tls"))]
pub(super) const MORE_SIGNATURES: [&str; 2] = [
    "?mldsa65:?mldsa87:?mldsa44:?ecdsa_brainpoolP256r1tls13_sha256:?ecdsa_brainpoolP384r1tls13_sha384:\
     ?ecdsa_brainpoolP512r1tls13_sha512",
    "ed448:rsa_pss_pss_sha256:rsa_pss_pss_sha384:rsa_pss_pss_sha512",
];
/// The tickets that a TLS 1.3 client gets. A second one costs 7 % of a handshake, and serves only clients
/// that open several connections at once after the first.
pub(super) const TICKETS: usize = 1;
/// The most cached sessions of TLS 1.2 clients without tickets, per certificate; about 1 KiB each.
pub(super) const SESSIONS_KEPT: i32 = 4096;
