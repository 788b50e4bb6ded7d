//! Direct server return on a small network: this process balances.

mod stage;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use cygnet_base::time::Time;
use cygnet_config::model::{Acl, AclEntry, AclMatch, ClusterConfig, Endpoint, Server, Service, Transport};
use cygnet_traffic::access::acl::AccessList;
use cygnet_traffic::clients::ClientTable;
use cygnet_traffic::plan::{Admin, Registry, ServicePlan, SourceAddress};
use cygnet_traffic::proxy::dsr;

use stage::{ANSWER, CLIENTS, PIT, PORT, Peer, SERVICE, answers, in_namespace, run, until};

/// Two servers behind the service.
struct Servers {
    registry: Registry,
    config: ClusterConfig,
}

impl Servers {
    fn new() -> Self {
        let mut service = Service::new("web");
        service.servers = (1..=2)
            .map(|n| {
                Server::new(format!("s{n}"), Endpoint::Inet(SocketAddr::from(([192, 0, 2, 10 + n], PORT))))
            })
            .collect();
        let config = ClusterConfig { services: vec![service], ..ClusterConfig::default() };
        Self { registry: Registry::new(1), config }
    }

    fn plan(&self, drained: &str) -> Arc<ServicePlan> {
        let admin = |_: &str, server: &str| if server == drained { Admin::Drain } else { Admin::Ready };
        let clients = ClientTable::new(32);
        let plan = self.registry.plan(&self.config, &clients, &admin, &|_, _| Ok(SourceAddress::Kernel));
        Arc::clone(&plan.services[0])
    }
}

fn start(service: Arc<ServicePlan>, transport: Transport) -> dsr::Dsr {
    let settings = dsr::Settings {
        interface: "br0".into(),
        address: SERVICE,
        port: Some(PORT),
        transport,
        with_port: false,
        tarpit: true,
    };
    let begin = Instant::now();
    let running =
        dsr::start(settings, service, Arc::new(move || Time::ZERO + begin.elapsed())).expect("it starts");
    let who = AclMatch::V4 { address: PIT, mask: Ipv4Addr::BROADCAST };
    let acl = Acl { name: "pit".to_owned(), entries: vec![AclEntry { permit: true, who }] };
    running.set_tarpit(Some(Arc::new(AccessList::new(&acl, None))));
    running
}

#[test]
fn responses_go_from_the_servers_straight_to_the_clients() {
    if !in_namespace("dsr::responses_go_from_the_servers_straight_to_the_clients") {
        return;
    }
    run("ip", "link set lo up");
    // A fixed address: by default it changes with the bridge's ports.
    run("ip", "link add br0 address 02:00:00:00:00:80 type bridge");
    run("ip", "link set br0 up");
    let _servers = [Peer::start("s1", 11), Peer::start("s2", 12)];
    let servers = Servers::new();
    let service = servers.plan("nobody");
    let running = start(Arc::clone(&service), Transport::Tcp);
    until("both servers answer in ARP", || running.stats().reachable == 2);

    let output = Peer::start("client", 1).output();
    let all = answers(&output);
    let clients = usize::from(*CLIENTS.end());
    assert_eq!(all.iter().map(|(client, _)| client).collect::<BTreeSet<_>>().len(), clients, "{output}");
    let used: BTreeSet<_> = all.iter().map(|(_, server)| server.as_str()).collect();
    assert_eq!(used, BTreeSet::from(["s1", "s2"]), "{output}");
    assert!(output.contains("tarpit yes"), "{output}");

    // Only the clients' packets pass here: acknowledgments, not the responses.
    until("the bytes are counted", || service.servers[0].state.shard(0).to_server.get() > 0);
    let through: u64 = service.servers.iter().map(|server| server.state.shard(0).to_server.get()).sum();
    assert!(through > 0 && through < (clients * ANSWER / 4) as u64, "{through} bytes came through");
    assert_eq!(running.stats().lost, 0);

    running.serve(servers.plan("s1"));
    until("the drained server is out", || running.stats().reachable == 1);
    let output = Peer::start("client", 1).output();
    let used: BTreeSet<_> = answers(&output).into_iter().map(|(_, server)| server).collect();
    assert_eq!(used, BTreeSet::from(["s2".to_owned()]), "{output}");
}

#[test]
fn a_missing_interface_is_an_error_at_once() {
    let service = Servers::new().plan("nobody");
    let settings = dsr::Settings {
        interface: "no-such-link".into(),
        address: SERVICE,
        port: None,
        transport: Transport::Udp,
        with_port: true,
        tarpit: false,
    };
    let error = dsr::start(settings, service, Arc::new(|| Time::ZERO)).expect_err("there is none");
    assert_eq!(error.raw_os_error(), Some(19), "ENODEV");
}
