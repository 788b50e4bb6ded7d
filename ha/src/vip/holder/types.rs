//! The inputs and actions of a holder.

use std::net::IpAddr;

use cygnet_base::events::Severity;
use cygnet_netlink::wire::Message;

/// An action for the driver. Actions must be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Add the address, and call [`super::Holder::added`] before anything else.
    AddAddress(IpAddr),
    /// Remove the address, and call [`super::Holder::removed`].
    RemoveAddress(IpAddr),
    /// One gratuitous ARP, or neighbor advertisement, for each address.
    Announce,
    /// Send the advert.
    SendAdvert(Message),
    /// Record an event for the operator.
    Event {
        /// The severity.
        severity: Severity,
        /// The description.
        what: String,
        /// The reason.
        why: String,
    },
}

impl Action {
    pub(super) fn event(severity: Severity, what: impl Into<String>, why: impl Into<String>) -> Self {
        Self::Event { severity, what: what.into(), why: why.into() }
    }
}

/// The state of the interface.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Link {
    /// Not queried yet.
    #[default]
    Unknown,
    /// There is no such interface.
    Missing,
    /// The interface was renamed, and still has our address.
    Renamed,
    /// The interface has no carrier, or is administratively down.
    Down,
    /// The interface is up, with carrier.
    Up,
}

/// The interface, source address and sockets that an election needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdvertInterface {
    /// The interface.
    pub link: Link,
    /// Our own address on it, the source of adverts.
    pub source: Option<IpAddr>,
    /// Why adverts cannot be sent or received; `None` if they can.
    pub socket_error: Option<String>,
}

/// The kernel's state of an address on the interface.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Presence {
    /// The address is there as /32 or /128.
    pub exact: bool,
    /// The /32 or /128 carries this program's mark.
    pub marked: bool,
    /// The address is there with this shorter prefix.
    pub shorter: Option<u8>,
}

impl Presence {
    /// Whether the address is there with any prefix.
    #[must_use]
    pub fn any(self) -> bool {
        self.exact || self.shorter.is_some()
    }
}
