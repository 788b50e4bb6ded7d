//! Keeps the tables of the spread addresses in the kernel.
//!
//! Without its tables a node resets the connections of all others, so restoring them after a firewall's `flush ruleset`
//! is too late. They have the flag `owner` instead: only our socket can change them, and they end with it. Each guard
//! inherits the socket, so after a `kill -9` the tables outlive the addresses. Kernels before 5.13 lack the flag; there
//! the tables are audited and restored.
//!
//! Each process names its tables after its socket. During an upgrade those of both processes are in effect, which is
//! harmless: a packet that one set of rules has kept here has a TTL that the other does not take for a new packet.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::OnceLock;

use super::plan::{Interface, Interfaces, KEPT, Plan, RECEIVED, UNKNOWN, WALKED, named, plan};
use super::{Applied, BUCKETS, BucketMap, Counters, Spread, Tunnel, fence, transaction};
use crate::base::sys;
use crate::netfilter::conntrack::Transport;
use crate::netfilter::nfnetlink::Netfilter;
use crate::netfilter::nft::audit::{Audit, Finding};
use crate::netfilter::nft::list::{list_tables, tables};
use crate::netfilter::nft::objects::{delete_table, new_owned_table};
use crate::netfilter::nft::{Batch, Family, Kernel, MessageType, Table, counter};
use crate::netfilter::tunnel::{SPREAD, TunnelLink};
use crate::network::kernel::LOOPBACK;
use crate::wire::Mac;

/// The comment of the tables, which must be the same in all versions.
const MARK: &str = "made by Cygnet to spread addresses";
/// Ends the name of a protected table. A ruleset that `nft list ruleset` has saved includes our tables, and loading it
/// would fail as a whole if it named one that we own. nft's parser drops this space, so the file describes another
/// table, which has the flag `owner` too and ends when nft exits.
const UNSAVED: &str = " ";
/// The table of trials, which are never committed.
const TRIAL: Table = Table { name: "cygnet_spread_trial", mark: "" };

/// The socket that owns this process's tables.
pub(crate) fn owner() -> io::Result<&'static Netfilter> {
    static OWNER: OnceLock<Netfilter> = OnceLock::new();
    if let Some(owner) = OWNER.get() {
        return Ok(owner);
    }
    let socket = Netfilter::connect()?;
    Ok(OWNER.get_or_init(|| socket))
}

/// The tables of this process, and the tunnel. All methods wait for the kernel. Dropping the value deletes the tables.
#[derive(Debug)]
pub struct Spreader {
    kernel: Kernel,
    is_protected: bool,
    audit: Audit,
    tunnel: Option<Tunnel>,
    link: TunnelLink,
    /// `None` if the contents of the kernel are unknown: at first, and after an error.
    installed: Option<Installed>,
    /// The ports of the last change of the fence, and whether it has succeeded.
    fence: Option<(fence::Ports, bool)>,
}

/// The plan in the kernel, and its inputs.
#[derive(Debug)]
struct Installed {
    all: Vec<Spread>,
    tunnel: Option<Tunnel>,
    interfaces: Interfaces,
    plan: Plan,
}

impl Spreader {
    /// Connects to the kernel, and changes nothing yet. A process has one at a time.
    ///
    /// # Errors
    /// The kernel has no nf_tables, or the process lacks `CAP_NET_ADMIN`.
    pub fn open() -> io::Result<Self> {
        Self::over(owner()?.try_clone()?, can_own_tables()?)
    }

    pub(super) fn over(socket: Netfilter, is_protected: bool) -> io::Result<Self> {
        let suffix = if is_protected { UNSAVED } else { "" };
        let name = format!("cygnet_spread_{}{suffix}", socket.port_id()).leak();
        Ok(Self {
            kernel: Kernel::over(socket, Table { name, mark: MARK }),
            is_protected,
            audit: Audit::default(),
            tunnel: None,
            link: TunnelLink::open(SPREAD)?,
            installed: None,
            fence: None,
        })
    }

    /// Whether the kernel keeps other programs from changing the tables.
    #[must_use]
    pub fn is_protected(&self) -> bool {
        self.is_protected
    }

    /// Sets the tunnel for the next [`Spreader::apply`].
    pub fn set_tunnel(&mut self, tunnel: Option<Tunnel>) {
        self.tunnel = tunnel;
    }

    /// Makes these the spread addresses, in one transaction. Call it regularly, also without a change: it follows
    /// interfaces that are recreated, and restores unprotected tables.
    ///
    /// # Errors
    /// The kernel's. The rules are then as before.
    pub fn apply(&mut self, all: &[Spread]) -> io::Result<Applied> {
        // The tunnel's port opens only after its filter is there, and closes before that goes.
        let prepared = self.link.prepare(self.tunnel.as_ref());
        let applied = self.apply_tables(all)?;
        self.update_fence(fence::ports(all));
        prepared.and_then(|()| self.link.activate())?;
        Ok(applied)
    }

    /// Unprotected tables outlive the process themselves. An address is served also without its fence.
    fn update_fence(&mut self, ports: fence::Ports) {
        let is_current = match &self.fence {
            Some((known, _)) if *known != ports => false,
            Some((_, true)) if !ports.is_empty() => fence::exists(&self.kernel).unwrap_or(true),
            known => known.is_some(),
        };
        if self.is_protected && !is_current {
            let result = fence::set(&ports)
                .inspect_err(|error| tracing::warn!(%error, "cannot install cygnet_spread_fence"));
            self.fence = Some((ports, result.is_ok()));
        }
    }

    fn apply_tables(&mut self, all: &[Spread]) -> io::Result<Applied> {
        let interfaces = find_interfaces(all);
        let finding = if self.is_protected { Finding::Intact } else { self.audit.check(&self.kernel)? };
        // The kernel deletes the chain of an interface with it.
        let is_intact = |it: &Installed| {
            let stays = |(name, old): (&String, &Interface)| {
                interfaces.get(name).map(|new| new.index).or_else(|| sys::interface_index(name).ok())
                    == Some(old.index)
            };
            finding == Finding::Intact && it.interfaces.iter().all(stays)
        };
        let old = self.installed.take().filter(is_intact);
        if old
            .as_ref()
            .is_some_and(|old| old.all == all && old.tunnel == self.tunnel && old.interfaces == interfaces)
        {
            self.installed = old;
            return Ok(Applied::Unchanged);
        }
        let new = plan(all, self.tunnel.as_ref(), &interfaces);
        let mut batch = Batch::new(self.kernel.table());
        let empty = batch.sequence();
        if old.is_none() {
            self.kernel.marked()?.into_iter().for_each(|family| delete_table(&mut batch, family));
        }
        transaction::write(
            &mut batch,
            old.as_ref().map_or(&Plan::new(), |old| &old.plan),
            &new,
            self.is_protected,
        );
        let has_changes = batch.sequence() > empty;
        if has_changes {
            self.kernel.apply(&batch.finish())?;
        }
        if old.is_none() {
            delete_others(&self.kernel)?;
        }
        if !self.is_protected {
            self.audit.record(&self.kernel)?;
        }
        self.installed =
            Some(Installed { all: all.to_vec(), tunnel: self.tunnel.clone(), interfaces, plan: new });
        Ok(match (has_changes, finding) {
            (false, _) => Applied::Unchanged,
            (true, Finding::Changed) => Applied::Restored,
            (true, _) => Applied::Changed,
        })
    }

    /// Reads the counters of each address.
    ///
    /// # Errors
    /// The kernel's.
    pub fn counters(&self) -> io::Result<BTreeMap<IpAddr, Counters>> {
        let Some(installed) = &self.installed else { return Ok(BTreeMap::new()) };
        let mut packets = BTreeMap::new();
        for family in installed.plan.keys() {
            packets.extend(counter::read(&self.kernel, *family)?);
        }
        let of = |address: IpAddr| {
            let [received, kept, walked, unknown] = [RECEIVED, KEPT, WALKED, UNKNOWN]
                .map(|what| packets.get(&named(what, address)).copied().unwrap_or(0));
            (address, Counters { received, forwarded: received.saturating_sub(kept), walked, unknown })
        };
        Ok(installed.all.iter().map(|spread| of(spread.address)).collect())
    }

    /// Whether another process has created spread tables after ours.
    ///
    /// # Errors
    /// The kernel's.
    pub fn has_successor(&self) -> io::Result<bool> {
        let is_original = |table: &Marked| table.name.ends_with(UNSAVED) == self.is_protected;
        let newest =
            list_marked(&self.kernel)?.into_iter().filter(is_original).max_by_key(|table| table.handle);
        Ok(newest.is_some_and(|table| table.name != self.kernel.table().name))
    }
}

impl Drop for Spreader {
    fn drop(&mut self) {
        if !self.has_successor().unwrap_or(false) {
            let _ = self.link.prepare(None);
        }
        // If this fails, the tables end with the process, or the next start deletes them.
        let _ = self.kernel.marked().and_then(|families| self.kernel.delete(families));
        if list_marked(&self.kernel).is_ok_and(|others| others.is_empty()) {
            let _ = fence::set(&[]);
        }
    }
}

fn find_interfaces(all: &[Spread]) -> Interfaces {
    let names: BTreeSet<&String> = all.iter().flat_map(|spread| [&spread.interface, &spread.link]).collect();
    let find = |name: &String| {
        let interface =
            Interface { index: sys::interface_index(name).ok()?, mtu: sys::interface_mtu(name).ok()? };
        Some((name.clone(), interface))
    };
    names.into_iter().filter_map(find).collect()
}

/// A spread table of any process.
struct Marked {
    family: Family,
    name: String,
    handle: u64,
}

fn list_marked(kernel: &Kernel) -> io::Result<Vec<Marked>> {
    let mut all = Vec::new();
    kernel.list(&list_tables(), |responses| {
        tables(responses, &mut |table| {
            let family = Family::of(table.family).filter(|_| table.comment == MARK);
            all.extend(family.map(|family| Marked {
                family,
                name: table.name.to_owned(),
                handle: table.handle,
            }));
        })
    })?;
    Ok(all)
}

/// Deletes the unprotected tables of other processes: those of a dead one, and copies from a saved ruleset.
fn delete_others(kernel: &Kernel) -> io::Result<()> {
    for table in list_marked(kernel)?.into_iter().filter(|table| table.name != kernel.table().name) {
        let mut batch = Batch::new(kernel.table());
        batch.push_to(&table.name, MessageType::DeleteTable, table.family, |_| {});
        match kernel.apply(&batch.finish()) {
            Err(error) if !matches!(error.raw_os_error(), Some(libc::EPERM | libc::ENOENT)) => {
                return Err(error);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Deletes the tunnel and the unprotected tables of a dead node. For the guard.
pub(crate) fn clear() -> io::Result<()> {
    SPREAD.delete_link()?;
    fence::set(&[])?;
    delete_others(&Kernel::connect(TRIAL)?)
}

/// Sends a transaction that ends with a message that must fail. Returns the error of an earlier message.
fn try_out(write: impl FnOnce(&mut Batch)) -> io::Result<Option<io::Error>> {
    let mut batch = Batch::new(TRIAL);
    write(&mut batch);
    batch.push_to("cygnet_missing", MessageType::DeleteTable, Family::Ip, |_| {});
    let last = batch.sequence();
    match Kernel::connect(TRIAL)?.exchange(&batch.finish())?.refused {
        Some((_, libc::EPERM | libc::EACCES)) => {
            let what = "the process may not change nf_tables: it needs CAP_NET_ADMIN";
            Err(io::Error::new(io::ErrorKind::PermissionDenied, what))
        }
        Some((sequence, code)) => Ok((sequence != last).then(|| io::Error::from_raw_os_error(code))),
        None => Err(io::Error::other("no response from nf_tables")),
    }
}

fn can_own_tables() -> io::Result<bool> {
    Ok(try_out(|batch| new_owned_table(batch, Family::Ip))?.is_none())
}

/// Checks without any effect that the kernel supports all rules.
///
/// # Errors
/// A feature is missing; the error names the remedy.
pub fn check() -> io::Result<()> {
    let example = |address: IpAddr| {
        let map: BucketMap = (0..BUCKETS).map(|bucket| (bucket == 0).then_some(address)).collect();
        Spread {
            address,
            ports: [(Transport::Tcp, 0), (Transport::Udp, 0)].into(),
            holder_ports: vec![1..=2],
            is_vacant: true,
            with_port: true,
            interface: "lo".to_owned(),
            link: "lo".to_owned(),
            echo: Some(Mac::default()),
            owner: map.clone(),
            first: map.clone(),
            later: map,
            syn_walk: false,
            drops_unknown: false,
            others: vec![address],
            holder: Some(address),
            suppress_arp: Some(address),
        }
    };
    let interfaces = [("lo".to_owned(), Interface { index: LOOPBACK, mtu: 0 })].into();
    let all = plan(&[IpAddr::from([0; 4]), IpAddr::from([0; 16])].map(example), None, &interfaces);
    let Some(error) = try_out(|batch| transaction::write(batch, &Plan::new(), &all, false))? else {
        return Ok(());
    };
    let what = format!(
        "the kernel refuses the rules of a spread address ({error}). Try `modprobe -a nft_hash nft_socket nft_tproxy \
         nft_fwd_netdev nft_dup_ipv4 nft_dup_ipv6`; they may be in a package of additional modules"
    );
    Err(io::Error::new(io::ErrorKind::Unsupported, what))
}
