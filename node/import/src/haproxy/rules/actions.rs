//! Reads the action of one rule.

use super::decide::{Action, Edit, End};
use super::rewrite::{self, Rewrite};
use super::{Field, Scope, format};
use crate::haproxy::pages;
use crate::haproxy::read::Line;
use crate::haproxy::translation::Translation;
use crate::haproxy::values::literal_of;
use crate::notes::Words;
use crate::protection::FORBIDDEN;
use crate::{Directive, Severity};

/// The headers that delimit a message or control its connection.
const FRAMING: [&str; 8] =
    ["connection", "content-length", "expect", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];

/// The words of an action, without its condition.
#[derive(Clone, Copy)]
pub(super) struct Clause<'w> {
    pub(super) line: &'w Line,
    pub(super) words: &'w Words,
}

impl<'w> Clause<'w> {
    pub(super) fn get(self, at: usize) -> &'w str {
        self.words.word(at)
    }

    pub(super) fn value(self, key: &str) -> Option<&'w str> {
        self.words.value(key)
    }

    fn has(self, word: &str) -> bool {
        self.words.has(word)
    }
}

/// Cygnet's variables have the request as it arrived.
fn note_changes(cx: &mut Translation<'_>, scope: &Scope<'_, '_>, template: &str, source: Directive) {
    let is_changed = |field: Field| scope.changed.contains(&field) || scope.is_doubtful(&field);
    let has_path = template.contains("{path}") || template.contains("{uri}");
    if (has_path && is_changed(Field::Path)) || (template.contains("{host}") && is_changed(Field::Host)) {
        cx.notes.different(
            source,
            "the value has the host and path as the client sent them, without earlier changes",
        );
    }
}

/// `set-header`, `add-header` and `del-header`, and `reqadd`, `reqdel` and their kin of old versions.
pub(super) fn header(cx: &mut Translation<'_>, scope: &Scope<'_, '_>, action: Clause<'_>) -> Option<Action> {
    let id = action.line.id;
    let Some((name, value)) = header_change(action) else {
        let consequence = "Cygnet removes headers only by their name, so these pass";
        cx.notes.remark(id, if scope.is_response { Severity::Lost } else { Severity::Open }, consequence);
        return None;
    };
    let lower = name.to_ascii_lowercase();
    if name.contains([':', '^']) {
        cx.notes.not_needed(id, "no header has this name");
        return None;
    }
    if FRAMING.contains(&lower.as_str()) {
        cx.notes.minor(id, "Cygnet sets this header itself, as the connection requires");
        return None;
    }
    if action.get(0).contains("add") && lower == "set-cookie" {
        cx.notes.lost(id, "the cookie is not set, because Cygnet would replace the server's cookies with it");
        return None;
    }
    let value = match value {
        Some(_) if lower.ends_with("authorization") => {
            cx.notes.lost(id, "the value is a password, which the importer does not copy: the header is removed until you set it in `request_headers`");
            None
        }
        Some(value) if action.get(0).ends_with("add") => Some(format::escape(value)),
        Some(value) => {
            match format::translate(scope, value) {
                Ok(template) => {
                    template.difference.inspect(|how| cx.notes.different(id, how));
                    note_changes(cx, scope, &template.text, id);
                    Some(template.text)
                }
                Err(what) if scope.is_response || lower == "host" => {
                    cx.notes.lost(id, format!("Cygnet has no variable for {what}, so the header is not set"));
                    return None;
                }
                Err(what) => {
                    cx.notes.lost(id, format!("Cygnet has no variable for {what}, so the header is removed, and cannot be forged"));
                    None
                }
            }
        }
        None => None,
    };
    if action.get(0).contains("add") {
        cx.notes.different(id, "the value replaces other headers of this name instead of joining them");
    }
    let edit: Edit = (name, value.filter(|value| !value.trim().is_empty()));
    if !scope.is_response {
        return Some(Action::RequestHeader(edit));
    }
    cx.notes.minor(id, "Cygnet may change this header in its own redirects and errors too");
    Some(Action::ResponseHeader(edit))
}

fn header_change(action: Clause<'_>) -> Option<(String, Option<&str>)> {
    let name = action.get(1);
    match action.get(0) {
        "set-header" | "add-header" => Some((name.to_owned(), Some(action.get(2)))),
        "del-header" => {
            action.value("-m").is_none_or(|method| method == "str").then(|| (name.to_owned(), None))
        }
        "reqadd" | "rspadd" => {
            name.split_once(':').map(|(name, value)| (name.to_owned(), Some(value.trim())))
        }
        _ => {
            let name = name.strip_prefix('^')?.trim_end_matches('$').trim_end_matches(".*").trim_end();
            Some((literal_of(name.strip_suffix(':').unwrap_or(name)).filter(|it| !it.contains(':'))?, None))
        }
    }
}

/// `http-request redirect` and the `redirect` line, whose target is plain text. One without a translation refuses.
pub(super) fn redirect(cx: &mut Translation<'_>, scope: &Scope<'_, '_>, action: Clause<'_>) -> End {
    let id = action.line.id;
    let (kind, target) =
        ["location", "prefix", "scheme"].iter().find_map(|it| Some((*it, action.value(it)?))).unzip();
    let target = target.unwrap_or_default();
    let plain = || Ok(format::Template { text: format::escape(target), difference: None });
    let template = if action.line.is("redirect") { plain() } else { format::translate(scope, target) };
    let template = match template {
        Ok(template) => template,
        Err(what) => {
            let consequence = format!(
                "Cygnet has no variable for {what}, so these requests get status {FORBIDDEN} instead of a redirect"
            );
            cx.notes.closed(id, consequence);
            return End::status(FORBIDDEN);
        }
    };
    template.difference.inspect(|how| cx.notes.different(id, how));
    if action.has("set-cookie") || action.has("clear-cookie") || action.has("set-cookie-fmt") {
        cx.notes.lost(id, "the redirect sets no cookie");
    }
    let rest = match (action.has("drop-query"), action.has("append-slash")) {
        (_, true) => {
            cx.notes.different(
                id,
                "the slash is appended to the path, also if that ends with one or has a query",
            );
            if action.has("drop-query") { "{path}/" } else { "{path}/{query}" }
        }
        (true, false) => "{path}",
        (false, false) => "{uri}",
    };
    let location = match (kind, template.text.as_str()) {
        (Some("scheme"), scheme) => {
            cx.notes.different(id, "the host is written without its port");
            format!("{scheme}://{{host}}{rest}")
        }
        (Some("prefix"), "/") => rest.to_owned(),
        (Some("prefix"), prefix) => format!("{prefix}{rest}"),
        (_, location) if action.has("keep-query") => format!("{location}{{query}}"),
        (_, location) => location.to_owned(),
    };
    if location.starts_with("{path}") || location.starts_with("{uri}") {
        cx.notes.minor(id, "leading slashes become one, so that the redirect cannot lead to another host");
    }
    note_changes(cx, scope, &location, id);
    End::Redirect { location, status: action.value("code").and_then(|code| code.parse().ok()).unwrap_or(302) }
}

/// `deny`, `tarpit` and `return`, with the status that each has by default.
pub(super) fn response<'a>(
    cx: &mut Translation<'a>,
    scope: &Scope<'a, '_>,
    action: Clause<'_>,
    default: u16,
) -> End {
    let id = action.line.id;
    let status =
        action.value("deny_status").or(action.value("status")).and_then(|status| status.parse().ok());
    let status = status.filter(|status| (200..600).contains(status)).unwrap_or(default);
    let mut headers = Vec::new();
    for at in (0..action.words.peek().len()).filter(|at| action.words.peek()[*at] == "hdr") {
        let [_, name, value] = [at, at + 1, at + 2].map(|at| action.get(at));
        match format::translate(scope, value) {
            Ok(template) => headers.push((name.to_owned(), Some(template.text))),
            Err(what) => {
                cx.notes.lost(id, format!("Cygnet has no variable for {what}, so the header is not set"));
            }
        }
    }
    let plain = |body: &Vec<u8>| !body.windows(2).any(|pair| pair == b"%[");
    let body =
        match action.words.peek().iter().find(|word| word.ends_with("string") || word.ends_with("file")) {
            None if headers.is_empty() && action.get(0) != "return" && scope.is_http => {
                action.words.ignore(&["default-errorfiles"]);
                return pages::response(cx, scope.proxy, status);
            }
            None => Some(Vec::new()),
            Some(kind) => action.value(kind).and_then(|value| match kind.as_str() {
                "string" => Some(value.into()),
                "lf-string" => Some(value.into()).filter(plain),
                "file" => cx.read_bytes(value),
                "lf-file" => cx.read_bytes(value).filter(plain),
                _ => None,
            }),
        };
    let content_type = action.value("content-type").unwrap_or("text/plain");
    let (text, file) = match body {
        None => {
            cx.notes.lost(id, "the response lacks its body, which has variables or cannot be read here");
            (None, None)
        }
        Some(body) if body.is_empty() => (None, None),
        Some(body) if content_type.starts_with("text/plain") && action.has("string") => {
            (String::from_utf8(body).ok(), None)
        }
        Some(body) => {
            cx.notes
                .minor(id, "Cygnet sends a copy of the body, with the content type of the copy's extension");
            (None, Some(pages::body_file(cx, status, content_type, &body)))
        }
    };
    End::Respond { status, text, file, headers }
}

/// `exact` is the only path that the rule applies to, if there is one.
pub(super) fn rewrite(cx: &mut Translation<'_>, action: Clause<'_>, exact: Option<&str>) -> Option<Rewrite> {
    let found = match action.get(0) {
        "set-path" => rewrite::set_path(action.get(1), exact),
        "reqrep" | "reqirep" => rewrite::replace_line(action.get(1), action.get(2)),
        _ => rewrite::replace_path(action.get(1), action.get(2)),
    };
    match found {
        Some(_) => cx
            .notes
            .different(action.line.id, "Cygnet rewrites only whole segments at the beginning of the path"),
        None => cx.notes.lost(
            action.line.id,
            "the request is not rewritten: Cygnet can only replace the beginning of its path",
        ),
    }
    found
}
