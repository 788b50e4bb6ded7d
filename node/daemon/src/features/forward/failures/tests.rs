use cygnet_config::parse_cluster;
use cygnet_netlink::netfilter::conntrack::Transport;
use cygnet_traffic::clients::ClientTable;
use cygnet_traffic::plan::{Registry, SourceAddress};

use super::stranded::{Stranded, WatchedFlows};
use super::*;
use crate::features::forward::rules::serving_now;

fn plan(transport: &str, keys: &str) -> Plan {
    let text = format!(
        "[[vip]]\nname = 'www'\naddress = '192.0.2.100'\nid = 51\n\
         [[service]]\nname = 'dns'\nlisten = ['192.0.2.100:53']\nforward = 'kernel'\ntransport = '{transport}'\n\
         servers = ['192.0.2.11:53', '192.0.2.12:53']\n{keys}\n"
    );
    let cluster = parse_cluster(&text, "c").unwrap();
    Registry::new(1)
        .plan(&cluster, &ClientTable::new(64), &|_, _| Admin::Ready, &|_, _| Ok(SourceAddress::Kernel))
}

fn upstreams(plan: &Plan) -> [Upstream<'_>; 2] {
    [11, 12].map(|host| Upstream::find(plan, "dns", ([192, 0, 2, host], 53).into()).unwrap())
}

fn at(milliseconds: u64) -> Time {
    Time::ZERO + Duration::from_millis(milliseconds)
}

fn flow(upstream: Upstream<'_>) -> Connection {
    let (client, service) = (([192, 0, 2, 9], 4711).into(), ([192, 0, 2, 100], 53).into());
    Connection { transport: Transport::Udp, client, service, server: upstream.address, source: client }
}

fn stranded(flows: &mut WatchedFlows, plan: &Plan, now: Time) -> Stranded {
    let installed = serving_now(plan, now);
    flows.take_stranded(
        now,
        upstreams(plan).into_iter().filter(|it| installed.replaces(plan, "dns", it.address)),
    )
}

const REFUSED: Evidence = Evidence::Failed(ServerFailure::Refused);

#[test]
fn all_flows_outlast_a_restart_and_leave_a_stopped_server_once_the_rules_have_replaced_it() {
    for keys in ["", "algorithm = 'source-hash'", "algorithm = 'priority'"] {
        let plan = plan("udp", keys);
        let mut flows = WatchedFlows::default();
        let [first, _] = upstreams(&plan);
        first.report(REFUSED, at(0));
        flows.request(at(0), first, flow(first));
        assert_eq!(stranded(&mut flows, &plan, at(1999)), Stranded::default());
        first.report(REFUSED, at(2000));
        assert_eq!(flows.take_stranded(at(2001), std::iter::empty()), Stranded::default());
        assert_eq!(stranded(&mut flows, &plan, at(2002)).servers, [("dns".into(), first.address)].into());
        assert_eq!(stranded(&mut flows, &plan, at(2003)), Stranded::default());
    }
}

#[test]
fn flows_stay_without_another_server_and_where_the_settings_say_so() {
    for keys in ["", "check = { type = 'tcp', on_down = 'keep' }"] {
        let plan = plan("udp", keys);
        let mut flows = WatchedFlows::default();
        let [first, second] = upstreams(&plan);
        if keys.is_empty() {
            second.server.state.set_admission(Admission::Closed);
        }
        first.report(REFUSED, at(0));
        flows.request(at(0), first, flow(first));
        first.report(REFUSED, at(3000));
        assert_eq!(stranded(&mut flows, &plan, at(3000)), Stranded::default(), "{keys}");
    }
}

#[test]
fn a_flow_leaves_a_silent_server_unless_that_sends_anything() {
    for responds in [false, true] {
        let plan = plan("udp", "");
        let mut flows = WatchedFlows::default();
        let [first, _] = upstreams(&plan);
        first.report(Evidence::Failed(ServerFailure::Silent), at(0));
        flows.request(at(5000), first, flow(first));
        assert_eq!(stranded(&mut flows, &plan, at(5900)), Stranded::default());
        if responds {
            flows.response(first);
        }
        assert_eq!(stranded(&mut flows, &plan, at(6000)).flows.is_empty(), responds);
    }
}

#[test]
fn a_restart_sends_no_connection_to_a_server_that_is_down() {
    let plan = plan("tcp", "");
    let [first, second] = upstreams(&plan);
    second.server.state.set_admission(Admission::LastResort);
    assert!(!first.has_alternative());
}
