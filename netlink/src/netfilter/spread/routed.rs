//! The link on which a node offers its routed addresses. A routing daemon announces each address that it finds there.

use std::io;

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{InfoKind, LinkAttribute, LinkInfo, LinkMessage};
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL};

use crate::base::sys;
use crate::network::kernel::blocking::Rtnetlink;

/// The name of the link.
pub const ROUTED_LINK: &str = "cygnet0";

/// Creates the link if it is missing, brings it up, and returns its index. The link is never deleted, and one that the
/// operator has created is used as it is.
///
/// # Errors
/// The kernel's, with a remedy.
pub fn ensure_routed_link() -> io::Result<u32> {
    let mut kernel = Rtnetlink::open()?;
    if sys::interface_index(ROUTED_LINK).is_err() {
        // The link carries no packets, so any kind that is always up will do.
        create(&kernel, InfoKind::Dummy).or_else(|_| create(&kernel, InfoKind::Ifb)).map_err(|error| {
            let what = format!("the link {ROUTED_LINK} cannot be created ({error}). Try `modprobe dummy`");
            io::Error::new(error.kind(), what)
        })?;
    }
    let index = sys::interface_index(ROUTED_LINK)?;
    kernel.switch(index, true)?;
    Ok(index)
}

fn create(kernel: &Rtnetlink, kind: InfoKind) -> io::Result<()> {
    let mut message = LinkMessage::default();
    message.attributes = vec![
        LinkAttribute::IfName(ROUTED_LINK.to_owned()),
        LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind)]),
    ];
    match kernel.request(RouteNetlinkMessage::NewLink(message), NLM_F_CREATE | NLM_F_EXCL) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        done => done,
    }
}
