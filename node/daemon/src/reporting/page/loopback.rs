//! The page of a standalone node whose file has no `[page]`: public, on a free port of the loopback.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixDatagram};

use cygnet_config::model::{ClusterConfig, Endpoint, Page, Service};

use crate::shared::state_files::StateFiles;

/// The ports that are tried. The manual suggests none of them for anything else, so a system node keeps its own.
const PORTS: Range<u16> = 7380..7400;
/// The file in the state directory that passes the port to the next process of an upgrade.
const FILE: &str = "page-port.json";

/// The page on the first free port, with the [`claim`] to it; `None` if there is none.
pub(super) fn choose(cluster: &ClusterConfig, files: &StateFiles) -> Option<(Page, UnixDatagram)> {
    let listeners = || cluster.services.iter().flat_map(Service::listeners).filter_map(Endpoint::range);
    // The page's own socket has SO_REUSEPORT, and would share a port with another node of this user unnoticed.
    let claim_if_free = |port: u16| {
        let claim = claim(port).filter(|_| listeners().all(|at| !at.ports().contains(&port)))?;
        TcpListener::bind(address(port)).is_ok().then_some((port, claim))
    };
    let (port, claim) = PORTS.into_iter().find_map(claim_if_free)?;
    if let Err(error) = files.write_json(FILE, &port) {
        tracing::warn!(%error, "cannot store the port of the page");
    }
    Some((page(port), claim))
}

/// Keeps a node that starts at the same moment from choosing this port before the page listens on it.
fn claim(port: u16) -> Option<UnixDatagram> {
    let name = UnixAddr::from_abstract_name(format!("cygnet-page-{port}")).ok()?;
    UnixDatagram::bind_addr(&name).ok()
}

/// The page of the process before an upgrade.
pub(crate) fn inherited(files: &StateFiles) -> Option<Page> {
    files.read_json::<Option<u16>>(FILE).map(page)
}

fn page(port: u16) -> Page {
    Page { listen: vec![address(port)], public: true, ..Page::default() }
}

fn address(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}
