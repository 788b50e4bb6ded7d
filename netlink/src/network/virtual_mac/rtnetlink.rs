//! The requests over rtnetlink that make, change and delete the links of virtual MACs.

use std::io;

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{
    AfSpecInet, AfSpecInet6, AfSpecUnspec, In6AddrGenMode, InfoData, InfoKind, InfoMacVlan, LinkAttribute,
    LinkFlags, LinkInfo, LinkMessage, MacVlanMacAddressMode, MacVlanMode,
};
use rtnetlink::packet_core::{DefaultNla, Emitable, NLA_F_NESTED, NLM_F_CREATE, NLM_F_EXCL};

use super::{Arp, VirtualMac, link};
use crate::base::sys;
pub(super) use crate::network::kernel::blocking::Rtnetlink;

/// IFLA_INET_CONF, and its attributes IPV4_DEVCONF_RP_FILTER, _ARP_ANNOUNCE and _ARP_IGNORE (linux/if_link.h,
/// linux/ip.h).
const INET_CONF: u16 = 1;
const RP_FILTER: u16 = 8;
const ARP_ANNOUNCE: u16 = 18;
const ARP_IGNORE: u16 = 19;

/// `rp_filter` "loose": any route back is sufficient.
const LOOSE: u32 = 2;

impl Rtnetlink {
    /// Creates the macvlan, which is down at first, and returns its index.
    pub(super) fn new_link(&mut self, name: &str, what: &VirtualMac) -> io::Result<u32> {
        self.request_link(name, what, None)?;
        sys::interface_index(name)
    }

    /// Has the kernel check the request of [`Rtnetlink::new_link`] without creating the link. It finds the attribute for
    /// another mode invalid only after it has loaded the module and checked the interface below
    /// (`macvlan_common_newlink` in drivers/net/macvlan.c).
    pub(super) fn try_new_link(&self, name: &str, what: &VirtualMac) -> io::Result<()> {
        match self.request_link(name, what, Some(InfoMacVlan::MacAddrMode(MacVlanMacAddressMode::Flush))) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(()),
            result => result,
        }
    }

    fn request_link(&self, name: &str, what: &VirtualMac, extra: Option<InfoMacVlan>) -> io::Result<()> {
        // Not "private": containers with their own macvlans on this interface may be clients, too.
        let data = std::iter::once(InfoMacVlan::Mode(MacVlanMode::Bridge)).chain(extra).collect();
        let mut message = LinkMessage::default();
        message.attributes = vec![
            LinkAttribute::IfName(name.to_owned()),
            LinkAttribute::Address(what.mac().0.to_vec()),
            LinkAttribute::Link(what.interface),
            LinkAttribute::LinkInfo(vec![
                LinkInfo::Kind(InfoKind::MacVlan),
                LinkInfo::Data(InfoData::MacVlan(data)),
            ]),
        ];
        self.request(RouteNetlinkMessage::NewLink(message), NLM_F_CREATE | NLM_F_EXCL)
    }

    /// Configures the link before it comes up.
    pub(super) fn prepare(
        &mut self,
        index: u32,
        name: &str,
        what: &VirtualMac,
        alias: String,
    ) -> io::Result<()> {
        let inet = AfSpecUnspec::Inet(vec![conf(&[(RP_FILTER, LOOSE), (ARP_IGNORE, 1)])]);
        let inet6 = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]);
        let alias = LinkAttribute::IfAlias(alias);
        let both = LinkAttribute::AfSpecUnspec(vec![inet.clone(), inet6]);
        match self.set(index, vec![alias.clone(), both]) {
            // This kernel has no IPv6.
            Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {
                self.set(index, vec![alias, LinkAttribute::AfSpecUnspec(vec![inet])])?;
            }
            done => done?,
        }
        link::refuse_routers(name, what.is_ipv4)
    }

    pub(super) fn set_arp(&mut self, index: u32, arp: Arp) -> io::Result<()> {
        let conf = conf(&[(ARP_IGNORE, arp.ignore), (ARP_ANNOUNCE, arp.announce)]);
        self.set(index, vec![LinkAttribute::AfSpecUnspec(vec![AfSpecUnspec::Inet(vec![conf])])])
    }

    /// Names the link's purpose, and lets it receive from sources whose route leads over another link.
    pub(crate) fn prepare_tunnel(&mut self, index: u32, alias: String) -> io::Result<()> {
        let inet = LinkAttribute::AfSpecUnspec(vec![AfSpecUnspec::Inet(vec![conf(&[(RP_FILTER, LOOSE)])])]);
        self.set(index, vec![inet, LinkAttribute::IfAlias(alias)])
    }

    /// Brings the link up or down.
    pub(crate) fn switch(&mut self, index: u32, on: bool) -> io::Result<()> {
        let mut message = LinkMessage::default();
        message.header.index = index;
        message.header.flags = if on { LinkFlags::Up } else { LinkFlags::empty() };
        message.header.change_mask = LinkFlags::Up;
        self.request(RouteNetlinkMessage::SetLink(message), 0)
    }

    pub(crate) fn delete(&mut self, index: u32) -> io::Result<()> {
        let mut message = LinkMessage::default();
        message.header.index = index;
        self.request(RouteNetlinkMessage::DelLink(message), 0)
    }

    fn set(&mut self, index: u32, attributes: Vec<LinkAttribute>) -> io::Result<()> {
        let mut message = LinkMessage::default();
        message.header.index = index;
        message.attributes = attributes;
        self.request(RouteNetlinkMessage::SetLink(message), 0)
    }
}

/// IPv4 settings of a link, as an attribute. The kernel only changes those that are listed.
fn conf(values: &[(u16, u32)]) -> AfSpecInet {
    let mut nested = Vec::new();
    for (key, value) in values {
        let attribute = DefaultNla::new(*key, value.to_ne_bytes().to_vec());
        let mut bytes = vec![0; attribute.buffer_len()];
        attribute.emit(&mut bytes);
        nested.extend(bytes);
    }
    AfSpecInet::Other(DefaultNla::new(INET_CONF | NLA_F_NESTED, nested))
}
