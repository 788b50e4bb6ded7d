//! Derives the kernel's services from the plan and from the servers' health. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use cygnet_base::time::Time;
use cygnet_config::model::{
    Acl, AclMatch, Algorithm, ClusterConfig, DataPath, Endpoint, PortRange, Role, Transport, Vip,
};
use cygnet_netlink::netfilter::conntrack::{self, Connection};
use cygnet_netlink::netfilter::forward::{
    Access, BUCKETS, Buckets, Network, Proxied, Rate, Rejected, ServerTrial, Service,
};
use cygnet_traffic::availability::Rules;
use cygnet_traffic::balance::{bucket_table, on_trial, serving};
use cygnet_traffic::plan::{Admin, Plan, ServerPlan, ServicePlan};

use super::state::Listen;
use crate::features::health::Ending;

/// The first source port of UDP flows, and the number of ports from there on.
const FIRST_PORT: usize = 1024;
const PORTS: usize = 65536 - FIRST_PORT;

/// The servers that get new clients in each kernel service. The rules change only when this does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Serving {
    /// The plan that the positions belong to.
    generation: u64,
    /// For each service, by name, the positions of the servers for new IPv4 clients, and for new IPv6 clients.
    servers: Vec<(String, [Vec<usize>; 2])>,
    /// The servers on trial in the same form, for the services that have any.
    trials: BTreeMap<String, [Vec<usize>; 2]>,
    /// The names of the services whose clients wait for a decision.
    pending: BTreeSet<String>,
}

impl Serving {
    /// The names of the services, in the order of the rules.
    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.servers.iter().map(|(name, _)| name)
    }

    /// Whether a service for writers needs other rules than these.
    pub(super) fn misleads_writers(&self, plan: &Plan, now: Time) -> bool {
        let mut writers =
            forwarded(plan).zip(&self.servers).filter(|(it, _)| it.settings.role() == Role::Primary);
        writers.any(|(service, (_, installed))| *installed != serving_by_family(service, now))
    }

    /// Whether only other servers get the new clients of this server's address family.
    pub(super) fn replaces(&self, plan: &Plan, service: &str, server: SocketAddr) -> bool {
        let found = forwarded(plan).zip(&self.servers).find(|(it, _)| *it.name == *service);
        found.filter(|_| self.generation == plan.generation).is_some_and(|(service, (_, [v4, v6]))| {
            let serving = if server.is_ipv4() { v4 } else { v6 };
            !serving.is_empty()
                && serving.iter().all(|at| service.servers[*at].address.inet() != Some(server))
        })
    }

    /// Whether a new client could get a server to which its segments are rejected.
    pub(super) fn has_rejected(&self, plan: &Plan, rejected: &Rejected) -> bool {
        forwarded(plan)
            .zip(&self.servers)
            .any(|(service, (_, serving))| is_rejected(service, serving, rejected))
    }

    /// Makes new writers wait while their primary is still rejected.
    pub(super) fn hold_back_rejected_writers(&mut self, plan: &Plan, rejected: &Rejected) {
        for (service, (name, serving)) in forwarded(plan).zip(&self.servers) {
            if service.settings.role() == Role::Primary && is_rejected(service, serving, rejected) {
                self.pending.insert(name.clone());
            }
        }
    }
}

fn is_rejected(service: &ServicePlan, positions: &[Vec<usize>; 2], rejected: &Rejected) -> bool {
    let has_serving = |listen: PortRange| {
        let mut serving =
            positions.iter().flatten().filter_map(|at| service.servers[*at].settings.ports_for(listen));
        rejected.get(&listen).is_some_and(|list| serving.any(|it| list.contains(&it)))
    };
    let mut listen = service.settings.listen.iter().filter_map(Endpoint::range);
    service.settings.transport == Transport::Tcp && listen.any(has_serving)
}

/// A server whose sessions must end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Dead {
    pub(super) service: String,
    pub(super) name: String,
    pub(super) address: SocketAddr,
    pub(super) same_port: bool,
    /// The server was drained with `--move`; otherwise it is down, or has another role.
    pub(super) is_away: bool,
}

impl Dead {
    /// The ports at which it has the clients of `listen`.
    pub(super) fn ports_for(&self, listen: PortRange) -> PortRange {
        if self.same_port { listen.with_ip(self.address.ip()) } else { self.address.into() }
    }

    /// Whether a connection of its service goes to this server.
    pub(super) fn has(&self, connection: &Connection) -> bool {
        self.ports_for(connection.service.into()).contains(connection.server)
    }
}

/// The address that a connection's server has in the plan. With `*`, that has another port than the connection.
pub(super) fn server_address(
    plan: &Plan,
    service: &str,
    listen: SocketAddr,
    reached: SocketAddr,
) -> SocketAddr {
    plan.service(service).map_or(reached, |service| service.settings.server_address(listen.port(), reached))
}

/// The services of a plan that the kernel forwards.
pub(super) fn forwarded(plan: &Plan) -> impl Iterator<Item = &ServicePlan> {
    let is_forwarded =
        |service: &&ServicePlan| !plan.is_passive && service.settings.data_path() == DataPath::Kernel;
    plan.services.iter().map(AsRef::as_ref).filter(is_forwarded)
}

/// Determines which servers get new clients.
pub(super) fn serving_now(plan: &Plan, now: Time) -> Serving {
    let mut all = Serving { generation: plan.generation, ..Serving::default() };
    for service in forwarded(plan) {
        let name = service.name.to_string();
        // Admissions change meanwhile, so a wait may end before the servers are read, or begin then.
        let was_pending = service.is_pending();
        let servers = serving_by_family(service, now);
        if was_pending || (servers.iter().all(Vec::is_empty) && awaits_server(service)) {
            all.pending.insert(name.clone());
        }
        let trials = [true, false].map(|is_ipv4| on_trial(service, is_ipv4, now));
        if trials.iter().any(|family| !family.is_empty()) {
            all.trials.insert(name.clone(), trials);
        }
        all.servers.push((name, servers));
    }
    all
}

/// Whether a decision or the next plan may bring a server. A removed primary is closed before that plan is in force.
fn awaits_server(service: &ServicePlan) -> bool {
    service.is_pending() || service.servers.iter().any(|server| server.state.is_removed())
}

fn serving_by_family(service: &ServicePlan, now: Time) -> [Vec<usize>; 2] {
    [true, false].map(|is_ipv4| serving(service, is_ipv4, now))
}

/// The addresses of these services.
pub(super) fn listen<'p>(services: impl Iterator<Item = &'p ServicePlan>) -> Listen {
    let of = |service: &ServicePlan| {
        let (transport, name) = (transport(service.settings.transport), service.name.to_string());
        let all: Vec<PortRange> = service.settings.listen.iter().filter_map(Endpoint::range).collect();
        all.into_iter().map(move |address| ((transport, address), name.clone()))
    };
    services.flat_map(of).collect()
}

/// The traffic of the proxied services. Of a wildcard listener, only the virtual addresses count.
pub(super) fn proxied(plan: &Plan, cluster: &ClusterConfig) -> Proxied {
    let mut all = Proxied::default();
    let vips: Vec<IpAddr> = cluster.vips.iter().flat_map(Vip::all_addresses).collect();
    for service in plan.services.iter().filter(|service| service.settings.data_path() == DataPath::Proxy) {
        let transport = transport(service.settings.transport);
        let listen = || service.settings.listen.iter().filter_map(Endpoint::range);
        for at in listen() {
            let addresses = if at.ip().is_unspecified() { &vips[..] } else { &[at.ip()] };
            all.listen.extend(addresses.iter().map(|ip| (transport, at.with_ip(*ip))));
        }
        for server in &service.servers {
            all.servers.extend(server.address.range().map(|at| (transport, at)));
            if server.settings.same_port {
                all.servers.extend(
                    listen().filter_map(|at| server.settings.ports_for(at)).map(|at| (transport, at)),
                );
            }
            all.sources.extend(server.source.as_ref().ok().and_then(|start| start.address()));
        }
    }
    all
}

/// The rules for all services. `interfaces`: those over which packets of clients and servers arrive; `local`: the
/// addresses of servers that belong to this node.
pub(super) fn rules(
    plan: &Plan,
    cluster: &ClusterConfig,
    serving: &Serving,
    interfaces: &BTreeSet<String>,
    local: &BTreeSet<IpAddr>,
) -> Vec<Service> {
    let services = forwarded(plan).zip(&serving.servers);
    let rule = |(service, (name, [v4, v6])): (&ServicePlan, &(String, [Vec<usize>; 2]))| Service {
        trials: serving.trials.get(name).map_or_else(Vec::new, |[on_trial_v4, on_trial_v6]| {
            [trials(service, v4, on_trial_v4), trials(service, v6, on_trial_v6)].concat()
        }),
        is_pending: serving.pending.contains(name),
        transparent: service.settings.transparent.then(|| interfaces.clone()),
        direct: service.settings.direct_return.then(|| interfaces.clone()),
        local_servers: service
            .servers
            .iter()
            .filter_map(|it| it.address.inet().filter(|at| local.contains(&at.ip())))
            .collect(),
        ..rule(service, cluster, (v4, v6))
    };
    services.map(rule).collect()
}

/// A server on trial gets clients only from the buckets that it will have when it is back.
fn trials(service: &ServicePlan, serving: &[usize], on_trial: &[usize]) -> Vec<ServerTrial> {
    let servers: Vec<&ServerPlan> =
        on_trial.iter().chain(serving).map(|position| &service.servers[*position]).collect();
    let owners = bucket_table(&servers, BUCKETS);
    let trial = |index: usize| {
        Some(ServerTrial {
            server: servers[index].address.inet()?,
            buckets: (0..)
                .zip(&owners)
                .filter(|(_, owner)| **owner == index)
                .map(|(bucket, _)| bucket)
                .collect(),
            interval: Rules::of(&service.settings).trial_interval,
        })
    };
    (0..on_trial.len()).filter_map(trial).collect()
}

fn rule(service: &ServicePlan, cluster: &ClusterConfig, (v4, v6): (&[usize], &[usize])) -> Service {
    let settings = &service.settings;
    let owners = |positions: &[usize]| {
        let servers: Vec<&ServerPlan> =
            positions.iter().map(|position| &service.servers[*position]).collect();
        let owners = bucket_table(&servers, BUCKETS).into_iter();
        owners.filter_map(|owner| servers[owner].address.inet()).collect::<Vec<SocketAddr>>()
    };
    let as_v4 = |address| if let SocketAddr::V4(address) = address { Some(address) } else { None };
    let as_v6 = |address| if let SocketAddr::V6(address) = address { Some(address) } else { None };
    let list = settings.clients.as_ref().and_then(|name| cluster.acls.iter().find(|acl| acl.name == *name));
    Service {
        name: settings.name.clone(),
        transport: transport(settings.transport),
        listen: settings.listen.iter().filter_map(Endpoint::range).collect(),
        with_port: settings.algorithm != Algorithm::SourceHash { with_port: false },
        buckets: Buckets {
            v4: owners(v4).into_iter().filter_map(as_v4).collect(),
            v6: owners(v6).into_iter().filter_map(as_v6).collect(),
        },
        servers: service.servers.iter().filter_map(|server| server.address.inet()).collect(),
        same_port: service
            .servers
            .iter()
            .filter(|it| it.settings.same_port)
            .filter_map(|it| it.address.inet())
            .collect(),
        sources: settings.source.into_iter().collect(),
        clients: list.map(access),
        rate: settings.client_rate.map(|rate| Rate { connections: rate.connections, within: rate.within }),
        trials: Vec::new(),
        is_pending: false,
        local_servers: Vec::new(),
        transparent: None,
        direct: None,
        logged: service.is_logged,
    }
}

pub(super) fn transport(transport: Transport) -> conntrack::Transport {
    match transport {
        Transport::Tcp => conntrack::Transport::Tcp,
        Transport::Udp => conntrack::Transport::Udp,
    }
}

/// Converts an access list. The configuration has already refused countries, and masks with gaps.
fn access(list: &Acl) -> Access {
    let entry = |entry: &cygnet_config::model::AclEntry| {
        let (address, prefix) = match entry.who {
            AclMatch::V4 { address, mask } => (IpAddr::V4(address), mask.to_bits().leading_ones()),
            AclMatch::V6 { address, prefix } => (IpAddr::V6(address), u32::from(prefix)),
            AclMatch::Country(_) | AclMatch::All => return None,
        };
        Some((entry.permit, Network { address, prefix: u8::try_from(prefix).unwrap_or(u8::MAX) }))
    };
    let (entries, otherwise) = list.effective();
    Access { entries: entries.iter().filter_map(entry).collect(), otherwise }
}

/// The servers whose sessions end: by their health, or because the operator sends their clients elsewhere.
/// `known`: the services that the kernel forwards, and those of which it still has connections.
pub(super) fn dead(ending: &Ending, known: &BTreeSet<&str>) -> Vec<Dead> {
    let away = ending.services.iter().flat_map(|service| {
        let away = service.servers.iter().filter(|server| server.admin == Admin::Away);
        away.map(|server| (&service.name, &server.name, &server.address, true))
    });
    let failed = ending.servers.iter().map(|((service, name), address)| (service, name, address, false));
    let all = away.chain(failed).filter(|(service, ..)| known.contains(&***service));
    let with_same_port: Vec<_> = ending.services.iter().filter(|it| it.settings.has_same_port()).collect();
    all.filter_map(|(service, name, address, is_away)| {
        // A server that has left the plan is taken to have been like those that remain.
        let same_port = with_same_port.iter().find(|it| it.name == *service).is_some_and(|plan| {
            plan.servers.iter().find(|it| it.address == *address).is_none_or(|it| it.settings.same_port)
        });
        Some(Dead {
            service: service.to_string(),
            name: name.to_string(),
            address: address.inet()?,
            same_port,
            is_away,
        })
    })
    .collect()
}

/// The UDP source ports of the node at position `before` among `nodes`. The ranges are disjoint, so that a new holder
/// never gives a client the port of a flow that it does not know yet.
pub(super) fn udp_ports(before: usize, nodes: usize) -> RangeInclusive<u16> {
    let share = (PORTS / nodes.max(1)).max(1);
    let first = FIRST_PORT + share * before.min(nodes.saturating_sub(1));
    let port = |port: usize| u16::try_from(port).unwrap_or(u16::MAX);
    port(first)..=port(first + share - 1)
}
