//! Evaluates the trial of the servers that a change concerns. Pure.

use std::collections::BTreeMap;

use cygnet_base::names::FirstNames;
use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::Endpoint;
use cygnet_traffic::health::CheckOutcome;

use crate::types::configuration::{Trial, TrialFinding};
use crate::types::findings::VIP;

/// When a server gets clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    Regular,
    /// While no regular server works.
    Backup,
    /// It is drained, or only for clients that are refused.
    Idle,
}

/// The trial of one server.
#[derive(Clone, Debug)]
pub(super) struct Tried {
    pub(super) name: String,
    pub(super) address: Endpoint,
    pub(super) standing: Standing,
    pub(super) outcome: CheckOutcome,
    /// Whether every client could log in as the check has.
    pub(super) has_open_login: bool,
}

impl Tried {
    fn serves_as(&self, standing: Standing) -> bool {
        self.standing == standing && self.outcome.has_passed()
    }

    /// A server that could not be tried proves no harm.
    fn may_serve(&self) -> bool {
        self.standing != Standing::Idle
            && (self.outcome.has_passed() || matches!(self.outcome, CheckOutcome::Skipped(_)))
    }
}

/// The servers of one service, before and after a change.
#[derive(Default)]
pub(super) struct Servers {
    pub(super) has_check: bool,
    pub(super) has_same_check: bool,
    pub(super) has_one_primary: bool,
    /// Those that are new, or are checked or reached in a new way.
    pub(super) added: Vec<Tried>,
    /// Those that the change leaves as they are.
    pub(super) kept: Vec<Tried>,
    /// Those that the change removes or alters, with the running check.
    pub(super) former: Vec<Tried>,
}

impl Servers {
    /// Whether the trial of the added servers leaves room for harm, so that the others must be tried too.
    pub(super) fn may_be_worse(&self, has_former: bool) -> bool {
        let is_sound = self.added.iter().all(|server| server.outcome.has_passed())
            && self.added.iter().any(|server| server.serves_as(Standing::Regular));
        (has_former && !is_sound) || self.added.iter().any(|server| server.has_open_login)
    }

    pub(super) fn findings(&self, service: &str) -> Vec<TrialFinding> {
        let mut findings = self.failures(service);
        if !findings.iter().any(|finding| finding.is_harmful)
            && let Some(what) = self.lost_service()
        {
            findings = vec![harm(service, Cause::NoServerLeft, what)];
        }
        findings.extend(self.open_login().map(|what| harm(service, Cause::OpenLogin, what)));
        findings
    }

    /// The finding if the clients of `service` go to the added servers instead of the former ones.
    pub(super) fn finding_of_diversion(&self, service: &str) -> Option<TrialFinding> {
        Some(harm(
            service,
            Cause::NoServerLeft,
            format!("leads clients elsewhere, and {}", self.lost_service()?),
        ))
    }

    fn after(&self) -> impl Iterator<Item = &Tried> {
        self.added.iter().chain(&self.kept)
    }

    /// The added servers that do not pass the check, by the kind of their finding.
    fn failures(&self, service: &str) -> Vec<TrialFinding> {
        let mut groups: BTreeMap<(bool, &str), (Vec<&str>, &str)> = BTreeMap::new();
        for server in self.added.iter().filter(|_| self.has_check) {
            let (kind, reason) = match &server.outcome {
                CheckOutcome::Passed(_) | CheckOutcome::MultiPrimary(_) => continue,
                CheckOutcome::OtherRole(why) | CheckOutcome::Superseded(why) | CheckOutcome::Full(why) => {
                    // The check works, and so does the server.
                    if self.after().any(Tried::may_serve) {
                        continue;
                    }
                    ((false, "would leave no server, not even"), why)
                }
                CheckOutcome::Skipped(why) => ((false, "could not be tried on"), why),
                CheckOutcome::Starting(why)
                | CheckOutcome::Failed(why)
                | CheckOutcome::Refused(why)
                | CheckOutcome::NotReady(why) => {
                    if self.works_now(server) {
                        ((true, "would take out"), why)
                    } else {
                        ((false, "fails on"), why)
                    }
                }
            };
            groups.entry(kind).or_insert((Vec::new(), reason)).0.push(&server.name);
        }
        let findings = groups.into_iter().map(|((is_harmful, verb), (servers, reason))| TrialFinding {
            service: service.to_owned(),
            what: format!("{verb} {}: {reason}", FirstNames(&servers)),
            is_harmful,
            cause: None,
        });
        findings.collect()
    }

    fn works_now(&self, server: &Tried) -> bool {
        // A wrong port would move the writers to a second primary, and no rollback moves them back.
        let has_other_port = |old: &Tried| {
            let hosts = old.address.inet().zip(server.address.inet());
            self.has_one_primary
                && old.name == server.name
                && hosts.is_some_and(|(old, new)| old.ip() == new.ip())
        };
        let mut working = self.former.iter().filter(|old| old.outcome.has_passed());
        working.any(|old| old.address == server.address || has_other_port(old))
    }

    /// Describes the loss of the last server that works, or of the last regular one.
    fn lost_service(&self) -> Option<String> {
        let regular: Vec<&Tried> =
            self.former.iter().filter(|old| old.serves_as(Standing::Regular)).collect();
        if regular.is_empty() && !self.former.iter().any(|old| old.serves_as(Standing::Backup)) {
            return None;
        }
        // A server that only becomes a backup goes on serving.
        let is_as_good = |server: &Tried| {
            server.standing == Standing::Regular
                || regular.is_empty()
                || regular.iter().any(|old| old.address == server.address)
        };
        if self.after().any(|server| server.may_serve() && is_as_good(server)) {
            return None;
        }
        let failing: Vec<&Tried> = self.after().filter(|server| !server.may_serve()).collect();
        let names: Vec<&str> = failing.iter().map(|server| server.name.as_str()).collect();
        let reason = failing.iter().find_map(|server| reason(&server.outcome)).unwrap_or("it is drained");
        Some(match (self.after().any(Tried::may_serve), names.is_empty()) {
            (true, true) => "would leave only backups".to_owned(),
            (true, false) => format!("would leave only backups, and not {}: {reason}", FirstNames(&names)),
            (false, true) => "would leave no server for the requests that match no rule".to_owned(),
            (false, false) => format!("would leave no server, not even {}: {reason}", FirstNames(&names)),
        })
    }

    fn open_login(&self) -> Option<String> {
        let before = || self.former.iter().chain(&self.kept);
        // While all servers are down, the same check proves nothing about them.
        let may_have_been_open = self.has_same_check && !before().any(|old| old.outcome.has_passed());
        if may_have_been_open || before().any(|old| old.has_open_login) {
            return None;
        }
        let open = self.added.iter().filter(|server| server.has_open_login);
        let names: Vec<&str> = open.map(|server| server.name.as_str()).collect();
        (!names.is_empty()).then(|| {
            let names = FirstNames(&names);
            format!("logs in at {names} without a password, so every client of the service can do that too")
        })
    }
}

fn harm(service: &str, cause: Cause, what: String) -> TrialFinding {
    TrialFinding { service: service.to_owned(), what, is_harmful: true, cause: Some(cause) }
}

fn reason(outcome: &CheckOutcome) -> Option<&str> {
    match outcome {
        CheckOutcome::Passed(_) | CheckOutcome::MultiPrimary(_) => None,
        CheckOutcome::OtherRole(why)
        | CheckOutcome::Superseded(why)
        | CheckOutcome::Full(why)
        | CheckOutcome::Starting(why)
        | CheckOutcome::Failed(why)
        | CheckOutcome::Refused(why)
        | CheckOutcome::NotReady(why)
        | CheckOutcome::Skipped(why) => Some(why),
    }
}

/// The finding about the check of a virtual address's local program.
pub(super) fn of_program(vip: &str, outcome: &CheckOutcome) -> Option<TrialFinding> {
    let verb = if matches!(outcome, CheckOutcome::Skipped(_)) { "could not be tried on" } else { "fails on" };
    let what = format!("{verb} its program: {}", reason(outcome)?);
    Some(TrialFinding { service: vip.to_owned(), what, is_harmful: false, cause: None })
}

/// The findings of all nodes. One that several nodes have is given once.
pub(crate) fn merge(trials: Vec<Trial>) -> Vec<Finding> {
    let mut groups: BTreeMap<(String, String), (Cause, Vec<String>)> = BTreeMap::new();
    for Trial { node, of_servers, .. } in trials {
        for TrialFinding { service, what, is_harmful, cause } in of_servers {
            let cause =
                cause.unwrap_or(if is_harmful { Cause::CheckTakesOutServer } else { Cause::CheckFails });
            let (gravest, nodes) = groups.entry((service, what)).or_insert((cause, Vec::new()));
            if cause.kind() > gravest.kind() {
                *gravest = cause;
            }
            nodes.push(node.clone());
        }
    }
    let findings = groups.into_iter().map(|((service, what), (cause, nodes))| {
        let (subject, remedy) = match cause {
            Cause::NoServerLeft => ("change", "correct the servers, or start them first"),
            Cause::CheckTakesOutServer => ("new check", "these servers work now, so correct the check"),
            Cause::OpenLogin => ("new check", "make the servers require a password, and add it to the check"),
            _ => ("new check", ""),
        };
        let kind = if service.starts_with(VIP) { "" } else { "service " };
        let what = format!("from {}, the {subject} of {kind}{service} {what}", nodes.join(" and "));
        Finding::general(cause, what, remedy).about(service)
    });
    findings.collect()
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use super::*;

    /// Each server is a digit and letters: `+` passes, `-` fails, `r` is a replica, `?` was skipped; `b` is a backup, `d` is
    /// drained, `o` has an open login.
    fn tried(servers: &str) -> Vec<Tried> {
        let all = servers.split_whitespace().map(|word| Tried {
            name: format!("s{}", &word[..1]),
            address: SocketAddr::from(([10, 0, 0, word.as_bytes()[0]], 80)).into(),
            standing: match word.as_bytes().get(2) {
                Some(b'b') => Standing::Backup,
                Some(b'd') => Standing::Idle,
                _ => Standing::Regular,
            },
            outcome: match word.as_bytes()[1] {
                b'+' => CheckOutcome::Passed(Duration::ZERO),
                b'-' => CheckOutcome::Failed("refused".into()),
                b'r' => CheckOutcome::OtherRole("replica".into()),
                _ => CheckOutcome::Skipped("no route".into()),
            },
            has_open_login: word.ends_with('o'),
        });
        all.collect()
    }

    fn found(former: &str, kept: &str, added: &str) -> Vec<Finding> {
        let servers = Servers {
            has_check: true,
            former: tried(former),
            kept: tried(kept),
            added: tried(added),
            ..Servers::default()
        };
        let of_servers = servers.findings("db");
        assert!(servers.may_be_worse(!former.is_empty()) || of_servers.iter().all(|it| !it.is_harmful));
        let trial =
            |node: &str| Trial { node: node.to_owned(), of_servers: of_servers.clone(), of_machine: None };
        merge(vec![trial("lb1"), trial("lb2")])
    }

    #[test]
    fn only_what_a_change_makes_worse_is_harm() {
        use Cause::{CheckFails, CheckTakesOutServer, NoServerLeft, OpenLogin};
        for (former, kept, added, expected) in [
            ("1+ 2+", "", "1+ 2-", &[CheckTakesOutServer][..]),
            ("1-", "", "1-", &[CheckFails]),
            ("1+ 2+", "", "3- 4-", &[NoServerLeft]),
            ("1+ 2+", "", "3+ 4-", &[CheckFails]),
            ("1- 2-", "", "3-", &[CheckFails]),
            ("1+", "", "3?", &[CheckFails]),
            ("1+", "2-", "", &[NoServerLeft]),
            ("1+", "2+d", "", &[NoServerLeft]),
            ("1+d", "2-", "", &[]),
            ("1+", "2+", "", &[]),
            ("1+", "2+b", "3-", &[NoServerLeft]),
            ("1+", "", "1+b 3-", &[CheckFails]),
            ("2+b", "1-", "", &[NoServerLeft]),
            ("1+ 2+", "", "1+ 2r", &[]),
            ("1+", "", "1r", &[NoServerLeft]),
            ("", "", "1r", &[CheckFails]),
            ("", "", "1+o", &[OpenLogin]),
            ("", "1+", "2+o", &[OpenLogin]),
            ("", "1+o", "2+o", &[]),
        ] {
            let causes: Vec<Cause> = found(former, kept, added).iter().map(|finding| finding.cause).collect();
            assert_eq!(causes, expected, "{former} | {kept} | {added}");
        }
    }

    #[test]
    fn a_finding_of_several_nodes_is_given_once() {
        let what = &found("1+", "", "1-")[0].problem.what;
        assert_eq!(what, "from lb1 and lb2, the new check of service db would take out s1: refused");
    }
}
