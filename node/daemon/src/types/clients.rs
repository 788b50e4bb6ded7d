//! The JSON types of `GET /v1/clients`.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// Maximum number of clients in a response.
pub const CLIENTS_PAGE_MAX: usize = 1000;

/// `GET /v1/clients`: selects a page of the remembered clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientsQuery {
    /// Only clients of this service.
    pub service: Option<String>,
    /// The `next` of the previous page.
    pub after: Option<String>,
    /// Maximum number of clients, up to [`CLIENTS_PAGE_MAX`] (the default).
    pub limit: Option<usize>,
}

/// One page of remembered clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clients {
    pub clients: Vec<ClientView>,
    /// The value of `after` for the next page; `None` on the last one.
    pub next: Option<String>,
    /// Total number of remembered clients.
    pub total: u64,
}

/// A remembered client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientView {
    pub client: IpAddr,
    pub service: String,
    /// The server to which it is sent.
    pub server: String,
    /// Time since the client was last seen.
    pub age_ms: u64,
}
