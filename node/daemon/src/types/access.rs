//! Remote access to the API.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// Maximum validity of a remote user's certificate, days: the same as for nodes.
pub const ACCESS_DAYS_MAX: u32 = 365;

/// `POST /v1/access`, on this machine only: signs a certificate for a remote user of the API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewAccess {
    /// The name, as in `[remote]` of the node files.
    pub name: String,
    /// The public key (PEM). The private key stays where it was created.
    pub public_key: String,
    /// Validity of the certificate, at most [`ACCESS_DAYS_MAX`].
    pub days: u32,
    /// The author of the request.
    pub author: String,
}

/// The response to [`NewAccess`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessGranted {
    /// The certificate (PEM).
    pub certificate: String,
    /// The certificate of the cluster's authority (PEM), which identifies the nodes.
    pub authority: String,
    /// The address of this node for remote access; `None`: it has none.
    pub listen: Option<SocketAddr>,
    /// The role of `name` there: `operator`, `reader` or none.
    pub role: Option<String>,
    /// SHA-256 of this node's own certificate, in hexadecimal, as a browser shows it.
    #[serde(default)]
    pub fingerprint: Option<String>,
}
