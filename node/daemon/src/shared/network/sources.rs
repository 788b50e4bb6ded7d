//! Determines the source addresses of connections to servers, when addresses, routes or the configuration
//! change; never per connection.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::ops::Deref;
use std::time::{Duration, Instant};

use cygnet_config::model::{ClusterConfig, Source, Vip};
use cygnet_netlink::network::kernel::Snapshot;
use cygnet_netlink::network::source::{self, ResolvedRoute, RouteError};
use cygnet_traffic::plan::parallel;
use parking_lot::Mutex;

/// How long the kernel's route to a server is cached without a notification. The kernel drops notifications if there
/// are too many.
const ROUTE_CACHE_TIME: Duration = Duration::from_secs(5);
/// That time grows by its length for so many routes, whose lookups take 10 ms.
const ROUTES_PER_CACHE_TIME: usize = 500;
/// The lookups that share a socket. Larger batches would save little more, and leave too few for several threads.
const ROUTES_PER_SOCKET: usize = 32;

/// Links and addresses as they were last read, with a cache of the routes to servers.
pub(crate) struct NetworkView {
    snapshot: Snapshot,
    routes: Mutex<RouteCache>,
}

struct RouteCache {
    since: Instant,
    current: Routes,
    /// The routes before the last expiry.
    former: Routes,
}

type Routes = HashMap<IpAddr, Result<ResolvedRoute, RouteError>>;

impl RouteCache {
    fn expire(&mut self, now: Instant) {
        (self.since, self.former) = (now, std::mem::take(&mut self.current));
    }

    fn is_expired(&self, now: Instant) -> bool {
        now >= self.since + ROUTE_CACHE_TIME * (1 + self.current.len() / ROUTES_PER_CACHE_TIME) as u32
    }

    /// A query that fails, for example for lack of descriptors, says nothing about the route: the last result stays.
    fn get(
        &mut self,
        now: Instant,
        target: IpAddr,
        query: impl FnOnce(IpAddr) -> Result<ResolvedRoute, RouteError>,
    ) -> Result<ResolvedRoute, RouteError> {
        if self.is_expired(now) {
            self.expire(now);
        }
        let refresh = || match (query(target), self.former.remove(&target)) {
            (Err(RouteError::Unknown(_)), Some(former)) => former,
            (result, _) => result,
        };
        self.current.entry(target).or_insert_with(refresh).clone()
    }
}

impl From<Snapshot> for NetworkView {
    fn from(snapshot: Snapshot) -> Self {
        let since = Instant::now();
        Self {
            snapshot,
            routes: Mutex::new(RouteCache { since, current: Routes::new(), former: Routes::new() }),
        }
    }
}

impl Deref for NetworkView {
    type Target = Snapshot;

    fn deref(&self) -> &Snapshot {
        &self.snapshot
    }
}

impl NetworkView {
    /// The kernel's route to a server. It is looked up once for all services that have the server.
    fn route(&self, target: IpAddr) -> Result<ResolvedRoute, RouteError> {
        let mut routes = self.routes.lock();
        routes.get(Instant::now(), target, source::resolve_route)
    }

    /// Fills the cache on several threads, because each lookup takes several system calls.
    pub(crate) fn look_up_routes(&self, targets: impl Iterator<Item = IpAddr>) {
        let mut routes = self.routes.lock();
        let missing: BTreeSet<IpAddr> =
            targets.filter(|target| !routes.current.contains_key(target)).collect();
        let missing = Vec::from_iter(missing);
        let batches: Vec<&[IpAddr]> = missing.chunks(ROUTES_PER_SOCKET).collect();
        let now = Instant::now();
        let found = parallel::map(&batches, |batch| source::resolve_routes(batch));
        for (target, route) in missing.iter().zip(found.into_iter().flatten()) {
            let _ = routes.get(now, *target, |_| route);
        }
    }

    /// Identifies the cached routes: while it stays, no lookup has another result.
    pub(crate) fn routes_since(&self) -> Instant {
        let (mut routes, now) = (self.routes.lock(), Instant::now());
        if routes.is_expired(now) {
            routes.expire(now);
        }
        routes.since
    }

    /// Takes a new snapshot, after which the routes are looked up again.
    pub(super) fn update(&mut self, snapshot: Snapshot) {
        self.snapshot = snapshot;
        self.routes.get_mut().expire(Instant::now());
    }
}

/// All addresses that are known to be virtual: configured, seen in advertisements, or added by Cygnet itself. The last
/// also covers addresses of a configuration, or of a process, that has just ended.
pub(crate) fn virtual_addresses(
    cluster: &ClusterConfig,
    advertised: &BTreeSet<IpAddr>,
    snapshot: &Snapshot,
) -> BTreeSet<IpAddr> {
    let configured = cluster.vips.iter().flat_map(Vip::all_addresses);
    let ours = snapshot.addresses.iter().filter(|own| own.ours).map(|own| own.address);
    configured.chain(advertised.iter().copied()).chain(ours).collect()
}

/// The address from which this node connects to `target`; never a virtual one (invariant 2).
///
/// # Errors
/// No address of this node can be used; the message has the cause and the remedy.
pub(crate) fn source_towards(
    target: IpAddr,
    setting: &Source,
    network: &NetworkView,
    known_virtual: &BTreeSet<IpAddr>,
) -> Result<IpAddr, String> {
    match setting {
        Source::Auto => {
            let is_virtual = |address| known_virtual.contains(&address);
            source::choose(target, |target| network.route(target), network, &is_virtual)
                .map_err(|reason| reason.to_string())
        }
        Source::Fixed(addresses) => {
            let mut fitting = addresses.iter().filter(|address| address.is_ipv4() == target.is_ipv4());
            if let Some(usable) = fitting.clone().find(|address| is_usable(**address, network, known_virtual))
            {
                return Ok(*usable);
            }
            let Some(fixed) = fitting.next() else {
                let family = if target.is_ipv4() { "IPv4" } else { "IPv6" };
                return Err(format!("`source` names no {family} address; add one, or set source = \"auto\""));
            };
            if known_virtual.contains(fixed) {
                return Err(format!(
                    "`source` {fixed} is a virtual address; set it to an address that stays on this node"
                ));
            }
            Err(format!("`source` {fixed} is on no interface of this node; add it, or change `source`"))
        }
    }
}

/// Whether connections may start from this configured address.
fn is_usable(address: IpAddr, network: &Snapshot, known_virtual: &BTreeSet<IpAddr>) -> bool {
    let is_here = address.is_loopback() || network.addresses.iter().any(|own| own.address == address);
    is_here && !known_virtual.contains(&address)
}

/// All configured addresses from which connections to servers may start, where there are several.
pub(crate) fn all_sources(
    setting: &Source,
    network: &Snapshot,
    known_virtual: &BTreeSet<IpAddr>,
) -> Vec<IpAddr> {
    let Source::Fixed(addresses) = setting else { return Vec::new() };
    addresses.iter().copied().filter(|address| is_usable(*address, network, known_virtual)).collect()
}

#[cfg(test)]
mod tests {
    use cygnet_netlink::network::kernel::Address;

    use super::*;

    #[test]
    fn a_failed_query_keeps_the_last_route_and_a_missing_route_does_not() {
        let (target, began) = ("10.1.0.11".parse().unwrap(), Instant::now());
        let route = ResolvedRoute { interface: 2, gateway: None, source: None, subnet: None };
        let failed = || Err(RouteError::Unknown("Too many open files".to_owned()));
        let mut cache = RouteCache { since: began, current: Routes::new(), former: Routes::new() };
        let mut get = |round: u32, result| cache.get(began + ROUTE_CACHE_TIME * round, target, |_| result);
        assert_eq!(get(0, failed()), failed());
        assert!(get(1, Ok(route)).is_ok() && get(2, failed()).is_ok() && get(3, failed()).is_ok());
        assert_eq!(get(4, Err(RouteError::NoRoute)), Err(RouteError::NoRoute));
    }

    fn own(address: &str) -> Snapshot {
        let address = Address {
            interface: 2,
            address: address.parse().unwrap(),
            prefix: 24,
            peer: None,
            tentative: false,
            deprecated: false,
            temporary: false,
            global: true,
            ours: false,
        };
        Snapshot { addresses: vec![address], ..Snapshot::default() }
    }

    #[test]
    fn an_address_that_we_hold_is_virtual_also_when_no_configuration_names_it() {
        let mut snapshot = own("10.0.0.1");
        let advertised = BTreeSet::from(["10.0.0.7".parse().unwrap()]);
        let known = |snapshot: &Snapshot| virtual_addresses(&ClusterConfig::default(), &advertised, snapshot);
        assert_eq!(known(&snapshot), advertised);
        snapshot.addresses[0].ours = true;
        assert!(known(&snapshot).contains(&"10.0.0.1".parse().unwrap()));
        assert_eq!(known(&snapshot).len(), 2);
    }

    fn fixed(address: &str) -> Source {
        Source::Fixed(vec![address.parse().unwrap()])
    }

    #[test]
    fn a_fixed_source_must_be_local_not_virtual_and_of_the_right_family() {
        let target = "10.0.0.9".parse().unwrap();
        let snapshot = NetworkView::from(own("10.0.0.1"));
        let none = BTreeSet::new();
        let virtuals = BTreeSet::from(["10.0.0.1".parse().unwrap()]);
        assert_eq!(
            source_towards(target, &fixed("10.0.0.1"), &snapshot, &none),
            Ok("10.0.0.1".parse().unwrap())
        );
        let refused = |setting: &str, virtuals| {
            source_towards(target, &fixed(setting), &snapshot, virtuals).unwrap_err()
        };
        assert!(refused("10.0.0.1", &virtuals).contains("is a virtual address"));
        assert!(refused("10.0.0.2", &none).contains("on no interface"));
        assert!(refused("fd00::1", &none).contains("names no IPv4 address"));
    }

    #[test]
    fn only_local_non_virtual_sources_of_a_list_are_used() {
        let target = "10.0.0.9".parse().unwrap();
        let mut here = own("10.0.0.1");
        here.addresses.extend(own("10.0.0.2").addresses);
        here.addresses.extend(own("10.0.0.3").addresses);
        let here = NetworkView::from(here);
        let setting =
            ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"].map(|address| address.parse().unwrap());
        let setting = Source::Fixed(setting.to_vec());
        let virtuals = BTreeSet::from(["10.0.0.1".parse().unwrap()]);
        let expected: Vec<IpAddr> = ["10.0.0.2", "10.0.0.3"].map(|address| address.parse().unwrap()).to_vec();
        assert_eq!(source_towards(target, &setting, &here, &virtuals), Ok(expected[0]));
        assert_eq!(all_sources(&setting, &here, &virtuals), expected);
    }
}
