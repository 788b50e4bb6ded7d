//! Settings of the links.

use std::io;
use std::path::{Path, PathBuf};

use crate::network::kernel::Arp;

/// The start of an alias that this program has set.
const ALIAS: &str = "cygnet";

impl Arp {
    /// The interface only answers for its own addresses, and uses only these as the source of requests.
    pub(super) const STRICT: Self = Self { ignore: 1, announce: 2 };

    /// Combines two settings, at least as strict as each. Of the values of `arp_ignore`, 1, 2 and 8 keep an
    /// interface from answering for addresses of other interfaces.
    pub(super) fn at_least(self, wanted: Self) -> Self {
        Self {
            ignore: if matches!(self.ignore, 1 | 2 | 8) { self.ignore } else { wanted.ignore },
            announce: self.announce.max(wanted.announce),
        }
    }

    /// The alias of a link, with a description for people and the previous ARP settings of the interface
    /// below.
    pub(super) fn alias(self, what: &str) -> String {
        format!("{ALIAS}: {what}; before, arp_ignore={} arp_announce={}", self.ignore, self.announce)
    }

    /// Parses the alias of [`Arp::alias`].
    pub(super) fn of_alias(alias: &str) -> Option<Self> {
        let mut words = alias.strip_prefix(ALIAS)?.rsplit(' ');
        let announce = words.next()?.strip_prefix("arp_announce=")?.parse().ok()?;
        let ignore = words.next()?.strip_prefix("arp_ignore=")?.parse().ok()?;
        Some(Self { ignore, announce })
    }
}

/// Keeps the link from taking routes and addresses from router advertisements, because this node would then
/// send from it. These settings are not available through rtnetlink. Values that are already right are not
/// written.
///
/// # Errors
/// A setting that cannot be written, with a remedy.
pub(super) fn refuse_routers(name: &str, is_ipv4: bool) -> io::Result<()> {
    let folder = Path::new("/proc/sys/net/ipv6/conf").join(name);
    for (key, value) in ipv6_settings(is_ipv4) {
        set(&folder.join(key), value)?;
    }
    Ok(())
}

/// The keys and values that [`refuse_routers`] sets.
pub(super) fn ipv6_settings(is_ipv4: bool) -> &'static [(&'static str, &'static str)] {
    if is_ipv4 { &[("disable_ipv6", "1")] } else { &[("accept_ra", "0"), ("autoconf", "0")] }
}

fn set(path: &PathBuf, value: &str) -> io::Result<()> {
    match std::fs::read_to_string(path) {
        // This kernel has no IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Ok(now) if now.trim() == value => return Ok(()),
        _ => {}
    }
    std::fs::write(path, value).map_err(|error| {
        let key = path.file_name().unwrap_or_default().to_string_lossy();
        let why = format!(
            "{} cannot be set to {value}: {error}; let this program write there, or set \
             net.ipv6.conf.default.{key}={value}",
            path.display()
        );
        io::Error::new(error.kind(), why)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn stricter_arp_settings_are_kept() {
        let arp = |ignore, announce| Arp { ignore, announce };
        for (before, after) in
            [(arp(0, 0), arp(1, 2)), (arp(2, 1), arp(2, 2)), (arp(8, 2), arp(8, 2)), (arp(3, 0), arp(1, 2))]
        {
            assert_eq!(before.at_least(Arp::STRICT), after, "{before:?}");
        }
    }

    #[test]
    fn foreign_alias_is_ignored() {
        for other in
            ["", "uplink", "arp_ignore=1 arp_announce=2", "cygnet", "cygnet: x arp_ignore=1 arp_announce=a"]
        {
            assert_eq!(Arp::of_alias(other), None, "{other}");
        }
    }

    proptest! {
        #[test]
        fn alias_stores_the_previous_arp_settings(ignore: u32, announce: u32, what in "[a-z0-9: ]{0,20}") {
            let arp = Arp { ignore, announce };
            prop_assert_eq!(Arp::of_alias(&arp.alias(&what)), Some(arp));
        }

        #[test]
        fn parsing_any_alias_never_panics(alias in ".{0,60}") {
            let _ = Arp::of_alias(&alias);
            let _ = Arp::of_alias(&format!("{ALIAS}{alias}"));
        }
    }
}
