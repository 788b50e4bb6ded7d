//! Parses and validates `[[hook]]`.

use std::time::Duration;

use super::tls;
use crate::document::section::{Section, UniqueValues};
use crate::keys::{self, HOOK};
use crate::model::{Hook, Trigger, Vip};
use crate::text::problem::{Fault, Report};

/// Maximum number of hooks. Each node reports its progress for every hook to the other nodes.
pub const HOOKS_MAX: usize = 16;
/// Maximum number of arguments of a command, including the program.
pub(crate) const ARGUMENTS_MAX: usize = 64;
/// Longest argument, in bytes.
pub(crate) const ARGUMENT_BYTES_MAX: usize = 1024;
/// Longest URL, in bytes.
pub(crate) const URL_BYTES_MAX: usize = 2048;
/// Maximum number of subjects in `about`.
pub(crate) const ABOUT_MAX: usize = 256;
/// Maximum value of `timeout`.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// Maximum value of `retry_for`.
pub(crate) const RETRY_FOR_MAX: Duration = Duration::from_secs(24 * 3600);

/// Reads one hook. `vips` is `None` if some are invalid.
pub(crate) fn hook(
    section: &Section<'_>,
    report: &mut Report<'_>,
    taken: &mut UniqueValues,
    vips: Option<&[Vip]>,
) -> Option<Hook> {
    let mut hook = Hook::new("");
    let is_valid = keys::read(HOOK, section, report, &mut hook);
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
    // Without `verify` this is only a warning, because released versions accept it.
    if let Some(about) = vips.and_then(|vips| hook.missing_vip(vips)).filter(|_| !hook.verify.is_empty()) {
        let what = format!("{about:?} names no [[vip]], so no failover would run the hook for it");
        section.fault(report, "about", Fault::new(what, "after a rename, write the new name here too"));
    }
    is_valid.then_some(Hook { tls, ..hook })
}
