//! Finds the `[vip.check]` that passes exactly when a script does.

use std::time::Duration;

use super::evaluate::World;
use super::subject::Subject;
use crate::draft::{Table, status_ranges};
use crate::keepalived::tree::{Statement, parsed, seconds};

const REPLACES: &str = "[vip.check] replaces the script; a node on which it fails gives up all its addresses, whatever the weight";
const WITHOUT_REDIRECTS: &str = "[vip.check] replaces the script, and passes a redirect without following it; a node on which it \
                                 fails gives up all its addresses, whatever the weight";

/// Returns the check and its difference; `None` if no check agrees with the script for every response.
pub(super) fn derive(
    script: &Statement,
    subjects: &[Subject],
    passes: impl Fn(World<'_>) -> Option<bool>,
) -> Option<(Table, &'static str)> {
    let requests = || {
        subjects.iter().filter_map(|it| {
            if let Subject::Local(request, text) = it { Some((request, text)) } else { None }
        })
    };
    let target = &requests().next()?.0.target;
    let text = requests().find_map(|(_, text)| text.as_deref());
    let depends_on_role =
        subjects.iter().any(|it| matches!(it, Subject::Holder)) || requests().any(|(it, _)| it.is_to_holder);
    let on_all_nodes = |status: Option<u16>, has_text: bool| {
        let on = |is_holder| passes(World { probe: (target, text), status, has_text, is_holder });
        on(true).filter(|result| !depends_on_role || on(false) == Some(*result))
    };
    let accepted = |has_text: bool| {
        let last = if target.kind == "tcp" { 200 } else { 599 };
        let results =
            (200..=last).map(|status| Some(on_all_nodes(Some(status), has_text)?.then_some(status)));
        Some(results.collect::<Option<Vec<_>>>()?.into_iter().flatten().collect::<Vec<u16>>())
    };
    let statuses = accepted(true)?;
    let without_text = if text.is_some() { accepted(false)? } else { statuses.clone() };
    let needs_text = without_text != statuses;
    if on_all_nodes(None, false)? || statuses.is_empty() || (needs_text && !without_text.is_empty()) {
        return None;
    }

    let mut check = Table::new([script.directive]);
    check.set("type", target.kind, None).set("address", format!("127.0.0.1:{}", target.port), None);
    target.is_head.then(|| check.set("method", "HEAD", None));
    target.path.as_ref().map(|path| check.set("path", path, None));
    if target.kind != "tcp" && !statuses.iter().copied().eq(200..=399) {
        check.set("expect", status_ranges(&statuses), None);
    }
    text.filter(|_| needs_text).map(|text| check.set("contains", text, None));
    let timeouts = requests().filter_map(|(request, _)| request.timeout).filter(|timeout| !timeout.is_zero());
    set_timing(&mut check, script, timeouts.min());
    Some((check, if requests().any(|(it, _)| it.follows_redirects) { WITHOUT_REDIRECTS } else { REPLACES }))
}

/// Copies the script's timing, with keepalived's defaults. `own_timeout`: the script gives up by itself after this time.
pub(super) fn set_timing(check: &mut Table, script: &Statement, own_timeout: Option<Duration>) {
    let argument = |keyword| script.all(keyword).last().map(|it| it.word(1));
    let interval = argument("interval").and_then(seconds).unwrap_or(Duration::from_secs(1));
    let timeout = argument("timeout").and_then(seconds).unwrap_or(interval);
    check.set("interval", interval, None).set("timeout", own_timeout.unwrap_or(timeout).min(timeout), None);
    for key in ["rise", "fall"] {
        check.set(key, argument(key).and_then(parsed::<u32>).unwrap_or(1), None);
    }
}
