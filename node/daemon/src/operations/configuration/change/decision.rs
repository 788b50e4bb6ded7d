//! Decides on the findings of a change. The node and the commands both use this. Pure.

use cygnet_config::finding::{Cause, Finding, Kind};
use cygnet_config::{PROBLEMS_MAX, Problem};

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::types::configuration::PeerCheck;

/// Whether the operator accepts harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Force {
    Given,
    Withheld,
    /// A reload or a start has no such option, but `config apply` has.
    Elsewhere,
    /// No node runs that could be told.
    Impossible,
}

impl Force {
    #[must_use]
    pub fn of_option(is_given: bool) -> Self {
        if is_given { Self::Given } else { Self::Withheld }
    }
}

/// Fails with all findings that stop the change of `file`.
///
/// # Errors
/// [`ErrorCode::Invalid`] if the file itself is wrong, as for a syntax error; otherwise [`ErrorCode::Refused`].
pub fn decide(findings: &[Finding], force: Force, file: &str) -> ApiResult<()> {
    let mildest = if force == Force::Given { Kind::Mistake } else { Kind::Harm };
    let stopping: Vec<&Finding> = findings.iter().filter(|finding| finding.kind >= mildest).collect();
    let way_out = match force {
        _ if stopping.iter().any(|finding| finding.kind == Kind::Mistake) => "",
        Force::Given | Force::Withheld => "if that is intended, add --force",
        Force::Impossible => "",
        Force::Elsewhere => "if that is intended, run `cygnet config apply --force`",
    };
    let is_invalid = stopping.iter().any(|finding| is_in_file(finding));
    let code = if is_invalid { ErrorCode::Invalid } else { ErrorCode::Refused };
    match stopping[..] {
        [] => Ok(()),
        [only] if !is_invalid || only.problem.key.is_empty() => {
            let mut cause = only.clone();
            let mut remedies = vec![std::mem::take(&mut cause.problem.remedy), way_out.to_owned()];
            remedies.retain(|remedy| !remedy.is_empty());
            Err(ApiError::new(code, cause.to_string(), remedies.join("; ")))
        }
        _ => {
            let problems = stopping.iter().take(PROBLEMS_MAX).map(|finding| problem_in(file, finding));
            let mut error =
                ApiError { code, remedy: way_out.to_owned(), ..ApiError::invalid(problems.collect()) };
            if !is_invalid {
                error.error = format!("the change is refused for {} reasons", stopping.len());
            }
            Err(error)
        }
    }
}

/// Whether the file is wrong wherever and whenever it is applied.
fn is_in_file(finding: &Finding) -> bool {
    finding.kind == Kind::Mistake && finding.node.is_none() && finding.cause != Cause::OutdatedCopy
}

fn problem_in(file: &str, finding: &Finding) -> Problem {
    let mut problem = finding.problem.clone();
    if problem.file.is_empty() {
        file.clone_into(&mut problem.file);
    }
    problem
}

/// The line for a finding that does not stop its change; `None` if it does.
#[must_use]
pub fn describe(finding: &Finding, force: Force) -> Option<String> {
    match finding.kind {
        Kind::Fact => Some(format!("note: {finding}")),
        Kind::Harm if force == Force::Given => Some(format!("overridden by --force: {finding}")),
        Kind::Harm | Kind::Mistake => None,
    }
}

/// The findings of the preflight. A node that was not reached stops no change by itself: the log decides whether there is a
/// quorum.
#[must_use]
pub fn of_preflight(checks: &[PeerCheck], is_standalone: bool) -> Vec<Finding> {
    let mut findings = Vec::from_iter(objections(checks, is_standalone));
    let mut unreached = Vec::new();
    for PeerCheck { node, is_older, .. } in checks.iter().filter(|check| !check.reached) {
        if *is_older {
            let what = format!(
                "{node} may run an older release, and does not respond, so it cannot judge the change"
            );
            let remedy = format!("start it, or remove it with `cygnet cluster remove {node}`");
            findings.push(Finding::general(Cause::OlderMemberSilent, what, remedy).on(node));
        } else {
            unreached.push(node.as_str());
        }
    }
    if !unreached.is_empty() {
        let remedy = "a node gets the change when it returns, and its status says if it cannot run it";
        findings.push(Finding::general(
            Cause::NotTested,
            format!("not reached: {}", unreached.join(", ")),
            remedy,
        ));
    }
    findings
}

/// One finding for all nodes that object. A reason that several nodes have is given once.
fn objections(checks: &[PeerCheck], is_standalone: bool) -> Option<Finding> {
    let objecting: Vec<(&PeerCheck, &str)> =
        checks.iter().filter_map(|check| Some((check, check.objection.as_deref()?))).collect();
    let (first, why) = objecting.first()?;
    if is_standalone {
        return Some(Finding::general(Cause::CannotRun, why.replace('\n', "; "), ""));
    }
    let mut lines = Vec::new();
    for (position, (check, why)) in objecting.iter().enumerate() {
        let why = match objecting[..position].iter().find(|(_, earlier)| earlier == why) {
            Some((earlier, _)) => format!("the same as on {}", earlier.node),
            None => why.replace('\n', "; "),
        };
        lines.push(format!("{} cannot run it: {why}", check.node));
    }
    let remedy = if objecting.iter().all(|(check, _)| check.is_older) {
        format!("nothing was changed; {} runs an older release, so upgrade all nodes first", first.node)
    } else {
        "nothing was changed; correct the file or that node, and apply again".to_owned()
    };
    Some(Finding::general(Cause::CannotRun, lines.join("; "), remedy).on(&first.node))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(node: &str, objection: Option<&str>) -> PeerCheck {
        PeerCheck { node: node.into(), reached: true, objection: objection.map(Into::into), is_older: false }
    }

    fn refusal(checks: &[PeerCheck], force: Force) -> Option<String> {
        decide(&of_preflight(checks, false), force, "c.toml").err().map(|error| error.to_string())
    }

    #[test]
    fn force_overrides_harm_but_no_mistake_and_a_refusal_names_all_reasons() {
        let fact = Finding::general(Cause::ClientsLose, "a name ends", "");
        let harm = Finding::general(Cause::PortInUse, "a port is in use", "stop it");
        let mistake = Finding::general(Cause::CannotRun, "a file is missing", "");
        let decided = |findings: &[&Finding], force| {
            let findings: Vec<Finding> = findings.iter().copied().cloned().collect();
            decide(&findings, force, "c.toml").err()
        };
        assert_eq!(decided(&[&fact], Force::Elsewhere), None);
        assert_eq!(decided(&[&fact, &harm], Force::Given), None);
        let refused = decided(&[&fact, &harm], Force::Withheld).unwrap();
        assert_eq!(refused.code, ErrorCode::Refused);
        assert_eq!(refused.to_string(), "a port is in use; stop it; if that is intended, add --force");
        let both = decided(&[&harm, &mistake], Force::Withheld).unwrap();
        assert_eq!((both.code, both.problems.len(), both.remedy.as_str()), (ErrorCode::Invalid, 2, ""));
        assert_eq!(decided(&[&harm, &mistake], Force::Given).unwrap().error, "a file is missing");
    }

    #[test]
    fn objections_are_merged_into_one_line_without_duplicates() {
        let why = refusal(&["lb1", "lb2"].map(|node| check(node, Some("a\nb"))), Force::Given).unwrap();
        assert!(why.starts_with("lb1 cannot run it: a; b; lb2 cannot run it: the same as on lb1; "), "{why}");
    }

    #[test]
    fn an_older_member_judges_the_change() {
        let objects = PeerCheck { is_older: true, ..check("lb2", Some("unknown key")) };
        let why = refusal(std::slice::from_ref(&objects), Force::Given).unwrap();
        assert!(why.ends_with("upgrade all nodes first"), "{why}");
        let of_both = refusal(&[check("lb1", Some("unknown key")), objects], Force::Given).unwrap();
        assert!(!of_both.contains("upgrade"), "{of_both}");

        let silent = |is_older| [PeerCheck { is_older, reached: false, ..check("lb2", None) }];
        assert!(refusal(&silent(true), Force::Withheld).unwrap().contains("cygnet cluster remove lb2"));
        assert_eq!(refusal(&silent(true), Force::Given), None);
        assert_eq!(refusal(&silent(false), Force::Withheld), None);
    }
}
