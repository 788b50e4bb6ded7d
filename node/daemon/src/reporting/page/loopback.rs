//! The page of a standalone node whose file has no `[page]`: public, on a free port of the loopback.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::path::Path;

use cygnet_config::model::{ClusterConfig, Endpoint, Page, Service};

use crate::base::state_file;

/// The ports that are tried. The manual suggests none of them for anything else, so a system node keeps its own.
const PORTS: Range<u16> = 7380..7400;
/// The file in the state directory that passes the port to the next process of an upgrade.
const FILE: &str = "page-port.json";

/// The page on the first free port; `None` if there is none.
pub(super) fn choose(cluster: &ClusterConfig, state_dir: &Path) -> Option<Page> {
    let listeners = || cluster.services.iter().flat_map(Service::listeners).filter_map(Endpoint::inet);
    // The page's own socket has SO_REUSEPORT, and would share a port with another node of this user unnoticed.
    let is_free =
        |port: &u16| listeners().all(|at| at.port() != *port) && TcpListener::bind(address(*port)).is_ok();
    let port = PORTS.into_iter().find(is_free)?;
    if let Err(error) = state_file::write_json(&state_dir.join(FILE), &port) {
        tracing::warn!(%error, "cannot store the port of the page; an upgrade will change it");
    }
    Some(page(port))
}

/// The page of the process before an upgrade.
pub(super) fn inherited(state_dir: &Path) -> Option<Page> {
    state_file::read_json::<Option<u16>>(&state_dir.join(FILE)).map(page)
}

fn page(port: u16) -> Page {
    Page { listen: vec![address(port)], public: true, ..Page::default() }
}

fn address(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}
