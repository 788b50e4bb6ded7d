//! Changes sysctls, and records their previous values in a file. The record must outlast both this process and our
//! nftables tables: a later process would otherwise take the host for a router that needs no guard.
//!
//! ```text
//! boot BOOT_ID NETWORK_NAMESPACE
//! sysctl PATH PREVIOUS_VALUE OUR_VALUE
//! service tcp|udp ADDRESS:PORT[-LAST_PORT]
//! ```
//! A file from another boot is ignored, because the kernel has forgotten those changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::Change;
use super::endpoint::Endpoint;
use crate::netfilter::conntrack::Transport;
use crate::process::atomic_file::{self, Durability};

pub(super) const PROC_SYS: &str = "/proc/sys";

#[derive(Debug, Default)]
pub(super) struct Journal {
    file: Option<PathBuf>,
    /// The previous value and ours, by the path below [`PROC_SYS`].
    sysctls: BTreeMap<String, (String, String)>,
    /// The addresses at which the kernel may have translated connections.
    services: BTreeSet<Endpoint>,
    unsaved: bool,
}

impl Journal {
    /// Reads the file. Without one, the record is kept in memory only. Malformed lines are skipped.
    pub(super) fn open(file: Option<&Path>) -> Self {
        let mut journal = Self { file: file.map(Path::to_owned), ..Self::default() };
        let text = file.and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default();
        let mut lines = text.lines();
        if lines.next() != Some(&boot_line()) {
            return journal;
        }
        for line in lines {
            match line.split(' ').collect::<Vec<_>>()[..] {
                // The daemon may write the file, and root restores from it.
                ["sysctl", path, previous, ours] if path.starts_with("net/") && !path.contains("/../") => {
                    journal.sysctls.insert(path.to_owned(), (previous.to_owned(), ours.to_owned()));
                }
                ["service", protocol, address] => {
                    let transport = if protocol == "tcp" { Transport::Tcp } else { Transport::Udp };
                    journal.services.extend(address.parse().map(|address| (transport, address)));
                }
                _ => {}
            }
        }
        journal
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sysctls.is_empty() && self.services.is_empty()
    }

    /// The paths of the sysctls that we have changed.
    pub(super) fn sysctls(&self) -> impl Iterator<Item = &str> {
        self.sysctls.keys().map(String::as_str)
    }

    pub(super) fn services(&self) -> &BTreeSet<Endpoint> {
        &self.services
    }

    pub(super) fn add_service(&mut self, service: Endpoint) {
        self.unsaved |= self.services.insert(service);
    }

    /// Records a change. The first record of a sysctl stays.
    pub(super) fn record(&mut self, path: &str, previous: &str, ours: &str) {
        if !self.sysctls.contains_key(path) {
            self.sysctls.insert(path.to_owned(), (previous.to_owned(), ours.to_owned()));
            self.unsaved = true;
        }
    }

    /// Leaves a sysctl to another program that has set it too.
    pub(super) fn forget(&mut self, path: &str) {
        self.unsaved |= self.sysctls.remove(path).is_some();
    }

    /// Sets a sysctl, after recording its value.
    pub(super) fn set(&mut self, path: &str, value: &str) -> io::Result<Change> {
        if let Some(previous) = read(path) {
            self.record(path, &previous, value);
        }
        self.save();
        write(path, value)
    }

    /// Restores the sysctls that `filter` accepts and that still have our value. Their records stay.
    pub(super) fn restore(&self, filter: impl Fn(&str) -> bool) -> io::Result<Vec<Change>> {
        let sysctls =
            self.sysctls.iter().filter(|(path, (_, ours))| filter(path) && read(path).as_ref() == Some(ours));
        sysctls.map(|(path, (previous, _))| write(path, previous)).collect()
    }

    /// Writes the file if it is outdated. A full disk is no reason to stop forwarding, so the next call tries again.
    pub(super) fn save(&mut self) {
        let Some(file) = self.file.as_ref().filter(|_| self.unsaved) else { return };
        let mut text = boot_line() + "\n";
        for (path, (previous, ours)) in &self.sysctls {
            let _ = writeln!(text, "sysctl {path} {previous} {ours}");
        }
        for (transport, address) in &self.services {
            let _ = writeln!(
                text,
                "service {} {address}",
                if *transport == Transport::Tcp { "tcp" } else { "udp" }
            );
        }
        // No fsync: the record means nothing after a reboot.
        match atomic_file::replace(file, text.as_bytes(), 0o644, Durability::Cached) {
            Ok(()) => self.unsaved = false,
            Err(error) => {
                tracing::debug!(%error, file = %file.display(), "cannot record the changed sysctls");
            }
        }
    }

    pub(super) fn delete(self) -> io::Result<()> {
        match self.file.map(fs::remove_file) {
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

fn boot_line() -> String {
    let namespace = fs::read_link("/proc/thread-self/ns/net").unwrap_or_default();
    format!("boot {} {}", read("kernel/random/boot_id").unwrap_or_default(), namespace.display())
}

pub(super) fn read(path: &str) -> Option<String> {
    Some(fs::read_to_string(Path::new(PROC_SYS).join(path)).ok()?.trim().to_owned())
}

fn write(path: &str, value: &str) -> io::Result<Change> {
    // `sysctl` writes a dot in an interface's name as a slash.
    let swap = |letter| match letter {
        '/' => '.',
        '.' => '/',
        other => other,
    };
    let (setting, from): (String, _) = (path.chars().map(swap).collect(), read(path).unwrap_or_default());
    match fs::write(Path::new(PROC_SYS).join(path), value) {
        Ok(()) => Ok(Change { setting, from, to: value.to_owned() }),
        Err(error) => {
            let what = format!(
                "`{setting}` must be {value} and could not be changed: {error}. Change it by hand: `sysctl -w {setting}={value}`"
            );
            Err(io::Error::new(error.kind(), what))
        }
    }
}
