//! Gives a verdict to each line that the translation has not used. An unknown line is lost.

mod gates;
mod options;
mod table;

use std::collections::HashSet;

pub(super) use gates::{is_gate, keeps_out};
pub(super) use options::{Options, bind_options, server_options};
use table::{GLOBAL, Group, HTTP, PROXY, SECTIONS};

use super::read::{Line, Section};
use super::translation::Translation;
use crate::report::Severity::{self, Lost, NotNeeded};
use crate::report::notes::Use;

const UNKNOWN: (Severity, &str) = (Lost, "the importer does not know this directive, so it has no effect");

/// A keyword that ends with `*` stands for all that begin with it.
fn find(groups: &[Group], words: &[String]) -> Option<(Severity, &'static str)> {
    let matches = |keyword: &str| {
        let mut given = words.iter();
        keyword.split(' ').all(|wanted| {
            given.next().is_some_and(|word| {
                wanted.strip_suffix('*').map_or(word == wanted, |it| word.starts_with(it))
            })
        })
    };
    groups
        .iter()
        .find(|(keywords, ..)| keywords.split(", ").any(matches))
        .map(|(_, verdict, why)| (*verdict, *why))
}

pub(super) fn judge_remaining(cx: &mut Translation<'_>) {
    let Translation { draft, notes, .. } = cx;
    draft.cluster.for_each_source(&mut |source| notes.translated(source));
    let config = cx.config;
    let is_proxy = |section: &&Section| section.is_frontend() || section.is_backend();
    let frontends =
        (0..config.sections.len()).filter(|at| cx.translated.contains(&config.sections[*at].head.id));
    let named: HashSet<_> =
        frontends.flat_map(|at| config.sections[at].all("use_backend").map(|line| line.word(1))).collect();

    let mut verdicts = Vec::new();
    for proxy in config.sections.iter().filter(is_proxy) {
        let (is_used, is_named) = (cx.translated.contains(&proxy.head.id), named.contains(proxy.name()));
        let whole = match () {
            () if is_used => None,
            () if proxy.is_disabled() => Some((NotNeeded, "the section is disabled")),
            () if is_named => {
                Some((Lost, "the backend is left out, because no rule that leads to it has a translation"))
            }
            () if proxy.is_frontend() => Some((NotNeeded, "the section has no address")),
            () => Some((NotNeeded, "no frontend sends clients to this backend")),
        };
        verdicts.push((
            proxy.head.id,
            whole.unwrap_or((NotNeeded, "the section has no servers that get clients")),
        ));
        match whole {
            Some(verdict) => {
                verdicts.extend(proxy.own().map(|line| (line.id, verdict)));
                // These would remain after the rule has been repaired.
                let further = proxy.own().filter_map(|line| Some((line.id, loss_in_table(line)?)));
                if verdict.0 == Lost {
                    verdicts.extend(further);
                }
            }
            None => {
                let (open, is_http) =
                    (proxy.iter().filter(|line| !cx.notes.has_verdict(line.id)), proxy.is_http());
                verdicts.extend(open.map(|line| (line.id, in_proxy(line, is_http))));
            }
        }
    }
    for section in config.sections.iter().filter(|section| !is_proxy(section)) {
        let whole = find(&SECTIONS, section.head.peek()).unwrap_or(UNKNOWN);
        verdicts.push((section.head.id, whole));
        verdicts.extend(section.own().map(|line| match section.kind() {
            "global" => (line.id, find(&GLOBAL, line.peek()).unwrap_or(UNKNOWN)),
            "defaults" => (line.id, in_proxy(line, false)),
            _ => (line.id, whole),
        }));
    }
    // A line of `defaults` gets a verdict from each proxy, so all are selected before any is recorded.
    verdicts.retain(|(id, _)| !cx.notes.has_verdict(*id));
    for (id, (verdict, message)) in verdicts {
        cx.notes.remark(id, verdict, message);
    }
}

/// Reports the lines that a backend's translation has ignored, even if another backend does not need them.
pub(super) fn judge_backend(cx: &mut Translation<'_>, backend: &Section, this_use: Use) {
    let lines = backend.beginning_with(&["use-server", "force-persist", "ignore-persist"]);
    for line in lines.into_iter().chain(backend.option("persist")) {
        if !cx.notes.has_verdict_in(line.id, this_use) {
            let (severity, message) = in_proxy(line, backend.is_http());
            cx.notes.remark(line.id, severity, message);
        }
    }
}

fn loss_in_table(line: &Line) -> Option<(Severity, &'static str)> {
    find(&HTTP, line.peek()).or_else(|| find(&PROXY, line.peek())).filter(|(severity, _)| *severity >= Lost)
}

fn in_proxy(line: &Line, is_http: bool) -> (Severity, &'static str) {
    if line.is("no") || line.is("default") {
        return (NotNeeded, "the line turns off what is off in Cygnet, or what it has no key for");
    }
    match find(&HTTP, line.peek()) {
        Some(_) if !is_http => (NotNeeded, "the line has no effect without `mode http`"),
        Some(verdict) => verdict,
        None => find(&PROXY, line.peek()).unwrap_or(UNKNOWN),
    }
}
