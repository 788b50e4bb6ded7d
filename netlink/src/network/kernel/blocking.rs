//! Requests over rtnetlink without a runtime, one at a time: the kernel completes each within `send`.

use std::io;

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::LinkMessage;
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use rtnetlink::sys::{Socket, SocketAddr, protocols::NETLINK_ROUTE};

use super::{LINKS_MAX, Link, message};

/// An rtnetlink socket.
#[derive(Debug)]
pub(crate) struct Rtnetlink {
    socket: Socket,
}

impl Rtnetlink {
    pub(crate) fn open() -> io::Result<Self> {
        let mut socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        // The response is queued when `send` returns, so a read must never wait for one.
        socket.set_non_blocking(true)?;
        Ok(Self { socket })
    }

    /// Sends a request, and returns the kernel's error if it refuses.
    pub(crate) fn request(&self, what: RouteNetlinkMessage, flags: u16) -> io::Result<()> {
        self.send(what, NLM_F_ACK | flags)?;
        self.receive()?.into_iter().try_for_each(|answer| match answer.payload {
            NetlinkPayload::Error(error) if error.code.is_some() => Err(error.to_io()),
            _ => Ok(()),
        })
    }

    /// Requests one object.
    pub(crate) fn get(&self, what: RouteNetlinkMessage) -> io::Result<Option<RouteNetlinkMessage>> {
        self.send(what, 0)?;
        match self.receive()?.into_iter().next().map(|response| response.payload) {
            Some(NetlinkPayload::Error(error)) if error.code.is_some() => Err(error.to_io()),
            Some(NetlinkPayload::InnerMessage(message)) => Ok(Some(message)),
            _ => Ok(None),
        }
    }

    /// Has the kernel filter dumps by the fields of the request. Kernels before 4.20 send everything.
    pub(crate) fn filter_dumps(&self) {
        let _ = self.socket.set_netlink_get_strict_chk(true);
    }

    /// Requests a dump, and passes each of its messages to `each`.
    pub(crate) fn dump(
        &self,
        what: RouteNetlinkMessage,
        mut each: impl FnMut(RouteNetlinkMessage),
    ) -> io::Result<()> {
        self.send(what, NLM_F_DUMP)?;
        loop {
            for answer in self.receive()? {
                match answer.payload {
                    NetlinkPayload::Done(done) if done.code < 0 => {
                        return Err(io::Error::from_raw_os_error(done.code.saturating_neg()));
                    }
                    NetlinkPayload::Done(_) => return Ok(()),
                    NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
                    NetlinkPayload::InnerMessage(message) => each(message),
                    _ => {}
                }
            }
        }
    }

    fn send(&self, what: RouteNetlinkMessage, flags: u16) -> io::Result<()> {
        let mut request = NetlinkMessage::from(what);
        request.header.flags = NLM_F_REQUEST | flags;
        request.finalize();
        let mut bytes = vec![0; request.buffer_len()];
        request.serialize(&mut bytes);
        self.socket.send(&bytes, 0).map(drop)
    }

    /// Reads all messages of one datagram.
    fn receive(&self) -> io::Result<Vec<NetlinkMessage<RouteNetlinkMessage>>> {
        let (datagram, _) = self.socket.recv_from_full()?;
        let (mut bytes, mut all) = (&datagram[..], Vec::new());
        while !bytes.is_empty() {
            let message = NetlinkMessage::deserialize(bytes).map_err(io::Error::other)?;
            // Each message starts at a multiple of four (NLMSG_ALIGN).
            let length = (message.header.length as usize).next_multiple_of(4).max(4);
            bytes = bytes.get(length..).unwrap_or_default();
            all.push(message);
        }
        Ok(all)
    }

    /// Reads all links, at most [`LINKS_MAX`].
    pub(crate) fn links(&mut self) -> io::Result<Vec<Link>> {
        let mut links = Vec::new();
        self.dump(RouteNetlinkMessage::GetLink(LinkMessage::default()), |response| match response {
            RouteNetlinkMessage::NewLink(link) if links.len() < LINKS_MAX => {
                links.extend(message::link(&link));
            }
            _ => {}
        })?;
        Ok(links)
    }
}
