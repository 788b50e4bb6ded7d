//! Names the capability (capabilities(7)) that the process lacks when the kernel refuses something.

use std::fs;
use std::io::{self, ErrorKind};

/// A capability that nodes need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privilege {
    /// Listening on ports below 1024.
    NetBindService = 10,
    /// Changing addresses and links.
    NetAdmin = 12,
    /// Raw packets.
    NetRaw = 13,
}

impl Privilege {
    /// The text of `error`. If it comes from the lack of this capability, the text names it, with the remedy.
    #[must_use]
    pub fn explain(self, error: &io::Error) -> String {
        self.explain_with(error, &own_status())
    }

    fn explain_with(self, error: &io::Error, status: &str) -> String {
        if error.kind() != ErrorKind::PermissionDenied || self.is_in(status) {
            return error.to_string();
        }
        format!("the process lacks {}; add it to AmbientCapabilities= of the service unit", self.name())
    }

    /// The name in capabilities(7).
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NetBindService => "CAP_NET_BIND_SERVICE",
            Self::NetAdmin => "CAP_NET_ADMIN",
            Self::NetRaw => "CAP_NET_RAW",
        }
    }

    /// Whether this process is known to lack the capability.
    #[must_use]
    pub fn is_missing(self) -> bool {
        !self.is_in(&own_status())
    }

    /// Whether the effective capabilities in `status` (proc(5)) include this one. True if that is unknown.
    fn is_in(self, status: &str) -> bool {
        let mask = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
        let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
        mask.is_none_or(|mask| mask & (1 << self as u8) != 0)
    }
}

/// Empty without /proc, where nothing is known.
fn own_status() -> String {
    fs::read_to_string("/proc/self/status").unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_permission_error_names_the_capability() {
        let denied = io::Error::from_raw_os_error(libc::EPERM);
        let (none, all) = ("Name:\tcygnet\nCapEff:\t0000000000000000\n", "CapEff:\t000001ffffffffff\n");
        let raw_only = "CapEff:\t0000000000002000\n";
        let names = |privilege: Privilege, error: &io::Error, status: &str| {
            privilege.explain_with(error, status).contains("lacks CAP_")
        };
        assert!(Privilege::NetRaw.explain_with(&denied, none).contains("lacks CAP_NET_RAW; add it to"));
        assert!(names(Privilege::NetAdmin, &denied, raw_only));
        assert!(names(Privilege::NetBindService, &io::Error::from_raw_os_error(libc::EACCES), raw_only));
        assert!(!names(Privilege::NetRaw, &denied, raw_only), "a firewall, or AppArmor");
        assert!(!names(Privilege::NetRaw, &denied, all) && !names(Privilege::NetRaw, &denied, ""));
        assert!(!names(Privilege::NetRaw, &io::Error::from_raw_os_error(libc::ENODEV), none));
    }
}
