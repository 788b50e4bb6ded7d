//! The settings that let the kernel forward packets. A host that was no router before must not become one for
//! everybody: [`Router::guarded`] says from where only our packets are forwarded.
//!
//! IPv4 has a setting for each interface. IPv6 has one for each interface since Linux 6.17
//! (`force_forwarding`); before, it has one for the whole host, which then ignores router advertisements
//! unless told otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

use super::Change;
use super::plan::{GUARD, note_of};
use crate::nft::{Family, Kernel};

const ROOT: &str = "/proc/sys";
/// Otherwise a node that gets an address back takes the segments of connections that went on elsewhere for
/// invalid: it still has their old sequence numbers.
const LIBERAL: &str = "net/netfilter/nf_conntrack_tcp_be_liberal";
/// With these the kernel counts the bytes of each connection, and notes when it began.
const COUNTING: [&str; 2] = ["net/netfilter/nf_conntrack_acct", "net/netfilter/nf_conntrack_timestamp"];

/// From where nothing but our packets is forwarded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Guarded {
    /// Whoever has made this host a router decides alone.
    #[default]
    Nowhere,
    From(BTreeSet<String>),
    Everywhere,
}

/// A setting that has to be changed: its file below [`ROOT`], and the value.
type Wanted = (String, &'static str);

#[derive(Debug, Default)]
pub(super) struct Router {
    /// From which packets have to be forwarded. Those that do not exist yet may come.
    pub(super) interfaces: Vec<String>,
    guarded: BTreeMap<Family, Guarded>,
}

impl Router {
    /// Reads what an earlier process has left.
    pub(super) fn open(kernel: &Kernel) -> io::Result<Self> {
        let mut guarded = BTreeMap::new();
        for family in kernel.marked()? {
            if !kernel.has_chain(family, GUARD)? {
                continue;
            }
            let mut names = BTreeSet::new();
            for name in all_interfaces(family) {
                if kernel.has_chain(family, &note_of(&name))? {
                    names.insert(name);
                }
            }
            let by_interface = read(&of_interface(family, "default")).is_some();
            guarded.insert(family, if by_interface { Guarded::From(names) } else { Guarded::Everywhere });
        }
        Ok(Self { guarded, ..Self::default() })
    }

    /// The settings that have to go back when the guard goes.
    pub(super) fn to_switch_off(&self) -> Vec<Wanted> {
        let mut wanted = Vec::new();
        for (family, guarded) in &self.guarded {
            match guarded {
                Guarded::Everywhere => _ = want(&mut wanted, of_host(*family).to_owned(), "0"),
                Guarded::From(names) if !routes(*family) => {
                    names.iter().for_each(|name| _ = want(&mut wanted, of_interface(*family, name), "0"));
                }
                // Somebody else has made the host a router.
                Guarded::From(_) | Guarded::Nowhere => {}
            }
        }
        wanted
    }

    pub(super) fn guarded(&self, family: Family) -> &Guarded {
        self.guarded.get(&family).unwrap_or(&Guarded::Nowhere)
    }

    /// Finds out what has to be changed for these families, and what then needs a guard. The guard must be
    /// there before [`change`]. `logged`: a service has a log.
    pub(super) fn survey(&mut self, families: BTreeSet<Family>, logged: bool) -> Vec<Wanted> {
        let mut wanted = Vec::new();
        if self.interfaces.is_empty() {
            return wanted;
        }
        want(&mut wanted, LIBERAL.to_owned(), "1");
        // A kernel may be built without time stamps, which is no reason not to forward.
        for setting in COUNTING.into_iter().filter(|setting| logged && read(setting).is_some()) {
            want(&mut wanted, setting.to_owned(), "1");
        }
        for family in families {
            let guarded = if read(&of_interface(family, "default")).is_none() {
                self.survey_host(&mut wanted, family)
            } else if routes(family) {
                // Also when somebody else has made the host a router after us.
                Guarded::Nowhere
            } else {
                let mut names = match self.guarded.remove(&family) {
                    Some(Guarded::From(names)) => names,
                    _ => BTreeSet::new(),
                };
                let exists = |name: &&String| crate::sys::interface_index(name).is_ok();
                for name in self.interfaces.iter().filter(exists) {
                    if want(&mut wanted, of_interface(family, name), "1") {
                        names.insert(name.clone());
                    }
                }
                if names.is_empty() { Guarded::Nowhere } else { Guarded::From(names) }
            };
            self.guarded.insert(family, guarded);
        }
        wanted
    }

    /// Where the whole host forwards or does not.
    fn survey_host(&self, wanted: &mut Vec<Wanted>, family: Family) -> Guarded {
        if routes(family) {
            return self.guarded(family).clone();
        }
        // First, as the kernel forgets its default route at once.
        for name in all_interfaces(family) {
            let setting = format!("net/ipv6/conf/{name}/accept_ra");
            if read(&setting).as_deref() == Some("1") {
                want(wanted, setting, "2");
            }
        }
        want(wanted, of_host(family).to_owned(), "1");
        Guarded::Everywhere
    }
}

/// The setting by which the whole host forwards.
fn of_host(family: Family) -> &'static str {
    if family == Family::Ip6 { "net/ipv6/conf/all/forwarding" } else { "net/ipv4/ip_forward" }
}

/// The setting by which it forwards what comes over one interface.
fn of_interface(family: Family, name: &str) -> String {
    match family {
        Family::Ip6 => format!("net/ipv6/conf/{name}/force_forwarding"),
        _ => format!("net/ipv4/conf/{name}/forwarding"),
    }
}

fn routes(family: Family) -> bool {
    read(of_host(family)).as_deref() == Some("1")
}

/// The interfaces that have settings, with `all` and `default`.
fn all_interfaces(family: Family) -> impl Iterator<Item = String> {
    let folder = if family == Family::Ip6 { "net/ipv6/conf" } else { "net/ipv4/conf" };
    let entries = fs::read_dir(Path::new(ROOT).join(folder)).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned())
}

/// Adds the setting if it has another value, and returns whether it has.
fn want(wanted: &mut Vec<Wanted>, setting: String, value: &'static str) -> bool {
    let differs = read(&setting).is_none_or(|now| now != value);
    if differs {
        wanted.push((setting, value));
    }
    differs
}

fn read(setting: &str) -> Option<String> {
    let text = fs::read_to_string(Path::new(ROOT).join(setting)).ok()?;
    Some(text.trim().to_owned())
}

/// Changes the settings, up to the first that cannot be changed.
///
/// # Errors
/// The kernel's, with the setting's name.
pub(super) fn change(wanted: Vec<Wanted>, changes: &mut Vec<Change>) -> io::Result<()> {
    for (file, to) in wanted {
        // `sysctl` writes a dot in the name of an interface as a slash.
        let swap = |letter| match letter {
            '/' => '.',
            '.' => '/',
            other => other,
        };
        let setting: String = file.chars().map(swap).collect();
        let from = read(&file).unwrap_or_default();
        if let Err(error) = fs::write(Path::new(ROOT).join(&file), to) {
            let what = format!(
                "`{setting}` must be {to} and could not be changed: {error}. Change it by hand: `sysctl -w {setting}={to}`"
            );
            return Err(io::Error::new(error.kind(), what));
        }
        changes.push(Change { setting, from, to: to.to_owned() });
    }
    Ok(())
}
