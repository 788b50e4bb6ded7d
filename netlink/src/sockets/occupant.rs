//! Finds the program that listens on a port, to name it when the port is taken.

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use crate::base::dump;
use crate::sockets::flows::{self, MESSAGE};

/// INET_DIAG_SKV6ONLY and INET_DIAG_CGROUP_ID: attributes of the response (linux/inet_diag.h).
const V6_ONLY: u16 = 11;
const CGROUP: u16 = 21;
/// LISTEN, and CLOSE, which is the state of UDP sockets without a peer, as bits.
const LISTENING: u32 = 1 << 10 | 1 << 7;
/// Where the control groups are: alone, or beside those of version 1.
const CGROUPS: [&str; 2] = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"];
/// The most control groups that are looked at.
const CGROUPS_MAX: usize = 10_000;
/// The most descriptors per process that are looked at. Programs open their listening sockets early, and
/// descriptors are numbered from below.
const DESCRIPTORS_MAX: usize = 1024;
/// The control group of systemd itself, which opens the sockets of its socket units.
const SYSTEMD: &str = "init.scope";

/// The socket that has a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Occupant {
    inode: u32,
    cgroup: Option<u64>,
}

/// Finds the socket that occupies `address`: of UDP (`datagrams`), or of TCP. Takes less than a millisecond.
#[must_use]
pub fn of(address: SocketAddr, datagrams: bool) -> Option<Occupant> {
    let mut found: Option<(bool, Occupant)> = None;
    let protocol = if datagrams { libc::IPPROTO_UDP } else { libc::IPPROTO_TCP };
    let each = |body: &[u8]| {
        let Some((at, occupant)) = socket(body).filter(|(at, _)| at.port() == address.port()) else { return };
        let attributes = body.get(MESSAGE..).unwrap_or_default();
        let v6_only = dump::attribute(attributes, V6_ONLY).is_some_and(|only| only.first() == Some(&1));
        let is_exact = at.ip() == address.ip();
        if (is_exact || overlap(at.ip(), address.ip(), v6_only)) && found.is_none_or(|(exact, _)| !exact) {
            found = Some((is_exact, occupant));
        }
    };
    flows::list_all(protocol as u8, LISTENING, each).ok()?;
    found.map(|(_, occupant)| occupant)
}

/// The text of `error`, or the name of the program that has the port, if that is the reason.
#[must_use]
pub fn explain(error: &io::Error, address: SocketAddr, datagrams: bool) -> String {
    let taken = error.kind() == io::ErrorKind::AddrInUse;
    let occupant = taken.then(|| of(address, datagrams)).flatten();
    occupant.map_or_else(|| error.to_string(), |occupant| occupant.has_the_port())
}

impl Occupant {
    /// A sentence that names the program. Root can see the process; others see only its systemd unit. Takes
    /// some milliseconds.
    #[must_use]
    pub fn has_the_port(&self) -> String {
        let unit = || CGROUPS.iter().find_map(|root| unit(Path::new(root), self.cgroup?));
        match process(self.inode) {
            Some((pid, name)) => format!("{name} (process {pid}) has the port"),
            None => match unit() {
                Some(unit) if unit == SYSTEMD => {
                    "a socket unit of systemd has the port (`systemctl list-sockets`)".to_owned()
                }
                Some(unit) => format!("{unit} has the port"),
                None => "another program has the port (`ss -tulnp` names it to root)".to_owned(),
            },
        }
    }
}

/// Reads the local end of `inet_diag_msg`, its inode, and its control group.
fn socket(body: &[u8]) -> Option<(SocketAddr, Occupant)> {
    let inode = u32::from_ne_bytes(*body.get(MESSAGE - 4..)?.first_chunk()?);
    let cgroup = dump::attribute(&body[MESSAGE..], CGROUP).and_then(|id| id.first_chunk().copied());
    let occupant = Occupant { inode, cgroup: cgroup.map(u64::from_ne_bytes) };
    Some((flows::flow(body)?.service, occupant))
}

/// Whether a socket on `there` prevents another one on `here`, with the same port.
fn overlap(there: IpAddr, here: IpAddr, v6_only: bool) -> bool {
    match (there, here) {
        (IpAddr::V6(there), IpAddr::V4(_)) => there.is_unspecified() && !v6_only,
        (IpAddr::V4(_), IpAddr::V6(_)) => false,
        _ => there.is_unspecified() || here.is_unspecified(),
    }
}

/// The first process that has the socket open, with its name: of a server with workers, the main process.
fn process(inode: u32) -> Option<(u32, String)> {
    let link = format!("socket:[{inode}]");
    let has_it = |pid: &u32| {
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        let mut targets = descriptors.take(DESCRIPTORS_MAX).map(|entry| fs::read_link(entry.path()));
        targets.any(|target| target.is_ok_and(|target| target.as_os_str() == link.as_str()))
    };
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let mut pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let pid = pids.find(has_it)?;
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    Some((pid, name.trim_end().to_owned()))
}

/// The name of the control group with this number, which is the inode of its directory: that of a systemd
/// unit.
fn unit(root: &Path, id: u64) -> Option<String> {
    let (mut folders, mut seen) = (vec![root.to_owned()], 0);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                continue;
            }
            if std::os::unix::fs::DirEntryExt::ino(&entry) == id {
                return entry.file_name().into_string().ok();
            }
            folders.push(entry.path());
            seen += 1;
            if seen > CGROUPS_MAX {
                return None;
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;
    use crate::testns::{in_namespace, ip};

    fn at(text: &str) -> SocketAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn process_that_occupies_a_port_is_identified() {
        in_namespace(|| {
            ip("address add 192.0.2.1/24 dev lo");
            let every = TcpListener::bind("0.0.0.0:80").expect("a listener");
            let both = TcpListener::bind("[::]:81").expect("a listener");
            let six = UdpSocket::bind("[::1]:53").expect("a socket");
            let own = format!("(process {}) has the port", std::process::id());
            let taken = io::Error::from(io::ErrorKind::AddrInUse);
            for (address, datagrams) in [("192.0.2.1:80", false), ("192.0.2.1:81", false), ("[::]:53", true)]
            {
                let told = explain(&taken, at(address), datagrams);
                assert!(told.ends_with(&own), "{address}: {told}");
            }
            for (address, datagrams) in [("[::1]:80", false), ("192.0.2.1:82", false), ("[::1]:53", false)] {
                assert_eq!(of(at(address), datagrams), None, "{address}");
            }
            drop((every, both, six));
        });
    }

    #[test]
    fn a_unit_is_found_by_the_number_of_its_control_group() {
        use std::os::unix::fs::MetadataExt;

        let root = tempfile::tempdir().expect("a folder");
        let folder = root.path().join("system.slice/nginx.service");
        fs::create_dir_all(&folder).expect("folders");
        let id = fs::metadata(&folder).expect("its number").ino();
        assert_eq!(unit(root.path(), id).as_deref(), Some("nginx.service"));
        assert_eq!(unit(root.path(), u64::MAX), None);
    }
}
