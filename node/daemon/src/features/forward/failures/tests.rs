use cygnet_config::model::DEFAULT_BLACKLIST;
use cygnet_config::parse_cluster;
use cygnet_netlink::netfilter::conntrack::Transport;
use cygnet_traffic::balance::serving;
use cygnet_traffic::clients::ClientTable;
use cygnet_traffic::plan::{Registry, SourceAddress};

use super::outages::{Outages, Stranded};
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

fn stranded(outages: &mut Outages, plan: &Plan, now: Time) -> Stranded {
    let installed = serving_now(plan, now);
    outages.take_stranded(now, plan, |service, server| installed.replaces(plan, service, server))
}

#[test]
fn only_the_first_trial_is_early_and_a_later_outage_begins_anew() {
    let (plan, mut outages) = (plan("udp", ""), Outages::default());
    let [first, _] = upstreams(&plan);
    for (refusal, trial) in [(0, 2000), (2000, 12_000), (12_000, 22_000), (99_000, 101_000)] {
        assert_eq!(stranded(&mut outages, &plan, at(refusal)), Stranded::default());
        outages.refusal(at(refusal), first, false);
        assert_eq!(first.service.blacklisted_until(0, at(refusal)), Some(at(trial)));
    }
}

#[test]
fn no_client_tries_a_server_that_has_a_check() {
    let plan = plan("udp", "check = { type = 'tcp' }");
    let [first, _] = upstreams(&plan);
    Outages::default().refusal(at(0), first, false);
    assert_eq!(serving(first.service, true, at(29_000)), [1]);
}

#[test]
fn after_an_outage_of_all_servers_the_one_that_stops_refusing_soon_gets_all_flows() {
    for back in [0, 1] {
        let (plan, mut outages) = (plan("udp", ""), Outages::default());
        let servers = upstreams(&plan);
        for (time, position) in [(0, 0), (1, 1), (9000, 0), (9001, 1), (10_000, 1 - back)] {
            outages.refusal(at(time), servers[position], false);
        }
        assert_eq!(serving(servers[0].service, true, at(11_500)), [back]);
    }
}

#[test]
fn all_flows_leave_a_stopped_server_once_the_rules_have_replaced_it() {
    let (plan, mut outages) = (plan("udp", ""), Outages::default());
    let [first, _] = upstreams(&plan);
    outages.refusal(at(0), first, true);
    assert_eq!(outages.take_stranded(at(1), &plan, |_, _| false), Stranded::default());
    assert_eq!(stranded(&mut outages, &plan, at(2)).servers, [("dns".into(), first.address)].into());
    assert_eq!(stranded(&mut outages, &plan, at(3)), Stranded::default());
}

#[test]
fn flows_stay_without_another_server_and_where_the_settings_say_so() {
    for keys in ["", "transparent = true", "check = { type = 'tcp', on_down = 'keep' }"] {
        let (plan, mut outages) = (plan("udp", keys), Outages::default());
        let [first, second] = upstreams(&plan);
        if keys.is_empty() {
            second.server.state.set_admission(Admission::Closed);
        }
        outages.refusal(at(0), first, true);
        outages.request(at(0), first, flow(first));
        assert_eq!(stranded(&mut outages, &plan, at(1500)), Stranded::default(), "{keys}");
    }
}

#[test]
fn a_flow_leaves_a_silent_server_unless_that_sends_anything() {
    for responds in [false, true] {
        let (plan, mut outages) = (plan("udp", ""), Outages::default());
        let [first, _] = upstreams(&plan);
        first.blacklist(at(0), DEFAULT_BLACKLIST);
        outages.request(at(5000), first, flow(first));
        assert_eq!(stranded(&mut outages, &plan, at(5900)), Stranded::default());
        if responds {
            outages.response(first);
        }
        assert_eq!(stranded(&mut outages, &plan, at(6000)).flows.is_empty(), responds);
        assert_eq!(first.is_blacklisted(at(6000)), !responds);
    }
}

#[test]
fn quick_restarts_move_no_bound_client() {
    for keys in ["algorithm = 'source-hash'", "algorithm = 'priority'"] {
        assert!(!tcp::needs_test(upstreams(&plan("tcp", keys))[0], at(0)));
        let (plan, mut outages) = (plan("udp", keys), Outages::default());
        let [first, _] = upstreams(&plan);
        assert!(!outages.refusal(at(0), first, true));
        outages.response(first);
        assert!(!outages.refusal(at(9000), first, true));
        assert_eq!(stranded(&mut outages, &plan, at(9001)), Stranded::default());
        assert!(outages.refusal(at(11_000), first, true));
        assert_eq!(stranded(&mut outages, &plan, at(11_001)).servers.len(), 1);
    }
}

#[test]
fn the_last_good_server_gives_the_others_one_trial() {
    let plan = plan("tcp", "");
    let [first, second] = upstreams(&plan);
    for (time, refusing, expected) in [(0, first, &[1][..]), (10, second, &[0]), (20, first, &[0, 1])] {
        assert!(tcp::needs_test(refusing, at(time)));
        refusing.blacklist(at(time), DEFAULT_BLACKLIST);
        assert_eq!(serving(first.service, true, at(time + 1)), expected);
    }
}

#[test]
fn a_restart_sends_no_connection_to_a_server_that_is_down() {
    let plan = plan("tcp", "");
    let [first, second] = upstreams(&plan);
    second.server.state.set_admission(Admission::LastResort);
    assert!(!tcp::needs_test(first, at(0)));
}
