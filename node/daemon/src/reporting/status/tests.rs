use cygnet_base::vip::Mode;
use cygnet_ha::consensus::{Contradiction, TicketKeyAge, TicketStatus};
use cygnet_ha::vip::Role;
use cygnet_traffic::tls::Stage;

use super::Status;
use crate::base::age::age;
use crate::tests::fake::{facts, vip};
use crate::types::facts::{CertificateFacts, DrainedServer, Facts, Presence, ServiceFacts, Trouble};
use crate::types::findings::Verdict;
use crate::types::obstacle::Obstacle;
use crate::types::report::{NodeReport, Phase, Unable, Unfit};

fn judged(change: impl FnOnce(&mut Facts)) -> (Verdict, String, Vec<String>) {
    let mut facts = facts();
    change(&mut facts);
    let status = Status::of(facts);
    (status.verdict, status.summary, status.reasons.into_iter().map(|reason| reason.what).collect())
}

#[test]
fn a_healthy_pair_is_ok() {
    let (verdict, summary, reasons) = judged(|_| ());
    assert_eq!(verdict, Verdict::Ok);
    assert_eq!(summary, "active=lb1 standby=lb2(ready) quorum=2/2 config=v41 in sync");
    assert!(reasons.is_empty(), "{reasons:?}");
}

#[test]
fn a_node_that_has_left_the_consensus_reports_why_and_does_not_blame_the_others() {
    let (verdict, _, reasons) = judged(|facts| {
        facts.quorum.reached = false;
        facts.quorum.stopped = Some("the disk is full".to_owned());
    });
    assert_eq!(verdict, Verdict::Degraded);
    let reported = "lb1 takes no part in the cluster any more: the disk is full";
    assert_eq!(reasons, [reported]);
}

#[test]
fn a_log_that_is_handed_over_in_an_upgrade_is_no_fault() {
    let (verdict, _, reasons) = judged(|facts| {
        facts.quorum.reached = false;
        facts.quorum.stopped = Some("a new process of this node is taking the log over".to_owned());
        facts.quorum.upgrading = true;
    });
    assert_eq!((verdict, reasons), (Verdict::Ok, vec!["lb1 is upgrading".to_owned()]));
}

#[test]
fn a_ticket_key_that_cannot_be_rotated_degrades() {
    let key = TicketKeyAge { number: 7, age_ms: 3 * 3_600_000 };
    let tickets = TicketStatus { wanted: true, current: Some(key), ..TicketStatus::default() };
    let fresh = judged(|facts| facts.tickets = Some(tickets.clone()));
    assert_eq!(fresh.0, Verdict::Ok);
    let late = judged(|facts| facts.tickets = Some(TicketStatus { late: true, ..tickets.clone() }));
    assert_eq!(
        (late.0, late.2),
        (Verdict::Degraded, vec!["session tickets are sealed with key 7 for 3h0m already".to_owned()])
    );
}

#[test]
fn an_expiring_certificate_is_noted_then_degrades_then_is_down() {
    let with = |stage, left_s| {
        judged(|facts| {
            let file = "/etc/cygnet/web.crt".to_owned();
            facts.services[0].certificates = vec![CertificateFacts { file, not_after: 0, left_s, stage }];
        })
    };
    let day = 86_400;
    assert_eq!(with(Stage::Good, 99 * day).2.len(), 0);
    let (verdict, _, reasons) = with(Stage::Soon, 20 * day + 3600);
    assert_eq!(verdict, Verdict::Ok);
    assert_eq!(reasons, ["service web: the certificate /etc/cygnet/web.crt ends in 20d1h"]);
    assert_eq!(with(Stage::Urgent, 2 * day).0, Verdict::Degraded);
    let (verdict, _, reasons) = with(Stage::Ended, -1);
    assert_eq!(verdict, Verdict::Down);
    assert_eq!(reasons, ["service web: the certificate /etc/cygnet/web.crt has ended: it is refused"]);
}

#[test]
fn a_lost_peer_degrades_and_its_last_report_is_ignored() {
    let (verdict, summary, reasons) = judged(|facts| {
        facts.members[1].connected = false;
        facts.members[1].heard_age_ms = Some(12_000);
        facts.quorum.reached = false;
        facts.quorum.connected = 1;
    });
    assert_eq!(verdict, Verdict::Degraded);
    assert_eq!(summary, "active=lb1 standby=lb2(unreachable) quorum=1/2 config=v41 unknown on lb2");
    assert_eq!(
        reasons,
        [
            "no quorum: 1 of 2 voters connected, 2 needed; traffic needs no quorum, changes are refused",
            "lb2 is not connected (last heard 12s ago)",
            "vip www (192.0.2.100) has no standby that is ready",
        ]
    );
}

#[test]
fn a_peer_that_never_connected_is_reported_as_such() {
    let (.., reasons) = judged(|facts| {
        facts.members[1].connected = false;
        facts.members[1].heard_age_ms = None;
        facts.members[1].report = None;
    });
    assert_eq!(reasons[0], "lb2 is not connected (never heard)");
}

#[test]
fn a_node_that_has_just_started_does_not_report_missing_peers() {
    let alone = |uptime_ms, presence| {
        move |facts: &mut Facts| {
            (facts.uptime_ms, facts.members[1].presence) = (uptime_ms, Some(presence));
            (facts.quorum.reached, facts.quorum.connected) = (false, 1);
            (facts.members[1].connected, facts.members[1].heard_age_ms) = (false, None);
        }
    };
    let (verdict, _, reasons) = judged(alone(400, Presence::Awaited));
    assert_eq!(verdict, Verdict::Degraded);
    let connecting = "started 400ms ago and not connected yet: 1 of 2 voters connected, 2 needed; traffic needs no quorum, changes wait";
    assert_eq!(reasons[0], connecting);
    assert!(!reasons.iter().any(|reason| reason.starts_with("lb2")), "{reasons:?}");
    let (.., reasons) = judged(alone(3_000, Presence::Lost));
    assert!(reasons[0].starts_with("no quorum: 1 of 2 voters connected"), "{reasons:?}");
    assert_eq!(reasons[1], "lb2 is not connected (never heard)");
}

#[test]
fn a_node_that_is_upgrading_is_not_missing() {
    let (verdict, summary, reasons) = judged(|facts| {
        (facts.members[1].connected, facts.members[1].presence) = (false, Some(Presence::Upgrading));
    });
    assert!(summary.contains("standby=lb2(upgrading)"), "{summary}");
    assert_eq!((verdict, reasons), (Verdict::Ok, vec!["lb2 is upgrading".to_owned()]));
}

#[test]
fn an_upgrade_lasts_until_the_new_process_has_completed_its_start() {
    let awaits_process = |presence, phase| {
        let mut member = facts().members.remove(1);
        member.connected = presence == Presence::Connected;
        member.presence = Some(presence);
        member.report.as_mut().expect("a report").phase = phase;
        member.awaits_process()
    };
    assert!(awaits_process(Presence::Connected, Phase::Upgrading));
    assert!(awaits_process(Presence::Upgrading, Phase::Upgrading));
    assert!(awaits_process(Presence::Connected, Phase::Starting));
    assert!(!awaits_process(Presence::Connected, Phase::Running));
    // The last report of a node that has died in its start must not delay a command.
    assert!(!awaits_process(Presence::Lost, Phase::Starting));
}

#[test]
fn a_stopped_log_degrades_and_is_not_in_sync() {
    let stopped = || Some(Unfit::LogStopped { reason: "the disk is full".into(), is_stalled: false });
    let (verdict, summary, reasons) = judged(|facts| facts.members[1].unfit = stopped());
    assert_eq!(verdict, Verdict::Degraded);
    assert!(summary.contains("standby=lb2(last resort)") && summary.ends_with("stopped on lb2"), "{summary}");
    assert!(reasons[0].ends_with("serves only as the last resort: the disk is full"), "{reasons:?}");
    let (_, summary, _) = judged(|facts| facts.members[0].unfit = stopped());
    assert!(summary.ends_with("stopped on lb1"), "{summary}");
}

#[test]
fn only_a_log_that_has_stopped_for_good_needs_a_restart() {
    for (is_stalled, member) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        let mut facts = facts();
        let reason = "the disk".to_owned();
        facts.quorum.reached = false;
        facts.quorum.connected = 1;
        if facts.members[member].here {
            facts.quorum.stopped = Some(reason.clone());
            facts.quorum.is_stalled = is_stalled;
        }
        facts.members[member].unfit = Some(Unfit::LogStopped { reason, is_stalled });
        let status = serde_json::to_string(&Status::of(facts)).unwrap();
        assert_eq!(status.contains("restart"), !is_stalled, "{status}");
        assert_eq!(status.contains("recovers by itself"), is_stalled, "{status}");
    }
}

#[test]
fn a_standby_that_is_not_ready_degrades() {
    let (verdict, summary, reasons) = judged(|facts| facts.members[1].report.as_mut().unwrap().ready = false);
    assert_eq!(verdict, Verdict::Degraded);
    assert!(summary.contains("standby=lb2(not ready)"), "{summary}");
    assert_eq!(reasons, ["vip www (192.0.2.100) has no standby that is ready"]);
}

#[test]
fn an_older_configuration_on_a_peer_degrades_but_not_on_a_witness() {
    let behind = |facts: &mut Facts| facts.members[1].report.as_mut().unwrap().config_version = 40;
    let (verdict, summary, reasons) = judged(behind);
    assert_eq!(verdict, Verdict::Degraded);
    assert!(summary.ends_with("config=v41 behind on lb2"), "{summary}");
    assert_eq!(reasons, ["lb2 runs config v40, not v41"]);
    let (verdict, ..) = judged(|facts| {
        behind(facts);
        facts.members[1].witness = true;
    });
    assert_eq!(verdict, Verdict::Ok);
}

#[test]
fn a_configuration_that_does_not_run_here_degrades() {
    let (verdict, summary, reasons) = judged(|facts| {
        facts.config.committed = 42;
        facts.config.problem = Some("no interface for vip www".into());
        facts.members[1].report.as_mut().unwrap().config_version = 42;
    });
    assert_eq!(verdict, Verdict::Degraded);
    assert!(summary.ends_with("config=v41 behind v42"), "{summary}");
    assert_eq!(reasons, ["config v42 does not run here: no interface for vip www"]);
}

#[test]
fn a_node_without_a_configuration_names_the_next_step() {
    let (verdict, summary, reasons) = judged(|facts| {
        (facts.config.running, facts.config.committed) = (0, 0);
        facts.vips.clear();
        facts.services.clear();
        facts.members[1].report.as_mut().unwrap().roles.clear();
    });
    assert_eq!(verdict, Verdict::Degraded);
    assert!(summary.contains("config=v0"), "{summary}");
    assert_eq!(reasons, ["no configuration was ever applied"]);
}

#[test]
fn two_holders_are_down() {
    let (verdict, _, reasons) =
        judged(|facts| facts.vips[0].rivals = vec!["10.0.0.1".parse().unwrap(), "10.0.0.2".parse().unwrap()]);
    assert_eq!(verdict, Verdict::Down);
    assert_eq!(reasons, ["vip www (192.0.2.100) has several holders: 10.0.0.1, 10.0.0.2"]);
}

#[test]
fn an_address_without_a_holder_is_down_and_comes_first() {
    let (verdict, summary, reasons) = judged(|facts| {
        facts.ready = false;
        facts.ready_reason = "starting".into();
        facts.vips[0].role = Role::Standby;
        facts.vips[0].holder = None;
    });
    assert_eq!(verdict, Verdict::Down);
    assert!(summary.starts_with("active=none standby=lb1(not ready),lb2(ready)"), "{summary}");
    assert_eq!(
        reasons,
        ["vip www (192.0.2.100) has no holder", "lb1 is not ready to hold addresses: starting"]
    );
}

#[test]
fn an_active_role_without_the_address_is_down() {
    let (verdict, _, reasons) = judged(|facts| facts.vips[0].address_present = false);
    assert_eq!(verdict, Verdict::Down);
    assert_eq!(reasons, ["vip www (192.0.2.100) is active here, but the address is not on eth0"]);
}

#[test]
fn a_role_that_is_down_here_degrades_while_the_peer_holds_the_address() {
    let (verdict, _, reasons) = judged(|facts| {
        facts.vips[0].role = Role::Down;
        facts.vips[0].reason = "eth0 is down".into();
        facts.vips[0].holder = Some("10.0.0.2".parse().unwrap());
        facts.members[1].report.as_mut().unwrap().roles.insert("www".into(), Role::Active);
    });
    assert_eq!(verdict, Verdict::Degraded);
    assert_eq!(
        reasons,
        [
            "vip www (192.0.2.100) is down here: eth0 is down",
            "vip www (192.0.2.100) has no standby that is ready"
        ]
    );
}

#[test]
fn a_watched_address_needs_no_standby_of_ours() {
    let (verdict, ..) = judged(|facts| {
        facts.vips[0].mode = Mode::Watch;
        facts.members[1].report.as_mut().unwrap().roles.clear();
    });
    assert_eq!(verdict, Verdict::Ok);
}

#[test]
fn a_single_node_needs_no_standby() {
    let (verdict, summary, _) = judged(|facts| {
        facts.members.pop();
        facts.quorum.connected = 1;
        facts.quorum.voters = 1;
        facts.quorum.needed = 1;
    });
    assert_eq!(verdict, Verdict::Ok);
    assert_eq!(summary, "active=lb1 standby=none quorum=1/1 config=v41 in sync");
}

#[test]
fn addresses_spread_over_both_nodes_are_named() {
    let (_, summary, _) = judged(|facts| {
        let mut mail = vip();
        mail.name = "mail".into();
        mail.role = Role::Standby;
        facts.vips.push(mail);
        facts.members[1].report.as_mut().unwrap().roles.insert("mail".into(), Role::Active);
    });
    assert!(summary.starts_with("active=lb1(www),lb2(mail) standby=none"), "{summary}");
}

/// A server that refuses connections, on a machine where no other server works either.
pub(super) fn trouble(server: &str, last: u8) -> Trouble {
    Trouble {
        server: server.into(),
        host: format!("10.1.0.{last}"),
        what: "down: it refuses connections, for 12s".into(),
        state: "down".into(),
        cause: "it refuses connections".into(),
        remedy: "check the server".into(),
        here: true,
        spare: false,
        failed: false,
        whole_host: true,
        ..Trouble::default()
    }
}

/// `count` copies of the existing service, each with its own name.
pub(super) fn many(facts: &mut Facts, count: usize) {
    let one = facts.services[0].clone();
    let service = |n| ServiceFacts { name: format!("web-{n:02}"), ..one.clone() };
    facts.services = (0..count).map(service).collect();
}

#[test]
fn min_usable_servers_are_ok() {
    let with = |enough| {
        judged(|facts| {
            let service = &mut facts.services[0];
            (service.servers_usable, service.servers_enough) = (1, enough);
            service.servers_failed = vec!["s2".into()];
            service.troubles = vec![trouble("s2", 12)];
        })
    };
    let (verdict, _, reasons) = with(1);
    assert_eq!((verdict, reasons.len()), (Verdict::Ok, 0), "{reasons:?}");
    assert_eq!(with(2).0, Verdict::Degraded);
}

#[test]
fn a_failed_machine_is_named_once_for_all_its_services() {
    let (verdict, _, reasons) = judged(|facts| {
        many(facts, 50);
        for service in &mut facts.services[..7] {
            service.servers_usable = 1;
            service.troubles = vec![trouble("s2", 13)];
        }
    });
    assert_eq!(verdict, Verdict::Degraded);
    assert_eq!(
        reasons,
        [
            "all servers on 10.1.0.13 are down: 7 services (web-00, web-01, web-02 and 4 more): it refuses connections"
        ]
    );
}

#[test]
fn a_full_machine_is_not_called_down() {
    let (.., reasons) = judged(|facts| {
        many(facts, 2);
        for service in &mut facts.services {
            service.troubles = vec![Trouble { state: "full".into(), failed: true, ..trouble("s2", 13) }];
        }
    });
    assert_eq!(
        reasons,
        ["all servers on 10.1.0.13 are full: 2 services (web-00, web-01): it refuses connections"]
    );
}

#[test]
fn a_node_that_reaches_no_server_reports_two_lines() {
    let (verdict, _, reasons) = judged(|facts| {
        many(facts, 50);
        for service in &mut facts.services {
            (service.servers_usable, service.unable) = (0, Some("no usable server".into()));
            service.troubles = (11..41).map(|last| trouble("s", last)).collect();
        }
    });
    assert_eq!(verdict, Verdict::Down);
    let expected = [
        "services web-00, web-01, web-02 and 47 more: no usable server: server s is down: it refuses connections, for 12s; 1499 more failed",
        "none of 30 machines can be used from here: 10.1.0.11 is down: it refuses connections, for 12s",
    ];
    assert_eq!(reasons, expected);
}

#[test]
fn a_spare_server_that_is_down_is_not_counted_among_the_others() {
    let (verdict, _, reasons) = judged(|facts| {
        facts.services[0].troubles = vec![Trouble { spare: true, ..trouble("sorry", 13) }];
    });
    assert_eq!(verdict, Verdict::Degraded);
    assert_eq!(reasons, ["service web: spare server sorry is down: it refuses connections, for 12s"]);
}

/// The services that lb2 reports as unavailable.
fn elsewhere(facts: &mut Facts, service: &str, why: &str) {
    let services = [(service.to_owned(), why.into())].into();
    facts.members[1].report.as_mut().unwrap().unable = Some(Unable { services, more: 0 });
}

#[test]
fn another_index_page_on_a_peer_gets_a_note() {
    for (there, notes) in
        [(None, &[][..]), (Some(7), &[]), (Some(8), &["lb2 has another index.html for web"])]
    {
        let (verdict, _, reasons) = judged(|facts| {
            let index_digests = [("web".to_owned(), 7)].into();
            facts.members[0].report =
                Some(NodeReport { config_version: 41, index_digests, ..NodeReport::default() });
            facts.members[1]
                .report
                .as_mut()
                .unwrap()
                .index_digests
                .extend(there.map(|it| ("web".to_owned(), it)));
        });
        assert_eq!(verdict, Verdict::Ok);
        assert_eq!(reasons, notes);
    }
}

#[test]
fn configurations_that_differ_under_one_number_are_not_in_sync() {
    let with = |here, there| {
        judged(|facts| {
            let own = NodeReport { config_version: 41, config_digest: here, ..NodeReport::default() };
            facts.members[0].report = Some(own);
            facts.members[1].report.as_mut().unwrap().config_digest = there;
        })
    };
    let (verdict, summary, reasons) = with(7, 8);
    assert_eq!((verdict, reasons), (Verdict::Degraded, vec!["lb2 runs another v41 than lb1".to_owned()]));
    assert!(summary.ends_with("config=v41 contradictory"), "{summary}");
    assert_eq!(with(7, 7).0, Verdict::Ok);
    assert_eq!(with(7, 0).0, Verdict::Ok, "it has not reported that yet");
    let contradiction =
        Contradiction { node: 2, name: "lb2".into(), other: 1, other_name: "lb1".into(), index: 9 };
    let (verdict, summary, reasons) = judged(|facts| facts.contradictions = vec![contradiction.clone()]);
    assert_eq!((verdict, reasons), (Verdict::Degraded, vec![contradiction.what()]));
    assert!(summary.ends_with("contradictory"), "{summary}");
}

#[test]
fn each_node_gets_a_line_for_the_services_it_cannot_serve() {
    let mut facts = facts();
    elsewhere(&mut facts, "web", "no usable server");
    let there = "lb2 cannot serve web: no usable server";
    assert_eq!(Status::of(facts.clone()).unable(), [there]);
    facts.services[0].listen_problems = vec!["cannot listen on 192.0.2.100:81: Address in use".into()];
    let here = "lb1 cannot serve web: cannot listen on 192.0.2.100:81: Address in use";
    assert_eq!(Status::of(facts).unable(), [here, there]);
}

#[test]
fn a_standby_that_cannot_serve_something_degrades() {
    let (verdict, summary, reasons) =
        judged(|facts| elsewhere(facts, "web", "no certificate: web.key: denied"));
    assert_eq!(verdict, Verdict::Degraded);
    assert!(summary.starts_with("active=lb1 standby=lb2(without web)"), "{summary}");
    assert_eq!(reasons, ["lb2 cannot serve web: no certificate: web.key: denied"]);
}

#[test]
fn a_holder_that_cannot_serve_something_is_down_and_a_standby_only_degrades() {
    let lb2_holds = |facts: &mut Facts| {
        facts.vips[0].role = Role::Standby;
        let report = facts.members[1].report.as_mut().unwrap();
        report.roles.insert("www".into(), Role::Active);
        report.unable = Some(Unable::default());
    };
    let (verdict, _, reasons) = judged(|facts| {
        lb2_holds(facts);
        facts.services[0].unable = Some("cannot listen on 192.0.2.100:80: Address already in use".into());
    });
    assert_eq!(verdict, Verdict::Degraded);
    let reported = "lb1 cannot serve web: cannot listen on 192.0.2.100:80: Address already in use";
    assert_eq!(reasons, [reported]);
    let (verdict, _, reasons) = judged(|facts| {
        lb2_holds(facts);
        elsewhere(facts, "web", "no usable server");
    });
    assert_eq!(
        (verdict, reasons),
        (Verdict::Down, vec!["lb2 cannot serve web: no usable server".to_owned()])
    );
    let (verdict, _, reasons) = judged(|facts| {
        lb2_holds(facts);
        elsewhere(facts, "web", "no usable server");
        facts.services[0].unable = Some("no usable server".into());
    });
    assert_eq!((verdict, reasons.len()), (Verdict::Down, 1), "once is enough: {reasons:?}");
}

#[test]
fn a_listen_address_is_reported_only_if_no_node_has_it() {
    let with = |elsewhere: Option<&str>| {
        judged(|facts| {
            facts.services[0].listen = vec!["192.0.2.10:80".into()];
            facts.services[0].missing = vec!["192.0.2.10".parse().unwrap()];
            let own = elsewhere.map(|address| vec![address.parse().unwrap()]);
            facts.members[1].report.as_mut().unwrap().addresses = own;
        })
    };
    let (verdict, _, reasons) = with(Some("192.0.2.2"));
    assert_eq!(verdict, Verdict::Down);
    assert_eq!(reasons, ["service web listens on 192.0.2.10, which no node has"]);
    assert_eq!(with(Some("192.0.2.10")).0, Verdict::Ok);
    assert_eq!(with(None).0, Verdict::Ok, "it has not reported that yet");
}

#[test]
fn harmless_anomalies_are_reported_without_changing_the_verdict() {
    let (verdict, _, reasons) = judged(|facts| {
        let end = |not_after| CertificateFacts {
            file: "web.crt".into(),
            not_after,
            left_s: 90 * 86_400,
            stage: Stage::Good,
        };
        facts.services[0].certificates = vec![end(90 * 86_400)];
        let own = NodeReport { unix_ms: 1_800_000_000_000, ..NodeReport::default() };
        facts.members[0].report = Some(own);
        let report = facts.members[1].report.as_mut().unwrap();
        report.unix_ms = 1_800_000_000_000 - 86_400_000;
        report.certificates = [("web".to_owned(), 4 * 86_400)].into();
    });
    assert_eq!(verdict, Verdict::Ok);
    let expected = [
        "the clock of lb2 is 23h59m behind that of lb1",
        "lb2 has another certificate for service web (ends in 4d0h)",
    ];
    assert_eq!(reasons, expected);
}

#[test]
fn a_new_certificate_that_does_not_fit_degrades_before_the_node_is_restarted() {
    let (verdict, _, reasons) =
        judged(|facts| facts.services[0].reload_error = Some("web.key is not the key of web.crt".into()));
    assert_eq!(verdict, Verdict::Degraded);
    let reported = "service web: a file cannot be used, and its former version, if any, stays in use: web.key is not the key of web.crt";
    assert_eq!(reasons, [reported]);
}

#[test]
fn a_router_that_is_no_member_is_named() {
    let (verdict, _, reasons) = judged(|facts| {
        facts.vips[0].role = Role::Standby;
        facts.vips[0].holder = Some("192.0.2.9".parse().unwrap());
        let report = facts.members[1].report.as_mut().unwrap();
        report.addresses = Some(vec!["192.0.2.2".parse().unwrap()]);
    });
    assert_eq!(verdict, Verdict::Ok);
    assert_eq!(reasons, ["vip www: 192.0.2.9 holds it, and is no member of this cluster"]);
}

#[test]
fn two_nodes_that_both_report_an_address_are_two_holders() {
    let split = |role_age_ms| {
        judged(|facts| {
            facts.vips[0].role_age_ms = role_age_ms;
            facts.members[1].report.as_mut().unwrap().roles.insert("www".into(), Role::Active);
        })
    };
    let (verdict, _, reasons) = split(62_000);
    assert_eq!(verdict, Verdict::Down);
    assert_eq!(reasons, ["vip www (192.0.2.100) has several holders: lb1, lb2"]);
    assert!(split(100).0 < Verdict::Down, "the last word of the one that has just handed it over");
}

#[test]
fn a_node_without_its_interface_does_not_report_a_missing_holder() {
    let (verdict, summary, reasons) = judged(|facts| {
        (facts.vips[0].role, facts.vips[0].holder) = (Role::Down, None);
        facts.vips[0].reason = "eth0 is down".into();
        facts.members[1].report.as_mut().unwrap().roles.insert("www".into(), Role::Active);
    });
    assert_eq!(verdict, Verdict::Degraded);
    assert!(summary.starts_with("active=lb2 standby=lb1(not ready)"), "{summary}");
    assert_eq!(reasons[0], "vip www (192.0.2.100) is down here: eth0 is down");
}

#[test]
fn a_failed_server_degrades_and_no_server_is_down() {
    let (verdict, _, reasons) = judged(|facts| {
        facts.services[0].servers_usable = 1;
        facts.services[0].troubles = vec![trouble("s2", 12)];
    });
    assert_eq!(verdict, Verdict::Degraded);
    assert_eq!(reasons, ["service web: server s2 is down: it refuses connections, for 12s"]);
    let (verdict, _, reasons) = judged(|facts| {
        facts.services[0].servers_usable = 0;
        facts.services[0].servers_drained = 1;
        facts.services[0].servers_failed = vec!["s2".into()];
        facts.services[0].unable = Some("no usable server".into());
    });
    assert_eq!(verdict, Verdict::Down);
    assert_eq!(reasons, ["service web: no usable server (1 drained, 1 failed)"]);
}

#[test]
fn the_advice_restores_the_most_services_and_says_if_some_are_left() {
    // The commands that return the servers of two services. `!` marks a dead server.
    let advice = |services: [&str; 2], failed: &[&str]| {
        let mut facts = facts();
        let first = facts.services.remove(0);
        let server = |command: &str| DrainedServer {
            label: "s".into(),
            is_down: command.starts_with('!'),
            remedy: command.trim_start_matches('!').into(),
        };
        for (name, commands) in ["web", "api"].into_iter().zip(services) {
            facts.services.push(ServiceFacts {
                name: name.into(),
                servers_usable: 0,
                servers_drained: commands.split(' ').count(),
                servers_failed: failed.iter().map(ToString::to_string).collect(),
                drained: commands.split(' ').map(server).collect(),
                unable: Some(Obstacle::no_server()),
                ..first.clone()
            });
        }
        Status::of(facts).reasons.remove(0).remedy
    };
    assert_eq!(advice(["one two", "one two"], &[]), "return s: one");
    assert_eq!(advice(["one two", "!one two"], &[]), "return s: two");
    assert_eq!(advice(["one", "two"], &[]), "return a server of each service, and begin with s: one");
    assert!(advice(["one", "two"], &["dead"]).ends_with("s for some of these services: one"));
}

#[test]
fn the_end_of_a_drain_is_advised_only_if_the_drained_server_would_serve() {
    let reason = |is_down: bool| {
        let mut facts = facts();
        let service = &mut facts.services[0];
        service.servers_usable = 0;
        service.servers_drained = 1;
        service.servers_failed = vec!["s2".into()];
        service.troubles = vec![trouble("s2", 12)];
        service.drained =
            vec![DrainedServer { label: "s1".into(), is_down, remedy: "cygnet server ready web s1".into() }];
        service.unable = Some(Obstacle::no_server());
        Status::of(facts).reasons.remove(0)
    };
    let alive = reason(false);
    assert!(alive.what.ends_with("; 1 drained"), "{alive:?}");
    assert!(alive.remedy.ends_with("; or return the drained s1: cygnet server ready web s1"), "{alive:?}");
    let dead = reason(true);
    assert!(dead.what.ends_with("; 1 drained (down as well: s1)"), "{dead:?}");
    assert!(!dead.remedy.contains("server ready"), "{dead:?}");
}

#[test]
fn a_standby_that_is_cut_off_beside_two_primaries_names_that_cause_and_the_advertiser() {
    let (_, summary, reasons) = judged(|facts| {
        facts.members[1].connected = false;
        facts.members[1].report = None;
        facts.vips[0].role = Role::Standby;
        facts.vips[0].holder = Some("10.0.0.2".parse().unwrap());
        facts.services[0].servers_usable = 0;
        facts.services[0].primaries = vec!["s1".into(), "s2".into()];
        facts.services[0].unable = Some("no usable server".into());
    });
    assert!(summary.starts_with("active=10.0.0.2 "), "{summary}");
    let has = |end: &str| reasons.iter().any(|reason| reason.ends_with(end));
    assert!(has("(several are primaries, and the one in use is not known here)"), "{reasons:?}");
    assert!(has("service web: several primaries (s1, s2)"), "{reasons:?}");
}

#[test]
fn clients_are_not_said_to_stay_with_a_primary_that_fails_here() {
    let (_, _, reasons) = judged(|facts| {
        facts.services[0].primaries = vec!["s1".into(), "s2".into()];
        facts.services[0].servers_failed = vec!["s1".into()];
    });
    let expected = "service web: several primaries (s1, s2); s1 fails here, but may serve another node";
    assert!(reasons.iter().any(|reason| reason == expected), "{reasons:?}");
}

#[test]
fn a_drained_server_does_not_degrade() {
    let (verdict, ..) = judged(|facts| {
        facts.services[0].servers_usable = 1;
        facts.services[0].servers_drained = 1;
    });
    assert_eq!(verdict, Verdict::Ok);
}

#[test]
fn a_service_that_does_not_listen_is_down() {
    let (verdict, _, reasons) =
        judged(|facts| facts.services[0].listen_problems = vec!["192.0.2.100:80: address in use".into()]);
    assert_eq!(verdict, Verdict::Down);
    assert_eq!(reasons, ["service web: 192.0.2.100:80: address in use"]);
}

#[test]
fn a_witness_derives_its_verdict_from_the_reports_of_the_others() {
    let (verdict, summary, _) = judged(|facts| {
        facts.members.swap(0, 1);
        let mut witness = facts.members[1].clone();
        witness.name = "w1".into();
        witness.witness = true;
        facts.members[1].here = false;
        let mut report = facts.members[0].report.clone().unwrap();
        report.roles.insert("www".into(), Role::Active);
        facts.members[1].report = Some(report);
        facts.members.push(witness);
        (facts.node, facts.ready) = ("w1".into(), false);
        facts.vips.clear();
        facts.services.clear();
    });
    assert_eq!(verdict, Verdict::Ok);
    assert_eq!(summary, "active=lb1 standby=lb2(ready) quorum=2/2 config=v41 in sync");
}

#[test]
fn a_cluster_whose_remaining_balancer_runs_no_configuration_is_down() {
    let verdict = |presence: Presence| {
        let (verdict, ..) = judged(|facts| {
            facts.vips.clear();
            facts.services.clear();
            facts.members[0].report = Some(NodeReport::default());
            facts.members[0].unfit = Some(Unfit::Behind { version: 0, newest: 41 });
            facts.members[1].presence = Some(presence);
            facts.members[1].connected = presence == Presence::Connected;
        });
        verdict
    };
    assert_eq!(verdict(Presence::Lost), Verdict::Down);
    let may_serve = [Presence::Connected, Presence::Awaited, Presence::Upgrading, Presence::Restarting];
    assert_eq!(may_serve.map(verdict), [Verdict::Degraded; 4]);
}

#[test]
fn an_age_shows_its_two_largest_units() {
    let ages = [0, 999, 1000, 61_000, 3_600_000, 90_061_000].map(age);
    assert_eq!(ages, ["0ms", "999ms", "1s", "1m1s", "1h0m", "1d1h"]);
    assert!(!age(u64::MAX).is_empty());
}

/// The reasons whose text begins with `what`, with their remedies.
fn remedies(what: &str, change: impl FnOnce(&mut Facts)) -> Vec<(String, String)> {
    let mut facts = facts();
    change(&mut facts);
    let reasons = Status::of(facts).reasons.into_iter().filter(|reason| reason.what.starts_with(what));
    reasons.map(|reason| (reason.what, reason.remedy)).collect()
}

#[test]
fn a_missing_standby_is_explained() {
    let drained = remedies("vip www", |facts| {
        let report = facts.members[1].report.as_mut().unwrap();
        (report.ready, report.ready_reason) = (false, "drained by anna: new disk".into());
        report.drained = true;
    });
    let reported = "lb2 is not ready: drained by anna: new disk; `cygnet node ready` there";
    assert_eq!(drained, [("vip www (192.0.2.100) has no standby that is ready".into(), reported.into())]);
}

#[test]
fn a_refused_connection_is_not_taken_for_a_dead_node() {
    let why =
        "lb2 refuses this node: node 1 is not believed: its certificate begins on Dec 21; check the clocks";
    let refused = remedies("lb2 is not connected", |facts| {
        (facts.members[1].connected, facts.members[1].heard_age_ms) = (false, None);
        facts.members[1].refusal = Some(why.into());
    });
    let [(what, remedy)] = refused.as_slice() else { panic!("{refused:?}") };
    assert!(
        what.ends_with(
            "(never heard): lb2 refuses this node: node 1 is not believed: its certificate begins on Dec 21"
        ),
        "{what}"
    );
    assert_eq!(remedy, "check the clocks");
}

#[test]
fn a_node_without_its_own_address_does_not_blame_the_others() {
    let alone = |own: &str, connected| {
        let own = own.parse().unwrap();
        remedies("lb1 does not have its own address 10.0.0.1", |facts| {
            facts.members[0].report =
                Some(NodeReport { addresses: Some(vec![own]), ..NodeReport::default() });
            facts.members[1].connected = connected;
        })
    };
    assert_eq!(alone("10.0.0.11", false).len(), 1);
    assert_eq!((alone("10.0.0.1", false).len(), alone("10.0.0.11", true).len()), (0, 0));
    let unheard = |facts: &mut Facts| {
        (facts.quorum.reached, facts.quorum.voters, facts.quorum.connected) = (false, 0, 1);
    };
    assert_eq!(remedies("lb1 has not heard from the cluster since it joined", unheard).len(), 1);
}

#[test]
fn services_that_share_a_line_have_a_condition_each() {
    let mut facts = facts();
    let dead = |name: &str| ServiceFacts {
        name: name.to_owned(),
        unable: Some("no usable server".into()),
        ..facts.services[0].clone()
    };
    facts.services = vec![dead("shop"), dead("blog")];
    let services = ["shop", "blog"].map(|name| (name.to_owned(), "no usable server".into())).into();
    facts.members[1].report.as_mut().unwrap().unable = Some(Unable { services, more: 0 });
    let status = Status::of(facts);
    let conditions: Vec<_> = status.conditions.iter().map(|it| (&*it.kind, &*it.subject)).collect();
    assert_eq!(conditions, [("no-server", "service shop"), ("no-server", "service blog")]);
    assert_eq!(status.reasons.len(), 1);
    assert!(
        status.summary.contains("standby=lb2(without 2 services)"),
        "a move would not help: {}",
        status.summary
    );
}

#[test]
fn a_server_that_nothing_has_tried_since_its_failure_gets_a_note() {
    let mut facts = facts();
    facts.services[0].servers_untried = vec!["s1".into()];
    let status = Status::of(facts);
    assert_eq!(status.verdict, Verdict::Ok);
    assert!(status.reasons.iter().any(|it| it.what.contains("s1 failed, and may still be down")));
}

#[test]
fn a_second_primary_and_a_dead_replica_are_conditions_although_enough_servers_are_usable() {
    let kinds = |change: &dyn Fn(&mut ServiceFacts)| {
        let mut facts = facts();
        (facts.services[0].servers_usable, facts.services[0].servers_enough) = (1, 1);
        change(&mut facts.services[0]);
        Status::of(facts).conditions.into_iter().map(|it| (it.kind, it.reason.verdict)).collect::<Vec<_>>()
    };
    let degraded = |kind: &str| vec![(kind.to_owned(), Verdict::Degraded)];
    assert_eq!(kinds(&|service| service.primaries = vec!["s1".into()]), []);
    assert_eq!(
        kinds(&|service| service.primaries = vec!["s1".into(), "s2".into()]),
        degraded("two-primaries")
    );
    assert_eq!(
        kinds(&|service| service.sentinel_failure = Some("refused".into())),
        degraded("server-failed")
    );
    let deposed = |service: &mut ServiceFacts| {
        (service.primaries, service.deposed) = (vec!["s1".into(), "s2".into()], vec!["s2".into()]);
    };
    assert_eq!(kinds(&deposed), [("deposed-primary".to_owned(), Verdict::Down)]);
    let dead = |failed| {
        let (server, host, what) = ("s2".into(), "10.1.0.12".into(), "down".into());
        vec![Trouble {
            server,
            host,
            what,
            state: "down".into(),
            cause: String::new(),
            remedy: String::new(),
            here: true,
            spare: false,
            failed,
            whole_host: false,
            ..Trouble::default()
        }]
    };
    assert_eq!(kinds(&|service| service.troubles = dead(false)), []);
    assert_eq!(kinds(&|service| service.troubles = dead(true)), degraded("server-failed"));
}

#[test]
fn a_fault_with_a_kind_of_its_own_is_a_condition_here_and_in_the_report() {
    use cygnet_base::events::{ConditionKind, EventLog, Fault};

    let events = EventLog::default();
    let fault = Fault::new(ConditionKind::TableFull, "node", "lacks ports", "add an address");
    events.raise_for(&fault, "service web", "all are in use");
    let mut facts = facts();
    facts.faults.open = events.open_faults();
    let reported = super::local::report(&facts, crate::types::report::ConditionsReport::default()).local;
    assert_eq!(reported, Status::of(facts).conditions);
    assert_eq!((&*reported[0].kind, &*reported[0].subject), ("table-full", "service web"));
}

#[test]
fn a_general_fault_has_the_json_of_released_versions() {
    let open = cygnet_base::events::Fault::alert("node", "fails", "repair it").open("a", "denied");
    let json = r#"{"is_alert":true,"what":"a fails","why":"denied","remedy":"repair it"}"#;
    assert_eq!(serde_json::to_string(&open).unwrap(), json);
}
