//! resolv.conf(5), read as the GNU C library reads it: a line that it does not understand is skipped.
//!
//! The crate `resolv-conf` reads all but the name servers, because it drops one on an interface such as `fe80::1%eth0.10`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use cygnet_config::lossy_text_of;

const PORT: u16 = 53;
/// Further `nameserver` lines are ignored.
const NAMESERVERS_MAX: usize = 3;

/// The settings of a stub resolver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ResolvConf {
    /// The name servers, in the order in which they are queried. Never empty.
    pub(super) nameservers: Vec<SocketAddr>,
    /// The timeout of one query to one name server.
    pub(super) timeout: Duration,
    /// The number of passes over the list of name servers.
    pub(super) attempts: u8,
    pub(super) edns0: bool,
    /// Use TCP instead of UDP (`use-vc`).
    pub(super) use_vc: bool,
    search: Vec<String>,
    ndots: u32,
    no_tld_query: bool,
}

impl ResolvConf {
    /// The settings of this process: the file, the host's name, `LOCALDOMAIN` and `RES_OPTIONS`.
    pub(super) fn of_system() -> Self {
        let file = lossy_text_of(&std::fs::read("/etc/resolv.conf").unwrap_or_default());
        let options = std::env::var("RES_OPTIONS").unwrap_or_default();
        let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let mut conf = Self::parse(&format!("{file}\noptions {options}"), &hostname);
        if let Ok(domains) = std::env::var("LOCALDOMAIN") {
            conf.search = domains.split_ascii_whitespace().map(str::to_owned).collect();
        }
        conf
    }

    pub(super) fn parse(file: &str, hostname: &str) -> Self {
        // Unlike the crate, the C library skips a line that is indented or has no value.
        let lines: Vec<&str> =
            file.lines().filter(|line| line.trim_end().find([' ', '\t']) > Some(0)).collect();
        let (parsed, _skipped) = resolv_conf::Config::parse_with_errors(lines.join("\n").as_bytes());
        let mut search: Vec<String> = parsed.get_last_search_or_domain().cloned().collect();
        if search.is_empty() {
            search.extend(hostname.split_once('.').map(|(_, domain)| domain.to_owned()));
        }
        let mut nameservers: Vec<_> =
            lines.into_iter().filter_map(nameserver).take(NAMESERVERS_MAX).collect();
        if nameservers.is_empty() {
            nameservers.push((Ipv4Addr::LOCALHOST, PORT).into());
        }
        Self {
            nameservers,
            timeout: Duration::from_secs(parsed.timeout.clamp(1, 30).into()),
            attempts: parsed.attempts.clamp(1, 5) as u8,
            edns0: parsed.edns0,
            use_vc: parsed.use_vc,
            search,
            ndots: parsed.ndots,
            no_tld_query: parsed.no_tld_query,
        }
    }

    /// The full names to query for `name`, in order.
    ///
    /// Unlike in the C library, a name with a dot is never searched for: if it vanished, a name below a search domain
    /// could take over its clients.
    pub(super) fn candidates(&self, name: &str) -> Vec<String> {
        if name.contains('.') || self.search.is_empty() {
            return vec![name.to_owned()];
        }
        let searched = self.search.iter().map(|domain| match domain.trim_matches('.') {
            "" => name.to_owned(),
            domain => format!("{name}.{domain}"),
        });
        let before = (self.ndots == 0).then(|| name.to_owned());
        let after = (!self.no_tld_query).then(|| name.to_owned());
        let mut candidates = Vec::new();
        for candidate in before.into_iter().chain(searched).chain(after) {
            if !candidates.contains(&candidate) {
                candidates.push(candidate);
            }
        }
        candidates
    }
}

/// The address in a `nameserver` line, with IPv6 perhaps followed by `%` and an interface.
fn nameserver(line: &str) -> Option<SocketAddr> {
    let word = line.strip_prefix("nameserver")?.split_ascii_whitespace().next()?;
    let Some((address, zone)) = word.split_once('%') else {
        return word.parse().ok().map(|address: IpAddr| SocketAddr::new(address.to_canonical(), PORT));
    };
    let scope = zone.parse().ok().or_else(|| interface_index(zone)).unwrap_or(0);
    Some(SocketAddrV6::new(address.parse().ok()?, PORT, 0, scope).into())
}

fn interface_index(name: &str) -> Option<u32> {
    rustix::net::netdevice::name_to_index(std::os::unix::net::UnixDatagram::unbound().ok()?, name).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_name_is_searched_for_in_the_order_of_the_c_library() {
        for (file, hostname, expected) in [
            ("", "lb1", "db"),
            ("", "lb1.corp.example", "db.corp.example db"),
            ("search a b.\n", "lb1.corp.example", "db.a db.b db"),
            ("search a\noptions ndots:0\n", "lb1", "db db.a"),
            ("search a\noptions rotate ndots:5\n", "lb1", "db.a db"),
            ("search a b\ndomain c d\n", "lb1", "db.c db"),
            ("domain c\nsearch\ta b\nsearch \n", "lb1", "db.a db.b db"),
            ("search . a\n", "lb1.corp.example", "db db.a"),
            ("search a\noptions no-tld-query\n", "lb1", "db.a"),
            ("#search a\n search b\n", "lb1", "db"),
        ] {
            let conf = ResolvConf::parse(file, hostname);
            assert_eq!(conf.candidates("db").join(" "), expected, "{file}");
            assert_eq!(conf.candidates("db.prod"), ["db.prod"], "{file}");
        }
    }

    #[test]
    fn the_first_three_valid_name_servers_count() {
        let servers = |file: &str| {
            ResolvConf::parse(file, "").nameservers.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(servers("search a\n"), ["127.0.0.1:53"]);
        let file = "nameserver ns1\nnameserver 10.0.0.1 # ours\n;nameserver 10.0.0.2\nnameserver\tfe80::1%lo\n\
                    nameserver 10.0.0.3\r\nnameserver 10.0.0.4";
        assert_eq!(servers(file), ["10.0.0.1:53", "[fe80::1%1]:53", "10.0.0.3:53"]);
        assert_eq!(servers("nameserver fe80::1%absent.10"), ["[fe80::1]:53"]);
    }

    #[test]
    fn options_have_the_limits_of_the_c_library() {
        let conf = ResolvConf::parse("options timeout:2 unknown edns0\noptions attempts:900 use-vc", "");
        assert_eq!((conf.timeout, conf.attempts), (Duration::from_secs(2), 5));
        assert!(conf.edns0 && conf.use_vc);
    }
}
