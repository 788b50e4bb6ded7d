//! Sample data for the fake node.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::vip::spread::SpreadHash;
use cygnet_base::vip::{Mode, Protocol};
use cygnet_daemon::base::api::types::Admin;
use cygnet_daemon::types::drill::{DrillMove, DrillVerdict, Drilled, Leg, ProbeResult, Vantage};
use cygnet_daemon::types::facts::{ConfigFacts, Facts, MemberFacts, QuorumFacts, ServiceFacts, SoftFacts};
use cygnet_daemon::types::report::NodeReport;
use cygnet_daemon::types::responses::ResponseCount;
use cygnet_daemon::types::servers::ServerView;
use cygnet_daemon::types::verdict::Evidence;
use cygnet_ha::spread::{NodeShare, SpreadRole, SpreadView};
use cygnet_ha::vip::{MovedView, Role, VipView, WireView};
use cygnet_traffic::health::Health;
use cygnet_traffic::plan::Distribution;
use cygnet_traffic::proxy::{OpenConnection, ServiceTimings};

pub(crate) const NODE: &str = r#"name = "lb1"
interface = "eth0"
[cluster]
name = "demo"
insecure = true
[[cluster.member]]
id = 1
name = "lb1"
address = "10.0.0.1:7300"
[[cluster.member]]
id = 2
name = "lb2"
address = "10.0.0.2:7300"
"#;

pub(crate) const CLUSTER: &str = r#"[[vip]]
name = "www"
address = "192.0.2.100"
protocol = "vrrp3"
id = 51
mode = "hold"
[[service]]
name = "web"
listen = ["192.0.2.100:80"]
[[service.server]]
name = "s1"
address = "10.1.0.11:8080"
[[service.server]]
name = "s2"
address = "10.1.0.12:8080"
"#;

/// A drill there and back, observed by a witness.
pub(crate) fn drilled() -> Drilled {
    let one = |leg, from: &str, to: &str| DrillMove {
        leg,
        vip: "www".into(),
        from: from.into(),
        to: to.into(),
        took_ms: Some(12),
        connections: Some(312),
        broken: None,
        stays: None,
    };
    let seen = |leg| ProbeResult {
        node: "w1".into(),
        leg,
        vantage: Vantage::Outside,
        attempts: 50,
        over_network: 50,
        failed: 0,
        gap_ms: 21,
        error: None,
    };
    Drilled {
        node: "lb1".into(),
        other: "lb2".into(),
        author: String::new(),
        began_ms: 1_764_331_200_000,
        took_ms: 2_400,
        verdict: Some(DrillVerdict::Passed),
        reasons: Vec::new(),
        moves: vec![one(Leg::There, "lb1", "lb2"), one(Leg::Back, "lb2", "lb1")],
        seen: vec![seen(Leg::There), seen(Leg::Back)],
    }
}

/// A virtual address that this node holds and the other one stands by for.
pub(crate) fn vip() -> VipView {
    VipView {
        name: "www".into(),
        address: "192.0.2.100".parse().unwrap(),
        addresses: vec!["192.0.2.100".parse().unwrap()],
        interface: "eth0".into(),
        interfaces: BTreeMap::new(),
        routes: Vec::new(),
        protocol: Protocol::Vrrp3,
        mode: Mode::Hold,
        id: 51,
        sync_group: None,
        virtual_mac: None,
        role: Role::Active,
        reason: "no other speaker".into(),
        role_age_ms: 62_000,
        priority: 150,
        holder: Some("10.0.0.1".parse().unwrap()),
        holder_priority: Some(150),
        holder_heard_ms: None,
        rivals: Vec::new(),
        address_present: true,
        adverts_heard: 4,
        adverts_sent: 62,
        discarded: vec![("checksum".into(), 2)],
        wire: WireView::default(),
        moved: MovedView::default(),
        strays: Vec::new(),
        takeover: cygnet_ha::vip::TakeoverView::default(),
        spread: None,
        is_moving: false,
        peer_terms: cygnet_ha::vip::PeerTerms::default(),
        ranking: cygnet_ha::vip::ranking::RankingView::default(),
        split_ends: 0,
    }
}

/// [`vip`] with `spread`, served by both nodes.
pub(crate) fn spread_vip() -> VipView {
    let share = |id: u64, buckets| NodeShare {
        node: format!("lb{id}"),
        id,
        role: SpreadRole::Serving,
        reason: String::new(),
        broken: false,
        weight: 100,
        buckets,
        share: 50,
        connections: None,
        route: false,
    };
    let spread = SpreadView {
        hash: Some(SpreadHash::Source),
        nodes: vec![share(1, 1020), share(2, 1019)],
        last_change: "served by lb1, lb2: lb2 is ready".into(),
        last_change_ms: 61_000,
        ..SpreadView::default()
    };
    VipView { spread: Some(spread), ..vip() }
}

fn member(id: u64, here: bool) -> MemberFacts {
    let report = NodeReport {
        ready: true,
        ready_reason: "all listeners are up".into(),
        drained: false,
        config_version: 41,
        roles: [("www".to_owned(), Role::Standby)].into(),
        servers_usable: 2,
        ..NodeReport::default()
    };
    MemberFacts {
        id,
        name: format!("lb{id}"),
        address: format!("10.0.0.{id}:7300").parse().unwrap(),
        witness: false,
        here,
        connected: true,
        via: None,
        heard_age_ms: (!here).then_some(120),
        report: (!here).then_some(report),
        report_age_ms: (!here).then_some(300),
        refusal: None,
        one_way: None,
        presence: None,
        unfit: None,
        is_unsteady: false,
    }
}

/// A pair without problems.
pub(crate) fn facts() -> Facts {
    Facts {
        bans: None,
        node: "lb1".into(),
        cluster: "demo".into(),
        program: "0.1.0".into(),
        uptime_ms: 3_723_000,
        ready: true,
        ready_reason: "all listeners are up".into(),
        drained: false,
        config: ConfigFacts { running: 41, committed: 41, ..ConfigFacts::default() },
        quorum: QuorumFacts {
            reached: true,
            connected: 2,
            voters: 2,
            needed: 2,
            leader: Some("lb1".into()),
            term: 3,
            stopped: None,
            upgrading: false,
            is_stalled: false,
        },
        insecure: false,
        tickets: None,
        contradictions: Vec::new(),
        unusable: Vec::new(),
        members: vec![member(1, true), member(2, false)],
        removed: false,
        removed_holders: Vec::new(),
        vips: vec![vip()],
        services: vec![ServiceFacts {
            evidence: Evidence {
                summary: "14 of 14 clients served".into(),
                clients: 14,
                served: 14,
                ..Evidence::default()
            },
            leads_to: Vec::new(),
            primaries: Vec::new(),
            deposed: Vec::new(),
            servers_untried: Vec::new(),
            sentinel_failure: None,
            name: "web".into(),
            listen: vec!["192.0.2.100:80".parse().unwrap()],
            is_forwarded: false,
            reload_check: None,
            listen_problems: Vec::new(),
            connections: 12,
            total: 3456,
            waiting: 0,
            failed: 1,
            unlogged: 0,
            directories: Vec::new(),
            servers: 2,
            servers_usable: 2,
            servers_drained: 0,
            drained: Vec::new(),
            servers_failed: Vec::new(),
            direct: None,
            unable: None,
            servers_enough: 2,
            vips: vec!["www".into()],
            missing: Vec::new(),
            troubles: Vec::new(),
            checks: Vec::new(),
            certificates: Vec::new(),
            reload_error: None,
        }],
        far_vips: Vec::new(),
        countries_problem: None,
        failing_hooks: Vec::new(),
        acme: Vec::new(),
        certificate_flaws: Vec::new(),
        names: Vec::new(),
        machines: Vec::new(),
        remembered: Vec::new(),
        soft: SoftFacts {
            clients: 7,
            clients_max: 65_536,
            queued: 0,
            queued_max: 4096,
            ..SoftFacts::default()
        },
        forward: None,
        before: Vec::new(),
        faults: cygnet_daemon::types::facts::TrafficFaults::default(),
    }
}

pub(crate) fn server(name: &str, last: u8) -> ServerView {
    ServerView {
        agent: None,
        idle: false,
        same_port: false,
        service: "web".into(),
        name: name.into(),
        address: format!("10.1.0.{last}:8080").parse().unwrap(),
        host: None,
        target: None,
        weight: 1,
        max: 0,
        admin: Admin::Ready,
        starting: None,
        waiting: 0,
        blacklisted_ms: None,
        source: Some("10.1.0.1".parse().unwrap()),
        source_problem: None,
        is_unresolved: false,
        connections: 6,
        total: 1728,
        failed: 0,
        responses_5xx: 0,
        to_server: 2_000,
        to_client: 50_000,
        check: None,
        silence: None,
        connect_check_age_ms: None,
        last_result: None,
        health: Health::Up,
        backup: false,
        deposed: false,
        ejected: None,
        machine: None,
    }
}

pub(crate) fn responses() -> Vec<ResponseCount> {
    let count = |server, by_class| ResponseCount { service: "web".into(), server, by_class };
    vec![count(None, [0, 900, 30, 4, 19]), count(Some("s1".into()), [0, 450, 0, 1, 17])]
}

/// 100 connections that took 5 ms, and 2 that a server broke off.
pub(crate) fn timing() -> ServiceTimings {
    let mut spread = Distribution { total: Duration::from_millis(510), ..Distribution::default() };
    spread.counts[3] = 102;
    let [connect, first_byte, duration] = [spread.clone(), spread.clone(), spread];
    let ends = vec![("done", 100), ("server", 2)];
    ServiceTimings {
        outcomes: vec![(cygnet_traffic::outcome::Outcome::Response, 9)],
        local_from_client: 80,
        local_to_client: 160,
        service: "web".into(),
        connect,
        first_byte,
        duration,
        ends,
        tls_failures: vec![("certificate-revoked", 3)],
    }
}

pub(crate) fn open((id, last, port): (u64, u8, u16)) -> OpenConnection {
    OpenConnection {
        id: Some(id),
        client: ([192, 0, 2, last], port).into(),
        service: "web".into(),
        server: Some("s1".into()),
        age: Duration::from_secs(id),
        idle: Duration::from_millis(300),
        from_client: 100 * id,
        to_client: 10_000 * id,
        by_kernel: false,
        front: None,
        process: None,
    }
}
