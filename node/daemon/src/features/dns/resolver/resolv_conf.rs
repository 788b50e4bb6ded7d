//! resolv.conf(5), read as the GNU C library reads it: a line that it does not understand is skipped.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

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
    ndots: u8,
    no_tld_query: bool,
}

impl ResolvConf {
    /// The settings of this process: the file, the host's name, `LOCALDOMAIN` and `RES_OPTIONS`.
    pub(super) fn of_system() -> Self {
        let file = std::fs::read("/etc/resolv.conf").unwrap_or_default();
        let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let mut conf = Self::parse(&String::from_utf8_lossy(&file), &hostname);
        if let Ok(domains) = std::env::var("LOCALDOMAIN") {
            conf.search = domains.split_ascii_whitespace().map(str::to_owned).collect();
        }
        let options = std::env::var("RES_OPTIONS").unwrap_or_default();
        options.split_ascii_whitespace().for_each(|option| conf.set_option(option));
        conf
    }

    pub(super) fn parse(file: &str, hostname: &str) -> Self {
        let mut conf = Self {
            nameservers: Vec::new(),
            timeout: Duration::from_secs(5),
            attempts: 2,
            edns0: false,
            use_vc: false,
            search: hostname.split_once('.').map(|(_, domain)| domain.to_owned()).into_iter().collect(),
            ndots: 1,
            no_tld_query: false,
        };
        for (keyword, rest) in file.lines().filter_map(|line| line.split_once([' ', '\t'])) {
            let words: Vec<&str> = rest.split_ascii_whitespace().collect();
            match (keyword, &words[..]) {
                ("nameserver", [address, ..]) => conf.nameservers.extend(parse_nameserver(address)),
                ("domain", [domain, ..]) => conf.search = vec![(*domain).to_owned()],
                ("search", [_, ..]) => conf.search = words.into_iter().map(str::to_owned).collect(),
                ("options", options) => options.iter().for_each(|option| conf.set_option(option)),
                _ => {}
            }
        }
        conf.nameservers.truncate(NAMESERVERS_MAX);
        if conf.nameservers.is_empty() {
            conf.nameservers.push((Ipv4Addr::LOCALHOST, PORT).into());
        }
        conf
    }

    fn set_option(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        let digits = value.chars().map_while(|c| u8::try_from(c.to_digit(10)?).ok());
        let number = digits.fold(0_u8, |number, digit| number.saturating_mul(10).saturating_add(digit));
        match name {
            "ndots" => self.ndots = number,
            "timeout" => self.timeout = Duration::from_secs(number.clamp(1, 30).into()),
            "attempts" => self.attempts = number.clamp(1, 5),
            "edns0" => self.edns0 = true,
            "use-vc" => self.use_vc = true,
            "no-tld-query" | "no_tld_query" => self.no_tld_query = true,
            _ => {}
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

/// An address, with IPv6 perhaps followed by `%` and an interface.
fn parse_nameserver(word: &str) -> Option<SocketAddr> {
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
    }
}
