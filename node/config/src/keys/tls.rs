//! The keys of `[service.tls]` and `[service.server.tls]`.

use std::path::PathBuf;

use toml::de::DeValue;

use super::show::{Show, words};
use super::{Key, Shape, keys, word};
use crate::limits::LIST_BYTES_MAX;
use crate::model::{CLUSTER_CERTIFICATE, Certificate, SecretSource, TlsConnect, TlsListen, TlsVersion};
use crate::text::problem::{Fault, did_you_mean, shortened, wrong_type};
use crate::values::{PATH_BYTES_MAX, boolean, host, local_or_shared, name_text, path};

pub(crate) const TLS: &[Key<TlsListen>] = keys! {
    /// The certificate that the service presents to clients, preferably with its full chain.
    /// Values: the absolute path of a PEM file, `"cluster:NAME"`, `"acme:NAME,NAME"` with 1 to 25 names, or in a site `"acme"`, which is its default.
    ///
    /// With `"acme"`, the cluster orders and renews the certificate by itself, from the CAs in `[[acme]]` (docs/web/acme.md).
    /// `"cluster:NAME"` refers to a certificate that the cluster stores together with its key and chain (`cygnet certificate add`). With
    /// `names`, this is the default certificate for clients whose server name is not in that directory.
    ///
    ///     certificate = "cluster:shop"
    certificate = certificate, required: Some("\"/etc/cygnet/web.crt\"");

    /// The private key of the certificate.
    /// Values: the absolute path of a PEM file.
    ///
    ///     key = "/etc/cygnet/shop.key"
    key = file, default: Some("the key in the `certificate` file");

    /// Intermediate certificates that are not in the `certificate` file.
    /// Values: the absolute path of a PEM file.
    ///
    ///     chain = "/etc/cygnet/shop-chain.crt"
    chain = file;

    /// A directory of further certificates, from which one is selected by the server name (SNI) that the client sends.
    /// Values: the absolute path of a directory.
    ///
    /// For each server name, the directory has `NAME.crt` and `NAME.key`, and optionally `NAME.ocsp` and `NAME.ca`. `NAME.ca` has the CA
    /// certificates for verifying clients of that name; it is used only if the service itself verifies client certificates.
    ///
    ///     names = "/etc/cygnet/sites"
    names = file;

    /// The OCSP response that is stapled to the certificate.
    /// Values: the absolute path of a DER file.
    ///
    /// Cygnet reloads the file when it changes, but does not fetch responses itself.
    ///
    ///     ocsp = "/etc/cygnet/shop.ocsp"
    ocsp = file;

    /// Requires a certificate from each client, and verifies it against the CA certificates in this file.
    /// Values: `"shared:PATH"` or the absolute path of a PEM file.
    ///
    ///     client_authorities = "/etc/cygnet/client-ca.crt"
    client_authorities = shareable_file;

    /// Requires a certificate from each client, and verifies it against the CA certificates in this directory.
    /// Values: the absolute path of a directory that was prepared with `openssl rehash`.
    ///
    ///     client_authorities_directory = "/etc/cygnet/client-ca"
    client_authorities_directory = file;

    /// Refuses the client certificates that these revocation lists (CRLs) name.
    /// Values: `"shared:PATH"` or the absolute path of a PEM file with one or more lists, or of one list in DER.
    ///
    /// Every CA in a client's chain needs a list. While one is missing or outdated, all clients of that CA are refused. Cygnet
    /// reloads the file when it changes, but does not fetch lists itself.
    ///
    ///     client_authorities = "/etc/cygnet/client-ca.crt"
    ///     client_revocations = "/etc/cygnet/client-ca.crl"
    client_revocations = shareable_file;

    /// Refuses clients that do not present a valid client certificate.
    /// Values: `true` or `false`.
    ///
    /// With `false`, a client may connect without a certificate. An invalid certificate is always refused.
    ///
    ///     client_authorities = "/etc/cygnet/client-ca.crt"
    ///     client_required = false
    client_required = boolean,
        default: Some("`true` with `client_authorities` or `client_authorities_directory`; otherwise `false`");

    /// The minimum TLS version that clients may use.
    /// Values: `"1.0"`, `"1.1"`, `"1.2"` or `"1.3"`.
    ///
    ///     oldest = "1.3"
    oldest = word::<TlsVersion>, shape: Some(Shape::of::<TlsVersion>());

    /// The maximum TLS version that clients may use.
    /// Values: `"1.0"`, `"1.1"`, `"1.2"` or `"1.3"`.
    ///
    ///     newest = "1.2"
    newest = word::<TlsVersion>, default: Some("the newest version that the TLS library supports"),
        shape: Some(Shape::of::<TlsVersion>());

    /// The cipher suites that are allowed for TLS 1.2 and older.
    /// Values: a cipher list in OpenSSL's syntax.
    ///
    ///     ciphers = "ECDHE+AESGCM:ECDHE+CHACHA20"
    ciphers = ciphers, default: Some("AEAD ciphers with forward secrecy");

    /// The cipher suites that are allowed for TLS 1.3, in order of preference.
    /// Values: names from RFC 8446, separated by colons.
    ///
    /// The names are `TLS_AES_128_GCM_SHA256`, `TLS_AES_256_GCM_SHA384`, `TLS_CHACHA20_POLY1305_SHA256`, `TLS_AES_128_CCM_SHA256` and
    /// `TLS_AES_128_CCM_8_SHA256`. A build with AWS-LC lacks the last two, and does not follow the order (docs/reference/tls.md).
    ///
    ///     ciphersuites = "TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256"
    ciphersuites = ciphersuites, default: Some("AES-128-GCM, ChaCha20-Poly1305 and AES-256-GCM");

    /// The groups (curves) that are allowed for the key exchange, in order of preference.
    /// Values: names that the TLS library knows, separated by colons.
    ///
    /// A list without `X25519MLKEM768` turns the post-quantum key exchange of OpenSSL 3.5 and AWS-LC off.
    ///
    ///     groups = "X25519:P-256"
    groups = groups, default: Some("those of the TLS library, without finite-field groups");

    /// Selects the cipher suite by Cygnet's order of preference instead of the client's.
    /// Values: `true` or `false`.
    ///
    ///     prefer_own_order = false
    prefer_own_order = boolean;

    /// The application protocols that the service offers by ALPN, in order of preference.
    /// Values: a list of at most 16 protocol names.
    ///
    /// Sites, and services with `balance = "request"`, offer `"h2"` and `"http/1.1"` by default. Other services with
    /// `[service.http]` never offer `"h2"`, because they parse HTTP/1 only. If `"http/1.1"` is offered, a client that
    /// requests only HTTP/1.0 continues without ALPN.
    ///
    ///     alpn = ["h2", "http/1.1"]
    alpn, show: |tls| tls.alpn.show();
};

pub(crate) const SERVER_TLS: &[Key<TlsConnect>] = keys! {
    /// The name that Cygnet sends to the server (SNI), and that the server's certificate must match.
    /// Values: a host name, an address, or `"{host}"`, which is short for `name_from_host = true`.
    ///
    ///     name = "shop.internal"
    name, read: Some(server_name), show: |tls| tls.name.show(), default: Some("the server's host name or address");

    /// Sends the host of each request as the server name (SNI), and verifies the server's certificate for it.
    /// Values: `true` or `false`.
    /// Applies to: servers.
    ///
    /// Apache needs this for its virtual hosts. A service that balances by connection sends the server name of the client's own
    /// handshake. `name` still applies to health checks, and to clients that name no host.
    ///
    ///     name_from_host = true
    name_from_host = boolean;

    /// The CA certificates against which the server's certificate is verified.
    /// Values: `"shared:PATH"` or the absolute path of a PEM file.
    ///
    ///     authorities = "/etc/cygnet/internal-ca.crt"
    authorities = shareable_file, default: Some("the system's CA certificates");

    /// Refuses the server certificates that these revocation lists (CRLs) name.
    /// Values: `"shared:PATH"` or the absolute path of a PEM file with one or more lists, or of one list in DER.
    ///
    /// The key needs `authorities`. While the list of a CA is missing or outdated, all servers of that CA are refused.
    ///
    ///     authorities = "/etc/cygnet/internal-ca.crt"
    ///     revocations = "/etc/cygnet/internal-ca.crl"
    revocations = shareable_file;

    /// Turns off the verification of the server's certificate.
    /// Values: `true` or `false`.
    ///
    /// Any host can then impersonate the server. The key cannot be combined with `authorities`.
    ///
    ///     insecure = true
    insecure = boolean;

    /// The client certificate that Cygnet presents to the server.
    /// Values: the absolute path of a PEM file that has both the certificate and its private key.
    ///
    ///     certificate = "/etc/cygnet/client.pem"
    certificate = file;
};

fn server_name(tls: &mut TlsConnect, value: &DeValue<'_>) -> Result<(), Fault> {
    if value.as_str() == Some(HOST_VARIABLE) {
        tls.name_from_host = true;
    } else {
        tls.name = Some(host(value)?);
    }
    Ok(())
}

fn file(value: &DeValue<'_>) -> Result<PathBuf, Fault> {
    path(value, PATH_BYTES_MAX)
}

fn shareable_file(value: &DeValue<'_>) -> Result<PathBuf, Fault> {
    value.as_str().map_or_else(|| file(value), local_or_shared)
}

/// Parses a path, `cluster:NAME`, `acme` or `acme:NAMES`.
fn certificate(value: &DeValue<'_>) -> Result<Certificate, Fault> {
    value.as_str().and_then(super::acme_certificate).unwrap_or_else(|| {
        secret_source(value).map(|source| match source {
            SecretSource::File(path) => Certificate::File(path),
            SecretSource::Cluster(name) => Certificate::Cluster(name),
        })
    })
}

/// Parses a path, or `cluster:NAME` for a secret that the cluster stores.
pub(super) fn secret_source(value: &DeValue<'_>) -> Result<SecretSource, Fault> {
    let Some(name) = value.as_str().and_then(|text| text.strip_prefix(CLUSTER_CERTIFICATE)) else {
        return file(value).map(SecretSource::File);
    };
    name_text(name).map(|()| SecretSource::Cluster(name.to_owned()))
}

fn ciphers(value: &DeValue<'_>) -> Result<String, Fault> {
    library_list(
        value,
        "ciphers",
        "write a list in OpenSSL's syntax, such as \"ECDHE+AESGCM:ECDHE+CHACHA20\"",
    )
}

fn groups(value: &DeValue<'_>) -> Result<String, Fault> {
    library_list(value, "groups", "write names with colons between them, such as \"X25519:P-256\"")
}

/// A list whose names only the TLS library can judge.
fn library_list(value: &DeValue<'_>, kind: &str, remedy: &str) -> Result<String, Fault> {
    let list = value.as_str().ok_or_else(|| wrong_type("a string", value, remedy))?;
    if list.is_empty() || list.len() > LIST_BYTES_MAX || !list.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Fault::new(format!("\"{}\" is not a list of {kind}", shortened(list)), remedy));
    }
    Ok(list.to_owned())
}

/// The cipher suites of TLS 1.3 (RFC 8446 appendix B.4).
const SUITES: [&str; 5] = [
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_AES_128_CCM_SHA256",
    "TLS_AES_128_CCM_8_SHA256",
];

/// Checks each name, because the libraries skip a mistyped one without an error.
fn ciphersuites(value: &DeValue<'_>) -> Result<String, Fault> {
    let example =
        "write names with colons between them, such as \"TLS_AES_256_GCM_SHA384:TLS_AES_128_GCM_SHA256\"";
    let list = value.as_str().ok_or_else(|| wrong_type("a string", value, example))?;
    let Some(unknown) = list.split(':').find(|name| !SUITES.contains(name)) else {
        return Ok(list.to_owned());
    };
    let remedy = match did_you_mean(unknown, &SUITES) {
        Some(meant) => format!("did you mean \"{meant}\"?"),
        None if unknown.contains('-') => "those of TLS 1.2 belong in `ciphers`".to_owned(),
        None => example.to_owned(),
    };
    Err(Fault::new(format!("\"{}\" is not a cipher suite of TLS 1.3", shortened(unknown)), remedy))
}

words! {
    TlsVersion: "1.2" = Self::Tls12, "1.3" = Self::Tls13, "1.1" = Self::Tls11, "1.0" = Self::Tls10;
}

/// The `name` that stands for the host of each request.
pub(crate) const HOST_VARIABLE: &str = "{host}";

/// Parses the location of a password. The error omits the value, in case it is the password itself.
pub(super) fn password(value: &DeValue<'_>) -> Result<SecretSource, Fault> {
    let wrong = |_| {
        let what = "expected the absolute path of a file, or the name of a password that the cluster stores";
        Fault::new(
            what,
            "write \"/etc/cygnet/check.password\" or \"cluster:NAME\", never the password itself",
        )
    };
    secret_source(value).map_err(wrong)
}

/// The default values for these settings.
pub(crate) fn default_tls(tls: &TlsListen) -> TlsListen {
    TlsListen { client_required: tls.names_client_authorities(), ..TlsListen::new(PathBuf::new()) }
}
