//! `[dns]`.

use std::net::{IpAddr, SocketAddr};

use toml::de::DeValue;

use super::show::words;
use super::{Key, keys, word};
use crate::model::{AddressFamily, Dns};
use crate::problem::Fault;
use crate::section::wrong_type;
use crate::values::{address, duration, target};

/// The port of name servers.
const PORT: u16 = 53;
/// Most name servers, as in resolv.conf(5).
pub(crate) const NAMESERVERS_MAX: usize = 3;

words! {
    AddressFamily: "prefer-ipv4" = AddressFamily::PreferIpv4, "prefer-ipv6" = AddressFamily::PreferIpv6,
        "ipv4" = AddressFamily::Ipv4, "ipv6" = AddressFamily::Ipv6;
}

pub(crate) const DNS: &[Key<Dns>] = keys! {
    /// The name servers, queried in this order: 1 to 3 addresses, with a port if it is not 53.
    nameservers = nameservers, default: Some("those of `/etc/resolv.conf`");

    /// The address family of servers. `"prefer-ipv4"` and `"prefer-ipv6"` use the other family if a name has no address of the
    /// preferred one, or if only the other has a route. `"ipv4"` and `"ipv6"` never do.
    family = word::<AddressFamily>;

    /// The longest time between two look-ups of a name, whatever its time to live: 5s to 5m.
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

fn nameserver(value: &DeValue<'_>) -> Result<SocketAddr, Fault> {
    let has_port = value.as_str().is_some_and(|text| text.parse::<SocketAddr>().is_ok());
    if has_port { target(value) } else { address(value).map(|ip: IpAddr| SocketAddr::new(ip, PORT)) }
}
