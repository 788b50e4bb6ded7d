//! Finds what clients can reach before a change, and not after it: virtual addresses, ports and host names.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::{ClusterConfig, Endpoint, PortRange, Transport, Vip};
use crate::values::host_patterns::{HostMap, HostPattern};

type Port = (Transport, Endpoint);

/// The host names that one listener serves.
#[derive(Default)]
struct Served<'c> {
    names: BTreeSet<&'c str>,
    /// The names of the sites that refuse TLS.
    refused: Vec<&'c str>,
    /// Whether a service takes all other names too.
    has_default: bool,
}

impl Served<'_> {
    /// Those of `names` that are not served. A default site does not replace a site that had a name of its own.
    fn missing<'n>(&self, names: &BTreeSet<&'n str>) -> BTreeSet<&'n str> {
        let named = self.names.iter().filter(|name| HostPattern::of(name) != HostPattern::Any);
        let served = HostMap::new(named.clone().map(|name| (*name, ())));
        let is_refused = HostMap::new(
            named.map(|name| (*name, false)).chain(self.refused.iter().map(|name| (*name, true))),
        );
        let has = |name: &str| {
            self.has_default || served.includes(name) && is_refused.host(name.as_bytes()) != Some(&true)
        };
        names.iter().copied().filter(|name| !self.names.contains(name) && !has(name)).collect()
    }
}

/// The losses, each as a noun: addresses first, then host names, then ports.
#[must_use]
pub fn losses(before: &ClusterConfig, after: &ClusterConfig) -> Vec<String> {
    let addresses = before.vips.iter().flat_map(Vip::all_addresses);
    let addresses: Vec<_> =
        addresses.filter(|it| !after.vips.iter().any(|vip| vip.has_address(*it))).collect();
    let (old, new) = (listeners(before), listeners(after));
    let anywhere =
        Served { names: new.values().flat_map(|it| &it.names).copied().collect(), ..Served::default() };
    let gone = anywhere.missing(&old.values().flat_map(|it| &it.names).copied().collect());
    let mut by_number: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let mut ranges = Vec::new();
    for ((transport, endpoint), served) in &new {
        match endpoint {
            Endpoint::Inet(at) => {
                by_number.entry((*transport, at.port(), at.is_ipv4())).or_default().push((at.ip(), served));
            }
            Endpoint::Range(range) => ranges.push((*transport, *range, served)),
            Endpoint::Unix(_) | Endpoint::Named(_) => {}
        }
    }
    let (mut names, mut ports) = (BTreeSet::new(), Vec::new());
    for (port, served) in &old {
        let (transport, endpoint) = port;
        let at = endpoint.inet();
        // The new listeners that have the port, on any address of its family.
        let mut siblings = Vec::new();
        if let Some(at) = at {
            siblings
                .extend(by_number.get(&(*transport, at.port(), at.is_ipv4())).into_iter().flatten().copied());
            for (_, range, served) in ranges.iter().filter(|(other, ..)| other == transport) {
                if range.ip().is_ipv4() == at.is_ipv4() && range.ports().contains(&at.port()) {
                    siblings.push((range.ip(), *served));
                }
            }
        }
        let covering =
            siblings.iter().find(|(ip, _)| ip.is_unspecified() || at.is_some_and(|at| at.ip() == *ip));
        let successor = new.get(port).or(covering.map(|(_, served)| *served));
        for name in successor.unwrap_or(&Served::default()).missing(&served.names) {
            let shown = if HostPattern::of(name) == HostPattern::Any { "the default site" } else { name };
            if gone.contains(name) {
                names.insert(shown.to_owned());
            } else if successor.is_some() {
                names.insert(format!("{shown} on {endpoint}"));
            }
        }
        if at.is_some_and(|at| addresses.contains(&at.ip())) {
            continue;
        }
        let suffix = if *transport == Transport::Udp { "/udp" } else { "" };
        if let Endpoint::Range(range) = endpoint {
            let kept = new.keys().filter(|(other, _)| other == transport).filter_map(|(_, at)| at.range());
            ports.extend(uncovered(*range, kept).iter().map(|lost| format!("{lost}{suffix}")));
        } else if successor.is_none() {
            let shown = format!("{endpoint}{suffix}");
            let kept: Vec<String> = siblings.iter().map(|(ip, _)| ip.to_string()).collect();
            let is_narrowed = at.is_some_and(|at| at.ip().is_unspecified()) && !kept.is_empty();
            ports.push(if is_narrowed { format!("{shown} (except on {})", kept.join(", ")) } else { shown });
        }
    }
    addresses
        .iter()
        .map(|address| format!("the virtual address {address}"))
        .chain(names)
        .chain(ports)
        .collect()
}

/// The parts of a range that none of the `listeners` has.
fn uncovered(range: PortRange, listeners: impl Iterator<Item = PortRange>) -> Vec<PortRange> {
    let is_wildcard = |it: &PortRange| it.ip().is_unspecified() && it.ip().is_ipv4() == range.ip().is_ipv4();
    let covering = listeners.filter(|it| it.ip() == range.ip() || is_wildcard(it));
    let mut lost = Vec::new();
    let mut next = range.first();
    for kept in PortRange::merge(covering.map(|it| it.with_ip(range.ip())).filter(|it| it.overlaps(range))) {
        lost.extend(PortRange::new(next, kept.first().port().saturating_sub(1)));
        if kept.last_port() >= range.last_port() {
            return lost;
        }
        next.set_port(kept.last_port() + 1);
    }
    lost.extend(PortRange::new(next, range.last_port()));
    lost
}

/// Whether a file looks like an addition: it has sites or services, but none of those that run.
#[must_use]
pub fn is_second_file(before: &ClusterConfig, after: &ClusterConfig) -> bool {
    let running = before.services_by_name();
    !running.is_empty()
        && !after.services.is_empty()
        && after.services.iter().all(|service| !running.contains_key(&*service.name))
}

fn listeners(cluster: &ClusterConfig) -> BTreeMap<Port, Served<'_>> {
    let mut all: BTreeMap<Port, Served<'_>> = BTreeMap::new();
    for service in &cluster.services {
        for endpoint in service.listeners() {
            let served = all.entry((service.transport, endpoint.clone())).or_default();
            let routed = service.routes.iter().flat_map(|route| &route.names);
            let names = service.site.iter().flat_map(|site| &site.names).chain(routed).map(String::as_str);
            if service.refuses_tls() {
                served.refused.extend(names);
            } else {
                served.names.extend(names);
            }
            let takes_all =
                service.routes.iter().any(|route| route.names.is_empty() && route.alpn.is_empty());
            served.has_default |= service.site.is_none()
                && (service.routes.is_empty() || takes_all || !service.servers.is_empty());
        }
    }
    for address in cluster.page.iter().flat_map(|page| &page.listen) {
        all.entry((Transport::Tcp, Endpoint::Inet(*address))).or_default();
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse_cluster;

    const VIP: &str = "[[vip]]\nname = 'www'\nid = 1\naddress = '10.0.0.100'\n";

    fn site(name: &str, keys: &str) -> String {
        format!("[[site]]\nnames = ['{name}']\ntls = false\nservers = ['10.1.0.1:80']\n{keys}\n")
    }

    fn service(listen: &str, keys: &str) -> String {
        format!("[[service]]\nname = 'any'\nlisten = ['{listen}']\nservers = ['10.1.0.1:80']\n{keys}\n")
    }

    fn lost(before: &str, after: &str) -> Vec<String> {
        losses(&parse_cluster(before, "c").unwrap(), &parse_cluster(after, "c").unwrap())
    }

    #[test]
    fn addresses_names_and_ports_that_end_are_named() {
        let (a, b) = (site("a.test", ""), site("b.test", ""));
        assert_eq!(lost(&format!("{VIP}{a}"), &b), ["the virtual address 10.0.0.100", "a.test"]);
        assert_eq!(lost(&a, &format!("{VIP}{a}")), ["0.0.0.0:80 (except on 10.0.0.100)", "[::]:80"]);
        let moved = site("b.test", "listen = ['10.0.0.100:81']");
        assert_eq!(lost(&format!("{VIP}{a}{b}"), &format!("{VIP}{a}{moved}")), ["b.test on 10.0.0.100:80"]);
        assert_eq!(lost(&a, &site("*", "")), ["a.test"]);
        assert_eq!(lost(&site("*", ""), &a), ["the default site"]);
        assert_eq!(lost(&site("**.test", ""), &site("*.test", "")), ["**.test"]);
        let (udp, tcp) = (service("10.0.0.1:53", "transport = 'udp'"), service("10.0.0.1:53", ""));
        assert_eq!(lost(&udp, &tcp), ["10.0.0.1:53/udp"]);
        assert_eq!(
            lost(&format!("{a}[page]\nlisten = ['127.0.0.1:7380']\ntls = false\npublic = true"), &a),
            ["127.0.0.1:7380"]
        );
    }

    #[test]
    fn what_another_table_still_serves_is_no_loss() {
        let before = site("a.example.test", "listen = ['10.0.0.1:80']");
        for after in [
            site("a.example.test", "name = 'renamed'"),
            site("*.example.test", ""),
            site("**.test", ""),
            site("a.*", ""),
            service("10.0.0.1:80", ""),
            format!("{VIP}[defaults.site]\nall_addresses = true\n{}", site("a.example.test", "")),
        ] {
            assert_eq!(lost(&before, &after), [""; 0], "{after}");
        }
    }
}
