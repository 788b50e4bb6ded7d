//! Evaluates the trial of new and changed health checks before a configuration is committed. Pure.

use std::collections::BTreeMap;

use cygnet_base::names::FirstNames;
use cygnet_traffic::health::CheckOutcome;

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::types::configuration::{Finding, Trial};
use crate::types::connections::SilentNode;
use crate::types::findings::VIP;

/// Maximum number of findings in a refusal or in the notes.
const FINDINGS_SHOWN: usize = 8;

/// The trial on one server.
#[derive(Clone, Debug)]
pub struct TrialResult {
    pub server: String,
    /// The outcome of the new check.
    pub outcome: CheckOutcome,
    /// Whether the server passes the running check, or accepts connections if there is none.
    pub passes_now: bool,
}

#[must_use]
pub fn passes(outcome: &CheckOutcome) -> bool {
    matches!(outcome, CheckOutcome::Passed(_) | CheckOutcome::MultiPrimary(_))
}

/// Derives the findings from the trial of one service.
#[must_use]
pub fn findings(service: &str, tried: &[TrialResult]) -> Vec<Finding> {
    let may_pass =
        |one: &TrialResult| passes(&one.outcome) || matches!(one.outcome, CheckOutcome::Skipped(_));
    let none_passes = !tried.iter().any(may_pass);
    // The servers by the kind of their finding, with the first reason.
    let mut groups: BTreeMap<(bool, &str), (Vec<&str>, &str)> = BTreeMap::new();
    for TrialResult { server, outcome, passes_now } in tried {
        let (kind, reason) = match outcome {
            CheckOutcome::Passed(_) | CheckOutcome::MultiPrimary(_) => continue,
            // The check works, and so does the server.
            CheckOutcome::OtherRole(_) | CheckOutcome::Superseded(_) | CheckOutcome::Full(_)
                if !none_passes =>
            {
                continue;
            }
            CheckOutcome::OtherRole(why) | CheckOutcome::Superseded(why) | CheckOutcome::Full(why) => {
                ((*passes_now, "would leave no server, not even"), why)
            }
            CheckOutcome::Skipped(why) => ((false, "could not be tried on"), why),
            CheckOutcome::Starting(why) | CheckOutcome::Failed(why) | CheckOutcome::NotReady(why) => {
                match passes_now {
                    true => ((true, "would take out"), why),
                    false => ((false, "fails on"), why),
                }
            }
        };
        groups.entry(kind).or_insert((Vec::new(), reason)).0.push(server);
    }
    let finding = |((is_harmful, verb), (servers, reason)): ((bool, &str), (Vec<&str>, &str))| {
        let servers: Vec<String> = servers.into_iter().map(str::to_owned).collect();
        let what = format!("{verb} {}: {reason}", FirstNames(&servers));
        Finding { service: service.to_owned(), what, is_harmful }
    };
    groups.into_iter().map(finding).collect()
}

/// The notes for the operator.
///
/// # Errors
/// [`ErrorCode::Refused`]: on some node, the change would take out servers that work.
pub(crate) fn decide(trials: Vec<Result<Trial, SilentNode>>) -> ApiResult<Vec<String>> {
    let (mut nodes_of, mut untried) = (BTreeMap::<Finding, Vec<String>>::new(), Vec::new());
    for trial in trials {
        match trial {
            Ok(Trial { node, findings }) => {
                findings
                    .into_iter()
                    .for_each(|finding| nodes_of.entry(finding).or_default().push(node.clone()));
            }
            Err(SilentNode { node, why, .. }) => {
                untried.push(format!("the checks were not tried on {node}: {why}"));
            }
        }
    }
    let is_refused = nodes_of.keys().any(|finding| finding.is_harmful);
    nodes_of.retain(|finding, _| finding.is_harmful == is_refused);
    let line = |(Finding { service, what, .. }, nodes): (&Finding, &Vec<String>)| {
        let kind = if service.starts_with(VIP) { "" } else { "service " };
        format!("from {}, the new check of {kind}{service} {what}", nodes.join(" and "))
    };
    let mut lines: Vec<String> = nodes_of.iter().take(FINDINGS_SHOWN).map(line).collect();
    if let Some(more @ 1..) = nodes_of.len().checked_sub(FINDINGS_SHOWN) {
        lines.push(format!("and {more} more results of new checks"));
    }
    if is_refused {
        let remedy =
            "nothing was changed; these servers work now: correct the check, or add --force to take them out";
        return Err(ApiError::new(ErrorCode::Refused, lines.join("; "), remedy));
    }
    lines.extend(untried);
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn decided(outcomes: &[(CheckOutcome, bool)]) -> Result<Vec<String>, String> {
        let tried = outcomes.iter().cloned().enumerate();
        let tried = tried.map(|(at, (outcome, passes_now))| TrialResult {
            server: format!("s{at}"),
            outcome,
            passes_now,
        });
        let findings = findings("db", &tried.collect::<Vec<_>>());
        let trial = |node: &str| Ok(Trial { node: node.to_owned(), findings: findings.clone() });
        decide(vec![trial("lb1"), trial("lb2")]).map_err(|refusal| refusal.error)
    }

    #[test]
    fn a_failure_refuses_the_change_only_if_the_server_works_now() {
        let (passed, failed) =
            (CheckOutcome::Passed(Duration::ZERO), CheckOutcome::Failed("no such user".into()));
        let refusal = "from lb1 and lb2, the new check of service db would take out s1: no such user";
        assert_eq!(decided(&[(passed, false), (failed.clone(), true)]), Err(refusal.into()));
        let note = "from lb1 and lb2, the new check of service db fails on s0: no such user";
        assert_eq!(decided(&[(failed, false)]), Ok(vec![note.into()]));
    }

    #[test]
    fn another_role_or_a_full_server_is_no_failure_unless_no_server_is_left() {
        for outcome in [CheckOutcome::OtherRole("replica".into()), CheckOutcome::Full("too many".into())] {
            let writer = (CheckOutcome::MultiPrimary(Duration::ZERO), false);
            assert_eq!(decided(&[writer, (outcome.clone(), true)]), Ok(Vec::new()));
            assert!(decided(&[(outcome.clone(), true)]).unwrap_err().contains("no server"));
            assert_eq!(decided(&[(outcome, false)]).unwrap().len(), 1);
        }
    }
}
