//! The outputs of the core.

#![allow(missing_docs, reason = "the names of most fields say it all")]

use std::net::IpAddr;

use cygnet_base::events::Severity;
use cygnet_netlink::sockets::flows::Flow;
use cygnet_netlink::wire::Message;

use super::input::RouterId;
use super::planned_moves::MoveReply;
use super::rules::RuleChange;
use crate::spread::{Heartbeat, Layout};
use crate::vip::peers::message::PeerMessage;

/// An order for the driver, or for the simulator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// The result is [`super::Input::Added`].
    AddAddress { router: RouterId, address: IpAddr },
    /// The result is [`super::Input::Removed`].
    RemoveAddress { router: RouterId, address: IpAddr },
    /// No router holds the address any more, so the guard can forget it.
    Release(IpAddr),
    /// One gratuitous ARP, or neighbour advertisement, for each address.
    Announce(RouterId),
    /// Probes for other machines with the address, and with `finds_proxies` for this node's own address too. The result
    /// is [`super::Input::AddressResponse`] and [`super::Input::ProxyResponse`], if there are any.
    ProbeAddress { router: RouterId, address: IpAddr, finds_proxies: bool },
    /// The result is [`super::Input::Sent`] or [`super::Input::NotSent`]. `claims`: switches may learn the virtual MAC from it.
    SendAdvert { router: RouterId, advert: Message, claims: bool },
    /// The result is [`super::Input::Addresses`] for each router.
    RequestSnapshot,
    /// Reopens the sockets of a router whose adverts cannot be sent.
    Reopen(RouterId),
    /// Updates the resignation that the guard sends if this process is killed.
    RegisterResignation(RouterId),
    /// Records an event for the operator. `kind`: a stable name, or empty.
    Event { severity: Severity, subject: String, kind: &'static str, what: String, why: String },
    /// Sends a message to one peer, or to all. Only a failure has a result: [`super::Input::MessageNotSent`].
    SendMessage { to: Option<u64>, message: Box<PeerMessage> },
    /// The reply to [`super::Input::Move`].
    Reply { ticket: u64, reply: MoveReply },
    /// The result is [`super::Input::RulesChanged`], in order.
    Rules { router: RouterId, change: RuleChange },
    /// Closes these connections, and lists the remaining ones as [`super::Input::Listed`]. Without a `move_id` only their
    /// number is needed.
    List { router: RouterId, move_id: Option<u64>, close: Option<Vec<Flow>> },
    /// Closes connections and UDP flows whose clients are served by another node now.
    Close(Vec<Flow>),
    /// Resets the proxy's connections to the addresses, which are about to leave at a stop. The result is
    /// [`super::Input::ConnectionsReset`].
    ResetConnections,
    /// Gives the kernel these spread addresses, and no others. The result is [`super::Input::SpreadApplied`]; one at a time.
    Spread(Vec<Layout>),
    /// Sends a report and a probe on the clients' network. The results are [`super::Input::Heartbeat`] there, and [`super::Input::Echo`].
    SendHeartbeat(Box<Heartbeat>),
    /// Closes these connections of a spread address, and lists the remaining ones as [`super::Input::SpreadListed`].
    ListSpread { vip: String, addresses: Vec<IpAddr>, close: Vec<Flow> },
}
