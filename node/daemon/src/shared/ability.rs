//! Determines whether a node can serve each service, and whether the local checks of its virtual addresses pass. The
//! verdict, the elections, `switchover`, `node drain` and the node reports all use this result. Pure.

use std::collections::BTreeMap;

use cygnet_config::model::{
    ClusterConfig, DataPath, DsrBinding, Endpoint, Idle, Referrers, Server, Service, Vip,
};
use cygnet_ha::vip::ranking::fitness::Check;
use cygnet_traffic::health::{Cause, Decision, Health};
use cygnet_traffic::plan::Admission;

use crate::types::findings::VIP;
use crate::types::obstacle::Obstacle;
use crate::types::report::{UNABLE_REPORTED, Unable};

/// Maximum length of a reason in a report, characters. The node itself shows the whole text.
const REASON_CHARS_MAX: usize = 120;

/// Why a node cannot serve a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Inability {
    pub(crate) why: Obstacle,
    /// Whether another node may be able to serve it. False if the operator drained the servers or a client's
    /// connection has just failed, because then there is no reason to move an address.
    pub(crate) is_here: bool,
}

/// The services that a node cannot serve, by name, and the virtual addresses whose health check fails on it, with
/// [`VIP`].
pub(crate) type Inabilities = BTreeMap<String, Inability>;

/// Functions that return the current state of the node.
pub(crate) struct Inputs<'s> {
    /// Why a service has no certificate to present, if it needs one.
    pub(crate) certificate_problem: &'s dyn Fn(&Service) -> Option<String>,
    /// Why a service refuses clients although it listens.
    pub(crate) local_problem: &'s dyn Fn(&Service) -> Option<String>,
    /// The addresses on which a service cannot listen, each with the reason.
    pub(crate) listen_problems: &'s dyn Fn(&Service) -> Vec<String>,
    /// The state of a server.
    pub(crate) state: &'s dyn Fn(&Service, &Server) -> Decision,
    /// Why the program that belongs to a virtual address fails its health check on this node.
    pub(crate) program_problem: &'s dyn Fn(&Vip) -> Option<Obstacle>,
    /// The number of a worker that hangs. The kernel still gives it its share of the clients.
    pub(crate) hung_worker: Option<usize>,
}

/// Evaluates all services, including those that are only reached by routes of others. Nobody expects an idle one to
/// serve, unless it has a preview and a server that is not drained.
pub(crate) fn inabilities_of(cluster: &ClusterConfig, inputs: &Inputs<'_>) -> Inabilities {
    let idle = cluster.idle_services();
    let is_expected = |service: &&Service| match idle.get(&*service.name) {
        None => true,
        Some(Idle::Unused) => false,
        Some(Idle::Preview) => !is_drained(service, inputs),
    };
    let services = (cluster.services.iter().filter(is_expected))
        .filter_map(|service| inability(service, inputs).map(|inability| (service.name.clone(), inability)));
    let programs = cluster.vips.iter().filter_map(|vip| {
        let why = (inputs.program_problem)(vip)?;
        Some((format!("{VIP}{}", vip.name), Inability { why, is_here: true }))
    });
    let mut all: Inabilities = services.chain(programs).collect();
    for service in &cluster.services {
        let lacks_servers = |name: &&str| all.get(*name).is_some_and(|it| it.why.check == Check::Servers);
        if let Some(name) = service.auth_services().find(lacks_servers) {
            // The auth service itself counts in the ranking, once for all its sites.
            let why = format!("the auth service {name} has {}", Obstacle::no_server());
            all.entry(service.name.clone())
                .or_insert(Inability { why: Obstacle::new(Check::Login, why), is_here: false });
        }
    }
    all
}

fn is_drained(service: &Service, inputs: &Inputs<'_>) -> bool {
    let mut states = service.servers.iter().map(|server| (inputs.state)(service, server));
    !service.servers.is_empty() && states.all(|state| state.health == Health::Drained)
}

/// Why this node cannot serve a service, whatever its servers do.
fn local_fault(service: &Service, inputs: &Inputs<'_>) -> Option<Obstacle> {
    if let Some(why) = (inputs.certificate_problem)(service) {
        return Some(Obstacle::new(Check::Certificate, format!("no certificate: {why}")));
    }
    if let Some(why) = (inputs.local_problem)(service) {
        return Some(Obstacle::new(Check::Files, why));
    }
    if service.listen.is_empty() {
        return None;
    }
    if let Some(worker) = inputs.hung_worker.filter(|_| service.data_path() != DataPath::Kernel) {
        return Some(Obstacle::new(Check::Workers, format!("worker {worker} hangs")));
    }
    let problems = (inputs.listen_problems)(service);
    let first = problems.first().filter(|_| problems.len() >= service.listen.len())?;
    Some(Obstacle::new(Check::Listener, first))
}

fn inability(service: &Service, inputs: &Inputs<'_>) -> Option<Inability> {
    if let Some(why) = local_fault(service, inputs) {
        return Some(Inability { why, is_here: true });
    }
    if service.dummy || service.servers.iter().all(|server| server.on_demand) {
        return None;
    }
    let states = || service.servers.iter().map(|server| (inputs.state)(service, server));
    let serves = |state: Decision| match state.health {
        // Readers that fall back to the primary are served.
        Health::OtherRole => state.admission == Admission::LastResort,
        health => health.is_usable() && state.admission != Admission::Closed,
    };
    // A server that reports another role is within reach, and reports the same to all nodes.
    let may_serve_elsewhere = |(server, state): (&Server, Decision)| match state.health {
        Health::Drained => false,
        Health::OtherRole => server.address.inet().is_none_or(|address| address.ip().is_loopback()),
        _ => true,
    };
    (!states().any(serves)).then(|| Inability {
        why: Obstacle::no_server(),
        is_here: service.servers.iter().zip(states()).any(may_serve_elsewhere)
            && !states().any(|state| state.cause == Cause::Blacklist),
    })
}

/// The form for the report, which limits the number of services and the length of the reasons.
pub(crate) fn reported(inabilities: &Inabilities) -> Unable {
    let shortened = |(service, inability): (&String, &Inability)| {
        (service.clone(), inability.why.truncated(REASON_CHARS_MAX))
    };
    let services = inabilities.iter().take(UNABLE_REPORTED).map(shortened).collect();
    Unable { services, more: inabilities.len().saturating_sub(UNABLE_REPORTED) }
}

/// The names of the virtual addresses that lead to a service: its own, and those of services that route to
/// it. Empty if clients reach it through a node's own addresses, or not at all.
pub(crate) fn vips_of(cluster: &ClusterConfig, referrers: &Referrers<'_>, service: &Service) -> Vec<String> {
    let leads = |vip: &&Vip| {
        listens_on(service, vip) || referrers.of(&service.name).iter().any(|entry| listens_on(entry, vip))
    };
    cluster.vips.iter().filter(leads).map(|vip| vip.name.clone()).collect()
}

fn listens_on(service: &Service, vip: &Vip) -> bool {
    let listens = service.listen.iter().filter_map(Endpoint::inet).any(|at| {
        let same_family = |address: std::net::IpAddr| at.is_ipv6() || address.is_ipv4();
        match at.ip().is_unspecified() {
            true => vip.all_addresses().any(same_family),
            false => vip.has_address(at.ip()),
        }
    });
    listens
        || service
            .dsr
            .as_ref()
            .is_some_and(|direct| matches!(&direct.binding, DsrBinding::Vip(name) if *name == vip.name))
}

#[cfg(test)]
mod tests {
    use cygnet_config::parse_cluster;

    use super::*;

    const UP: Decision = Decision {
        health: Health::Up,
        cause: Cause::Check,
        admission: Admission::Open,
        ends_sessions: false,
    };
    const DOWN: Decision = Decision { health: Health::Down, admission: Admission::Closed, ..UP };
    const REPLICA: Decision = Decision { health: Health::OtherRole, ..DOWN };
    const DRAINED: Decision = Decision { health: Health::Drained, cause: Cause::Operator, ..UP };
    const BLACKLISTED: Decision = Decision { health: Health::Down, cause: Cause::Blacklist, ..UP };

    const TWO_SITES: &str = "[[vip]]\nname = \"www\"\naddress = \"192.0.2.100\"\nprotocol = \"vrrp3\"\nid = 51\nmode = \"hold\"\n\
        [[service]]\nname = \"front\"\nlisten = [\"192.0.2.100:443\"]\n\
        [[service.route]]\nnames = [\"shop.example.org\"]\nservice = \"shop\"\n\
        [[service]]\nname = \"shop\"\n[service.tls]\ncertificate = \"/etc/shop.crt\"\n\
        [[service.server]]\nname = \"s1\"\naddress = \"10.1.0.11:80\"\n\
        [[service.server]]\nname = \"s2\"\naddress = \"10.1.0.12:80\"\n\
        [[service]]\nname = \"own\"\nlisten = [\"10.0.0.1:80\", \"10.0.0.2:80\"]\n\
        [[service.server]]\nname = \"s1\"\naddress = \"10.1.0.11:80\"\n";

    /// The inabilities that count in the ranking.
    fn lost(inabilities: &Inabilities) -> Vec<String> {
        inabilities.iter().filter(|(_, it)| it.is_here).map(|(service, _)| service.clone()).collect()
    }

    fn cluster() -> ClusterConfig {
        parse_cluster(TWO_SITES, "c.toml").unwrap()
    }

    /// The inputs of a node without problems.
    fn well<'s>() -> Inputs<'s> {
        Inputs {
            certificate_problem: &|_| None,
            local_problem: &|_| None,
            listen_problems: &|_| Vec::new(),
            state: &|_, _| UP,
            program_problem: &|_| None,
            hung_worker: None,
        }
    }

    fn services(inputs: &Inputs<'_>) -> Inabilities {
        inabilities_of(&cluster(), inputs)
    }

    #[test]
    fn a_healthy_node_can_serve_everything() {
        assert_eq!(services(&well()), Inabilities::new());
    }

    #[test]
    fn a_service_that_is_only_reached_by_a_route_is_lost_without_its_certificate() {
        let certificate_problem =
            |service: &Service| (service.name == "shop").then(|| "shop.key: denied".to_owned());
        let found = services(&Inputs { certificate_problem: &certificate_problem, ..well() });
        assert_eq!(found["shop"].why.as_str(), "no certificate: shop.key: denied");
        assert_eq!(lost(&found), ["shop"]);
    }

    #[test]
    fn a_site_of_files_needs_only_the_servers_of_its_auth_service() {
        let text = "[[vip]]\nname = 'www'\nid = 1\naddress = '192.0.2.100'\n\
            [[service]]\nname = 'sso'\nservers = ['10.1.0.1:80']\nhttp.balance = 'request'\n\
            [[site]]\nnames = ['open']\nrule = [{ files = '/srv' }]\n\
            [[site]]\nnames = ['staff']\nrule = [{ files = '/srv' }]\nhttp.auth = { service = 'sso', path = '/' }";
        let cluster = parse_cluster(text, "c").unwrap();
        assert_eq!(inabilities_of(&cluster, &well()), Inabilities::new());
        let found = inabilities_of(&cluster, &Inputs { state: &|_, _| DOWN, ..well() });
        assert_eq!(found.keys().collect::<Vec<_>>(), ["sso", "staff"]);
        assert_eq!(lost(&found), ["sso"]);
        assert_eq!(vips_of(&cluster, &cluster.referrers(), &cluster.services[0]), ["www"]);
    }

    #[test]
    fn only_a_colour_that_gets_ordinary_clients_is_lost_when_it_is_drained() {
        let colour = |name: &str| {
            format!("[[service]]\nname = '{name}'\nservers = ['10.1.0.1:80']\nhttp.balance = 'request'\n")
        };
        let site = "[[site]]\nnames = ['shop']\ntls = false\nlisten = ['10.0.0.1:80']\n\
            rule = [{ clients = ['10.9.0.0/16'], service = 'preview' }, { service = 'live' }]\n";
        let cluster =
            parse_cluster(&(["live", "preview", "spare"].map(colour).concat() + site), "c").unwrap();
        let lost = |state| {
            Vec::from_iter(
                inabilities_of(&cluster, &Inputs { state: &move |_, _| state, ..well() }).into_keys(),
            )
        };
        assert_eq!(lost(DRAINED), ["live"]);
        assert_eq!(lost(DOWN), ["live", "preview"]);
    }

    #[test]
    fn a_service_is_lost_only_when_all_its_listeners_fail() {
        let listen_problems = |count: usize| move |_: &Service| vec!["cannot listen".to_owned(); count];
        assert_eq!(lost(&services(&Inputs { listen_problems: &listen_problems(1), ..well() })), ["front"]);
        assert_eq!(
            lost(&services(&Inputs { listen_problems: &listen_problems(2), ..well() })),
            ["front", "own"]
        );
        assert_eq!(lost(&services(&Inputs { hung_worker: Some(0), ..well() })), ["front", "own"]);
    }

    #[test]
    fn a_node_with_a_failing_vip_check_should_not_hold_the_address() {
        let program_problem =
            |vip: &Vip| (vip.name == "www").then(|| Obstacle::new(Check::Program, "refused"));
        let found = services(&Inputs { program_problem: &program_problem, ..well() });
        assert_eq!((lost(&found), found["vip www"].why.as_str()), (vec!["vip www".to_owned()], "refused"));
    }

    #[test]
    fn no_usable_server_stops_a_service_and_only_local_faults_move_an_address() {
        let all = |state| services(&Inputs { state: &move |_, _| state, ..well() });
        for (state, moves) in [(DOWN, 2), (DRAINED, 0), (BLACKLISTED, 0), (REPLICA, 0)] {
            let found = all(state);
            assert_eq!((found.len(), &found["shop"].why), (2, &Obstacle::no_server()), "{state:?}");
            assert_eq!(lost(&found).len(), moves, "{state:?}");
        }
        let rest = |first: Decision| {
            let state = move |_: &Service, server: &Server| match server.name.as_str() {
                "s1" => first,
                _ => DOWN,
            };
            services(&Inputs { state: &state, ..well() })
        };
        assert!(!rest(UP).contains_key("shop"));
        assert!(rest(DRAINED)["shop"].is_here, "the other one may be reached from elsewhere");
        assert!(!rest(BLACKLISTED)["shop"].is_here);
    }

    #[test]
    fn a_routed_service_depends_on_the_addresses_of_the_routing_service() {
        let cluster = cluster();
        let by = |name: &str| {
            let service = cluster.services.iter().find(|service| service.name == name).unwrap();
            vips_of(&cluster, &cluster.referrers(), service)
        };
        assert_eq!((by("front"), by("shop"), by("own")), (vec!["www".into()], vec!["www".into()], vec![]));
    }

    #[test]
    fn a_report_of_many_services_is_bounded_and_says_how_many_there_are() {
        let inability = Inability { why: "x".repeat(5000).into(), is_here: true };
        let many = (0..100).map(|n| (format!("{n:0>63}"), inability.clone())).collect();
        let reported = reported(&many);
        assert_eq!((reported.services.len(), reported.count()), (UNABLE_REPORTED, 100));
        assert!(serde_json::to_vec(&reported).unwrap().len() < crate::types::report::REPORT_BYTES_MAX / 3);
    }
}
