//! The keys of `[dns]`.

use std::net::{IpAddr, SocketAddr};

use toml::de::DeValue;

use super::show::words;
use super::{Key, Shape, keys, word};
use crate::model::{AddressFamily, Dns};
use crate::text::problem::{Fault, wrong_type};
use crate::values::{address, duration, target};

/// The port of name servers.
const PORT: u16 = 53;
/// Maximum number of name servers, as in resolv.conf(5).
pub(crate) const NAMESERVERS_MAX: usize = 3;

words! {
    AddressFamily: "prefer-ipv4" = AddressFamily::PreferIpv4, "prefer-ipv6" = AddressFamily::PreferIpv6,
        "ipv4" = AddressFamily::Ipv4, "ipv6" = AddressFamily::Ipv6;
}

pub(crate) const DNS: &[Key<Dns>] = keys! {
    /// The DNS servers that resolve the host names of servers, queried in this order.
    /// Values: a list of 1 to 3 addresses, each with a port if it is not 53.
    ///
    ///     nameservers = ["10.0.0.53", "10.0.1.53"]
    nameservers = nameservers, default: Some("the servers in `/etc/resolv.conf`"),
        shape: Some(Shape::List(&Shape::Text));

    /// Selects whether the IPv4 or the IPv6 addresses of a server's host name are used.
    /// Values: `"prefer-ipv4"`, `"prefer-ipv6"`, `"ipv4"` or `"ipv6"`.
    ///
    /// The two `prefer` values fall back to the other family if the name has no address in the preferred one, or if only the other family
    /// has a route or accepts connections. `"ipv4"` and `"ipv6"` never fall back.
    ///
    ///     family = "ipv6"
    family = word::<AddressFamily>, shape: Some(Shape::of::<AddressFamily>());

    /// The maximum time between two lookups of a host name, even if its DNS record has a longer TTL.
    /// Values: 5 s to 5 min.
    ///
    /// The default suits containers, whose addresses change long before the TTL ends. A longer time saves queries.
    ///
    ///     max_ttl = "30s"
    max_ttl = |v| duration(v, Dns::TTL_MIN..=Dns::TTL_MAX);
};

fn nameservers(value: &DeValue<'_>) -> Result<Vec<SocketAddr>, Fault> {
    let remedy = "write nameservers = [\"10.0.0.53\", \"10.0.1.53\"]";
    let all = value.as_array().ok_or_else(|| wrong_type("a list", value, remedy))?;
    if !(1..=NAMESERVERS_MAX).contains(&all.len()) {
        return Err(Fault::new(format!("{} name servers, not 1 to {NAMESERVERS_MAX}", all.len()), remedy));
    }
    all.iter().map(|one| nameserver(one.get_ref())).collect()
}

pub(super) fn nameserver(value: &DeValue<'_>) -> Result<SocketAddr, Fault> {
    let has_port = value.as_str().is_some_and(|text| text.parse::<SocketAddr>().is_ok());
    if has_port { target(value) } else { address(value).map(|ip: IpAddr| SocketAddr::new(ip, PORT)) }
}
