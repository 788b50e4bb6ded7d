//! Delivers the servers' responses to a transparent proxy, although they are addressed to its clients.
//!
//! A rule marks the packets of transparent sockets, and a routing rule delivers those locally. A response that has no socket
//! here gets another mark. That has an effect only during a move, when [`super::steer`] passes it to the other node.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};

use super::nft::objects::{Hook, PREROUTING, delete_table, new_chain, new_rule, new_table};
use super::nft::rule::{Base, FIRST, Is, SOCKET_TRANSPARENT, SOCKET_WILDCARD};
use super::nft::set::{Type, endpoint, new_set};
use super::nft::{Batch, End, Family, Kernel, Table, Verdict};
use crate::network::policy;
use crate::wire::transit::TCP;

const TABLE: Table = Table { name: "cygnet_transparent", mark: "made by Cygnet for transparent services" };
const CHAIN: &str = "responses";
/// After the `mangle` chains, where a user may have set a mark whose routing rule is gone.
pub(super) const PRIORITY: i32 = -140;

/// The marks are compared as a whole, because other programs use single bits.
const LOCAL_MARK: u32 = 0x20c7;
pub(super) const NO_SOCKET_MARK: u32 = 0x20c8;
/// The TTL of a response that one node has passed to the other. It is not passed back.
pub(super) const PASSED_TTL: u8 = 20;

/// Whether this process has installed the rules.
pub(super) static IS_INSTALLED: AtomicBool = AtomicBool::new(false);

/// The rules of this host. They outlive the process, for the connections that an upgrade leaves open.
#[derive(Debug)]
pub struct ResponseRules {
    kernel: Kernel,
    servers: BTreeSet<SocketAddr>,
    /// The handles of the tables that were written last.
    handles: BTreeMap<Family, u64>,
    /// An address of each family that has ever had a server. Connections outlast their configuration.
    families: BTreeMap<Family, IpAddr>,
}

impl ResponseRules {
    /// Connects to the kernel, and changes nothing yet.
    ///
    /// # Errors
    /// The kernel's.
    pub fn open() -> io::Result<Self> {
        Ok(Self {
            kernel: Kernel::connect(TABLE)?,
            servers: BTreeSet::new(),
            handles: BTreeMap::new(),
            families: BTreeMap::new(),
        })
    }

    /// Installs the rules for these servers. A further call restores what another program has deleted.
    ///
    /// # Errors
    /// The kernel's.
    pub fn apply(&mut self, servers: &BTreeSet<SocketAddr>) -> io::Result<()> {
        self.families.extend(servers.iter().map(|server| (Family::from(server.ip()), server.ip())));
        for like in self.families.values() {
            policy::deliver_marked(*like, LOCAL_MARK)?;
        }
        let present = self.kernel.list_handles()?;
        if present == self.handles && *servers == self.servers {
            return Ok(());
        }
        let mut batch = Batch::new(TABLE);
        present.into_keys().for_each(|family| delete_table(&mut batch, family));
        self.families.keys().for_each(|family| write_table(&mut batch, *family, servers));
        self.kernel.apply(&batch.finish())?;
        IS_INSTALLED.store(true, Ordering::Relaxed);
        self.handles = self.kernel.list_handles()?;
        self.servers.clone_from(servers);
        Ok(())
    }

    /// Removes the rules.
    ///
    /// # Errors
    /// The kernel's.
    pub fn remove(self) -> io::Result<()> {
        self.kernel.delete(self.kernel.marked()?)?;
        policy::stop_delivering()
    }
}

fn write_table(batch: &mut Batch, family: Family, servers: &BTreeSet<SocketAddr>) {
    new_table(batch, family);
    new_chain(batch, family, CHAIN, Some(Hook { kind: "filter", number: PREROUTING, priority: PRIORITY }));
    // A transparent listener on all addresses must not get the packets that this host routes.
    new_rule(batch, family, CHAIN, |rule| {
        rule.load_socket(SOCKET_WILDCARD).compare(Is::Equal, &[1]).verdict(Verdict::Accept);
    });
    new_rule(batch, family, CHAIN, |rule| {
        rule.load_socket(SOCKET_TRANSPARENT).compare(Is::Equal, &[1]).set_mark(LOCAL_MARK);
    });
    let own = servers.iter().filter(|server| Family::from(server.ip()) == family);
    let keys: Vec<_> = own.map(|server| endpoint(server.ip(), TCP, server.port())).collect();
    if keys.is_empty() {
        return;
    }
    let servers = new_set(batch, family, Type::Endpoint, &keys);
    new_rule(batch, family, CHAIN, |rule| {
        let ttl = rule.ttl_at();
        rule.has_mark(0).endpoint(End::Source).lookup(servers, FIRST, false);
        rule.load(Base::Network, ttl, 1, FIRST).compare(Is::Above, &[PASSED_TTL]);
        rule.address_type(End::Destination, Is::NotEqual).set_mark(NO_SOCKET_MARK);
    });
}
