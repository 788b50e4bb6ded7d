//! The rules of a service before they are written.

use super::conditions::Conditions;
use super::headers::{Edits, RequestHeaders};
use crate::{Directive, Notes, Table, Value};

/// Maximum number of rules that come from directives. A service has room for one more, which refuses TRACE.
pub(super) const RULES_MAX: usize = cygnet_config::RULES_MAX - 1;
/// The status for requests whose handling has no translation.
pub(super) const NOT_TRANSLATED: u16 = 501;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Action {
    /// The index of the pool that gets the request.
    pub(super) pool: Option<usize>,
    pub(super) keys: Vec<(&'static str, Value)>,
    pub(super) request_headers: RequestHeaders,
    pub(super) response_headers: Edits,
}

impl Action {
    pub(super) fn respond(status: u16) -> Self {
        Self { keys: vec![("respond", status.into())], ..Self::default() }
    }

    pub(super) fn redirect(location: String, status: u16) -> Self {
        Self { keys: vec![("redirect", location.into()), ("status", status.into())], ..Self::default() }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Value> {
        self.keys.iter().find(|(known, _)| *known == key).map(|(_, value)| value)
    }

    /// Whether the action uses the part of the path that its rule has matched.
    fn depends_on_match(&self) -> bool {
        self.get("rewrite").is_some()
            || self.get("redirect").and_then(Value::as_str).is_some_and(|it| it.contains("{rest}"))
    }
}

#[derive(Clone, Debug)]
pub(super) struct Rule {
    pub(super) when: Conditions,
    pub(super) action: Action,
    pub(super) sources: Vec<Directive>,
}

impl Rule {
    /// `service` is the name of the pool, unless that is the rule's own service.
    pub(super) fn table(self, service: Option<&str>) -> Table {
        let Action { keys, request_headers, response_headers, .. } = self.action;
        let mut table = Table::new(self.sources);
        self.when.write(&mut table);
        if self.when.literal_path().is_none() && keys.iter().any(|(key, _)| *key == "rewrite") {
            table.set("path", "/", None);
        }
        if let Some(service) = service {
            table.set("service", service, None);
        }
        for (key, value) in keys {
            table.protects |= matches!((key, &value), ("basic_auth", _) | ("respond", Value::Integer(400..)));
            table.set(key, value, None);
        }
        for (key, edits) in
            [("request_headers", request_headers.edits), ("response_headers", response_headers)]
        {
            if !edits.is_empty() {
                table.set(key, Value::map(edits), None);
            }
        }
        table
    }
}

/// Whether an earlier rule takes all requests that meet these conditions. Of far more rules than a service can have, only
/// the first and the last are compared, which keeps the time linear.
pub(super) fn is_hidden(rules: &[Rule], when: &Conditions) -> bool {
    let (first, rest) = rules.split_at(rules.len().min(RULES_MAX));
    first.iter().chain(rest.iter().rev().take(RULES_MAX)).any(|rule| rule.when.covers(when))
}

/// Merges neighbors that have the same action.
pub(super) fn merge(rules: Vec<Rule>) -> Vec<Rule> {
    let mut merged: Vec<Rule> = Vec::new();
    for mut rule in rules {
        while let Some(last) =
            merged.last_mut().filter(|it| it.action == rule.action && !it.action.depends_on_match())
        {
            if last.when.merge_hosts(&rule.when) {
                rule.when = last.when.clone();
            } else if !rule.when.covers(&last.when) {
                break;
            }
            rule.sources.splice(0..0, merged.pop().into_iter().flat_map(|last| last.sources));
        }
        merged.push(rule);
    }
    merged
}

/// Cuts the rules down to the limit: first the redirects, then the end, whose requests are refused.
pub(super) fn limit(rules: &mut Vec<Rule>, notes: &mut Notes) {
    let mut lose = |rule: &Rule, consequence: &str| {
        let message = format!("a service has at most {} rules, so {consequence}", cygnet_config::RULES_MAX);
        rule.sources.iter().for_each(|source| notes.lost(*source, &message));
    };
    let mut excess = rules.len().saturating_sub(RULES_MAX);
    rules.reverse();
    rules.retain(|rule| {
        let is_dropped =
            excess > 0 && rule.action.get("redirect").is_some() && rule.when.literal_path().is_some();
        if is_dropped {
            lose(rule, "this redirect is left out");
            excess -= 1;
        }
        !is_dropped
    });
    rules.reverse();
    if excess > 0 {
        rules.drain(RULES_MAX - 1..).for_each(|rule| lose(&rule, "these requests get status 501"));
        rules.push(Rule {
            when: Conditions::default(),
            action: Action::respond(NOT_TRANSLATED),
            sources: Vec::new(),
        });
    }
}
