//! The status lines of the configuration. Pure.

use cygnet_base::events::ConditionKind as Kind;
use cygnet_base::names::listed;

use crate::base::age::age;
use crate::types::configuration::FileFacts;
use crate::types::facts::{Facts, MemberFacts, Presence};
use crate::types::findings::{Findings, Reason, degraded, down, node, note};

/// The subject of conditions, as in events.
const CONFIG: &str = "config";

pub(crate) fn reasons(facts: &Facts, found: &mut Findings) {
    let Facts { node: here, config, .. } = facts;
    if let Some(reason) = runs_nowhere(&facts.members) {
        found.add(Kind::NoConfig, CONFIG, reason);
    }
    if config.committed == 0 {
        let reason = if config.fetching {
            let what = format!("{here} has no configuration until it has fetched the log");
            let remedy = "start the other nodes, or repair the link to them; if one is lost for good, run \
                `cygnet cluster recover` on a node that has the log, even on a witness";
            degraded(what, remedy)
        } else {
            degraded("no configuration was ever applied".to_owned(), "cygnet config apply FILE")
        };
        found.add(Kind::NoConfig, CONFIG, reason);
    }
    if let Some(what) = config.describe_pending_drains() {
        found.add_line(note(what, ""));
    }
    if config.pending_bans > 0 {
        let what = format!("changes of bans that wait for a quorum: {}", config.pending_bans);
        found.add_line(note(what, ""));
    }
    if let Some(waiting) = &config.confirmation {
        // An operator is at work and nothing is broken, so this does not change the verdict.
        let (version, back_to, left) = (waiting.version, waiting.back_to, age(waiting.left_ms));
        let what =
            format!("config v{version} is on trial: v{back_to} comes back in {left} unless it is confirmed");
        let remedy = "cygnet config confirm".to_owned();
        found.add(Kind::ConfigOnTrial, CONFIG, note(what, remedy));
    }
    if let Some(reason) = config.file.as_ref().and_then(|file| unapplied(file, config.running)) {
        found.add(Kind::ConfigUnapplied, CONFIG, reason);
    }
    if let Some(problem) = &config.problem {
        let what = format!("config v{} does not run here: {problem}", config.committed);
        let remedy =
            "it runs as soon as that is repaired here; or correct it with `cygnet config apply FILE`";
        found.add(Kind::ConfigBehind, &node(here), degraded(what, remedy));
    }
}

/// Without a configuration the nodes know of no service and no address, so no other condition shows this outage.
fn runs_nowhere(members: &[MemberFacts]) -> Option<Reason> {
    let balancers = members.iter().filter(|member| !member.witness);
    let (lost, others): (Vec<_>, Vec<_>) = balancers.partition(|it| it.presence == Some(Presence::Lost));
    let name = &others.first().filter(|_| others.iter().all(|member| member.lacks_config()))?.name;
    let what = format!("{name} runs no configuration, and no other node serves clients");
    Some(match lost.first() {
        Some(lost) => {
            down(format!("{what}, unless {} is only cut off", lost.name), format!("start {}", lost.name))
        }
        None => down(what, format!("cygnet events on {name}")),
    })
}

/// An edit is a note, because nothing is broken. A refused one is not, because its author believes that it runs.
fn unapplied(file: &FileFacts, running: u64) -> Option<Reason> {
    let FileFacts { path, reload_pid, edited, edited_shared, unreadable, refused, misnamed, .. } = file;
    let apply = match reload_pid {
        Some(_) => "cygnet config apply".to_owned(),
        None => format!("cygnet config apply {}", shell_word(path)),
    };
    if let Some(why) = refused {
        let (first, more) = (why.lines().next().unwrap_or_default(), why.lines().skip(1).count());
        let more = if more == 0 { String::new() } else { format!(" (and {more} more in `cygnet events`)") };
        let what = format!("the files are refused, and v{running} still runs: {first}{more}");
        return Some(degraded(what, format!("correct it, then: {apply}")));
    }
    if let Some(why) = unreadable {
        return Some(note(
            format!("{path} cannot be read: {why}"),
            "restore it; `cygnet config show` prints what runs",
        ));
    }
    if let Some(what) = misnamed {
        return Some(note(what, format!("rename it before the next start, then: {apply}")));
    }
    // On a standalone node, `config apply` of another file has the same effect as an edit.
    let what = match (reload_pid.is_some(), edited_shared.len() > 1) {
        (true, false) => "differs from what runs",
        (true, true) => "differ from what runs",
        (false, false) => "was edited and not applied",
        (false, true) => "were edited and not applied",
    };
    let paths = if edited_shared.is_empty() { path.clone() } else { listed(edited_shared) };
    let remedy = match reload_pid {
        Some(_) => format!("undo the edit, or the next start applies it; to apply it now: {apply}"),
        None => format!("undo the edit, or apply it: {apply}"),
    };
    edited.then(|| note(format!("{paths} {what}"), remedy))
}

/// Quotes a path for a shell, if it needs that.
#[must_use]
pub fn shell_word(path: &str) -> String {
    // This fails only for a null character, which no path has.
    shlex::try_quote(path).unwrap_or_default().into_owned()
}
