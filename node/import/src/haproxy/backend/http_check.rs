//! Translates `option httpchk` and its `http-check` rules.

use std::ops::RangeInclusive;

use cygnet_config::compile_regex;

use super::probe::Connect;
use crate::draft::edits::header_value;
use crate::draft::{Table, status_ranges};
use crate::haproxy::read::{Line, Section};
use crate::haproxy::translation::Translation;
use crate::haproxy::values::literal_of;
use crate::report::Directive;

const STATUSES: RangeInclusive<u16> = 200..=599;
/// Parts of paths that pass only on the servers in one role, as those of Patroni.
const ROLES: [&str; 9] =
    ["master", "primary", "leader", "replica", "slave", "read-write", "sync", "async", "active"];

struct Request<'a> {
    method: &'a str,
    path: &'a str,
    version: &'a str,
    headers: Vec<(&'a str, &'a str)>,
    source: Directive,
}

pub(super) fn add<'a>(
    cx: &mut Translation<'_>,
    backend: &'a Section,
    option: &'a Line,
    check: &mut Table,
    service: &mut Table,
) -> Connect<'a> {
    let mut request = from_option(option);
    let (mut connect, mut expectations, mut has_sent) = (Connect::default(), Vec::new(), false);
    let mut lines = backend.group("http-check").into_iter().peekable();
    // Cygnet sends one request, so the first exchange counts.
    let begins_another = |line: &Line, has_sent: bool| has_sent && matches!(line.word(1), "connect" | "send");
    while let Some(line) = lines.next_if(|line| !begins_another(line, has_sent)) {
        match line.word(1) {
            "connect" => connect = Connect::of(cx, line),
            "send" => {
                has_sent = true;
                apply_send(cx, line, &mut request);
            }
            "expect" => expectations.push(line),
            "comment" => {}
            "disable-on-404" if service.get("sticky").is_some() || backend.last("cookie").is_some() => {
                cx.notes
                    .lost(line.id, "a server that responds with 404 is down, also for its sticky clients");
            }
            "disable-on-404" => cx.notes.different(line.id, "a server that responds with 404 is down"),
            _ => cx.notes.lost(line.id, "Cygnet's checks have no such rule"),
        }
    }
    lines.for_each(|line| cx.notes.lost(line.id, "the check sends only the first request"));
    check.set("type", "http", None);
    add_request(cx, &request, check);
    add_expectations(cx, &expectations, request.method, check);
    if request.path.split(['/', '?']).any(|part| ROLES.contains(&part)) {
        service.set("min_usable", 1, None);
    }
    connect
}

/// `option httpchk [[METHOD] PATH [VERSION]]`. Old files put headers behind the version, newer ones the host.
fn from_option(option: &Line) -> Request<'_> {
    let (method, path) = match option.words_from(2) {
        [] => ("OPTIONS", "/"),
        [path] => ("OPTIONS", path.as_str()),
        [method, path, ..] => (method.as_str(), path.as_str()),
    };
    let mut request = Request { method, path, version: "", headers: Vec::new(), source: option.id };
    request.set_version(option.word(4));
    if request.headers.is_empty() && !option.word(5).is_empty() {
        request.headers.push(("Host", option.word(5)));
    }
    request
}

impl<'a> Request<'a> {
    /// Takes the version, and the header lines that may follow it.
    fn set_version(&mut self, text: &'a str) {
        let mut lines = text.lines();
        self.version = lines.next().unwrap_or_default().trim();
        let headers = lines.filter_map(|line| line.split_once(':'));
        self.headers.extend(headers.map(|(name, value)| (name, value.trim())));
    }
}

fn apply_send<'a>(cx: &mut Translation<'_>, line: &'a Line, request: &mut Request<'a>) {
    let mut words = line.words_from(2).iter().map(String::as_str);
    while let (Some(key), Some(value)) = (words.next(), words.next()) {
        match key {
            "meth" => request.method = value,
            "uri" => request.path = value,
            "hdr" => request.headers.push((value, words.next().unwrap_or_default())),
            "ver" => request.set_version(value),
            "comment" => {}
            _ => cx.notes.lost(line.id, "the check sends no body, and computes no path"),
        }
    }
    request.source = line.id;
    cx.notes.translated(line.id);
}

fn add_request(cx: &mut Translation<'_>, request: &Request<'_>, check: &mut Table) {
    let source = request.source;
    match request.method.to_ascii_uppercase().as_str() {
        "GET" => {}
        method @ ("HEAD" | "OPTIONS") => _ = check.set("method", method, None),
        _ => cx.notes.lost(source, "the check sends GET"),
    }
    let url =
        request.path.split_once("://").map(|(_, rest)| rest.split_at(rest.find('/').unwrap_or(rest.len())));
    let path = url.map_or(request.path, |(_, path)| path).split('#').next().unwrap_or_default();
    if !matches!(path, "" | "/") {
        check.set("path", path, [source]);
    }
    url.map(|(host, _)| check.set("host", host, [source]));
    if request.version.is_empty() || request.version.eq_ignore_ascii_case("HTTP/1.0") {
        check.set("http_version", "1.0", None);
    }
    check.set("default_headers", false, None);
    let mut headers = Vec::new();
    for (name, value) in &request.headers {
        match name.to_ascii_lowercase().as_str() {
            _ if value.contains("%[") => cx.notes.lost(source, "a header with a variable is not sent"),
            "connection" | "content-length" => {}
            "host" if !value.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[') => {
                cx.notes.lost(source, "the check sends no Host, because this one is not valid");
            }
            "host" => _ = check.set("host", *value, [source]),
            name if name.starts_with("authorization") => add_login(cx, value, source, check),
            _ => headers.push(header_value(name, format!("{name}: {value}"))),
        }
    }
    if !headers.is_empty() {
        check.set("headers", headers, [source]);
    }
}

fn add_login(cx: &mut Translation<'_>, value: &str, source: Directive, check: &mut Table) {
    let decoded =
        value.strip_prefix("Basic ").and_then(|text| openssl::base64::decode_block(text.trim()).ok());
    let credentials = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
    match credentials.as_ref().and_then(|text| text.split_once(':')) {
        Some((user, password)) => {
            let file = cx.draft.private_file("check.password", format!("{password}\n"));
            check.set("user", user, [source]).set("password", file, [source]);
        }
        None => cx.notes.lost(
            source,
            "the check lacks its Authorization header, which the importer does not copy: add it to `headers`",
        ),
    }
}

/// All expectations must hold. With one of them, HAProxy no longer requires 2xx or 3xx.
fn add_expectations(cx: &mut Translation<'_>, lines: &[&Line], method: &str, check: &mut Table) {
    let (mut accepted, mut sources): (Vec<u16>, _) = (STATUSES.collect(), Vec::new());
    for line in lines {
        let (kind, pattern) = match line.words_from(2) {
            [.., kind, pattern] => (kind.trim_start_matches('!'), pattern.as_str()),
            _ => ("", ""),
        };
        let is_negated = line.peek().iter().rev().skip(1).any(|word| word.starts_with('!'));
        let text = if kind == "rstring" {
            literal_of(pattern)
        } else {
            (kind == "string").then(|| pattern.to_owned())
        };
        if let Some(statuses) = statuses(kind, pattern) {
            accepted.retain(|status| statuses.contains(status) != is_negated);
        } else if let Some(text) =
            text.filter(|_| !is_negated && method != "HEAD" && check.get("contains").is_none())
        {
            check.set("contains", text, [line.id]);
        } else {
            cx.notes.lost(line.id, "the check does not test this, so a server may pass that HAProxy takes out: Cygnet looks for one plain string in the body");
            continue;
        }
        sources.push(line.id);
    }
    if !sources.is_empty() {
        check.set("expect", status_ranges(&accepted), sources);
    }
}

fn statuses(kind: &str, pattern: &str) -> Option<Vec<u16>> {
    match kind {
        "rstatus" => {
            let regex = compile_regex(pattern, false).ok()?;
            Some(STATUSES.filter(|status| regex.is_match(status.to_string().as_bytes())).collect())
        }
        "status" => {
            let range = |text: &str| {
                let (first, last) = text.split_once('-').unwrap_or((text, text));
                Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
            };
            let ranges: Vec<_> = pattern.split(',').map(range).collect::<Option<_>>()?;
            Some(STATUSES.filter(|status| ranges.iter().any(|range| range.contains(status))).collect())
        }
        _ => None,
    }
}
