//! Text with variables, for the values of headers and for redirects.

use std::fmt;

/// Text in which `{NAME}` stands for a fact about the request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Template(pub Vec<Piece>);

/// A piece of a [`Template`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// Literal text.
    Text(String),
    /// A variable.
    Variable(Variable),
}

/// A fact about a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variable {
    /// The client's address.
    Client,
    /// The client's port.
    ClientPort,
    /// `http` or `https`.
    Scheme,
    /// The host, without its port.
    Host,
    /// The port in `Host`, or that of the scheme.
    Port,
    /// The path and the query.
    Uri,
    /// The path.
    Path,
    /// The query with its `?`, or nothing.
    Query,
    /// The rest of the path after the prefix that the rule's `path` matched, with the query.
    Rest,
    /// The subject of the client's certificate.
    ClientSubject,
    /// The issuer of the client's certificate.
    ClientIssuer,
    /// The serial number of the client's certificate.
    ClientSerial,
    /// The SHA-256 fingerprint of the client's certificate.
    ClientFingerprint,
    /// The client's certificate: DER in Base64.
    ClientCertificate,
}

impl Variable {
    /// All variables by their names.
    pub const ALL: [(&'static str, Self); 14] = [
        ("client", Self::Client),
        ("client_port", Self::ClientPort),
        ("scheme", Self::Scheme),
        ("host", Self::Host),
        ("port", Self::Port),
        ("uri", Self::Uri),
        ("path", Self::Path),
        ("query", Self::Query),
        ("rest", Self::Rest),
        ("client_subject", Self::ClientSubject),
        ("client_issuer", Self::ClientIssuer),
        ("client_serial", Self::ClientSerial),
        ("client_fingerprint", Self::ClientFingerprint),
        ("client_certificate", Self::ClientCertificate),
    ];

    /// Whether the variable is empty for a client without a certificate.
    #[must_use]
    pub fn needs_certificate(self) -> bool {
        matches!(
            self,
            Self::ClientSubject
                | Self::ClientIssuer
                | Self::ClientSerial
                | Self::ClientFingerprint
                | Self::ClientCertificate
        )
    }
}

impl Template {
    /// The variables in the text.
    pub fn variables(&self) -> impl Iterator<Item = Variable> {
        self.0.iter().filter_map(|piece| match piece {
            Piece::Variable(variable) => Some(*variable),
            Piece::Text(_) => None,
        })
    }
}

/// Formats the text as in the cluster file.
impl fmt::Display for Template {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|piece| match piece {
            Piece::Text(text) => out.write_str(&text.replace('{', "{{").replace('}', "}}")),
            Piece::Variable(variable) => {
                let known = Variable::ALL.iter().find(|(_, known)| known == variable);
                write!(out, "{{{}}}", known.map_or("", |(name, _)| name))
            }
        })
    }
}
