//! Selects the lines of the short status: each cause once, without what follows from it. Pure.

use std::collections::HashSet;

use cygnet_base::events::ConditionKind as Kind;

use super::{Status, incidents, services};
use crate::types::facts::{Facts, ServiceFacts};
use crate::types::findings::{Findings, Reason, Verdict};

impl Status {
    /// The reasons that are no consequence of another one, the worst first. Notes are among them only while all is well.
    #[must_use]
    pub fn causes(&self) -> Vec<Reason> {
        let Self { facts, conditions, .. } = self;
        let standing = conditions.iter().filter(|it| it.kind == Kind::InsecureLinks.word());
        let hidden = incidents::consequences(facts, conditions).into_iter().chain(standing);
        // The line of a service without a server names the first of them.
        let of_all_servers = server_lines(facts, |_| true);
        let hidden: HashSet<&Reason> = hidden.map(|it| &it.reason).chain(&of_all_servers).collect();
        let is_shown =
            |it: &&Reason| !hidden.contains(it) && (it.verdict > Verdict::Ok || self.verdict == Verdict::Ok);
        let mut causes: Vec<Reason> = self.reasons.iter().filter(is_shown).cloned().collect();
        causes.extend(server_lines(facts, |service| !service.has_no_server()));
        causes.sort_by_key(|reason| std::cmp::Reverse(reason.verdict));
        causes
    }
}

fn server_lines(facts: &Facts, is_wanted: fn(&&ServiceFacts) -> bool) -> Vec<Reason> {
    let mut found = Findings::default();
    services::add_server_lines(facts, is_wanted, &mut found);
    found.finish().1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fake::facts;
    use crate::types::facts::Trouble;
    use crate::types::obstacle::Obstacle;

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
