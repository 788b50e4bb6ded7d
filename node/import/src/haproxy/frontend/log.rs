//! Translates the access log of a frontend.

use std::net::SocketAddr;

use crate::draft::Table;
use crate::haproxy::read::{Line, Section};
use crate::haproxy::translation::Translation;
use crate::haproxy::values::{Address, address};

/// HAProxy logs traffic at the level `info`, so a target with one of these gets none of it.
const ABOVE_INFO: [&str; 6] = ["emerg", "alert", "crit", "err", "warning", "notice"];

/// The facility and the levels of a `log` line.
fn levels(line: &Line) -> &[String] {
    let mut words = line.words_from(2);
    while let [key, _, rest @ ..] = words
        && matches!(key.as_str(), "len" | "format" | "sample" | "profile")
    {
        words = rest;
    }
    words
}

fn destination(line: &Line) -> Option<String> {
    match address(line.word(1)) {
        Address::Name("stdout" | "stderr", _) | Address::Other("fd") => Some("stdout".to_owned()),
        Address::Unix(_) => Some("syslog".to_owned()),
        Address::Ip(ip, port) if !line.word(1).starts_with("tcp") => {
            Some(format!("syslog:{}", SocketAddr::new(ip, port.parse().unwrap_or(514))))
        }
        _ => None,
    }
}

pub(super) fn add(cx: &mut Translation<'_>, frontend: &Section, is_http: bool, service: &mut Table) {
    let lines = frontend.iter().rev().take_while(|line| !line.is("no log")).filter(|line| line.is("log"));
    let mut targets = Vec::new();
    for line in lines.collect::<Vec<_>>().into_iter().rev() {
        if line.is("log global") {
            cx.notes.translated(line.id);
            targets.extend(cx.config.global.all("log"));
        } else {
            targets.push(line);
        }
    }
    targets.retain(|line| levels(line).get(1).is_none_or(|level| !ABOVE_INFO.contains(&level.as_str())));
    let Some(first) = targets.first() else { return };
    for other in targets.iter().filter(|other| other.word(1) != first.word(1)) {
        cx.notes.different(
            other.id,
            "a service has one log, so this target gets no lines unless the syslog daemon forwards them",
        );
    }
    let destination = destination(first).unwrap_or_else(|| {
        cx.notes.different(first.id, "the lines go to the local syslog daemon: Cygnet sends them elsewhere only by UDP, to an IP address");
        "syslog".to_owned()
    });
    if destination != "stdout" && levels(first).first().is_some_and(|facility| facility != "local0") {
        cx.notes.minor(first.id, "the lines have the facility local0");
    }
    let (own, other) = if is_http { ("httplog", "tcplog") } else { ("tcplog", "httplog") };
    let sets_format = |line: &&Line| {
        line.is("log-format") || (line.is("option") && [own, other, "httpslog"].contains(&line.word(1)))
    };
    let format = frontend.iter().rfind(sets_format);
    let is_same = format.is_some_and(|line| {
        line.words_from(0).len() == 2 && line.is("option") && (line.word(1) == own || !is_http)
    });
    if !is_same {
        let how = format!("the lines have the format of `option {own}`");
        cx.notes.different(format.unwrap_or(&frontend.head).id, how);
    }
    service.set("log", destination, [first.id]).set("log_format", "haproxy", format.map(|line| line.id));
}
