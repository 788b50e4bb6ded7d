//! Translates `tcp-check` rules into steps, or into a Redis check.

use super::probe::Connect;
use crate::draft::{Table, Value};
use crate::haproxy::read::{Line, Section};
use crate::haproxy::translation::Translation;
use crate::haproxy::values::literal_of;

/// The commands that carry a password in Redis, IMAP, POP3, FTP and SMTP.
const LOGINS: [&str; 4] = ["auth", "login", "pass", "hello"];

pub(super) fn add<'a>(cx: &mut Translation<'_>, backend: &'a Section, check: &mut Table) -> Connect<'a> {
    let mut lines = backend.group("tcp-check");
    lines.retain(|line| line.word(1) != "comment");
    lines.iter().for_each(|line| line.ignore_value("comment"));
    let connect = lines.first().filter(|line| line.word(1) == "connect").map(|line| Connect::of(cx, line));
    let rest = &lines[usize::from(connect.is_some())..];
    let (own, others) =
        rest.split_at(rest.iter().position(|line| line.word(1) == "connect").unwrap_or(rest.len()));
    others.iter().for_each(|line| cx.notes.lost(line.id, "the check makes only the first connection"));
    if !add_redis(cx, own, check) {
        add_steps(cx, own, check);
    }
    connect.unwrap_or_default()
}

/// The kind and pattern of an `expect` rule that is not negated.
fn expectation(line: &Line) -> Option<(&str, &str)> {
    let found = ["string", "rstring", "binary"].into_iter().find_map(|kind| Some((kind, line.value(kind)?)));
    found.filter(|_| line.word(1) == "expect" && !line.has("!"))
}

/// Recognizes the usual dialogue with Redis, for which Cygnet has a check that keeps the password in a file.
fn add_redis(cx: &mut Translation<'_>, lines: &[&Line], check: &mut Table) -> bool {
    let (mut login, mut role, mut is_redis) = (None, None, false);
    for line in lines {
        let sent: Vec<_> = line.word(2).split_whitespace().collect();
        let command = sent.first().map(|command| command.to_ascii_lowercase());
        match (line.word(1), command.as_deref(), expectation(line).map(|(_, pattern)| pattern.trim())) {
            ("send", Some("auth"), _) => login = Some(sent),
            ("send", Some("ping" | "info" | "quit"), _) | (_, _, Some("+OK")) => {}
            (_, _, Some("+PONG" | "PONG")) => is_redis = true,
            (_, _, Some("role:master")) => role = Some("primary"),
            (_, _, Some("role:slave")) => role = Some("replica"),
            _ => return false,
        }
    }
    if role.is_none() && !(is_redis && login.is_some()) {
        return false;
    }
    check.set("type", "redis", None);
    role.map(|role| check.set("role", role, None));
    if let Some([_, user @ .., password]) = login.as_deref() {
        user.first().map(|user| check.set("user", *user, None));
        check.set("password", cx.draft.private_file("redis.password", format!("{password}\n")), None);
    }
    lines.iter().for_each(|line| cx.notes.translated(line.id));
    if let Some(line) = lines.iter().find(|line| line.has("role:master")) {
        cx.notes
            .different(line.id, "if two servers report to be the primary, clients stay with the current one");
    }
    true
}

fn add_steps(cx: &mut Translation<'_>, lines: &[&Line], check: &mut Table) {
    let mut steps: Vec<Vec<(&str, String)>> = Vec::new();
    let mut translated = 0;
    // Only the check's own `expect`, which precedes the steps, must match at the beginning.
    let mut begins_response = false;
    for line in lines {
        let is_login =
            line.word(2).split_whitespace().any(|word| LOGINS.contains(&&*word.to_ascii_lowercase()));
        let is_first = steps.len() <= 1 && steps.iter().flatten().all(|(key, _)| *key == "send");
        let (key, data) = match (line.word(1), expectation(line)) {
            ("send", _) if !is_login => ("send", line.word(2).to_owned()),
            ("send-binary", _) => ("send", format!("hex:{}", line.word(2))),
            (_, Some(("string", text))) => ("expect", text.to_owned()),
            (_, Some(("binary", digits))) => ("expect", format!("hex:{digits}")),
            (_, Some((_, regex))) => {
                let Some(text) = literal_of(regex.trim_start_matches('^')) else { break };
                if regex.starts_with('^') && is_first {
                    begins_response = true;
                } else if regex.starts_with('^') {
                    cx.notes.different(line.id, "the text may stand anywhere in the response");
                }
                ("expect", text)
            }
            _ => break,
        };
        match steps.last_mut().filter(|step| key == "expect" && step.iter().all(|(own, _)| *own == "send")) {
            Some(step) => step.push((key, data)),
            None => steps.push(vec![(key, data)]),
        }
        translated += 1;
    }
    for line in &lines[translated..] {
        cx.notes.lost(line.id, "the check ends before this step, so a server may pass that HAProxy takes out: steps have no passwords, variables, negation or regular expressions");
    }
    let sources = lines[..translated].iter().map(|line| line.id);
    if begins_response {
        for (key, data) in steps.remove(0) {
            check.set(key, data, sources.clone());
        }
    }
    if !steps.is_empty() {
        check.set("steps", Value::list(steps.into_iter().map(Value::map)), sources);
    }
}
