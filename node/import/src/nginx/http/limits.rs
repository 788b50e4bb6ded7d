//! Translates `limit_req` and `client_max_body_size`.

use cygnet_config::model::{ByteSize, ClientRate};

use crate::Notes;
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;
use crate::nginx::values;

const DEFAULT_BODY_BYTES: u64 = 1 << 20;

/// The size limit of a body; `None` for no limit.
pub(super) fn max_body(scope: &Scope<'_>, notes: &mut Notes) -> Option<u64> {
    let bytes = scope.get("client_max_body_size").and_then(|limit| {
        let bytes = values::size(limit.arg(0));
        match bytes {
            Some(_) => notes.translated(limit.directive),
            None => notes.lost(limit.directive, "the value is not a size, so nginx's default applies"),
        }
        bytes
    });
    Some(bytes.unwrap_or(DEFAULT_BODY_BYTES)).filter(|bytes| *bytes > 0)
}

/// The value of `max_body`.
pub(super) fn size_text(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}

/// The value of `request_rate`.
pub(super) fn request_rate(scope: &Scope<'_>, notes: &mut Notes) -> Option<String> {
    let mut rate = None;
    for limit in scope.all(&["limit_req"]) {
        if let Some(dry_run) = scope.enabled("limit_req_dry_run") {
            notes.not_needed(dry_run.directive, "the limit refuses no request, and is left out");
            continue;
        }
        let mut zones = scope.blocks().flat_map(|block| block.named("limit_req_zone"));
        let zone = zones.find(|zone| {
            zone.parameter("zone").and_then(|it| it.split(':').next()) == limit.parameter("zone")
        });
        let by_client = zone.filter(|zone| matches!(zone.arg(0), "$binary_remote_addr" | "$remote_addr"));
        match by_client.and_then(|zone| Some((zone, window(zone, limit)?))) {
            None => notes.open(
                limit.directive,
                "these requests are not limited: Cygnet counts by client address only",
            ),
            Some(_) if rate.is_some() => {
                notes.open(limit.directive, "only the first limit of a location applies");
            }
            Some((zone, window)) => {
                let message = "requests beyond the rate get status 429 at once, and each rule counts its own in a window";
                notes.different(limit.directive, message);
                limit.args.ignore(&["nodelay", "delay"]);
                zone.args.ignore(&["sync"]);
                notes.translated(zone.directive);
                rate = Some(window);
            }
        }
    }
    rate
}

/// The shortest window of whole seconds that has the zone's rate, and room for the burst.
fn window(zone: &Statement, limit: &Statement) -> Option<String> {
    let (count, unit) = zone.parameter("rate")?.split_once("r/")?;
    let per_minute =
        u64::from(count.parse::<u32>().ok().filter(|count| *count > 0)?) * if unit == "s" { 60 } else { 1 };
    let at_once =
        u64::from(limit.parameter("burst").and_then(|burst| burst.parse::<u32>().ok()).unwrap_or(0)) + 1;
    let count_max = u64::from(ClientRate::CONNECTIONS_MAX);
    let seconds_max = (count_max * 60 / per_minute).clamp(1, ClientRate::WITHIN_MAX.as_secs());
    let seconds = (at_once * 60).div_ceil(per_minute).min(seconds_max);
    Some(format!("{}/{seconds}s", (seconds * per_minute / 60).clamp(1, count_max)))
}
