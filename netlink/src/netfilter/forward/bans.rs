//! Refuses banned clients at the ports that the kernel forwards, also the packets of their open connections.
//!
//! | chain | hook | effect |
//! |---|---|---|
//! | `arrive` | filter prerouting | goes to `banned_FAMILY` if the source is banned |
//! | `from_LINK` | ingress of the interface | the same for direct server return |
//! | `banned_FAMILY` | | counts the packet if it is for a service, and rejects or drops it |
//!
//! Each prefix length has a hash set of its own. So a new ban adds one element, and networks may overlap. The table is
//! separate from the main one, which is rewritten when servers change.
//!
//! Filling a new table takes many transactions. Meanwhile, a complete copy of another name refuses the clients.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use ipnet::IpNet;

use super::rules::protocol;
use crate::base::sys::interface_index;
use crate::netfilter::conntrack::Transport;
use crate::netfilter::nft::audit::{Audit, Finding};
use crate::netfilter::nft::counter::{self, new_counter};
use crate::netfilter::nft::objects::{
    Hook, PREROUTING, delete_table, new_chain, new_ingress_chain, new_rule, new_table,
};
use crate::netfilter::nft::rule::{Base, FIRST, Is, octets};
use crate::netfilter::nft::set::{Type, change_named, new_named};
use crate::netfilter::nft::{Batch, End, Family, Kernel, MessageType, Rule, Table, Verdict};

pub(super) const BAN_TABLE: Table =
    Table { name: "cygnet_bans", mark: "made by Cygnet to refuse banned clients" };
pub(super) const INTERIM_BAN_TABLE: Table = Table { name: "cygnet_bans_interim", ..BAN_TABLE };

/// After `spread` has chosen the node, and before path tests would take a refused client for a stalled one.
const HOOK: Hook = Hook { kind: "filter", number: PREROUTING, priority: -345 };
/// After `spread`, and before direct server return.
const INGRESS_PRIORITY: i32 = -5;
/// A transaction holds a lock for which changes of links and addresses wait, so a long list must not be one.
const ELEMENTS_PER_TRANSACTION: usize = 512;
const NFT_REJECT_TCP_RST: u32 = 1;

/// Ports of a service that the kernel forwards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicePorts {
    /// The service's name.
    pub service: String,
    /// TCP or UDP.
    pub transport: Transport,
    /// The virtual address.
    pub address: IpAddr,
    /// The ports at that address.
    pub ports: RangeInclusive<u16>,
    /// Whether the service has direct server return.
    pub is_direct: bool,
}

/// The inputs of the rules.
#[derive(Clone, Copy, Debug)]
pub struct BanSettings<'a> {
    /// The ports at which clients are refused.
    pub ports: &'a [ServicePorts],
    /// The interfaces over which the clients of direct server return arrive.
    pub interfaces: &'a BTreeSet<String>,
    /// The banned networks, sorted. Passing the same allocation again costs no comparison.
    pub banned: &'a Arc<[IpNet]>,
    /// The networks that are admitted although they are banned.
    pub exempt: &'a [IpNet],
}

/// Keeps the table. Dropping the value leaves it in the kernel, and the next process replaces it.
#[derive(Debug)]
pub struct BanRules {
    kernel: Kernel,
    interim: Kernel,
    audit: Audit,
    layout: Layout,
    banned: Arc<[IpNet]>,
    /// The last reading of the counters in each table.
    counted: BTreeMap<(Family, String), u64>,
    /// The clients of each service that were refused since [`Self::take_refused`].
    refused: BTreeMap<String, u64>,
}

/// Everything in the tables but the elements of the sets.
#[derive(Debug, Default, PartialEq, Eq)]
struct Layout {
    ports: Vec<ServicePorts>,
    /// The names and indices of the interfaces. An index changes when its interface is recreated.
    links: Vec<(String, u32)>,
    /// The prefix lengths that have a set.
    prefixes: BTreeSet<(Family, u8)>,
    exempt: Vec<IpNet>,
}

impl BanRules {
    /// Connects to the kernel.
    ///
    /// # Errors
    /// The kernel's.
    pub fn open() -> io::Result<Self> {
        Ok(Self {
            kernel: Kernel::connect(BAN_TABLE)?,
            interim: Kernel::connect(INTERIM_BAN_TABLE)?,
            audit: Audit::default(),
            layout: Layout::default(),
            banned: Arc::default(),
            counted: BTreeMap::new(),
            refused: BTreeMap::new(),
        })
    }

    /// Brings the tables up to date, and repairs changes by other programs. Without bans or without
    /// ports there is no table.
    ///
    /// # Errors
    /// The kernel's. The tables may then lack some bans, until the next call.
    pub fn set(&mut self, settings: BanSettings<'_>) -> io::Result<()> {
        let is_same_list = Arc::ptr_eq(settings.banned, &self.banned);
        let prefixes = if is_same_list {
            self.layout.prefixes.clone()
        } else {
            settings.banned.iter().map(prefix_of).collect()
        };
        let layout = Layout::new(settings, prefixes);
        let is_intact = self.audit.check(&self.kernel)? == Finding::Intact;
        // Elements that another program has deleted fail an update, although the audit does not see them.
        let is_updated = is_intact
            && layout == self.layout
            && (is_same_list || self.update_elements(settings.banned).is_ok());
        if is_updated {
            self.audit.record(&self.kernel)?;
        } else {
            if is_intact {
                // No rule waits for its counters.
                let _ = self.read_counters();
            }
            // After an error, no set counts as complete.
            self.layout = Layout::default();
            self.banned = Arc::default();
            self.counted.clear();
            // The next call must not keep a copy that an error has left behind.
            self.rewrite(&layout, settings.banned).inspect_err(|_| self.audit = Audit::default())?;
        }
        self.layout = layout;
        self.banned = Arc::clone(settings.banned);
        Ok(())
    }

    /// Replaces the tables, and no ban pauses for it.
    fn rewrite(&mut self, layout: &Layout, banned: &[IpNet]) -> io::Result<()> {
        layout.write(&self.interim, banned)?;
        // Between a check and its record, the audit would take the copy's transactions for another program's.
        self.audit.check(&self.kernel)?;
        layout.write(&self.kernel, banned)?;
        self.audit.record(&self.kernel)?;
        Layout::default().write(&self.interim, &[])
    }

    /// The connections and datagrams that were refused since the last call, by service.
    ///
    /// # Errors
    /// The kernel's.
    pub fn take_refused(&mut self) -> io::Result<BTreeMap<String, u64>> {
        self.read_counters()?;
        Ok(std::mem::take(&mut self.refused))
    }

    fn read_counters(&mut self) -> io::Result<()> {
        let tables: BTreeSet<Family> = self.layout.scopes().iter().map(|scope| scope.table).collect();
        for table in tables {
            let counters = counter::read(&self.kernel, table)?;
            for (position, ports) in self.layout.ports.iter().enumerate() {
                let name = counter_name(position);
                let Some(&packets) = counters.get(&name) else { continue };
                let before = self.counted.insert((table, name), packets).unwrap_or(0);
                *self.refused.entry(ports.service.clone()).or_default() += packets.saturating_sub(before);
            }
        }
        Ok(())
    }

    fn update_elements(&self, banned: &[IpNet]) -> io::Result<()> {
        let Self { kernel, layout, .. } = self;
        layout.change_elements(kernel, MessageType::NewElements, &difference(banned, &self.banned))?;
        layout.change_elements(kernel, MessageType::DeleteElements, &difference(&self.banned, banned))
    }
}

/// The packets of one family in one table. The table of interfaces has both families.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Scope {
    table: Family,
    packets: Family,
}

impl Scope {
    fn of(ports: &ServicePorts) -> Self {
        let packets = Family::from(ports.address);
        Self { table: if ports.is_direct { Family::Netdev } else { packets }, packets }
    }

    fn refusing_chain(self) -> String {
        format!("banned_{}", self.packets.word())
    }

    fn rule(self, batch: &mut Batch, chain: &str, fill: impl FnOnce(&mut Rule<'_, '_>)) {
        new_rule(batch, self.packets, chain, |rule| {
            if self.table == Family::Netdev {
                rule.of_family();
            }
            fill(rule);
        });
    }
}

impl Layout {
    fn new(settings: BanSettings<'_>, prefixes: BTreeSet<(Family, u8)>) -> Self {
        if prefixes.is_empty() {
            return Self::default();
        }
        let mut links = Vec::new();
        if settings.ports.iter().any(|ports| ports.is_direct) {
            let link = |name: &String| Some((name.clone(), interface_index(name).ok()?));
            links.extend(settings.interfaces.iter().filter_map(link));
        }
        Self { ports: settings.ports.to_vec(), links, prefixes, exempt: settings.exempt.to_vec() }
    }

    /// The scopes that have both ports and bans.
    fn scopes(&self) -> BTreeSet<Scope> {
        let has_bans = |scope: &Scope| self.prefixes.iter().any(|(family, _)| *family == scope.packets);
        self.ports.iter().map(Scope::of).filter(has_bans).collect()
    }

    /// Replaces the tables of `kernel`, and then fills their sets.
    fn write(&self, kernel: &Kernel, banned: &[IpNet]) -> io::Result<()> {
        let mut batch = Batch::new(kernel.table());
        let empty = batch.sequence();
        kernel.marked()?.into_iter().for_each(|table| delete_table(&mut batch, table));
        let mut entry_chains = BTreeMap::new();
        for scope in self.scopes() {
            batch.within(Some(scope.table));
            let chains =
                entry_chains.entry(scope.table).or_insert_with(|| self.write_table(&mut batch, scope.table));
            self.write_refusals(&mut batch, scope);
            self.write_lookups(&mut batch, scope, chains);
        }
        if batch.sequence() > empty {
            kernel.apply(&batch.finish())?;
        }
        self.change_elements(kernel, MessageType::NewElements, banned)
    }

    fn change_elements(&self, kernel: &Kernel, change: MessageType, networks: &[IpNet]) -> io::Result<()> {
        let scopes = self.scopes();
        for some in networks.chunks(ELEMENTS_PER_TRANSACTION) {
            let mut batch = Batch::new(kernel.table());
            let empty = batch.sequence();
            for scope in &scopes {
                batch.within(Some(scope.table));
                write_elements(&mut batch, scope.packets, change, some);
            }
            if batch.sequence() > empty {
                kernel.apply(&batch.finish())?;
            }
        }
        Ok(())
    }

    /// Creates a table, and returns the names of its base chains.
    fn write_table(&self, batch: &mut Batch, table: Family) -> Vec<String> {
        new_table(batch, table);
        if table != Family::Netdev {
            new_chain(batch, table, "arrive", Some(HOOK));
            return vec!["arrive".to_owned()];
        }
        let mut chains = Vec::new();
        for (interface, index) in &self.links {
            let chain = format!("from_{index}");
            new_ingress_chain(batch, &chain, interface, INGRESS_PRIORITY);
            chains.push(chain);
        }
        chains
    }

    fn write_refusals(&self, batch: &mut Batch, scope: Scope) {
        let chain = scope.refusing_chain();
        new_chain(batch, scope.packets, &chain, None);
        for network in self.exempt.iter().filter(|network| prefix_of(network).0 == scope.packets) {
            scope.rule(batch, &chain, |rule| {
                load_source(rule, network.prefix_len());
                rule.compare(Is::Equal, &octets(network.network())).verdict(Verdict::Accept);
            });
        }
        for (position, ports) in self.ports.iter().enumerate().filter(|(_, ports)| Scope::of(ports) == scope)
        {
            let is_tcp = ports.transport == Transport::Tcp;
            let counter = counter_name(position);
            new_counter(batch, scope.packets, &counter);
            scope.rule(batch, &chain, |rule| {
                match_ports(rule, ports);
                if is_tcp {
                    rule.syn(false);
                }
                rule.count(&counter);
            });
            scope.rule(batch, &chain, |rule| {
                match_ports(rule, ports);
                // Linux 5.10 cannot reject at the ingress.
                if is_tcp && !ports.is_direct {
                    rule.reject(NFT_REJECT_TCP_RST, 0);
                } else {
                    rule.verdict(Verdict::Drop);
                }
            });
        }
    }

    fn write_lookups(&self, batch: &mut Batch, scope: Scope, chains: &[String]) {
        for &(family, prefix) in self.prefixes.iter().filter(|(family, _)| *family == scope.packets) {
            let set = set_name(family, prefix);
            new_named(batch, family, &set, Type::Address);
            for chain in chains {
                scope.rule(batch, chain, |rule| {
                    load_source(rule, prefix);
                    rule.lookup_named(&set).go_to(&scope.refusing_chain());
                });
            }
        }
    }
}

fn prefix_of(network: &IpNet) -> (Family, u8) {
    (network.addr().into(), network.prefix_len())
}

fn set_name(family: Family, prefix: u8) -> String {
    format!("banned_{}_{prefix}", family.word())
}

fn counter_name(position: usize) -> String {
    format!("refused_{position}")
}

/// The networks that the sorted list `other` lacks.
fn difference(networks: &[IpNet], other: &[IpNet]) -> Vec<IpNet> {
    networks.iter().filter(|network| other.binary_search(network).is_err()).copied().collect()
}

fn write_elements(batch: &mut Batch, family: Family, change: MessageType, networks: &[IpNet]) {
    let mut keys: BTreeMap<u8, Vec<Vec<u8>>> = BTreeMap::new();
    for network in networks.iter().filter(|network| prefix_of(network).0 == family) {
        keys.entry(network.prefix_len()).or_default().push(octets(network.network()));
    }
    for (prefix, keys) in keys {
        change_named(batch, family, change, &set_name(family, prefix), &keys);
    }
}

/// Loads the first `prefix` bits of the source address.
fn load_source(rule: &mut Rule<'_, '_>, prefix: u8) {
    let (at, length) = rule.address_at(End::Source);
    rule.load(Base::Network, at, length, FIRST);
    if u32::from(prefix) < length * 8 {
        let mask = !(u128::MAX >> prefix);
        rule.mask(&mask.to_be_bytes()[..length as usize]);
    }
}

fn match_ports(rule: &mut Rule<'_, '_>, ports: &ServicePorts) {
    rule.address(End::Destination, ports.address).protocol(protocol(ports.transport));
    rule.load(Base::Transport, 2, 2, FIRST);
    rule.compare(Is::AtLeast, &ports.ports.start().to_be_bytes());
    rule.compare(Is::AtMost, &ports.ports.end().to_be_bytes());
}
