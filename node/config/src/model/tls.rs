//! TLS termination, TLS to servers, and TLS passthrough.

use std::fmt;
use std::path::PathBuf;

use super::ACME_CERTIFICATE;

/// The location of a service's certificate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Certificate {
    /// A PEM file on each node.
    File(PathBuf),
    /// Stored in the cluster under this name, with its chain and key.
    Cluster(String),
    /// Ordered by ACME for these names, which are sorted and in lower case.
    Acme(Vec<String>),
}

/// The prefix of the name of a cluster-stored certificate.
pub const CLUSTER_CERTIFICATE: &str = "cluster:";

impl From<PathBuf> for Certificate {
    fn from(file: PathBuf) -> Self {
        Self::File(file)
    }
}

/// Formats the location as in the cluster file.
impl fmt::Display for Certificate {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(out, "{}", path.display()),
            Self::Cluster(name) => write!(out, "{CLUSTER_CERTIFICATE}{name}"),
            Self::Acme(names) => write!(out, "{ACME_CERTIFICATE}:{}", names.join(",")),
        }
    }
}

/// The settings for TLS termination. The files must exist on each node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsListen {
    /// The default certificate, for clients whose server name is not in `names`.
    pub certificate: Certificate,
    /// The names of an ACME `certificate` that no configured authority would issue. They get a certificate from the
    /// cluster's own authority. Derived from the names and `[[acme]]`.
    pub local_names: Vec<String>,
    /// The private key (PEM); `None` if it is in the certificate file.
    pub key: Option<PathBuf>,
    /// More certificates of the chain (PEM).
    pub chain: Option<PathBuf>,
    /// A directory with `NAME.crt`, `NAME.key`, `NAME.ca`, `NAME.ocsp` per server name.
    pub names: Option<PathBuf>,
    /// The OCSP response to staple (DER).
    pub ocsp: Option<PathBuf>,
    /// The CA certificates for verifying clients (PEM). If set, clients are asked for a certificate.
    pub client_authorities: Option<PathBuf>,
    /// A directory of CA certificates for verifying clients, as prepared by `openssl rehash`.
    pub client_authorities_directory: Option<PathBuf>,
    /// The revocation lists of those CAs (PEM, or one in DER).
    pub client_revocations: Option<PathBuf>,
    /// Whether clients without a valid certificate are refused.
    pub client_required: bool,
    /// The minimum TLS version.
    pub oldest: TlsVersion,
    /// The maximum TLS version; `None` for the library's newest.
    pub newest: Option<TlsVersion>,
    /// The OpenSSL cipher list for TLS 1.2 and older; `None` allows only AEAD with forward secrecy.
    pub ciphers: Option<String>,
    /// The cipher suites of TLS 1.3, separated by colons; `None` allows AES-GCM and ChaCha20.
    pub ciphersuites: Option<String>,
    /// The groups for the key exchange, separated by colons; `None` for the library's.
    pub groups: Option<String>,
    /// Whether our order of ciphers takes precedence over the client's.
    pub prefer_own_order: bool,
    /// The ALPN protocols, in order of preference; if empty, none is negotiated.
    pub alpn: Vec<String>,
    /// Whether clients may also use QUIC. Derived from `http3`.
    pub quic: bool,
}

impl TlsListen {
    /// The defaults (TLS 1.2 and 1.3, forward secrecy, AEAD) with this certificate.
    #[must_use]
    pub fn new(certificate: impl Into<Certificate>) -> Self {
        Self {
            certificate: certificate.into(),
            local_names: Vec::new(),
            key: None,
            chain: None,
            names: None,
            ocsp: None,
            client_authorities: None,
            client_authorities_directory: None,
            client_revocations: None,
            client_required: false,
            oldest: TlsVersion::Tls12,
            newest: None,
            ciphers: None,
            ciphersuites: None,
            groups: None,
            prefer_own_order: true,
            alpn: Vec::new(),
            quic: false,
        }
    }

    /// The names for which a certificate is ordered by ACME; empty if none is.
    #[must_use]
    pub fn ordered_names(&self) -> Vec<String> {
        let Certificate::Acme(names) = &self.certificate else { return Vec::new() };
        names.iter().filter(|name| !self.local_names.contains(name)).cloned().collect()
    }

    /// Whether clients are asked for a certificate.
    #[must_use]
    pub fn verifies_clients(&self) -> bool {
        self.client_required || self.names_client_authorities()
    }

    /// Whether a file or a directory of CAs for clients is named. This is the default of `client_required`.
    #[must_use]
    pub fn names_client_authorities(&self) -> bool {
        self.client_authorities.is_some() || self.client_authorities_directory.is_some()
    }
}

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// 1.0; only Pen's defaults allow it.
    Tls10,
    /// 1.1; only Pen's defaults allow it.
    Tls11,
    /// 1.2.
    Tls12,
    /// 1.3.
    Tls13,
}

/// The settings for TLS to a server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TlsConnect {
    /// The name that is sent as SNI and verified; `None` uses the server's address.
    pub name: Option<String>,
    /// Whether the host of each request, or the client's own server name, takes the place of `name`.
    pub name_from_host: bool,
    /// The CA certificates (PEM); `None` uses the system's.
    pub authorities: Option<PathBuf>,
    /// The revocation lists of `authorities` (PEM, or one in DER).
    pub revocations: Option<PathBuf>,
    /// Whether certificate verification is turned off.
    pub insecure: bool,
    /// The client certificate, with its key (PEM).
    pub certificate: Option<PathBuf>,
}

/// A route for TLS passthrough.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// The server names, or patterns of them. Empty: any name, or none.
    pub names: Vec<String>,
    /// The protocols of which the client must offer one by ALPN. Empty: any protocol, or none.
    pub alpn: Vec<String>,
    /// The target service, which needs no listener of its own.
    pub service: String,
}
