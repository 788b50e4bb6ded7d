use cygnet_ha::vip::Role;
use cygnet_traffic::tls::Stage;

use super::Incident;
use crate::reporting::status::Status;
use crate::reporting::status::tests::{many, trouble};
use crate::tests::fake::facts;
use crate::types::facts::{CertificateFacts, DrainedServer, Facts, ServiceFacts, Trouble};
use crate::types::findings::Verdict;
use crate::types::obstacle::Obstacle;
use crate::types::verdict::{Alarm, Level};

fn incidents(change: impl FnOnce(&mut Facts)) -> Vec<Incident> {
    let mut facts = facts();
    change(&mut facts);
    let status = Status::of(facts);
    assert_eq!(status.incidents.first().map_or(Verdict::Ok, |worst| worst.verdict), status.verdict);
    status.incidents
}

fn titles(incidents: &[Incident]) -> Vec<&str> {
    incidents.iter().map(|incident| incident.title.as_str()).collect()
}

/// Lets the servers on these machines fail.
fn fail(service: &mut ServiceFacts, machines: &[u8]) {
    service.troubles = machines.iter().map(|machine| trouble(&format!("s{machine}"), *machine)).collect();
    service.servers_failed = service.troubles.iter().map(|trouble| trouble.server.clone()).collect();
    service.servers_usable = service.servers - machines.len();
    service.unable = (service.servers_usable == 0).then_some(Obstacle::no_server());
}

fn lose_peer(facts: &mut Facts) {
    facts.members[1].connected = false;
    (facts.quorum.reached, facts.quorum.connected) = (false, 1);
}

#[test]
fn a_healthy_pair_has_no_incident() {
    assert_eq!(incidents(|_| ()), []);
}

#[test]
fn a_dead_node_is_one_incident_with_the_lost_quorum_and_standby() {
    let found = incidents(lose_peer);
    assert_eq!(titles(&found), ["node lb2 is unreachable"]);
    let details = found[0].details.join("\n");
    assert!(details.contains("no quorum") && details.contains("no standby"), "{details}");
    assert!(found[0].remedy.contains("systemctl status cygnet"));
    assert!(found[0].services_down.is_empty() && found[0].services_degraded.is_empty());
}

#[test]
fn a_lost_node_does_not_hide_a_fault_of_this_node() {
    let found = incidents(|facts| {
        lose_peer(facts);
        facts.quorum.stopped = Some("the disk is full".to_owned());
    });
    assert_eq!(titles(&found), ["node lb2 is unreachable", "the cluster has no quorum"]);
}

#[test]
fn unrelated_failures_are_separate_incidents_and_the_outage_is_first() {
    let found = incidents(|facts| {
        many(facts, 21);
        fail(&mut facts.services[2], &[30]);
        fail(&mut facts.services[12], &[11, 12]);
    });
    assert_eq!(titles(&found), ["2 servers of web-12 are down", "server s30 of web-02 is down"]);
    assert_eq!(found[0].services_down, ["web-12"]);
    assert_eq!(
        found[0].details,
        ["10.1.0.11, 10.1.0.12: it refuses connections", "no usable server is left for web-12"]
    );
    assert_eq!(found[1].services_degraded, ["web-02"]);
    assert_eq!(found[1].details[1], "web-02 runs on 1 of 2 servers");
}

#[test]
fn a_machine_that_several_services_share_is_one_incident() {
    let shared = |whole_host| {
        incidents(|facts| {
            many(facts, 3);
            for service in &mut facts.services {
                fail(service, &[11]);
                service.troubles[0].whole_host = whole_host;
            }
        })
    };
    assert_eq!(titles(&shared(true)), ["all servers on 10.1.0.11 are down"]);
    assert_eq!(titles(&shared(false)), ["3 servers on 10.1.0.11 are down"]);
}

#[test]
fn a_dead_process_is_named_with_its_port_and_a_dead_machine_without() {
    for (ports, whole_host, extent, location) in [
        ([80, 80, 80], false, "3", "10.1.0.11:80"),
        ([80, 80, 80], true, "all", "10.1.0.11:80"),
        ([80, 81, 80], false, "3", "10.1.0.11:80, 10.1.0.11:81"),
        ([80, 81, 80], true, "all", "10.1.0.11"),
    ] {
        let found = incidents(|facts| {
            many(facts, 3);
            for (service, port) in facts.services.iter_mut().zip(ports) {
                fail(service, &[11]);
                service.troubles[0].address = format!("10.1.0.11:{port}");
                service.troubles[0].whole_host = whole_host;
            }
        });
        assert_eq!(found[0].title, format!("{extent} servers on {location} are down"));
        assert_eq!(found[0].details[0], format!("{location}: it refuses connections"));
        assert!(found[0].remedy.contains(&format!("on {location};")), "{}", found[0].remedy);
    }
}

#[test]
fn a_server_that_is_named_after_its_address_is_shown_by_that_address() {
    for (name, shown) in [("10.1.0.11-9", "10.1.0.11:9"), ("10.1.0.11-2", "10.1.0.11-2")] {
        let found = incidents(|facts| {
            facts.services[0].servers_usable = 1;
            facts.services[0].troubles = vec![Trouble { address: "10.1.0.11:9".into(), ..trouble(name, 11) }];
        });
        assert_eq!(found[0].title, format!("server {shown} of web is down"));
    }
}

#[test]
fn many_dead_machines_are_one_incident() {
    let found = incidents(|facts| {
        many(facts, 250);
        for (service, machine) in facts.services.iter_mut().zip(1..=41) {
            fail(service, &[machine]);
        }
    });
    assert_eq!(titles(&found), ["all servers on 41 machines are down"]);
    assert_eq!((found[0].services_degraded.len(), found[0].details.len()), (41, 2));
}

#[test]
fn a_broken_path_is_not_blamed_on_the_server() {
    let found = incidents(|facts| {
        let (state, remedy) = ("down from lb2 only".into(), "check the network path".into());
        facts.services[0].troubles = vec![Trouble { here: false, state, remedy, ..trouble("s1", 11) }];
    });
    assert_eq!(titles(&found), ["server s1 of web is down from lb2 only"]);
    assert_eq!(found[0].remedy, "check the network path");
}

#[test]
fn a_service_whose_servers_are_all_drained_has_the_remedy_for_that() {
    let found = incidents(|facts| {
        let service = &mut facts.services[0];
        (service.servers_usable, service.servers_drained) = (0, 2);
        let drained = |name: &str, is_down| DrainedServer {
            label: name.to_owned(),
            is_down,
            remedy: format!("cygnet server ready web {name}"),
        };
        service.drained = vec![drained("s1", true), drained("s2", false)];
        service.unable = Some(Obstacle::no_server());
    });
    assert_eq!(titles(&found), ["service web has no usable server"]);
    assert_eq!(found[0].remedy, "return s2: cygnet server ready web s2");
}

#[test]
fn an_address_without_a_holder_takes_down_the_services_that_have_no_other() {
    let found = incidents(|facts| {
        many(facts, 3);
        facts.services[1].vips.push("inside".into());
        facts.services[2].vips.clear();
        (facts.vips[0].role, facts.vips[0].holder) = (Role::Standby, None);
    });
    assert_eq!(titles(&found), ["address www has no holder"]);
    assert_eq!(found[0].services_down, ["web-00"]);
    assert_eq!(found[0].services_degraded, ["web-01"]);
}

#[test]
fn the_title_of_an_unready_node_has_its_cause_or_its_worst_effect() {
    let unconfigured = incidents(|facts| {
        (facts.ready, facts.config.running, facts.config.committed) = (false, 0, 0);
        facts.vips.clear();
    });
    assert_eq!(titles(&unconfigured)[0], "the configuration is missing");
    let unheld = incidents(|facts| {
        facts.ready = false;
        (facts.vips[0].role, facts.vips[0].holder) = (Role::Standby, None);
    });
    assert_eq!(titles(&unheld), ["address www has no holder: node lb1 is not ready"]);
}

#[test]
fn an_expired_certificate_is_one_incident_for_all_its_services() {
    let found = incidents(|facts| {
        many(facts, 2);
        let expired =
            CertificateFacts { file: "/etc/www.pem".into(), not_after: 1, left_s: -5, stage: Stage::Ended };
        facts.services.iter_mut().for_each(|service| service.certificates = vec![expired.clone()]);
    });
    assert_eq!(titles(&found), ["services web-00, web-01 have a certificate to renew"]);
    assert_eq!(found[0].services_down, ["web-00", "web-01"]);
    assert_eq!(found[0].details.len(), 2, "{:?}", found[0].details);
}

#[test]
fn the_remedy_for_a_dead_database_does_not_lead_to_two_primaries() {
    let with_primary = |primary: &str| {
        incidents(|facts| {
            let service = &mut facts.services[0];
            fail(service, &[11]);
            service.primaries = vec![primary.to_owned()];
            if primary == "s11" {
                (service.servers_usable, service.unable) = (0, Some(Obstacle::no_server()));
            }
        })
        .remove(0)
    };
    let dead = with_primary("s11");
    assert_eq!(dead.details[1], "only replicas are left for web");
    assert!(dead.remedy.ends_with("or promote a replica of web, but not both"), "{}", dead.remedy);
    let promoted = with_primary("s12");
    assert!(promoted.remedy.ends_with("only as a replica: s12 is the primary of web"), "{}", promoted.remedy);
}

#[test]
fn services_whose_requests_all_fail_are_down_and_come_first() {
    let found = incidents(|facts| {
        many(facts, 4);
        fail(&mut facts.services[3], &[11]);
        let alarm = |service: &str, server: Option<&str>| Alarm {
            service: service.into(),
            server: server.map(str::to_owned),
            level: Level::Down,
            clients: 4,
            failing: 4,
            cause: "status 500".into(),
            ..Alarm::default()
        };
        facts.faults.alarms = vec![
            alarm("web-00", Some("s1")),
            alarm("web-01", None),
            alarm("web-01", Some("s1")),
            alarm("web-02", None),
            alarm("web-02", Some("s1")),
            alarm("web-02", Some("s2")),
        ];
    });
    assert_eq!(
        titles(&found),
        [
            "services web-01, web-02 are not serving clients",
            "service web-00 has failing clients or a failing test",
            "server s11 of web-03 is down"
        ]
    );
    assert!(found[0].details[3].ends_with("at server s2: status 500; also at s1"));
    assert_eq!(found[0].services_down, ["web-01", "web-02"]);
    assert!(found[1].remedy.contains("drain web-00 s1"));
}

#[test]
fn a_note_is_an_incident_that_affects_no_service() {
    let found = incidents(|facts| facts.insecure = true);
    assert_eq!(titles(&found), ["the cluster has unencrypted links"]);
    assert!(found[0].verdict == Verdict::Ok && found[0].services_degraded.is_empty());
}
