//! The settings that a site has beyond those of a service.

use super::Endpoint;

/// Marks a service as a `[[site]]`, which shares its listening addresses with other sites.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Site {
    /// Host names and their patterns in lower case, or IP addresses.
    pub names: Vec<String>,
    /// The addresses on which requests without TLS are redirected to the site.
    pub redirect_listen: Vec<Endpoint>,
    /// Whether the default of `listen` has the wildcard addresses, although there are virtual ones.
    pub all_addresses: bool,
    /// Whether handshakes for the names are refused. The site then has no certificate, and gets no requests.
    pub refuses_tls: bool,
}
