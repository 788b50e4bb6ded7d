//! The rules of a service before they are written.

use std::ops::{Deref, DerefMut};

use cygnet_config::{PathIndex, RULES_MAX};

use super::auth::Auth;
use super::conditions::{Conditions, Test};
use super::headers::RequestHeaders;
use super::patterns::{PathTest, Pattern};
use super::policies::Effect;
use crate::draft::edits::Edit;
use crate::draft::prefixes;
use crate::draft::{Table, Value};
use crate::report::{Directive, Notes};

/// The status for requests whose handling has no translation.
pub(super) const NOT_TRANSLATED: u16 = 501;
/// The status of a page that was removed.
const GONE: u16 = 410;
/// Maximum length of a regular expression that stands for several rules.
const FOLDED_BYTES_MAX: usize = 8000;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Action {
    /// The index of the pool that gets the request.
    pub(super) pool: Option<usize>,
    pub(super) keys: Vec<(&'static str, Value)>,
    /// The size limit of a body that goes to the pool, bytes.
    pub(super) max_body: Option<u64>,
    pub(super) request_headers: RequestHeaders,
    pub(super) response_headers: Vec<Edit>,
    pub(super) auth: Option<Auth>,
    /// The pattern whose groups the action uses. With one, `rewrite` replaces the whole path.
    pub(super) pattern: Option<Pattern>,
    /// The limits, restrictions and headers of the rule's requests that can become policies.
    pub(super) effects: Vec<Effect>,
    /// The access list whose denied clients this rule refuses.
    pub(super) enforces: Option<Effect>,
    /// Whether the response is none of nginx, but a refusal of what has no translation.
    pub(super) is_stand_in: bool,
}

impl Action {
    pub(super) fn respond(status: u16) -> Self {
        Self { keys: vec![("respond", status.into())], ..Self::default() }
    }

    pub(super) fn stand_in(status: u16) -> Self {
        Self { is_stand_in: true, ..Self::respond(status) }
    }

    pub(super) fn redirect(location: String, status: u16) -> Self {
        Self { keys: vec![("redirect", location.into()), ("status", status.into())], ..Self::default() }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Value> {
        self.keys.iter().find(|(known, _)| *known == key).map(|(_, value)| value)
    }

    pub(super) fn set(&mut self, key: &'static str, value: impl Into<Value>) {
        self.keys.retain(|(known, _)| *known != key);
        self.keys.push((key, value.into()));
    }

    /// Whether requests reach a server or a file.
    pub(super) fn serves(&self) -> bool {
        self.pool.is_some() || self.get("files").is_some()
    }

    pub(super) fn buffers_bodies(&self) -> bool {
        self.get("scripts").is_some() || self.get("buffer") == Some(&Value::Boolean(true))
    }

    pub(super) fn refuses(&self) -> bool {
        matches!(self.get("respond"), Some(Value::Integer(400..)))
    }

    /// Whether the action uses the part of the path that its rule has matched.
    fn depends_on_match(&self) -> bool {
        self.get("rewrite").or(self.get("files")).or(self.get("scripts")).is_some()
            || self.pattern.is_some()
            || self.get("redirect").and_then(Value::as_str).is_some_and(|it| it.contains("{rest}"))
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Rule {
    pub(super) when: Conditions,
    pub(super) action: Action,
    pub(super) sources: Vec<Directive>,
}

impl Rule {
    /// `pool_names` has no name for a pool that is part of its site.
    pub(super) fn table(self, pool_names: &[Option<String>]) -> Table {
        let Action { pool, keys, request_headers, response_headers, auth, pattern, .. } = self.action;
        let mut table = Table::new(self.sources);
        let when = pattern.as_ref().and_then(|pattern| self.when.capturing(pattern)).unwrap_or(self.when);
        when.write(&mut table);
        if keys.contains(&("respond", GONE.into())) {
            keep_case(&when, &mut table);
        }
        if pattern.is_none() && when.literal_path().is_none() && keys.iter().any(|(key, _)| *key == "rewrite")
        {
            table.set("path", "/", None);
        }
        if let Some(service) = pool.and_then(|pool| pool_names[pool].as_ref()) {
            table.set("service", service, None);
        }
        if let Some(auth) = auth {
            table.set("auth", auth.value(pool_names), None);
        }
        for (key, value) in keys {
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

/// Makes the case of a rule's path matter. An error status ignores it, so that no spelling gets past a restriction.
/// But a removed page keeps nobody out, and `/sale` may be the successor of `/Sale`.
fn keep_case(when: &Conditions, rule: &mut Table) {
    let written = rule.get("path_regex").and_then(Value::as_str).map(str::to_owned);
    let regex = written.or_else(|| when.literal_path().map(PathTest::regex));
    let has_case = |regex: &String| !regex.starts_with("(?i)") && regex.contains(char::is_alphabetic);
    if let Some(regex) = regex.filter(has_case) {
        rule.set("path_regex", format!("(?-i){regex}"), None);
    }
}

/// The rules of a server while they are written. Their conditions must not change.
#[derive(Default)]
pub(super) struct Rules {
    all: Vec<Rule>,
    index: PathIndex,
}

impl Deref for Rules {
    type Target = [Rule];

    fn deref(&self) -> &[Rule] {
        &self.all
    }
}

impl DerefMut for Rules {
    fn deref_mut(&mut self) -> &mut [Rule] {
        &mut self.all
    }
}

impl Rules {
    pub(super) fn push(&mut self, rule: Rule) {
        let prefix = rule.when.prefixes().max_by_key(String::len).unwrap_or_default();
        self.index.insert(prefix.as_bytes(), self.all.len());
        self.all.push(rule);
    }

    /// The rules that take all requests which meet these conditions.
    fn covering(&self, when: &Conditions) -> impl Iterator<Item = &Rule> {
        let candidates = prefixes::candidates(&self.index, when.prefixes());
        candidates.into_iter().map(|position| &self.all[position]).filter(|rule| rule.when.covers(when))
    }

    /// Whether no request gets past these rules.
    pub(super) fn take(&self, when: &Conditions) -> bool {
        self.covering(when).next().is_some()
    }

    /// Whether no request gets this far in nginx. Directives behind a stand-in are translated too, to report their losses.
    pub(super) fn hide(&self, when: &Conditions) -> bool {
        self.covering(when).any(|rule| !rule.action.is_stand_in)
    }

    /// Leaves out the rules behind a stand-in.
    pub(super) fn reachable(self) -> Vec<Rule> {
        let mut reachable = Self::default();
        for rule in self.all {
            if !reachable.take(&rule.when) {
                reachable.push(rule);
            }
        }
        reachable.all
    }
}

/// Merges neighbors that have the same action.
pub(super) fn merge(rules: Vec<Rule>) -> Vec<Rule> {
    let mut merged: Vec<Rule> = Vec::new();
    for mut rule in rules {
        while let Some(last) =
            merged.last_mut().filter(|it| it.action == rule.action && !it.action.depends_on_match())
        {
            if !rule.when.covers(&last.when) {
                break;
            }
            rule.sources.splice(0..0, merged.pop().into_iter().flat_map(|last| last.sources));
        }
        merged.push(rule);
    }
    merged
}

/// Cuts the rules down to the limit. First several redirects become one refusal, then the end does.
pub(super) fn limit(rules: &mut Vec<Rule>, notes: &mut Notes) {
    let mut refuse = |lost: &[Rule], when: Conditions| {
        let message =
            format!("a service has at most {RULES_MAX} rules, so these requests get status {NOT_TRANSLATED}");
        lost.iter().flat_map(|rule| &rule.sources).for_each(|source| notes.broken(*source, &message));
        Rule { when, action: Action::stand_in(NOT_TRANSLATED), sources: Vec::new() }
    };
    let mut end = rules.len();
    while rules.len() > RULES_MAX && end > 0 {
        match fold_redirects(&rules[..end], rules.len() - RULES_MAX + 1) {
            Some((start, when)) => {
                rules[start] = refuse(&rules[start..end], when);
                rules.drain(start + 1..end);
                end = start;
            }
            None => end -= 1,
        }
    }
    if rules.len() > RULES_MAX {
        let lost = rules.split_off(RULES_MAX - 1);
        rules.push(refuse(&lost, Conditions::default()));
    }
}

/// Finds two to `most` redirects at the end that differ only in their path. Returns the first, and conditions for all of them.
fn fold_redirects(rules: &[Rule], most: usize) -> Option<(usize, Conditions)> {
    let other_conditions = |rule: &Rule| rule.when.with_path(PathTest::Prefix("/".to_owned()));
    let (others, mut paths, mut bytes) = (other_conditions(rules.last()?), Vec::new(), 0);
    for rule in rules.iter().rev().take(most) {
        let Some(path) = rule.when.literal_path().map(PathTest::regex) else { break };
        bytes += path.len() + 1;
        if rule.action.get("redirect").is_none()
            || other_conditions(rule) != others
            || bytes > FOLDED_BYTES_MAX
        {
            break;
        }
        paths.push(path);
    }
    if paths.len() < 2 {
        return None;
    }
    let when = others.and(Test::Path(PathTest::from_regex(&paths.join("|"), false)?))?;
    Some((rules.len() - paths.len(), when))
}
