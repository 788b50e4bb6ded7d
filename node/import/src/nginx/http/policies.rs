//! Turns what many rules of a site have in common, or what only a policy can do, into policies.
//!
//! nginx attaches a limit or a header to a location, whereas a policy has conditions of its own. So each rule is tagged with
//! its [`Effect`]s, and a policy is written only if conditions exist that select exactly the tagged rules.

use cygnet_config::{LIST_ENTRIES_MAX, POLICIES_MAX};

use super::patterns::PathTest;
use super::rules::{self, Action, Rule};
use crate::draft::{Item, Table, Value};
use crate::protection::FORBIDDEN;
use crate::report::{Directive, Notes};

/// The limit of `unless`.
const EXCEPTIONS_MAX: usize = 16;
const PATH_KEYS: [&str; 3] = ["path", "path_is", "path_regex"];

/// The keys of a policy, without its conditions.
#[derive(Clone, Debug)]
pub(super) struct Effect {
    pub(super) kind: Kind,
    pub(super) keys: Vec<(&'static str, Value)>,
    pub(super) sources: Vec<Directive>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Kind {
    /// `allow` and `deny`. Without a policy, a rule before each location refuses the clients.
    Clients,
    /// `auth_basic`. Without a policy, each rule has the key.
    Passwords,
    /// `limit_req`. Without a policy, each rule has `request_rate`, and cannot delay.
    Rate { zone: String, delays: bool, status: u16 },
    /// Headers that depend on the response's status or type.
    Response,
    /// The headers of one file, whichever rule sends it.
    File,
    /// The refusal of files that a rule would send or run as an index. Without a policy, that rule refuses all requests.
    Index,
}

/// Equal directives in two locations are one effect.
impl PartialEq for Effect {
    fn eq(&self, other: &Self) -> bool {
        self.kind == other.kind && self.keys == other.keys
    }
}

impl Effect {
    fn applies_to(&self, action: &Action) -> bool {
        action.effects.contains(self) || action.enforces.as_ref() == Some(self)
    }

    /// Whether the rule's response is as good with the policy as without it.
    fn is_moot_for(&self, action: &Action) -> bool {
        action.is_stand_in || (matches!(self.kind, Kind::Rate { .. }) && action.refuses())
    }

    /// The conditions with which the policy leaves the requests of a rule alone.
    fn exception(&self, rule: &Rule) -> Option<Value> {
        // A restriction also sees the new path, for which the exception may not hold.
        if self.kind != Kind::Response && changes_path(rule) {
            return None;
        }
        let selector = selector(rule)?;
        if selector.item("unless").or(selector.item("unless_clients")).is_some() {
            return None;
        }
        let conditions = selector.items.into_iter().filter_map(|(key, item)| match item {
            Item::Value(value, _) => Some((key, value)),
            Item::Table(_) | Item::Tables(_) => None,
        });
        Some(Value::map(conditions))
    }

    /// One set of conditions: all requests but those of the other rules.
    fn everywhere(&self, rules: &[Rule]) -> Option<Table> {
        if !self.applies_to(&rules.last()?.action) {
            return None;
        }
        let mut exceptions = Vec::new();
        let mut earlier = Vec::new();
        for rule in rules {
            if self.applies_to(&rule.action) {
                earlier.push(&rule.when);
            } else if !self.is_moot_for(&rule.action) {
                // The exception would also free the requests that an earlier rule takes.
                if earlier.iter().any(|other| other.overlaps(&rule.when)) {
                    return None;
                }
                exceptions.push(self.exception(rule)?);
            }
        }
        with_exceptions(Table::default(), exceptions)
    }

    /// Whether a rule has the effect, and so has the next one that would get its requests. One policy then serves both.
    fn is_nested(&self, rules: &[Rule], position: usize) -> bool {
        let rule = &rules[position];
        let later = rules[position + 1..].iter();
        let mut next =
            later.filter(|other| !self.is_moot_for(&other.action) && other.when.overlaps(&rule.when));
        self.applies_to(&rule.action)
            && next.next().is_some_and(|next| self.applies_to(&next.action) && next.when.covers(&rule.when))
    }

    /// Conditions for each rule that has the effect, of which a request meets at most one set.
    fn rule_by_rule(&self, rules: &[Rule]) -> Option<Vec<Table>> {
        let mut selectors = Vec::new();
        let is_skipped: Vec<bool> = (0..rules.len())
            .map(|at| self.is_moot_for(&rules[at].action) || self.is_nested(rules, at))
            .collect();
        for (position, rule) in rules.iter().enumerate() {
            if !self.applies_to(&rule.action) || is_skipped[position] {
                continue;
            }
            let earlier = (0..position).filter(|at| !is_skipped[*at] && rules[*at].when.overlaps(&rule.when));
            let exceptions = earlier.map(|at| self.exception(&rules[at])).collect::<Option<_>>()?;
            selectors.push(with_exceptions(selector(rule)?, exceptions)?);
        }
        Some(joined(&selectors).map_or(selectors, |one| vec![one]))
    }

    /// Whether a rule without the effect can give a request the path of one with it. A restricting policy sees that path too.
    fn follows_other_rewrite(&self, rules: &[Rule]) -> bool {
        let (own, others): (Vec<&Rule>, Vec<&Rule>) =
            rules.iter().partition(|rule| self.applies_to(&rule.action));
        others.into_iter().filter(|rule| is_rewritten(rule)).any(|rule| {
            let to = rule.action.get("rewrite").and_then(Value::as_str).unwrap_or_default();
            let start = to.split(['{', '?', '%']).next().unwrap_or_default();
            let rewritten = rule.when.with_path(PathTest::Prefix(start.to_owned()));
            own.iter()
                .any(|limited| limited.when.paths().next().is_some() && limited.when.overlaps(&rewritten))
        })
    }

    /// The conditions of the policies; `None` if the rules must do without.
    fn selectors(&self, rules: &[Rule]) -> Option<Vec<Table>> {
        let is_repeated =
            |has: &dyn Fn(&Action) -> bool| rules.iter().filter(|it| has(&it.action)).count() > 1;
        let everywhere = || self.everywhere(rules).map(|selector| vec![selector]);
        match self.kind {
            Kind::Clients if is_repeated(&|it| it.enforces.as_ref() == Some(self)) => everywhere(),
            Kind::Passwords if is_repeated(&|it| self.applies_to(it) && it.serves()) => everywhere(),
            Kind::Clients | Kind::Passwords => None,
            Kind::Rate { .. } if self.follows_other_rewrite(rules) => None,
            Kind::Rate { .. } | Kind::Response => everywhere().or_else(|| self.rule_by_rule(rules)),
            Kind::File | Kind::Index => Some(vec![Table::default()]),
        }
    }

    /// Removes from the rules what the policy now does.
    fn relieve(&self, rules: &mut Vec<Rule>) {
        rules.retain(|rule| rule.action.enforces.as_ref() != Some(self));
        for rule in rules.iter_mut().filter(|rule| self.applies_to(&rule.action)) {
            rule.action.keys.retain(|key| !self.keys.contains(key));
        }
    }

    /// Gives the rules as much of the effect as they can have.
    fn leave_to_rules(&self, rules: &mut [Rule], notes: &mut Notes) {
        let mut lose = |consequence: &str| self.sources.iter().for_each(|it| notes.lost(*it, consequence));
        match self.kind {
            Kind::Clients | Kind::Passwords => {}
            Kind::Response | Kind::File => {
                lose("no policy can select these requests, so they lack the header");
            }
            Kind::Index => {
                notes.closed(
                    self.sources[0],
                    "the site has too many policies, so the locations with an index get status 403",
                );
                for rule in rules.iter_mut().filter(|rule| self.applies_to(&rule.action)) {
                    rule.action = Action::stand_in(FORBIDDEN);
                }
            }
            Kind::Rate { delays, .. } => {
                if delays {
                    lose("no policy can select these requests, so those beyond the rate are not delayed");
                }
                let runs_scripts = |rule: &&Rule| rule.action.get("scripts").is_some();
                let (own, others): (Vec<_>, Vec<_>) =
                    rules.iter().filter(runs_scripts).partition(|it| self.applies_to(&it.action));
                if !own.is_empty() && !others.is_empty() {
                    notes.open(
                        self.sources[0],
                        "a script that runs as the index or fallback of another location is not limited",
                    );
                }
                let (key, rate) = &self.keys[0];
                let limited = rules.iter_mut().filter(|it| self.applies_to(&it.action) && it.action.serves());
                for action in limited.map(|rule| &mut rule.action) {
                    if action.get(key).is_some() {
                        notes.open(self.sources[0], "only the first limit of this location applies");
                    } else {
                        action.set(key, rate.clone());
                        notes.different(self.sources[0], "the requests are counted in a window");
                    }
                }
            }
        }
    }
}

/// The policies of a site.
pub(super) struct Extracted {
    pub(super) policies: Vec<Table>,
    /// For each counter of the site, the zone that it stands for, and its `limit_req` lines.
    pub(super) counters: Vec<(String, Vec<Directive>)>,
}

/// Takes the effects out of the rules.
pub(super) fn extract(rules: &mut Vec<Rule>, notes: &mut Notes) -> Extracted {
    let mut policies = Vec::new();
    let mut counters = Vec::new();
    for effect in effects(rules) {
        let selectors = effect.selectors(rules).filter(|all| policies.len() + all.len() <= POLICIES_MAX);
        if let Kind::Rate { zone, .. } = &effect.kind {
            let limited = rules.iter().filter(|it| effect.applies_to(&it.action) && it.action.serves());
            let count = selectors.as_ref().map_or_else(|| limited.count(), Vec::len);
            counters.extend(std::iter::repeat_n((zone.clone(), effect.sources.clone()), count));
        }
        let Some(selectors) = selectors else {
            effect.leave_to_rules(rules, notes);
            continue;
        };
        effect.relieve(rules);
        for mut policy in selectors {
            policy.sources.clone_from(&effect.sources);
            for (key, value) in &effect.keys {
                policy.set(key, value.clone(), None);
            }
            policies.push(policy);
        }
    }
    for rule in rules.iter_mut() {
        rule.action.effects.clear();
        rule.action.enforces = None;
    }
    *rules = rules::merge(std::mem::take(rules));
    Extracted { policies, counters }
}

/// The distinct effects, each with all its sources. Access lists come first, because their rules would need exceptions.
fn effects(rules: &[Rule]) -> Vec<Effect> {
    let mut all: Vec<Effect> = Vec::new();
    for effect in rules.iter().flat_map(|rule| &rule.action.effects) {
        match all.iter_mut().find(|known| *known == effect) {
            Some(known) if known.sources.ends_with(&effect.sources) => {}
            Some(known) => known.sources.extend(&effect.sources),
            None => all.push(effect.clone()),
        }
    }
    all.sort_by_key(|effect| effect.kind != Kind::Clients);
    all
}

/// Whether a server gets another path than the client's, or the file can have one.
fn changes_path(rule: &Rule) -> bool {
    is_rewritten(rule) || rule.action.get("try_files").is_some()
}

/// Whether `rewrite` does more than merge slashes.
fn is_rewritten(Rule { when, action, .. }: &Rule) -> bool {
    let own = when.literal_path().and_then(PathTest::literal).unwrap_or("/");
    let same = match &action.pattern {
        None => Some(own.to_owned()),
        Some(pattern) => pattern.before_rest().map(|prefix| format!("{prefix}{{1}}")),
    };
    action.get("rewrite").is_some_and(|to| to.as_str() != same.as_deref())
}

fn selector(rule: &Rule) -> Option<Table> {
    let mut selector = Table::default();
    rule.when.write(&mut selector);
    rule.when.is_expressible().then_some(selector)
}

/// Joins the exceptions that have only the same test of the path.
fn grouped(mut exceptions: Vec<Value>) -> Vec<Value> {
    for key in PATH_KEYS {
        let path_of = |exception: &Value| match exception {
            Value::Map(conditions) if conditions.len() == 1 && conditions[0].0 == key => {
                conditions[0].1.as_str().map(str::to_owned)
            }
            _ => None,
        };
        let paths: Vec<String> = exceptions.iter().filter_map(path_of).collect();
        if paths.len() > 1 {
            exceptions.retain(|exception| path_of(exception).is_none());
            exceptions.extend(paths.chunks(LIST_ENTRIES_MAX).map(|part| Value::map([(key, part.to_vec())])));
        }
    }
    exceptions
}

fn with_exceptions(mut selector: Table, exceptions: Vec<Value>) -> Option<Table> {
    let mut exceptions = grouped(exceptions);
    match selector.get("unless") {
        Some(Value::List(own)) => exceptions.extend(own.iter().cloned()),
        own => exceptions.extend(own.cloned()),
    }
    match exceptions.len() {
        0 => {}
        1 => _ = selector.set("unless", exceptions.remove(0), None),
        2..=EXCEPTIONS_MAX => _ = selector.set("unless", exceptions, None),
        _ => return None,
    }
    Some(selector)
}

/// One set of conditions for several that each have only the same test of the path.
fn joined(selectors: &[Table]) -> Option<Table> {
    let [first, _, ..] = selectors else { return None };
    let key = PATH_KEYS.into_iter().find(|key| first.get(key).is_some())?;
    let mut values = Vec::new();
    for selector in selectors {
        if selector.items.len() > 1 {
            return None;
        }
        values.push(selector.get(key)?.clone());
    }
    let mut one = Table::default();
    one.set(key, values, None);
    Some(one)
}
