//! Parses and validates `[[hook]]`.

use super::tls;
use crate::document::section::{Section, UniqueValues};
use crate::document::tables;
use crate::keys::HOOK;
use crate::model::{Hook, Trigger, Vip};
use crate::text::problem::{Fault, Report};

/// Reads one hook. `vips` is `None` if some are invalid.
pub(crate) fn hook(
    section: &Section<'_>,
    report: &mut Report<'_>,
    taken: &mut UniqueValues,
    vips: Option<&[Vip]>,
) -> Option<Hook> {
    let mut hook = Hook::new("");
    let is_valid = tables::read(HOOK, section, report, &mut hook) & has_one_trigger(section, report);
    taken.claim(section, report, "name", &hook.name);
    let tls = tls::own_tls(section, report)?;
    let fault = match (section.has("command"), section.has("url")) {
        (false, false) => {
            let remedy = "add command = [\"/etc/cygnet/notify.sh\"], or url = \"https://...\"";
            Some(("command", Fault::new("the hook has neither `command` nor `url`", remedy)))
        }
        (true, true) => {
            Some(("url", Fault::new("`command` and `url` are both set", "give each a [[hook]] of its own")))
        }
        (true, false) => ["header", "secret", "tls"].into_iter().find(|key| section.has(key)).map(|key| {
            (key, Fault::new("a command sends no request", "remove it; the command reads its secrets itself"))
        }),
        (false, true) if section.has("header") && !section.has("secret") => {
            let remedy = "add secret = \"/etc/cygnet/chat.secret\", a file that contains its value";
            Some(("header", Fault::new("the header has no value", remedy)))
        }
        (false, true) => {
            let is_plain = hook.url.as_ref().is_some_and(|url| !url.starts_with("https:"));
            let fault = || Fault::new("the URL does not use TLS", "write it with https://, or remove this");
            (is_plain && section.has("tls")).then(|| ("tls", fault()))
        }
    };
    if let Some((key, fault)) = fault {
        section.fault(report, key, fault);
    }
    let follows_holder = hook.latest_only && hook.events.contains(&Trigger::Active);
    if is_valid && !hook.verify.is_empty() && !follows_holder {
        let remedy = "add latest_only = true, and \"active\" to `events`";
        section.fault(report, "verify", Fault::new("the hook does not follow an address", remedy));
    }
    // Without `verify`, a stored version can have this, so `lint` reports it.
    if let Some(about) = vips.and_then(|vips| hook.missing_vip(vips)).filter(|_| !hook.verify.is_empty()) {
        let what = format!("{about:?} names no [[vip]], so no failover would run the hook for it");
        section.fault(report, "about", Fault::new(what, "after a rename, write the new name here too"));
    }
    is_valid.then_some(Hook { tls, ..hook })
}

/// Reports a hook that has neither `events` nor `certificate`, or keys for both.
fn has_one_trigger(section: &Section<'_>, report: &mut Report<'_>) -> bool {
    if !section.has("certificate") {
        return section.required(report, "events", "[\"active\"]", |_| Ok(())).is_some();
    }
    let unfit = ["events", "about", "url", "latest_only", "verify"].into_iter().find(|key| section.has(key));
    if let Some(key) = unfit {
        let what = "a hook with `certificate` runs its command whenever that changes";
        section.fault(report, key, Fault::new(what, "remove it"));
    }
    unfit.is_none()
}
