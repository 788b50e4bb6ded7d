//! Handles frames without socket and clock: decides where each goes.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::Transport;
use cygnet_netlink::sockets::frames::FrameDecision;
use cygnet_netlink::wire::arp::{self, Operation};
use cygnet_netlink::wire::tcp::flag::{ACK, FIN, RST, SYN};
use cygnet_netlink::wire::{Mac, ethernet, tcp, transit};

use super::table::{SLOTS, Table, hash};
use crate::access::bans::BanList;

/// The interval between ARP requests for a server that has not replied.
const ARP_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long an ARP reply is valid before the next request is sent.
const ARP_REFRESH_AFTER: Duration = Duration::from_secs(60);
/// A server without an ARP reply for this long counts as unreachable, and gets no clients.
const ARP_EXPIRY: Duration = Duration::from_secs(65);
/// When this node announces that it serves the address: at once, and again in case that was lost.
const ANNOUNCE_AFTER: [Duration; 2] = [Duration::ZERO, Duration::from_secs(1)];
/// The first sequence number of the tarpit: Pen's.
const TARPIT_SEQUENCE: u32 = 42;
/// The length of an ARP packet in its frame.
const ARP_FRAME: usize = arp::FRAME_LENGTH;
/// The length of a response to a SYN in its frame.
const SYN_ACK_FRAME: usize = ethernet::HEADER + tcp::PACKET;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Served {
    /// The address that clients use.
    pub(super) address: Ipv4Addr,
    /// `None`: all ports.
    pub(super) port: Option<u16>,
    pub(super) transport: Transport,
    /// Whether the client's port takes part in the choice.
    pub(super) with_port: bool,
}

/// A server, as configured and as the operator has set it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) address: Ipv4Addr,
    pub(super) weight: u16,
    /// Whether the server may get clients.
    pub(super) available: bool,
}

/// Whether an address belongs to the tarpit.
pub(super) type Tarpit<'t> = dyn Fn(Ipv4Addr) -> bool + 't;

/// A server with its ARP state.
#[derive(Debug)]
struct Neighbour {
    target: Target,
    mac: Option<Mac>,
    /// The time of the last ARP reply.
    last_reply: Time,
    last_request: Option<Time>,
    /// Bytes that were sent to the server and are not counted yet.
    bytes: u64,
}

/// The state machine of direct server return.
pub(super) struct Core {
    served: Served,
    mac: Mac,
    servers: Vec<Neighbour>,
    table: Table,
    /// When the first announcement was due, and how many were sent.
    announced: Option<(Time, usize)>,
    bans: Arc<BanList>,
    /// The frames of banned clients that are not counted yet.
    refused: u64,
}

impl Core {
    /// `mac` is the hardware address of the interface.
    pub(super) fn new(served: Served, mac: Mac) -> Self {
        Self {
            served,
            mac,
            servers: Vec::new(),
            table: Table::new(std::iter::empty()),
            announced: None,
            bans: Arc::default(),
            refused: 0,
        }
    }

    /// Sets the hardware address of the interface. A new one is announced.
    pub(super) fn set_mac(&mut self, mac: Mac) {
        if std::mem::replace(&mut self.mac, mac) != mac {
            self.announced = None;
        }
    }

    pub(super) fn set_bans(&mut self, bans: Arc<BanList>) {
        self.bans = bans;
    }

    /// The frames of banned clients that were dropped since the last call.
    pub(super) fn take_refused(&mut self) -> u64 {
        std::mem::take(&mut self.refused)
    }

    /// Replaces the servers, [`SLOTS`] at most. Those that were there before keep their ARP state.
    pub(super) fn set_servers(&mut self, targets: &[Target]) {
        let targets = targets.get(..SLOTS).unwrap_or(targets);
        if self.servers.iter().map(|neighbour| &neighbour.target).eq(targets) {
            return;
        }
        let mut before = std::mem::take(&mut self.servers);
        self.servers = targets
            .iter()
            .map(|target| {
                let neighbour =
                    before.iter().position(|neighbour| neighbour.target.address == target.address);
                let neighbour = neighbour.map(|at| before.swap_remove(at));
                let new = Neighbour {
                    target: *target,
                    mac: None,
                    last_reply: Time::ZERO,
                    last_request: None,
                    bytes: 0,
                };
                Neighbour { target: *target, ..neighbour.unwrap_or(new) }
            })
            .collect();
        self.rebuild();
    }

    /// Handles a frame, and changes it into the one to be sent.
    pub(super) fn frame(
        &mut self,
        frame: &mut [u8],
        tarpit: Option<&Tarpit<'_>>,
        now: Time,
    ) -> FrameDecision {
        let Ok((header, payload)) = ethernet::Header::parse(frame) else { return FrameDecision::Drop };
        match header.ethertype {
            ethernet::ARP => match arp::Packet::parse(payload) {
                Ok(packet) => self.arp(frame, &packet, tarpit, now),
                Err(_) => FrameDecision::Drop,
            },
            ethernet::IPV4 if header.destination == self.mac => match transit::parse(payload) {
                Ok(packet) if packet.destination == self.served.address => {
                    let (source, ports) = (packet.source, packet.ports);
                    let ports = if packet.is_fragment { None } else { ports };
                    if self.is_ours(&packet) {
                        self.forward(frame, header, source, ports)
                    } else {
                        FrameDecision::Drop
                    }
                }
                Ok(packet) if tarpit.is_some_and(|tarpit| tarpit(packet.destination)) => {
                    let answer = syn_ack(&packet);
                    self.tarpit_syn(frame, header, answer)
                }
                _ => FrameDecision::Drop,
            },
            _ => FrameDecision::Drop,
        }
    }

    /// The ARP requests that are due, as whole frames. Called several times a second.
    pub(super) fn tick(&mut self, now: Time) -> Vec<[u8; ARP_FRAME]> {
        let (own, mut lost, mut requests) = (self.mac, false, Vec::new());
        for neighbour in &mut self.servers {
            let age = now.since(neighbour.last_reply);
            if neighbour.mac.is_some() && age >= ARP_EXPIRY {
                neighbour.mac = None;
                lost = true;
            }
            let is_wanted = neighbour.mac.is_none() || age >= ARP_REFRESH_AFTER;
            let is_time = neighbour
                .last_request
                .is_none_or(|last_request| now.since(last_request) >= ARP_RETRY_INTERVAL);
            if is_wanted && is_time {
                neighbour.last_request = Some(now);
                requests.push(request(own, neighbour.target.address));
            }
        }
        if lost {
            self.rebuild();
        }
        requests
    }

    /// The next announcement, if it is due. It replaces the entry of another node in the ARP caches (RFC 5227
    /// section 3).
    pub(super) fn announcement(&mut self, now: Time) -> Option<[u8; ARP_FRAME]> {
        let (since, made) = self.announced.get_or_insert((now, 0));
        let due = ANNOUNCE_AFTER.get(*made).is_some_and(|after| now.since(*since) >= *after);
        due.then(|| {
            *made += 1;
            arp::gratuitous_request(self.mac, self.served.address)
        })
    }

    /// Bytes that were sent to each server since the last call, in the order of the servers.
    pub(super) fn take_bytes(&mut self) -> impl Iterator<Item = u64> {
        self.servers.iter_mut().map(|neighbour| std::mem::take(&mut neighbour.bytes))
    }

    /// How many servers can get clients.
    pub(super) fn reachable(&self) -> usize {
        self.servers.iter().filter(|neighbour| neighbour.target.available && neighbour.mac.is_some()).count()
    }

    fn rebuild(&mut self) {
        self.table = Table::new(self.servers.iter().map(|neighbour| {
            let may = neighbour.target.available && neighbour.mac.is_some();
            (neighbour.target.address, may.then_some(neighbour.target.weight))
        }));
    }

    /// Learns the hardware addresses of servers, and replies to ARP requests for the service's address.
    fn arp(
        &mut self,
        frame: &mut [u8],
        packet: &arp::Packet,
        tarpit: Option<&Tarpit<'_>>,
        now: Time,
    ) -> FrameDecision {
        if packet.sender_mac == self.mac {
            return FrameDecision::Drop;
        }
        self.learn(packet, now);
        let last_request = packet.target_ip;
        let is_server = || self.servers.iter().any(|neighbour| neighbour.target.address == last_request);
        let is_ours = last_request == self.served.address
            || !last_request.is_unspecified()
                && !is_server()
                && tarpit.is_some_and(|tarpit| tarpit(last_request));
        // A gratuitous ARP needs no reply.
        if packet.operation != Operation::Request || packet.is_gratuitous() || !is_ours {
            return FrameDecision::Drop;
        }
        let reply = arp::Packet {
            operation: Operation::Reply,
            sender_mac: self.mac,
            sender_ip: last_request,
            target_mac: packet.sender_mac,
            target_ip: packet.sender_ip,
        };
        let header =
            ethernet::Header { destination: packet.sender_mac, source: self.mac, ethertype: ethernet::ARP };
        write(frame, header, &reply.emit())
    }

    fn learn(&mut self, packet: &arp::Packet, now: Time) {
        let is_it = |neighbour: &&mut Neighbour| neighbour.target.address == packet.sender_ip;
        let Some(neighbour) = self.servers.iter_mut().find(is_it) else { return };
        if !packet.sender_mac.is_unicast() {
            return;
        }
        neighbour.last_reply = now;
        if neighbour.mac.replace(packet.sender_mac).is_none() {
            self.rebuild();
        }
    }

    /// Whether a packet to the service's address belongs to the service. Later fragments have no port; they
    /// are useless to a server without the first one.
    fn is_ours(&self, packet: &transit::Packet<'_>) -> bool {
        let protocol = match self.served.transport {
            Transport::Tcp => transit::TCP,
            Transport::Udp => transit::UDP,
        };
        let is_port = match (self.served.port, packet.ports) {
            (None, _) => true,
            (Some(port), Some((_, last_request))) => port == last_request,
            (Some(_), None) => packet.is_fragment,
        };
        packet.protocol == protocol && is_port
    }

    /// Sends a frame on to its server. Fragments are spread by the address alone, so that all of them reach
    /// the same one.
    fn forward(
        &mut self,
        frame: &mut [u8],
        header: ethernet::Header,
        client: Ipv4Addr,
        ports: Option<(u16, u16)>,
    ) -> FrameDecision {
        if self.bans.refuses(client.into()) {
            self.refused += 1;
            return FrameDecision::Drop;
        }
        let port = ports.map(|(source, _)| source).filter(|_| self.served.with_port);
        let Some(position) = self.table.server(hash(client, port)) else { return FrameDecision::Drop };
        let Some(neighbour) = self.servers.get_mut(position) else { return FrameDecision::Drop };
        // A server that sends to the service's address does not have that address itself, and would return
        // the frame for ever.
        let Some(mac) = neighbour.mac.filter(|mac| *mac != header.source) else { return FrameDecision::Drop };
        let onward = ethernet::Header { destination: mac, source: self.mac, ..header };
        if onward.write(frame).is_none() {
            return FrameDecision::Drop;
        }
        neighbour.bytes += (frame.len() - ethernet::HEADER) as u64;
        FrameDecision::Forward
    }

    fn tarpit_syn(
        &self,
        frame: &mut [u8],
        header: ethernet::Header,
        answer: Option<[u8; tcp::PACKET]>,
    ) -> FrameDecision {
        let Some(answer) = answer.filter(|_| header.source.is_unicast()) else { return FrameDecision::Drop };
        let back = ethernet::Header { destination: header.source, source: self.mac, ..header };
        write(frame, back, &answer)
    }
}

/// The response to a SYN that reaches the tarpit; `None` for anything else.
fn syn_ack(packet: &transit::Packet<'_>) -> Option<[u8; tcp::PACKET]> {
    let is_client =
        !packet.source.is_multicast() && !packet.source.is_broadcast() && !packet.source.is_unspecified();
    if packet.protocol != transit::TCP || packet.is_fragment || !is_client {
        return None;
    }
    let syn = tcp::Header::parse(packet.payload).ok()?;
    if syn.flags & (SYN | ACK | RST | FIN) != SYN {
        return None;
    }
    let answer = tcp::Header {
        source: syn.destination,
        destination: syn.source,
        sequence: TARPIT_SEQUENCE,
        acknowledgment: syn.sequence.wrapping_add(1),
        flags: SYN | ACK,
        window: syn.window,
    };
    Some(answer.packet(packet.destination, packet.source))
}

/// Turns the frame into a response, which must not be longer.
fn write(frame: &mut [u8], header: ethernet::Header, payload: &[u8]) -> FrameDecision {
    let length = ethernet::HEADER + payload.len();
    let Some(room) = frame.get_mut(ethernet::HEADER..length) else { return FrameDecision::Drop };
    room.copy_from_slice(payload);
    if header.write(frame).is_some() { FrameDecision::Answer(length) } else { FrameDecision::Drop }
}

/// An ARP request for a server. Our own address is left out (RFC 5227 section 2.1.1), so that no host caches
/// it.
fn request(own: Mac, server: Ipv4Addr) -> [u8; ARP_FRAME] {
    let packet = arp::Packet {
        operation: Operation::Request,
        sender_mac: own,
        sender_ip: Ipv4Addr::UNSPECIFIED,
        target_mac: Mac::default(),
        target_ip: server,
    };
    let mut frame = [0; ARP_FRAME];
    let header = ethernet::Header { destination: Mac::BROADCAST, source: own, ethertype: ethernet::ARP };
    let _ = write(&mut frame, header, &packet.emit());
    frame
}

/// A response is never longer than the frame that it replaces.
const _: () = assert!(ARP_FRAME == 42 && SYN_ACK_FRAME == 54);

#[cfg(test)]
mod tests;
