//! Translates `observe`, by which failed requests take a server out.

use super::check::DEFAULT_INTERVAL;
use super::server::{Server, shared};
use crate::draft::{Table, Value};
use crate::haproxy::translation::Translation;
use crate::haproxy::values::{HOUR, SECOND, duration};

const DEFAULT_ERROR_LIMIT: u32 = 10;
const FAILS_MAX: u32 = 1000;

/// `service` has its check already.
pub(super) fn add(cx: &mut Translation<'_>, servers: &[&Server<'_>], service: &mut Table) {
    let Some((layer, source)) = shared(cx, servers, "observe").filter(|(layer, _)| *layer != "none") else {
        return;
    };
    let limit = shared(cx, servers, "error-limit").and_then(|(text, source)| cx.number(text, source));
    let limit = limit.unwrap_or(DEFAULT_ERROR_LIMIT);
    let Some(check) = service.table_mut("check") else { return };
    let count = |key, default: u32| match check.get(key) {
        Some(Value::Integer(count)) => u32::try_from(*count).unwrap_or(default),
        _ => default,
    };
    let interval = check.get("interval").and_then(Value::as_str).and_then(duration);
    let pause = interval.unwrap_or(DEFAULT_INTERVAL) * count("rise", 2);
    let fails = match shared(cx, servers, "on-error").map(|(action, _)| action) {
        Some("mark-down" | "sudden-death") => limit,
        Some("fastinter") => return cx.notes.minor(source, "failed requests do not speed up the checks"),
        // By default, each series of errors counts as one failed check.
        _ => limit.saturating_mul(count("fall", 3)),
    };
    service.set("max_fails", fails.clamp(1, FAILS_MAX), [source]);
    service.set("fail_timeout", pause.clamp(SECOND, HOUR), [source]);
    cx.notes.different(source, "a server whose requests fail returns after a trial request, not after a check, and the last one never leaves");
    if layer == "layer4" {
        service.set("fail_statuses", Value::List(Vec::new()), [source]);
        cx.notes.different(
            source,
            "a request without a response counts as a failure too, not only a failed connect",
        );
    }
}
