//! Selects the lines of the short status: each cause once, without what follows from it. Pure.

use std::collections::HashSet;

use cygnet_base::events::ConditionKind as Kind;
use cygnet_ha::vip::ranking::fitness::Check;

use super::{Status, incidents, services};
use crate::types::facts::{Facts, ServiceFacts};
use crate::types::findings::{Findings, Reason, Verdict};

impl Status {
    /// The reasons that are no consequence of another one, the worst first. Notes are among them only while all is well.
    #[must_use]
    pub fn causes(&self) -> Vec<Reason> {
        let Self { facts, conditions, .. } = self;
        let standing = conditions.iter().filter(|it| it.kind == Kind::InsecureLinks.word());
        let (of_incidents, effects) = incidents::causes_and_effects(facts, conditions);
        let hidden = effects.into_iter().chain(standing);
        // The line of a service without a server names the first of them.
        let of_all_servers = server_lines(facts, &|_| true);
        let hidden: HashSet<&Reason> = hidden.map(|it| &it.reason).chain(&of_all_servers).collect();
        let is_shown =
            |it: &&Reason| !hidden.contains(it) && (it.verdict > Verdict::Ok || self.verdict == Verdict::Ok);
        // A cause may have no line of its own, because those of its effects describe it.
        let all = self.reasons.iter().filter(is_shown).chain(of_incidents.into_iter().map(|it| &it.reason));
        let mut seen = HashSet::new();
        let mut causes: Vec<Reason> = all.filter(|it| seen.insert(*it)).cloned().collect();
        causes.extend(server_lines(facts, &|service| {
            !service.has_no_server() && !is_lost_only_elsewhere(facts, service)
        }));
        causes.sort_by_key(|reason| std::cmp::Reverse(reason.verdict));
        causes
    }
}

/// Whether the line of another node that has no server for this service says it all.
fn is_lost_only_elsewhere(facts: &Facts, service: &ServiceFacts) -> bool {
    let mut unable = facts.members.iter().filter_map(|member| member.current_report()?.unable.as_ref());
    service.troubles.iter().all(|trouble| !trouble.here)
        && unable.any(|it| it.services.get(&service.name).is_some_and(|why| why.check == Check::Servers))
}

fn server_lines(facts: &Facts, is_wanted: &dyn Fn(&&ServiceFacts) -> bool) -> Vec<Reason> {
    let mut found = Findings::default();
    services::add_server_lines(facts, is_wanted, &mut found);
    found.finish().1
}

#[cfg(test)]
mod tests {
    use cygnet_ha::vip::Role;

    use super::*;
    use crate::tests::fake::facts;
    use crate::types::facts::Trouble;
    use crate::types::obstacle::Obstacle;
    use crate::types::report::{NodeReport, Phase, Unable};

    fn causes(facts: Facts) -> Vec<String> {
        Status::of(facts).causes().into_iter().map(|it| format!("{} {}", it.verdict, it.what)).collect()
    }

    #[test]
    fn a_lost_node_is_one_line_and_standing_notes_are_none() {
        let mut facts = Facts { insecure: true, ..facts() };
        assert_eq!(causes(facts.clone()), [""; 0]);
        facts.members[1].connected = false;
        facts.quorum.reached = false;
        facts.quorum.connected = 1;
        assert!(Status::of(facts.clone()).reasons.len() >= 4);
        let causes = causes(facts);
        assert!(matches!(&causes[..], [one] if one.contains("lb2")), "{causes:?}");
    }

    #[test]
    fn a_drained_node_that_was_stopped_does_not_look_like_a_crash() {
        let mut facts = facts();
        facts.members[1].connected = false;
        let report = facts.members[1].report.as_mut().unwrap();
        report.drained = true;
        report.phase = Phase::Stopping;
        assert_eq!(causes(facts), ["DEGRADED lb2 is drained, and was stopped (last heard 120ms ago)"]);
    }

    #[test]
    fn a_standby_without_its_cable_has_one_line() {
        let mut facts = facts();
        facts.vips[0].role = Role::Down;
        facts.vips[0].reason = "eth0 is down or has no carrier".into();
        assert_eq!(causes(facts), ["DEGRADED lb1 cannot hold vip www: eth0 is down or has no carrier"]);
    }

    #[test]
    fn a_lack_of_ports_is_one_line_beside_the_clients_that_it_refuses() {
        let mut facts = facts();
        facts.faults.cannot_connect = vec!["web".into()];
        let services = [("web".to_owned(), Obstacle::new(Check::Ports, "no port is free"))].into();
        let unable = Some(Unable { services, more: 0 });
        facts.members[0].report = Some(NodeReport { config_version: 41, unable, ..NodeReport::default() });
        assert_eq!(causes(facts), ["DEGRADED lb1 cannot serve all clients of web: no port is free"]);
    }

    #[test]
    fn the_line_of_a_service_without_a_server_has_the_error() {
        let mut facts = facts();
        let trouble = |n: u8| Trouble {
            server: format!("s{n}"),
            address: format!("10.1.0.{n}:80"),
            host: format!("10.1.0.{n}"),
            what: "down: connection refused".into(),
            here: true,
            ..Trouble::default()
        };
        let web = &mut facts.services[0];
        web.troubles = vec![trouble(1), trouble(2)];
        web.servers_usable = 0;
        web.unable = Some(Obstacle::no_server());
        let line = "DOWN service web: no usable server: server s1 is down: connection refused; 1 more failed";
        assert_eq!(causes(facts), [line]);
    }
}
