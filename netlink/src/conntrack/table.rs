//! Lists, inserts and deletes entries of the kernel's table.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;

use super::message::{self, Entry};
use super::{Connection, Counted, Done, Transport};
use crate::dump;
use crate::netfilter::Netfilter;

/// Entries per message to the kernel. All of them may be refused, and so many answers fit into the socket.
const AT_ONCE: usize = 200;
/// The same where each answer is a whole entry, for which the kernel may count 8 KiB.
const READ_AT_ONCE: usize = 20;

/// The kernel's table of connections. All methods block for the kernel's answer: some 5 us a connection.
#[derive(Debug)]
pub struct Table {
    netfilter: Netfilter,
}

impl Table {
    /// Connects to the kernel.
    ///
    /// # Errors
    /// The kernel's.
    pub fn open() -> io::Result<Self> {
        Ok(Self { netfilter: Netfilter::connect()? })
    }

    /// Lists established connections, and flows in which both ends have spoken, if `ours` is true for them. The
    /// kernel translates their destination, by the rules of whatever program.
    ///
    /// # Errors
    /// The kernel's: no CAP_NET_ADMIN, or no module nf_conntrack_netlink.
    pub fn list(&mut self, ours: impl Fn(&Connection) -> bool) -> io::Result<Vec<Connection>> {
        let answered = message::TRANSLATED | message::SEEN_REPLY;
        self.entries(answered, |entry| entry.lives && ours(&entry.connection))
    }

    /// As [`Table::list`], with what the kernel counts; at most `limit`.
    ///
    /// # Errors
    /// As [`Table::list`].
    pub fn counted(&mut self, limit: usize, ours: impl Fn(&Connection) -> bool) -> io::Result<Vec<Counted>> {
        let mut found = Vec::new();
        self.each_entry(message::TRANSLATED | message::SEEN_REPLY, |entry, body| {
            if found.len() < limit && entry.lives && ours(&entry.connection) {
                found.push(message::counted(body, entry.connection));
            }
        })?;
        Ok(found)
    }

    /// Reads the counters of these connections, as far as the kernel still has them.
    ///
    /// # Errors
    /// As [`Table::list`].
    pub fn count(&mut self, connections: &[Connection]) -> io::Result<Vec<Counted>> {
        let (mut found, mut bytes) = (Vec::new(), Vec::new());
        for some in connections.chunks(READ_AT_ONCE) {
            bytes.clear();
            some.iter().for_each(|connection| message::get(&mut bytes, connection));
            self.netfilter.exchange(&bytes, |answer| {
                let entry = message::entry(answer.body).filter(|_| answer.kind == message::NEW);
                found.extend(entry.map(|entry| message::counted(answer.body, entry.connection)));
            })?;
        }
        Ok(found)
    }

    /// Lists TCP connections that were inserted, and of which no packet has come since.
    ///
    /// # Errors
    /// As [`Table::list`].
    pub fn silent(&mut self, ours: impl Fn(&Connection) -> bool) -> io::Result<Vec<Connection>> {
        let answered = message::TRANSLATED | message::SEEN_REPLY;
        self.entries(answered, |entry| entry.lives && !entry.begun && ours(&entry.connection))
    }

    /// Lists those for which only the client has spoken.
    pub fn unanswered(&mut self, ours: impl Fn(&Connection) -> bool) -> io::Result<Vec<Connection>> {
        self.entries(message::TRANSLATED, |entry| !entry.answered && ours(&entry.connection))
    }

    /// `status`: whether the destination is translated, and whether there was an answer.
    fn entries(&self, status: u32, such: impl Fn(&Entry) -> bool) -> io::Result<Vec<Connection>> {
        let mut found = Vec::new();
        self.each_entry(status, |entry, _| found.extend(such(&entry).then_some(entry.connection)))?;
        Ok(found)
    }

    /// `each` gets every entry, with the body of its message.
    fn each_entry(&self, status: u32, mut each: impl FnMut(Entry, &[u8])) -> io::Result<()> {
        let mut request = Vec::new();
        message::list(&mut request, status, message::TRANSLATED | message::SEEN_REPLY);
        self.netfilter.list(&request, |answers| {
            dump::messages(answers, &mut |_, body| {
                if let Some(entry) = message::entry(body) {
                    each(entry, body);
                }
            })
        })
    }

    /// Inserts connections of another node. One that is there already is kept for as long as a new one: for
    /// twelve hours without a packet, or ten minutes if it is a flow of datagrams. One that replaces another of
    /// the same client and ports, to another server, is inserted in its place.
    ///
    /// # Errors
    /// The kernel's, if it refuses the whole request. Connections that it refuses are counted.
    pub fn insert(&mut self, connections: &[Connection]) -> io::Result<Done> {
        let refused = |into: &mut Vec<Connection>, connection: &Connection, code: i32, such: i32| {
            if code == such {
                into.push(*connection);
            }
        };
        let (mut there, mut other) = (Vec::new(), Vec::new());
        // The kernel takes it for a change of the translation, which it does not allow.
        let done = self.each(connections, message::insert, |connection, code| {
            refused(&mut there, connection, code, libc::EOPNOTSUPP);
        })?;
        let kept = self.each(&there, message::prolong, |connection, code| {
            refused(&mut other, connection, code, libc::ENOENT);
        })?;
        self.each(&other, message::delete_any, |_, _| {})?;
        let replaced = self.each(&other, message::insert, |_, _| {})?;
        let late = kept.done + replaced.done;
        Ok(Done { done: done.done + late, refused: done.refused.saturating_sub(late) })
    }

    /// Deletes connections.
    ///
    /// # Errors
    /// As [`Table::insert`].
    pub fn delete(&mut self, connections: &[Connection]) -> io::Result<Done> {
        self.each(connections, message::delete, |_, _| {})
    }

    /// Deletes the flows of datagrams to and from these addresses whose destination is not translated.
    pub(crate) fn delete_untranslated_flows(&mut self, addresses: &BTreeSet<SocketAddr>) -> io::Result<Done> {
        let (mut request, mut found) = (Vec::new(), Vec::new());
        message::list(&mut request, 0, message::TRANSLATED);
        let is_meant = |flow: &Connection| {
            flow.transport == Transport::Udp
                && (addresses.contains(&flow.service) || addresses.contains(&flow.client))
        };
        self.netfilter.list(&request, |answers| {
            dump::messages(answers, &mut |_, body| found.extend(message::untranslated(body).filter(is_meant)))
        })?;
        self.delete(&found)
    }

    /// Sends a message for each connection. `refused` gets those that the kernel refuses, and its error.
    fn each(
        &self,
        connections: &[Connection],
        write: impl Fn(&mut Vec<u8>, u32, &Connection),
        mut refused: impl FnMut(&Connection, i32),
    ) -> io::Result<Done> {
        let mut done = Done::default();
        let mut bytes = Vec::new();
        for some in connections.chunks(AT_ONCE) {
            bytes.clear();
            (0..).zip(some).for_each(|(number, connection)| write(&mut bytes, number, connection));
            let (mut errors, mut denied) = (0, None);
            self.netfilter.ask(&bytes, |sequence, code| {
                if let (Some(connection), 1..) = (some.get(sequence as usize), code) {
                    errors += 1;
                    refused(connection, code);
                    denied = denied.or((code == libc::EPERM).then_some(code));
                }
            })?;
            if let Some(code) = denied {
                return Err(io::Error::from_raw_os_error(code));
            }
            done.refused += errors;
            done.done += some.len() - errors;
        }
        Ok(done)
    }
}
