//! Translates `option forwardfor` into an edit of that one header. The key `forwarded` would also set `X-Forwarded-Proto`.

use super::condition::Condition;
use super::predicate::{Field, Pattern};
use super::{Scope, acl};
use crate::draft::edits::{self, Edit};
use crate::haproxy::read::{Line, Section};
use crate::haproxy::translation::Translation;
use crate::haproxy::values::network;
use crate::report::Directive;

pub(super) struct ForwardedFor {
    pub(super) condition: Condition,
    pub(super) edit: Edit,
    pub(super) origin: Directive,
}

/// The edit for the requests that a frontend sends to a backend. The `except` of both applies, and `if-none` needs both.
pub(super) fn read(
    cx: &mut Translation<'_>,
    scope: &Scope<'_, '_>,
    backend: &Section,
) -> Option<ForwardedFor> {
    let frontend = &cx.config.sections[scope.listener.frontend];
    let lines: Vec<_> = [backend, frontend].iter().filter_map(|proxy| proxy.option("forwardfor")).collect();
    let first = lines.first()?;
    let mut exceptions = Vec::new();
    for line in &lines {
        cx.notes.translated(line.id);
        line.ignore_value("header");
        line.ignore(&["if-none"]);
        match line.value("except").map(network) {
            Some(Some(network)) => exceptions.push(Pattern::Network(network)),
            Some(None) => cx.notes.lost(line.id, "`except` is no network, so all clients get the header"),
            None => {}
        }
    }
    let verb = if lines.iter().all(|line| line.has("if-none")) { "default" } else { "add" };
    let name = header_name(first);
    let has_address = scope.listener.ports().next().is_some() || scope.listener.accepts_proxy();
    Some(ForwardedFor {
        condition: acl::test(Field::Client, exceptions, false).negate().and(&has_address.into()),
        edit: (name.to_owned(), edits::change(verb, name, "{client}".to_owned())),
        origin: first.id,
    })
}

fn header_name(line: &Line) -> &str {
    line.value("header").unwrap_or("X-Forwarded-For")
}

/// A backend that stands for all of the frontend, if their edit has a condition and can precede their rules. It then becomes one
/// policy, instead of doubling the rules of each backend.
pub(super) fn common_backend<'a>(cx: &Translation<'a>, frontend: usize) -> Option<&'a Section> {
    let sections = &cx.config.sections;
    let targets = cx.config.targets(frontend);
    let first = &sections[*targets.first()?];
    let own = |backend: &'a Section| backend.option("forwardfor").map(|line| line.peek());
    let lines: Vec<_> =
        [first, &sections[frontend]].iter().filter_map(|it| it.option("forwardfor")).collect();
    let name = header_name(lines.first()?).to_ascii_lowercase();
    let may_touch = |word: &String| word.to_ascii_lowercase().contains(&name) || word == "-m";
    let is_alike = |at: &usize| {
        let backend = &sections[*at];
        let rules = backend.beginning_with(&["http-request", "acl", "req"]);
        let touches =
            rules.iter().any(|line| line.word(0).starts_with("req") || line.peek().iter().any(may_touch));
        own(backend) == own(first) && (*at == frontend || !touches)
    };
    (lines.iter().any(|line| line.has("except")) && targets.iter().all(is_alike)).then_some(first)
}
