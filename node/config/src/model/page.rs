//! The port on which the nodes serve the status page.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::TlsListen;

/// `[page]`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The listening addresses; no service or site has any of them.
    pub listen: Vec<SocketAddr>,
    /// The password hash of each user. Empty if, and only if, the page is `public`.
    pub users: BTreeMap<String, String>,
    /// Whether clients need no password.
    pub public: bool,
    /// The name of the access list for clients.
    pub clients: Option<String>,
    /// `None`: plain HTTP.
    pub tls: Option<TlsListen>,
}

impl Page {
    /// Stands for the page among the users of a certificate. No service can have this name.
    pub const NAME: &str = "[page]";
}
