//! The machines and services of the test, and the timers from which the promises derive their tolerances.
//!
//! ```text
//!        client ──┐           ┌── lb1 ──┐               ┌── db1, db2 (Redis)
//!   home ── nat ──┼── front ──┤         ├──── back ─────┼── web1 to web4 (nginx)
//!  outer, watch ──┘           └── lb2 ──┘  10.1.0.0/24  └── w1 (witness), ns (BIND), inner
//!      (Pebble) 192.0.2.0/24
//! ```
//! `island` is on the front link too, in a network in which the balancers have only a virtual address. Each balancer also has a
//! tracked interface that leads nowhere.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::time::Duration;

use cygnet_lab::pair::{BACK, BALANCERS, FRONT, VIP};

/// The name of a node, machine, interface or service.
pub(super) type Name = &'static str;

pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
pub(super) const FALL: u32 = 3;
pub(super) const ADVERT_INTERVAL: Duration = Duration::from_millis(300);
/// Scheduling delays on a loaded machine.
pub(super) const SLACK: Duration = Duration::from_secs(2);
/// The shortest outage that can fail [`FALL`] checks in a row.
pub(super) const SHORTEST_OUTAGE: Duration = CHECK_INTERVAL.saturating_mul(FALL - 1);
/// The time in which a node reacts to a change of a server: the standby's interval, then [`FALL`] checks.
pub(super) const REACTION: Duration = CHECK_INTERVAL.saturating_mul(3 + FALL).saturating_add(SLACK);
/// The time in which a node follows a change in DNS: it caches a response for at least 5 s.
pub(super) const DNS_REACTION: Duration = Duration::from_secs(5).saturating_add(REACTION);
/// The nodes' conntrack timeout for a connection with an unacknowledged segment, instead of the kernel's 300 s.
pub(super) const CONNTRACK_TIMEOUT: Duration = Duration::from_secs(5);
/// The silence of a quiet session. An entry that has wrongly got [`CONNTRACK_TIMEOUT`] expires in it.
pub(super) const SILENCE: Duration = CONNTRACK_TIMEOUT.saturating_add(Duration::from_secs(2));
/// The time in which HTTP clients leave a former holder or an old process (docs/reference/http.md).
pub(super) const DEPARTURE: Duration = Duration::from_secs(6).saturating_add(SLACK);
/// The time in which a node finds out that the client of a proxied connection is gone (docs/reference/failover.md).
pub(super) const PROBED_WITHIN: Duration = Duration::from_secs(45).saturating_add(REACTION);
/// The site's `keep_alive`. It exceeds [`DEPARTURE`], and is short because `server drain --wait` waits for it.
pub(super) const KEEP_ALIVE: Duration = Duration::from_secs(12);
/// The `idle_timeout` of [`CALLS`]. It exceeds every brief fault, and is short because `server drain --wait` waits for it.
pub(super) const FLOW_TIMEOUT: Duration = Duration::from_secs(10);
/// The lifetime of the site's certificates. Half of it passes within a run, and a sixth suffices for an order.
pub(super) const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(120);

pub(super) const NAME_SERVER: Name = "ns";
pub(super) const DATABASES: [Name; 2] = ["db1", "db2"];
pub(super) const WEB_SERVERS: [Name; 4] = ["web1", "web2", "web3", "web4"];
/// The backup server of [`API`]. It is in DNS only while it replaces another machine.
pub(super) const SPARE: Name = "web4";
/// The host name with the addresses of the web servers.
pub(super) const POOL: &str = "pool";

/// Which nodes serve [`PUBLIC`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Mode {
    /// The holder.
    #[default]
    Plain,
    /// Both, with `spread`.
    Spread,
    /// Both, with `spread` and `routed`, behind [`ROUTER`].
    Routed,
}

impl Mode {
    /// Whether [`PUBLIC`] has routes, an unadvertised address and a tracked interface. A routed address has no network of
    /// its own, so nothing moves with it.
    pub(super) fn has_routes(self) -> bool {
        self != Self::Routed
    }
}

/// The network that the action `ban` bans. No other client has an address in it.
pub(super) const BANNABLE: Ipv4Addr = Ipv4Addr::new(10, 128, 128, 0);
pub(super) const BANNABLE_PREFIX: u32 = 17;

/// The host that runs BIRD in [`Mode::Routed`], and is the others' gateway to [`PUBLIC`].
pub(super) const ROUTER: Name = "router";
pub(super) const ROUTER_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 254));

/// A virtual address.
pub(super) struct Vip {
    pub name: Name,
    pub address: IpAddr,
    pub interface: Name,
}

/// The address that clients connect to.
pub(super) const PUBLIC: Vip = Vip { name: "www", address: VIP, interface: FRONT };
/// The source address of the connections that the kernel forwards.
pub(super) const INSIDE: Vip =
    Vip { name: "inside", address: IpAddr::V4(Ipv4Addr::new(10, 1, 0, 100)), interface: BACK };
pub(super) const VIPS: [Vip; 2] = [PUBLIC, INSIDE];

/// The host in the network of [`ISLAND_VIP`].
pub(super) const ISLAND: Name = "island";
/// An unadvertised address of [`PUBLIC`], with the prefix length 24.
pub(super) const ISLAND_VIP: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
/// The island's address on the link, and the gateway of the route.
pub(super) const ISLAND_GATEWAY: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 10);
/// The island's address behind that gateway.
pub(super) const ISLAND_FAR: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 10);
/// The interface that [`PUBLIC`] tracks.
pub(super) const TRACKED: Name = "eth2";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    /// Clients write, so they must reach the primary.
    Redis,
    /// Clients read from the replica, and from the primary while there is none.
    RedisReplica,
    Http,
    /// HTTP/1.1 or HTTP/2 over TLS, balanced by request.
    Https,
    /// Each datagram gets one response.
    Udp,
}

/// A service at the public address.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Service {
    pub name: Name,
    pub port: u16,
    /// A range beside `port`. The servers of such a service have the port `*`.
    pub data_ports: Range<u16>,
    pub protocol: Protocol,
    /// `forward = "kernel"`.
    pub kernel: bool,
    /// `on_down = "close"`.
    pub closes: bool,
    /// The servers come from [`POOL`].
    pub pooled: bool,
    pub machines: &'static [Name],
    pub backup: Option<Name>,
}

pub(super) const CACHE: Service = Service {
    name: "cache",
    port: 6379,
    data_ports: 0..0,
    protocol: Protocol::Redis,
    kernel: false,
    closes: true,
    pooled: false,
    machines: &DATABASES,
    backup: None,
};
pub(super) const STORE: Service = Service { name: "store", kernel: true, port: 6380, ..CACHE };
pub(super) const REPORTS: Service =
    Service { name: "reports", port: 6381, protocol: Protocol::RedisReplica, ..CACHE };
pub(super) const LOOKUPS: Service = Service { name: "lookups", kernel: true, port: 6382, ..REPORTS };
pub(super) const SHOP: Service =
    Service { name: "shop", port: 81, protocol: Protocol::Http, machines: &["web1", "web2"], ..STORE };
pub(super) const API: Service = Service { name: "api", port: 82, kernel: false, backup: Some(SPARE), ..SHOP };
pub(super) const WIKI: Service = Service {
    name: "wiki",
    port: 83,
    kernel: false,
    closes: false,
    pooled: true,
    machines: &WEB_SERVERS,
    ..SHOP
};
pub(super) const FILES: Service =
    Service { name: "files", port: 85, data_ports: 5000..5003, kernel: false, ..SHOP };
pub(super) const MIRROR: Service = Service { name: "mirror", port: 86, data_ports: 5010..5013, ..SHOP };
pub(super) const CALLS: Service =
    Service { name: "calls", port: 3478, data_ports: 5020..5023, protocol: Protocol::Udp, ..FILES };
/// The services that balance by connection or by flow.
pub(super) const SERVICES: [&Service; 10] =
    [&CACHE, &STORE, &REPORTS, &LOOKUPS, &SHOP, &API, &WIKI, &FILES, &MIRROR, &CALLS];
/// The services that also have clients in [`BANNABLE`]: one for each path on which a ban is enforced.
pub(super) const BANNING: [&Service; 3] = [&FILES, &MIRROR, &CALLS];

/// The services that have a listener.
pub(super) fn listening_services() -> impl Iterator<Item = &'static Service> {
    SERVICES.into_iter().chain([&PORTAL])
}

/// The `[[site]]`.
pub(super) const PORTAL: Service =
    Service { name: "portal", port: 443, protocol: Protocol::Https, kernel: false, ..SHOP };
/// The service behind a rule of [`PORTAL`]. It has no listener.
pub(super) const ASSETS: Service =
    Service { name: "assets", port: 84, protocol: Protocol::Http, machines: &["web3", SPARE], ..PORTAL };
pub(super) const PORTAL_HOST: &str = "portal.test";
/// The port on which each node serves [`PORTAL`] at its own address, so that the standby's certificate can be seen.
pub(super) const PORTAL_NODE_PORT: u16 = 8443;

impl Service {
    /// The port of its servers.
    pub(super) fn server_port(&self) -> u16 {
        match self.protocol {
            Protocol::Redis | Protocol::RedisReplica => REDIS_PORT,
            Protocol::Http | Protocol::Udp => self.port,
            Protocol::Https => 8080,
        }
    }

    pub(super) fn has_range(&self) -> bool {
        !self.data_ports.is_empty()
    }

    /// The ports on which it listens.
    pub(super) fn ports(&self) -> impl Iterator<Item = u16> + Clone + use<> {
        std::iter::once(self.port).chain(self.data_ports.clone())
    }

    /// Whether it has `sticky`.
    pub(super) fn is_sticky(&self) -> bool {
        self.pooled || *self == FILES
    }
}

pub(super) const REDIS_PORT: u16 = 6379;

/// The machines that run servers.
pub(super) fn machines() -> impl Iterator<Item = Name> {
    DATABASES.into_iter().chain(WEB_SERVERS)
}

/// The address of a machine or of the name server.
pub(super) fn address(machine: Name) -> IpAddr {
    let host = (21..).zip(machines()).find_map(|(host, name)| (name == machine).then_some(host));
    IpAddr::V4(Ipv4Addr::new(10, 1, 0, host.unwrap_or(53)))
}

pub(super) fn machine_at(ip: IpAddr) -> Option<Name> {
    machines().find(|machine| address(machine) == ip)
}

pub(super) fn is_bannable(client: IpAddr) -> bool {
    matches!(client, IpAddr::V4(client) if (client.to_bits() ^ BANNABLE.to_bits()).leading_zeros() >= BANNABLE_PREFIX)
}

pub(super) fn other_balancer(node: Name) -> Name {
    BALANCERS[usize::from(node == BALANCERS[0])]
}

pub(super) fn other_database(machine: Name) -> Name {
    DATABASES[usize::from(machine == DATABASES[0])]
}
