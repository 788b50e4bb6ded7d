//! Lists, inserts and deletes entries.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use super::entry::{TCP_CONNTRACK_CLOSE_WAIT, TCP_CONNTRACK_ESTABLISHED};
use super::message::{self, IPCTNL_MSG_CT_NEW};
use super::{Connection, Counted, Entry, Event, Tcp, Timeouts, Transport};
use crate::base::dump;
use crate::netfilter::nfnetlink::Netfilter;

/// Requests per write. The socket's buffer holds an error for each of them.
const BATCH: usize = 200;
/// The batch size where each response is a whole entry, for which the kernel may charge 8 KiB.
const GET_BATCH: usize = 20;

/// A connection to the kernel's table. All methods block, for some 5 us an entry.
///
/// Its methods fail if the process lacks `CAP_NET_ADMIN`, or the kernel the module `nf_conntrack_netlink`.
#[derive(Debug)]
pub struct Table {
    netfilter: Netfilter,
}

impl Table {
    /// Connects to the kernel.
    pub fn open() -> io::Result<Self> {
        Ok(Self { netfilter: Netfilter::connect()? })
    }

    pub(super) fn port_id(&self) -> u32 {
        self.netfilter.port_id()
    }

    /// Lists the entries that `filter` accepts, of all whose destination is translated by the rules of any program.
    pub fn entries(&self, filter: impl Fn(&Entry) -> bool) -> io::Result<Vec<Entry>> {
        let mut found = Vec::new();
        self.dump(true, |body| found.extend(message::entry(body).filter(&filter)))?;
        Ok(found)
    }

    /// Lists the [open](Entry::is_open) connections that `filter` accepts.
    pub fn list(&self, filter: impl Fn(&Connection) -> bool) -> io::Result<Vec<Connection>> {
        self.connections(|entry| entry.is_open() && filter(&entry.connection))
    }

    /// Lists the connections without a reply from their server that `filter` accepts.
    pub fn unreplied(&self, filter: impl Fn(&Connection) -> bool) -> io::Result<Vec<Connection>> {
        self.connections(|entry| !entry.replied && filter(&entry.connection))
    }

    pub(crate) fn connections(&self, filter: impl Fn(&Entry) -> bool) -> io::Result<Vec<Connection>> {
        Ok(self.entries(filter)?.iter().map(|entry| entry.connection).collect())
    }

    /// Like [`Table::list`], with the counters; at most `limit` connections.
    pub fn counted(&self, limit: usize, filter: impl Fn(&Connection) -> bool) -> io::Result<Vec<Counted>> {
        let mut found = Vec::new();
        self.dump(true, |body| {
            let entry = message::entry(body)
                .filter(|entry| found.len() < limit && (entry.is_open() || entry.is_one_way()));
            let connection = entry.map(|entry| entry.connection).filter(&filter);
            found.extend(connection.map(|connection| message::counted(body, connection)));
        })?;
        Ok(found)
    }

    /// Reads the counters of those connections that the kernel still has.
    pub fn count(&self, connections: &[Connection]) -> io::Result<Vec<Counted>> {
        let mut found = Vec::new();
        for batch in connections.chunks(GET_BATCH) {
            self.get(batch, |body| {
                found.extend(message::entry(body).map(|entry| message::counted(body, entry.connection)));
            })?;
        }
        Ok(found)
    }

    /// Finds the translated UDP flow of a datagram, by its addresses as it arrives from either end.
    pub(crate) fn flow(&self, from: SocketAddr, to: SocketAddr) -> io::Result<Option<Entry>> {
        let (mut request, mut found) = (Vec::new(), None);
        message::get_flow(&mut request, from, to);
        self.netfilter.exchange(&request, |response| {
            if response.kind == IPCTNL_MSG_CT_NEW {
                found = message::entry(response.body);
            }
        })?;
        Ok(found)
    }

    /// Inserts copies of another node's connections. An existing copy is renewed, and an entry of the same client and
    /// ports to another server is replaced. Returns the connections that the kernel refused: its table is full, or an
    /// open connection uses their source port.
    pub fn insert(&self, connections: &[Connection], timeouts: &Timeouts) -> io::Result<Vec<Connection>> {
        let timeout = |connection: &Connection| match connection.transport {
            Transport::Tcp => timeouts.established,
            Transport::Udp => Timeouts::UDP_COPY,
        };
        let insert = |bytes: &mut Vec<u8>, sequence, it: &Connection| {
            message::insert(bytes, sequence, it, timeout(it));
        };
        let (mut existing, mut blocked, mut refused) = (Vec::new(), Vec::new(), Vec::new());
        for (connection, code) in self.request(connections, insert)? {
            match code {
                // The kernel takes the request for a change of an entry's translation.
                libc::EOPNOTSUPP => existing.push(connection),
                libc::EEXIST => blocked.push(connection),
                _ => refused.push(connection),
            }
        }
        let reopen = |bytes: &mut Vec<u8>, sequence, it: &Connection| {
            message::renew(bytes, sequence, it, timeout(it), Some(TCP_CONNTRACK_ESTABLISHED));
        };
        let rerouted: Vec<Connection> =
            self.request(&existing, reopen)?.into_iter().map(|(it, _)| it).collect();
        self.request(&rerouted, message::delete_by_client)?;
        self.delete_closed(&blocked)?;
        blocked.extend(rerouted);
        refused.extend(self.request(&blocked, insert)?.into_iter().map(|(connection, _)| connection));
        Ok(refused)
    }

    /// Sets the timeout of entries, and makes the kernel discard what it has concluded from their sequence numbers,
    /// which are outdated once packets have passed another node.
    pub fn renew(&self, connections: &[Connection], timeout: Duration) -> io::Result<()> {
        let renew = |bytes: &mut Vec<u8>, sequence, it: &Connection| {
            message::renew(bytes, sequence, it, timeout, None);
        };
        self.request(connections, renew).map(drop)
    }

    /// Removes the events that report the end of a connection which only one end has closed, and makes their entries half
    /// closed again. Events lack the labels that tell, so this reads the entries.
    pub fn revoke_false_ends(&self, events: &mut Vec<Event>, timeouts: &Timeouts) -> io::Result<()> {
        let closed = |event: &Event| match event {
            Event::Closed { connection, reset: false } => Some(*connection),
            _ => None,
        };
        let mut open = BTreeSet::new();
        for batch in Vec::from_iter(events.iter().filter_map(closed)).chunks(GET_BATCH) {
            self.get(batch, |body| {
                let entry = message::entry(body).filter(|entry| entry.tcp.is_some_and(Tcp::has_false_end));
                open.extend(entry.map(|entry| entry.connection));
            })?;
        }
        events.retain(|event| closed(event).is_none_or(|connection| !open.contains(&connection)));
        let reopen = |bytes: &mut Vec<u8>, sequence, it: &Connection| {
            message::renew(bytes, sequence, it, timeouts.close_wait, Some(TCP_CONNTRACK_CLOSE_WAIT));
        };
        self.request(&Vec::from_iter(open), reopen).map(drop)
    }

    /// Deletes entries, and returns how many of them existed.
    pub fn delete(&self, connections: &[Connection]) -> io::Result<usize> {
        Ok(connections.len() - self.request(connections, message::delete)?.len())
    }

    /// Frees the source ports of these connections, if the entries that have them now are closed or untranslated.
    pub fn delete_closed(&self, connections: &[Connection]) -> io::Result<()> {
        self.delete_selected(connections, |body| {
            message::entry(body).filter(Entry::is_closed).or_else(|| message::untranslated(body))
        })
    }

    /// Deletes those connections of a list from [`Table::unreplied`] that still have no reply. A listing takes so long that
    /// some have been established meanwhile, and neither of their ends would learn of the deletion.
    pub(crate) fn delete_unreplied(&self, connections: &[Connection]) -> io::Result<()> {
        self.delete_selected(connections, |body| message::entry(body).filter(|entry| !entry.replied))
    }

    /// Reads the current entries of these connections, and deletes those that `select` returns.
    fn delete_selected(
        &self,
        connections: &[Connection],
        select: impl Fn(&[u8]) -> Option<Entry>,
    ) -> io::Result<()> {
        // Small batches keep the time between the check and the deletion short.
        for batch in connections.chunks(GET_BATCH) {
            let mut selected = Vec::new();
            self.get(batch, |body| selected.extend(select(body).map(|entry| entry.connection)))?;
            self.delete(&selected)?;
        }
        Ok(())
    }

    /// Deletes the UDP flows to and from the addresses that `is_service` accepts, if their destination is not translated.
    pub(crate) fn delete_untranslated_flows(
        &self,
        is_service: impl Fn(SocketAddr) -> bool,
    ) -> io::Result<()> {
        let matches = |flow: &Connection| {
            flow.transport == Transport::Udp && (is_service(flow.service) || is_service(flow.client))
        };
        let mut found = Vec::new();
        self.dump(false, |body| {
            found.extend(message::untranslated(body).map(|entry| entry.connection).filter(matches));
        })?;
        self.delete(&found).map(drop)
    }

    /// The number of packets that connection tracking has dropped, mostly for lack of an entry. It wraps around.
    pub fn drops(&self) -> io::Result<u32> {
        let (mut request, mut sum) = (Vec::new(), 0_u32);
        message::statistics(&mut request);
        self.netfilter.list(&request, |responses| {
            dump::messages(responses, &mut |_, body| {
                sum = sum.wrapping_add(message::drops(body).unwrap_or(0));
            })
        })?;
        Ok(sum)
    }

    fn dump(&self, is_translated: bool, mut each: impl FnMut(&[u8])) -> io::Result<()> {
        let mut request = Vec::new();
        message::list(&mut request, is_translated);
        self.netfilter.list(&request, |responses| dump::messages(responses, &mut |_, body| each(body)))
    }

    fn get(&self, batch: &[Connection], mut each: impl FnMut(&[u8])) -> io::Result<()> {
        let mut bytes = Vec::new();
        batch.iter().for_each(|connection| message::get(&mut bytes, connection));
        self.netfilter.exchange(&bytes, |response| {
            if response.kind == IPCTNL_MSG_CT_NEW {
                each(response.body);
            }
        })
    }

    /// Sends a request for each connection. Returns those that the kernel refused, with its error.
    fn request(
        &self,
        connections: &[Connection],
        write: impl Fn(&mut Vec<u8>, u32, &Connection),
    ) -> io::Result<Vec<(Connection, i32)>> {
        let (mut bytes, mut refused) = (Vec::new(), Vec::new());
        for batch in connections.chunks(BATCH) {
            bytes.clear();
            (0..).zip(batch).for_each(|(sequence, connection)| write(&mut bytes, sequence, connection));
            self.netfilter.request(&bytes, |sequence, code| {
                refused.extend(batch.get(sequence as usize).filter(|_| code != 0).map(|it| (*it, code)));
            })?;
            if let Some((_, libc::EPERM)) = refused.last() {
                return Err(io::Error::from_raw_os_error(libc::EPERM));
            }
        }
        Ok(refused)
    }
}
