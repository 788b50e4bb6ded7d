//! Recognizes the names for which no public certificate authority issues a certificate.

use std::net::IpAddr;

use ipnet::IpNet;

/// The domains that never resolve on the Internet: those of IANA's special-use registry, those that RFC 6762
/// appendix G lists as in private use, and the `localdomain` of `/etc/hosts`.
const DOMAINS: [&str; 14] = [
    "alt",
    "example",
    "home.arpa",
    "invalid",
    "local",
    "localhost",
    "test",
    "corp",
    "home",
    "internal",
    "intranet",
    "lan",
    "private",
    "localdomain",
];

/// The networks of IANA's special-purpose registries that are not globally reachable, and multicast. For IPv6 only
/// those within [`GLOBAL_UNICAST`].
const NETWORKS: [&str; 16] = [
    "0.0.0.0/8",
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.0.0.0/24",
    "192.0.2.0/24",
    "192.168.0.0/16",
    "198.18.0.0/15",
    "198.51.100.0/24",
    "203.0.113.0/24",
    "224.0.0.0/3",
    "2001::/23",
    "2001:db8::/32",
    "3fff::/20",
];

/// All public IPv6 addresses are allocated from this network.
const GLOBAL_UNICAST: &str = "2000::/3";

/// Whether no public authority issues a certificate for a host name in lower case, a wildcard, or an IP address.
pub(crate) fn is_local(name: &str) -> bool {
    if let Ok(address) = name.parse::<IpAddr>() {
        let contains = |network: &str| network.parse::<IpNet>().is_ok_and(|it| it.contains(&address));
        return NETWORKS.into_iter().any(contains) || (address.is_ipv6() && !contains(GLOBAL_UNICAST));
    }
    let host = name.strip_prefix("*.").unwrap_or(name);
    !host.contains('.') || DOMAINS.iter().any(|domain| is_within(host, domain))
}

/// Whether a host is a domain, or below it.
pub(super) fn is_within(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reserved_names_and_addresses_are_local() {
        let local = "localhost nas *.localhost a.b.local db.internal home.arpa *.home.arpa a.test a.invalid a.example a.lan \
                     127.0.0.1 10.1.2.3 172.31.0.1 192.168.1.1 100.64.0.1 169.254.1.1 192.0.2.100 255.255.255.255 \
                     ::1 fd00::1 fe80::1 2001:db8::1 ::ffff:1.2.3.4";
        for name in local.split(' ') {
            assert!(is_local(name), "{name}");
        }
        let public = "www.example.org *.example.org localhost.example.org a.contest a.myhome.arpa test.de a.dev \
                      172.32.0.1 100.128.0.1 1.2.3.4 223.255.255.1 2a00::1 2001:4860::1";
        for name in public.split(' ') {
            assert!(!is_local(name), "{name}");
        }
        assert!(NETWORKS.iter().all(|network| network.parse::<IpNet>().is_ok()));
    }
}
