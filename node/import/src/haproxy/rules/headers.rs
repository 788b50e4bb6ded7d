//! Reads the actions that change a header: `set-header` and its kin, and `reqadd`, `reqdel` and theirs of old versions.

use cygnet_config::check_regex;

use super::actions::{Clause, note_changes};
use super::{Scope, format};
use crate::draft::Value;
use crate::draft::edits::{self, Edit, REMOVE, header_value};
use crate::haproxy::frontend::listener::quic_ports;
use crate::haproxy::translation::Translation;
use crate::haproxy::values::literal_of;
use crate::report::Severity;
use crate::syntax::pcre;

/// The headers that delimit a message or control its connection.
const FRAMING: [&str; 8] =
    ["connection", "content-length", "expect", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];

pub(super) fn edit(cx: &mut Translation<'_>, scope: &Scope<'_, '_>, action: Clause<'_>) -> Option<Edit> {
    let id = action.line.id;
    let Some((name, value)) = name_and_value(action) else {
        let consequence = "Cygnet removes headers only by their name or a part of it, so these pass";
        cx.notes.remark(id, if scope.is_response { Severity::Lost } else { Severity::Open }, consequence);
        return None;
    };
    if name.contains([':', '^']) {
        cx.notes.not_needed(id, "no header has this name");
        return None;
    }
    let removes_upgrade = !scope.is_response && value.is_none() && name.eq_ignore_ascii_case("upgrade");
    if FRAMING.contains(&name.to_ascii_lowercase().as_str()) && !removes_upgrade {
        cx.notes.minor(id, "Cygnet sets this header itself, as the connection requires");
        return None;
    }
    let has_quic = || {
        cx.config
            .sections
            .iter()
            .flat_map(|section| section.all("bind"))
            .any(|line| quic_ports(line).next().is_some())
    };
    if scope.is_response && value.is_some_and(|value| edits::announces_http3(&name, value)) && has_quic() {
        cx.notes.not_needed(id, edits::OWN_ALT_SVC);
        return None;
    }
    let change = match value.map_or(Ok(REMOVE), |value| change(cx, scope, action, (&name, value))) {
        Ok(change) => change,
        Err(cause) if scope.is_response || name.eq_ignore_ascii_case("host") => {
            cx.notes.lost(id, format!("{cause}, so the header is not set"));
            return None;
        }
        Err(cause) => {
            cx.notes.lost(id, format!("{cause}, so the header is removed, and cannot be forged"));
            REMOVE
        }
    };
    if scope.is_response && !action.line.is("http-after-response") {
        cx.notes.minor(id, "Cygnet may change this header in its own errors too");
    }
    Some((name, change))
}

/// The error is the cause of the loss.
fn change(
    cx: &mut Translation<'_>,
    scope: &Scope<'_, '_>,
    action: Clause<'_>,
    (name, value): (&str, &str),
) -> Result<Value, String> {
    let id = action.line.id;
    if name.to_ascii_lowercase().ends_with("authorization") {
        return Err("the value is a password, which the importer does not copy".to_owned());
    }
    if value.contains(char::is_control) {
        return Err("the value has a control character".to_owned());
    }
    if matches!(action.get(0), "reqadd" | "rspadd") {
        return Ok(edits::change("add", name, edits::escape(value)));
    }
    let template =
        format::translate(scope, value).map_err(|what| format!("Cygnet has no variable for {what}"))?;
    template.report(id, cx.notes);
    note_changes(cx, scope, &template.text, id);
    if edits::has_optional_part(&template.text) {
        cx.notes.lost(id, edits::OPTIONAL_PART);
    }
    Ok(match action.get(0) {
        "replace-header" => {
            let regex = pcre::spanning(action.get(2));
            let is_usable = pcre::is_portable(&regex) && check_regex(&regex, false).is_ok();
            match format::with_groups(&template.text) {
                Some(to) if is_usable => edits::replace(regex, to),
                _ => return Err("the regular expression has no translation".to_owned()),
            }
        }
        _ if template.text.trim().is_empty() => REMOVE,
        "add-header" if !name.eq_ignore_ascii_case("host") => edits::change("add", name, template.text),
        _ => header_value(name, template.text),
    })
}

/// A removal has no value, and its name may be a pattern.
fn name_and_value(action: Clause<'_>) -> Option<(String, Option<&str>)> {
    let name = action.get(1);
    let removed = match action.get(0) {
        "set-header" | "add-header" => return Some((name.to_owned(), Some(action.get(2)))),
        "replace-header" => return Some((name.to_owned(), Some(action.get(3)))),
        "reqadd" | "rspadd" => {
            return name.split_once(':').map(|(name, value)| (name.to_owned(), Some(value.trim())));
        }
        "del-header" => match action.value("-m") {
            None | Some("str") => name.to_owned(),
            Some("beg") => format!("{name}*"),
            Some("end") => format!("*{name}"),
            Some("sub") => format!("*{name}*"),
            Some(_) => return None,
        },
        _ => {
            let start = name.strip_prefix('^')?.trim_end_matches('$').trim_end_matches(".*").trim_end();
            let name = literal_of(start.strip_suffix(':').unwrap_or(start)).filter(|it| !it.contains(':'))?;
            if start.ends_with(':') { name } else { name + "*" }
        }
    };
    Some((removed, None))
}
