//! Finds a client that an access list admits, although its entries were evidently meant to keep it out.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::{Acl, AclEntry, AclMatch};
use cygnet_config::{CLUSTER_FILE, Problem};

/// Addresses for documentation, as examples of clients from anywhere.
pub(crate) const STRANGERS: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(203, 0, 113, 9)),
    IpAddr::V4(Ipv4Addr::new(198, 51, 100, 9)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 9)),
    IpAddr::V6(Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 9)),
];

pub(crate) fn findings(acl: &Acl) -> Vec<Finding> {
    let key = format!("acl[{}].entries", acl.name);
    let mut found = Vec::new();
    if let Some(what) = open_end(acl) {
        let remedy = "end the list with \"deny all\", or with \"permit all\" if that is meant";
        found.push(Finding::new(Cause::OpenAccessList, Problem::new(CLUSTER_FILE, &key, what, remedy)));
    }
    // A long list of denials needs no comparisons.
    for (at, denial) in acl.entries.iter().enumerate().skip_while(|(_, entry)| !entry.permit) {
        let Some(earlier) = overruling_permit(&acl.entries, at) else { continue };
        let what = format!("\"{earlier}\" admits the clients of \"{denial}\", because the first match wins");
        let remedy = "to refuse them, move the denial above that entry; to admit them, remove it";
        let problem = Problem::new(CLUSTER_FILE, &key, what, remedy);
        found.push(Finding::new(Cause::OverruledDenial, problem).about(format!("{key} {denial}")));
    }
    found
}

/// Makes a list of another program say what it does, so that it has no findings, and admits the same clients.
/// Returns the entries that had no effect, and are removed.
pub fn spell_out(acl: &mut Acl) -> Vec<AclEntry> {
    if findings(acl).is_empty() {
        return Vec::new();
    }
    // Without an entry for all clients, the last one decides about the others, even if it is removed here.
    if !acl.entries.iter().any(|entry| entry.who == AclMatch::All) {
        acl.entries.push(AclEntry { permit: acl.effective().1, who: AclMatch::All });
    }
    let mut removed = Vec::new();
    for at in (0..acl.entries.len()).rev() {
        if overruling_permit(&acl.entries, at).is_some() {
            removed.push(acl.entries.remove(at));
        }
    }
    removed
}

/// Finds a list that looks like an allow list, and admits all clients that it does not name.
fn open_end(acl: &Acl) -> Option<String> {
    let (entries, admits_others) = acl.effective();
    if !admits_others || entries.len() < acl.entries.len() {
        return None;
    }
    let networks = || entries.iter().filter_map(|entry| Network::of(&entry.who));
    let stranger =
        STRANGERS.into_iter().find(|it| !networks().any(|network| network.contains(Network::host(*it))))?;
    let is_suspect = |(at, entry): &(usize, &AclEntry)| match entry.permit {
        true => !entries[*at..].iter().any(|later| !later.permit && is_exception(&entry.who, &later.who)),
        false => Network::of(&entry.who).is_some_and(|network| network.mask == 0),
    };
    let (_, suspect) = entries.iter().enumerate().find(is_suspect)?;
    Some(format!("despite \"{suspect}\", it admits every client that no entry names, such as {stranger}"))
}

/// Whether `permitted` may be meant as an exception to `denied`.
fn is_exception(permitted: &AclMatch, denied: &AclMatch) -> bool {
    match (Network::of(permitted), Network::of(denied)) {
        (Some(permitted), Some(denied)) => permitted.overlaps(denied) && !permitted.contains(denied),
        // Countries overlap with networks, and not with each other.
        (permitted, denied) => permitted.is_some() || denied.is_some(),
    }
}

/// If the entry at this position denies clients whom an earlier one has permitted already, that earlier one.
fn overruling_permit(entries: &[AclEntry], at: usize) -> Option<&AclEntry> {
    let denied = Network::of(&entries[at].who).filter(|_| !entries[at].permit)?;
    let covers = |earlier: &&AclEntry| {
        earlier.who == AclMatch::All || Network::of(&earlier.who).is_some_and(|it| it.contains(denied))
    };
    entries[..at].iter().find(covers).filter(|earlier| earlier.permit)
}

/// Addresses under any mask, which for IPv4 need not be a prefix.
#[derive(Clone, Copy)]
struct Network {
    address: IpAddr,
    mask: u128,
}

impl Network {
    fn of(who: &AclMatch) -> Option<Self> {
        match *who {
            AclMatch::V4 { address, mask } => {
                Some(Self { address: address.into(), mask: mask.to_bits().into() })
            }
            AclMatch::V6 { address, prefix } => {
                Some(Self { address: address.into(), mask: !u128::MAX.unbounded_shr(prefix.into()) })
            }
            AclMatch::Country(_) | AclMatch::All => None,
        }
    }

    fn host(address: IpAddr) -> Self {
        Self { address, mask: u128::MAX }
    }

    fn overlaps(self, other: Self) -> bool {
        let difference = match (self.address, other.address) {
            (IpAddr::V4(one), IpAddr::V4(other)) => u128::from(one.to_bits() ^ other.to_bits()),
            (IpAddr::V6(one), IpAddr::V6(other)) => one.to_bits() ^ other.to_bits(),
            _ => return false,
        };
        difference & self.mask & other.mask == 0
    }

    fn contains(self, other: Self) -> bool {
        self.overlaps(other) && self.mask & !other.mask == 0
    }
}
