//! The sysctls that let the kernel forward packets. A host that was no router must not become an open one:
//! [`Router::guarded`] names the interfaces from which only our services' packets are forwarded.
//!
//! IPv4 has a setting for each interface. IPv6 has one since Linux 6.17 (`force_forwarding`). Older kernels have one for
//! the whole host, which then ignores router advertisements unless `accept_ra` is 2.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use super::Change;
use super::journal::{Journal, PROC_SYS, read};
use super::plan::{GUARD, marker_chain};
use crate::netfilter::nft::{Family, Kernel};

/// Without this, a node that gets an address back drops the segments of its own earlier connections as invalid, because
/// it still has their old sequence numbers.
const BE_LIBERAL: &str = "net/netfilter/nf_conntrack_tcp_be_liberal";
/// With these the kernel counts the bytes of each connection, and records its start time.
const ACCOUNTING: [&str; 2] = ["net/netfilter/nf_conntrack_acct", "net/netfilter/nf_conntrack_timestamp"];

/// The interfaces from which only our services' packets are forwarded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Guarded {
    /// We have not switched forwarding on.
    #[default]
    Nowhere,
    From(BTreeSet<String>),
    Everywhere,
}

/// A sysctl that has to be changed: its path below [`PROC_SYS`], and the value.
type Wanted = (String, &'static str);

#[derive(Debug)]
pub(super) struct Router {
    pub(super) journal: Journal,
}

impl Router {
    /// Reads what earlier processes have changed. A full disk leaves no journal, so the chains count too.
    pub(super) fn open(kernel: &Kernel, journal: Option<&Path>) -> io::Result<Self> {
        let mut journal = Journal::open(journal);
        for family in kernel.marked()? {
            if !kernel.has_chain(family, GUARD)? {
                continue;
            }
            if !is_per_interface(family) {
                journal.record(of_host(family), "0", "1");
            }
            for name in all_interfaces(family) {
                if kernel.has_chain(family, &marker_chain(&name))? {
                    journal.record(&of_interface(family, &name), "0", "1");
                }
            }
        }
        let mut router = Self { journal };
        router.yield_to_other_routers();
        Ok(router)
    }

    /// If another program has made the whole host a router, the decision about its interfaces is no longer ours.
    fn yield_to_other_routers(&mut self) {
        for family in [Family::Ip, Family::Ip6] {
            if let Guarded::From(names) = self.guarded(family)
                && routes(family)
            {
                names.iter().for_each(|name| self.journal.forget(&of_interface(family, name)));
            }
        }
    }

    pub(super) fn guarded(&self, family: Family) -> Guarded {
        if self.journal.sysctls().any(|path| path == of_host(family)) {
            return Guarded::Everywhere;
        }
        let (folder, setting) = interface_setting(family);
        let name = |path: &str| {
            let name =
                path.strip_prefix(folder)?.strip_prefix('/')?.strip_suffix(setting)?.strip_suffix('/')?;
            Some(name.to_owned())
        };
        let names: BTreeSet<String> = self.journal.sysctls().filter_map(name).collect();
        if names.is_empty() { Guarded::Nowhere } else { Guarded::From(names) }
    }

    /// Returns the sysctls that must change to forward from `interfaces`, and includes them in [`Router::guarded`]. The
    /// guard must be installed before [`Router::change`]. `logged`: a service has a log.
    pub(super) fn survey(
        &mut self,
        interfaces: &BTreeSet<String>,
        families: BTreeSet<Family>,
        logged: bool,
    ) -> Vec<Wanted> {
        self.yield_to_other_routers();
        let mut wanted = Vec::new();
        if interfaces.is_empty() || families.is_empty() {
            return wanted;
        }
        wanted.push((BE_LIBERAL.to_owned(), "1"));
        // A kernel may be built without timestamps, which is no reason not to forward.
        let accounting = ACCOUNTING.into_iter().filter(|path| logged && read(path).is_some());
        wanted.extend(accounting.map(|path| (path.to_owned(), "1")));
        for family in families.into_iter().filter(|family| !routes(*family)) {
            if is_per_interface(family) {
                let existing =
                    interfaces.iter().filter(|name| crate::base::sys::interface_index(name).is_ok());
                wanted.extend(existing.map(|name| (of_interface(family, name), "1")));
            } else {
                // First, as the kernel forgets its default route at once.
                let accept_ra = all_interfaces(family).map(|name| format!("net/ipv6/conf/{name}/accept_ra"));
                wanted.extend(
                    accept_ra.filter(|path| read(path).as_deref() == Some("1")).map(|path| (path, "2")),
                );
                wanted.push((of_host(family).to_owned(), "1"));
            }
        }
        wanted.retain(|(path, value)| match read(path) {
            Some(present) if present == *value => false,
            present => {
                present.into_iter().for_each(|present| self.journal.record(path, &present, value));
                true
            }
        });
        wanted
    }

    /// Changes the sysctls, up to the first that fails.
    pub(super) fn change(&mut self, wanted: Vec<Wanted>, changes: &mut Vec<Change>) -> io::Result<()> {
        self.journal.save();
        for (path, value) in wanted {
            changes.push(self.journal.set(&path, value)?);
        }
        Ok(())
    }

    /// Switches forwarding off where we have switched it on.
    pub(super) fn stop_forwarding(&self) -> io::Result<Vec<Change>> {
        self.journal.restore(|path| path.ends_with("forwarding"))
    }
}

/// The sysctl that makes the whole host forward.
fn of_host(family: Family) -> &'static str {
    if family == Family::Ip6 { "net/ipv6/conf/all/forwarding" } else { "net/ipv4/ip_forward" }
}

/// The folder of the interfaces, and the sysctl in each that forwards what arrives there.
fn interface_setting(family: Family) -> (&'static str, &'static str) {
    if family == Family::Ip6 {
        ("net/ipv6/conf", "force_forwarding")
    } else {
        ("net/ipv4/conf", "forwarding")
    }
}

fn of_interface(family: Family, name: &str) -> String {
    let (folder, setting) = interface_setting(family);
    format!("{folder}/{name}/{setting}")
}

fn is_per_interface(family: Family) -> bool {
    read(&of_interface(family, "default")).is_some()
}

fn routes(family: Family) -> bool {
    read(of_host(family)).as_deref() == Some("1")
}

/// The interfaces that have settings, including `all` and `default`.
fn all_interfaces(family: Family) -> impl Iterator<Item = String> {
    let entries =
        fs::read_dir(Path::new(PROC_SYS).join(interface_setting(family).0)).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned())
}
