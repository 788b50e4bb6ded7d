//! Reads, changes and watches links, addresses and routes (rtnetlink).

pub(crate) mod blocking;
mod changes;
mod lifetime;
pub(crate) mod message;
mod snapshot;

pub use changes::Changes;
pub use lifetime::Lifetimes;
pub use snapshot::{Address, Arp, Link, Route, RouteKind, Snapshot};

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::AddressMessage;
use netlink_packet_route::link::LinkMessage;
use netlink_packet_route::route::RouteType;
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_core::{NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};

/// Maximum number of main table routes in a snapshot. The rest is left out, and [`Snapshot::truncated`] is
/// set. A table of this size takes about 6 MB and a quarter of a second to read; full Internet tables do not
/// belong on a balancer.
pub const ROUTES_MAX: usize = 65_536;

/// The index of the loopback interface, in each network namespace.
pub const LOOPBACK: u32 = 1;

/// Maximum number of links, and of addresses, in a snapshot.
pub const LINKS_MAX: usize = 16_384;

/// How long [`Kernel::add_address`] waits for the local route of a new IPv6 address. It usually takes some
/// microseconds, on a busy machine milliseconds. After this time the address counts as added, and the route
/// follows.
const LOCAL_ROUTE_TIMEOUT: Duration = Duration::from_millis(50);

/// How often a list is read again because it changed during the dump. The last attempt is used as it is, and
/// the next change causes a wake-up ([`Changes`]).
const ATTEMPTS: u32 = 5;

/// A connection to the kernel's rtnetlink socket. Clones share it.
#[derive(Clone, Debug)]
pub struct Kernel {
    handle: rtnetlink::Handle,
}

impl Kernel {
    /// Connects. Must be called within a tokio runtime with I/O, which then runs a small task until the last
    /// clone is dropped; requests fail once that runtime has ended. Reading needs no privilege, changes need
    /// CAP_NET_ADMIN.
    pub fn connect() -> io::Result<Self> {
        let runtime = tokio::runtime::Handle::try_current().map_err(io::Error::other)?;
        // The third value is a stream of multicast messages; this socket joins no group, so there are none.
        let (mut connection, handle, _) = rtnetlink::new_connection()?;
        // Otherwise a truncated response looks like a short one.
        connection.set_forward_done(true);
        runtime.spawn(connection);
        Ok(Self { handle })
    }

    /// Reads all links and addresses, but no routes, which may be very many.
    ///
    /// The kernel handles one request at a time: a change in between gives a snapshot of two moments, and a wake-up
    /// of [`Changes`].
    pub async fn interfaces(&self) -> io::Result<Snapshot> {
        let mut snapshot = Snapshot::default();
        let links = RouteNetlinkMessage::GetLink(LinkMessage::default());
        snapshot.truncated |= self
            .gather(&links, LINKS_MAX, &mut snapshot.links, |answer, into| {
                if let RouteNetlinkMessage::NewLink(link) = answer {
                    into.extend(message::link(&link));
                }
            })
            .await?;
        let addresses = RouteNetlinkMessage::GetAddress(AddressMessage::default());
        snapshot.truncated |= self
            .gather(&addresses, LINKS_MAX, &mut snapshot.addresses, |answer, into| {
                if let RouteNetlinkMessage::NewAddress(address) = answer {
                    into.extend(message::address(&address));
                }
            })
            .await?;
        Ok(snapshot)
    }

    /// As [`Kernel::interfaces`], with the unicast routes of the main table.
    pub async fn snapshot(&self) -> io::Result<Snapshot> {
        let mut snapshot = self.interfaces().await?;
        for request in
            [RouteMessageBuilder::<Ipv4Addr>::new().build(), RouteMessageBuilder::<Ipv6Addr>::new().build()]
        {
            let routes = RouteNetlinkMessage::GetRoute(request);
            snapshot.truncated |= self
                .gather(&routes, ROUTES_MAX, &mut snapshot.routes, |answer, into| {
                    if let RouteNetlinkMessage::NewRoute(route) = answer {
                        message::routes(route, into);
                    }
                })
                .await?;
        }
        Ok(snapshot)
    }

    /// Adds an address as /32 or /128 to the interface with this index, in a way that the kernel never picks
    /// it as a source: IPv6 addresses have a preferred lifetime of 0. They also skip duplicate address
    /// detection, which would delay a take-over by a second. The address is marked as ours
    /// ([`Address::ours`]).
    ///
    /// `Ok(true)`: the address is new. `Ok(false)`: it was there. Errors: no such interface (`ENODEV`), no
    /// permission.
    pub async fn add_address(&self, interface: u32, address: IpAddr) -> io::Result<bool> {
        let mut request = self.handle.address().add(interface, address, message::host_prefix(address));
        *request.message_mut() = message::own_address(interface, address, message::FOREVER);
        match request.execute().await.map_err(io_error) {
            Ok(()) => {
                if let IpAddr::V6(address) = address {
                    let _ =
                        tokio::time::timeout(LOCAL_ROUTE_TIMEOUT, self.wait_for_local_route(address)).await;
                }
                Ok(true)
            }
            Err(error) if error.raw_os_error() == Some(libc::EEXIST) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Waits for the local route of an IPv6 address. The kernel reports the address as added, but inserts the
    /// route later from a work queue (`addrconf_dad_work` in net/ipv6/addrconf.c). A client's first packet in
    /// between would be dropped, and the next one follows after a second.
    async fn wait_for_local_route(&self, address: Ipv6Addr) {
        loop {
            let request = RouteMessageBuilder::<Ipv6Addr>::new().destination_prefix(address, 128).build();
            let mut answer = std::pin::pin!(self.handle.route().get(request).execute());
            if matches!(answer.try_next().await, Ok(Some(route)) if route.header.kind == RouteType::Local) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Removes an address from the interface with this index if it is there as exactly /32 or /128. The same
    /// address with a shorter prefix belongs to another program and stays.
    ///
    /// `Ok(true)`: the address was there. `Ok(false)`: it was not, or the interface is gone.
    pub async fn remove_address(&self, interface: u32, address: IpAddr) -> io::Result<bool> {
        let message = message::exact_address(interface, address);
        let mut removals = lifetime::REMOVALS.lock().await;
        *removals += 1;
        match self.handle.address().del(message).execute().await.map_err(io_error) {
            Ok(()) => Ok(true),
            Err(error) if was_absent(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Reads the responses to one request into a list of up to `limit` items. Returns whether some were left out. A
    /// list that changed during the dump may lack entries that were there all the time, and is read again.
    async fn gather<T>(
        &self,
        question: &RouteNetlinkMessage,
        limit: usize,
        into: &mut Vec<T>,
        convert: impl Fn(RouteNetlinkMessage, &mut Vec<T>),
    ) -> io::Result<bool> {
        let before = into.len();
        for last in (0..ATTEMPTS).rev() {
            into.truncate(before);
            let mut request = NetlinkMessage::from(question.clone());
            request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
            let mut answers = std::pin::pin!(self.handle.clone().request(request).map_err(io_error)?);
            let mut changed = false;
            loop {
                let answer = answers.next().await.ok_or(io::ErrorKind::UnexpectedEof)?;
                changed |= answer.header.flags & NLM_F_DUMP_INTR != 0;
                match answer.payload {
                    NetlinkPayload::Done(done) if done.code < 0 => {
                        return Err(io::Error::from_raw_os_error(done.code.saturating_neg()));
                    }
                    NetlinkPayload::Done(_) => break,
                    NetlinkPayload::Error(error) => return Err(error.to_io()),
                    NetlinkPayload::InnerMessage(answer) => convert(answer, into),
                    _ => {}
                }
                if into.len() > limit {
                    into.truncate(limit);
                    return Ok(true);
                }
            }
            if !changed || last == 0 {
                break;
            }
        }
        Ok(false)
    }

    /// Watches links, addresses and routes. Must be called within a tokio runtime with I/O.
    pub fn watch() -> io::Result<Changes> {
        Changes::open()
    }
}

/// The MTU of an interface, bytes. Queries the kernel directly, from any thread. `None` if the interface does not
/// exist, or the kernel does not respond.
#[must_use]
pub fn mtu(name: &str) -> Option<u32> {
    let links = blocking::Rtnetlink::open().ok()?.links().ok()?;
    links.iter().find(|link| link.is_called(name)).map(|link| link.mtu)
}

/// Whether this machine has an interface with this name, which may be an alternative one.
#[must_use]
pub fn has_interface(name: &str) -> bool {
    crate::base::sys::interface_index(name).is_ok()
}

/// Whether the kernel refused to remove an address because the address or its interface does not exist. `ENXIO`: the
/// interface has lost IPv6, as with too small an MTU.
pub(crate) fn was_absent(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EADDRNOTAVAIL | libc::ENODEV | libc::ENXIO))
}

fn io_error(error: rtnetlink::Error) -> io::Error {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        other => io::Error::other(other),
    }
}

#[cfg(test)]
mod tests;
