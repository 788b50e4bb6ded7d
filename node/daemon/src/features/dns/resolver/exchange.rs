//! One query to one name server: over UDP, and again over TCP if the response is truncated (RFC 1035 section 4.2).

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use hickory_proto::op::{Edns, Header, Message, MessageType, Query};
use hickory_proto::serialize::binary::BinDecodable;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, UdpSocket};
use tokio::time::timeout;

use super::resolv_conf::ResolvConf;

/// The payload that is offered with EDNS: it needs no fragments on any IPv6 path.
const EDNS_PAYLOAD: u16 = 1232;
/// Some servers send more than was offered.
const DATAGRAM_MAX: usize = 4096;

/// A name server, and the address from which it is queried.
#[derive(Clone, Copy, Debug)]
pub(in crate::features::dns) struct NameServer {
    pub(super) address: SocketAddr,
    /// `None`: the kernel chooses.
    pub(super) source: Option<IpAddr>,
}

impl NameServer {
    /// The response to a query, whatever its code.
    pub(super) async fn exchange(self, query: &Query, conf: &ResolvConf) -> io::Result<Message> {
        let mut request = Message::query();
        request.metadata.recursion_desired = true;
        request.add_query(query.clone());
        if conf.edns0 {
            let mut edns = Edns::new();
            edns.set_max_payload(EDNS_PAYLOAD);
            request.set_edns(edns);
        }
        if !conf.use_vc
            && let Some(response) = timeout(conf.timeout, self.exchange_udp(&request)).await??
        {
            return Ok(response);
        }
        timeout(conf.timeout, self.exchange_tcp(&request)).await?
    }

    /// `None`: the response is truncated.
    async fn exchange_udp(self, request: &Message) -> io::Result<Option<Message>> {
        let socket = UdpSocket::bind(self.bind_address()).await?;
        socket.connect(self.address).await?;
        socket.send(&request.to_vec().map_err(io::Error::other)?).await?;
        let mut buffer = vec![0; DATAGRAM_MAX];
        // A stray or forged datagram does not end the wait for the response.
        loop {
            let length = socket.recv(&mut buffer).await?;
            let datagram = &buffer[..length];
            // A truncated message may end in the middle of a record, so its header is read alone.
            let is_truncated =
                |header: Header| header.metadata.id == request.metadata.id && header.metadata.truncation;
            if length == DATAGRAM_MAX || Header::from_bytes(datagram).is_ok_and(is_truncated) {
                return Ok(None);
            }
            if let Some(response) = parse_response(request, datagram) {
                return Ok(Some(response));
            }
        }
    }

    async fn exchange_tcp(self, request: &Message) -> io::Result<Message> {
        let response = self.send_over_tcp(request).await?;
        parse_response(request, &response).ok_or_else(|| io::Error::other("malformed response"))
    }

    /// Returns the bytes of the response.
    pub(in crate::features::dns) async fn send_over_tcp(self, request: &Message) -> io::Result<Vec<u8>> {
        let socket = if self.address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.bind(self.bind_address())?;
        let mut stream = socket.connect(self.address).await?;
        let bytes = request.to_vec().map_err(io::Error::other)?;
        let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
        stream.write_all(&[&length.to_be_bytes()[..], &bytes].concat()).await?;
        let mut buffer = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut buffer).await?;
        Ok(buffer)
    }

    fn bind_address(self) -> SocketAddr {
        let any =
            if self.address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        SocketAddr::new(self.source.unwrap_or(any), 0)
    }
}

fn parse_response(request: &Message, bytes: &[u8]) -> Option<Message> {
    Message::from_vec(bytes).ok().filter(|response| {
        // A server that refuses a query need not repeat it.
        let is_bare_error = response.queries.is_empty() && super::is_server_error(response);
        response.metadata.id == request.metadata.id
            && response.metadata.message_type == MessageType::Response
            && (response.queries == request.queries || is_bare_error)
    })
}
