//! Turns HAProxy's steps, of which several can apply to a request, into rules of which the first match decides.
//!
//! The steps are run on all requests at once: each condition splits the requests into two cases, and each case that
//! reaches an end becomes a rule with all that it has collected on its way.

use cygnet_config::{PathIndex, RULES_MAX};

use super::policies::Policy;
use super::predicate::{Pattern, Test};
use super::rewrite::Rewrite;
use crate::draft::edits::{self, Edit};
use crate::draft::prefixes;
use crate::haproxy::users::Login;
use crate::report::Directive;

/// Maximum number of comparisons of two tests. Each conditional header can double the number of cases.
const COMPARISONS_MAX: usize = 10_000_000;
/// Maximum number of rules before they are merged, beyond one for each step.
const UNMERGED_MAX: usize = 4 * RULES_MAX;
/// Maximum number of conditional effects on one request, which bounds the recursion.
const DEPTH_MAX: usize = 64;
/// Maximum number of entries in a rule's `unless`.
const EXCEPTIONS_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Literal {
    pub(crate) test: Test,
    pub(crate) is_negated: bool,
}

/// How a request ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// At the servers of the backend with this index.
    Forward(usize),
    Redirect {
        location: String,
        status: u16,
    },
    Respond {
        status: u16,
        text: Option<String>,
        file: Option<String>,
        headers: Vec<Edit>,
    },
    /// With 200 while the backend has this many usable servers.
    Health {
        backend: usize,
        servers: u32,
    },
}

impl End {
    pub(crate) fn status(status: u16) -> Self {
        Self::Respond { status, text: None, file: None, headers: Vec::new() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Only continues at the step's `next`.
    Skip,
    RequestHeader(Edit),
    ResponseHeader(Edit),
    /// An edit of all responses, also of those that no server sends. It becomes a policy.
    FinalHeader(Edit),
    /// A rewrite without a translation, which is a loss only if a request gets here.
    LostRewrite,
    Rewrite(Rewrite),
    Authenticate(Login),
    LimitRate(String),
    End(End),
}

/// An action for the requests that meet all literals. These continue at `next`, the others at the following step.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) when: Vec<Literal>,
    pub(crate) action: Action,
    pub(crate) next: usize,
    /// The directive that the step comes from.
    pub(crate) origin: Directive,
}

/// What happens to a request before its end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Effects {
    pub(crate) request_headers: Vec<Edit>,
    pub(crate) response_headers: Vec<Edit>,
    pub(crate) rewrite: Option<Rewrite>,
    pub(crate) login: Option<Login>,
    pub(crate) rate: Option<String>,
}

/// The requests that meet all `required` tests, and no `excluded` one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Case {
    pub(crate) required: Vec<Test>,
    pub(crate) excluded: Vec<Test>,
    /// Tests that hold because earlier rules take the other requests.
    implied: Vec<Test>,
}

#[derive(Clone, Debug)]
pub(crate) struct Rule {
    pub(crate) case: Case,
    pub(crate) effects: Effects,
    pub(crate) end: End,
    /// The directive that has selected these requests last.
    pub(crate) origin: Option<Directive>,
}

impl Rule {
    pub(crate) fn forwards(&self) -> bool {
        matches!(self.end, End::Forward(_))
    }
}

/// The rules, of which the last matches all requests.
#[derive(Debug, Default)]
pub(crate) struct Decision {
    pub(crate) rules: Vec<Rule>,
    pub(crate) policies: Vec<Policy>,
    /// The directives that could not be combined with an earlier one of their kind.
    pub(crate) conflicts: Vec<Directive>,
    /// The origins of the [`Action::LostRewrite`]s that a request can reach.
    pub(crate) lost_rewrites: Vec<Directive>,
}

impl Decision {
    /// Sends status 503 to all clients.
    pub(crate) fn unavailable() -> Self {
        let rule =
            Rule { case: Case::default(), effects: Effects::default(), end: End::status(503), origin: None };
        Self { rules: vec![rule], ..Self::default() }
    }
}

/// The steps need more rules or conditions than a service can have.
#[derive(Debug)]
pub(crate) struct TooComplex;

impl Case {
    /// The requests that meet all literals, if one rule can select them.
    pub(super) fn of(literals: &[Literal]) -> Option<Self> {
        let mut case = Self::default();
        for literal in literals {
            match case.decides(literal) {
                Some(true) => {}
                None if literal.is_negated => case.exclude(&literal.test),
                None if case.require(&literal.test) => {}
                _ => return None,
            }
        }
        (case.excluded.len() <= EXCEPTIONS_MAX).then_some(case)
    }

    /// Whether the literal holds for all requests of this case, or for none.
    fn decides(&self, Literal { test, is_negated }: &Literal) -> Option<bool> {
        let mut known = self.required.iter().chain(&self.implied);
        if known.clone().any(|known| known.implies(test)) {
            return Some(!is_negated);
        }
        let fails =
            known.any(|known| known.excludes(test)) || self.excluded.iter().any(|it| test.implies(it));
        fails.then_some(*is_negated)
    }

    /// Whether a rule for this case takes all requests of `other`.
    fn covers(&self, other: &Self) -> bool {
        let holds = |test: &Test, is_negated| {
            let mut known = other.required.iter().chain(&other.implied);
            if is_negated {
                known.any(|known| known.excludes(test)) || other.excluded.iter().any(|it| test.implies(it))
            } else {
                known.any(|known| known.implies(test))
            }
        };
        self.required.iter().all(|test| holds(test, false))
            && self.excluded.iter().all(|test| holds(test, true))
    }

    /// Enters the case under one of its tests, which each case that it covers must imply.
    fn enter(&self, index: &mut PathIndex, position: usize) {
        match self.required.iter().max_by_key(|test| test.field.has_path()) {
            Some(test) => {
                for pattern in &test.patterns {
                    index.insert(pattern.prefix().as_bytes(), position);
                }
            }
            None => index.insert(b"", position),
        }
    }

    /// The positions of the entered cases that may cover this one.
    fn look_up(&self, index: &PathIndex) -> Vec<usize> {
        let known = self.required.iter().chain(&self.implied);
        prefixes::candidates(index, known.filter_map(|test| test.patterns.first()).map(Pattern::prefix))
    }

    /// Adds a test. Returns `false`, and changes nothing, if a rule cannot have it beside the others.
    fn require(&mut self, test: &Test) -> bool {
        let takes_key = |known: &Test| known.field == test.field && known.key() == test.key();
        if self.required.iter().any(|known| takes_key(known) && !test.implies(known)) {
            return false;
        }
        self.required.retain(|known| !test.implies(known));
        self.excluded.retain(|known| !test.excludes(known));
        self.required.push(test.clone());
        true
    }

    fn exclude(&mut self, test: &Test) {
        if !self.excluded.iter_mut().any(|known| known.merge(test)) {
            self.excluded.push(test.clone());
        }
    }
}

/// The rules that can decide a request of which only `facts` are known. Each fact is a test with one pattern.
pub(crate) fn candidates<'r>(rules: &'r [Rule], facts: &[Test]) -> Vec<&'r Rule> {
    let holds = |test: &Test| {
        let fact = facts.iter().find(|fact| fact.field == test.field)?;
        let is_opaque = test.patterns.iter().any(|it| matches!(it, Pattern::Regex(_) | Pattern::File(_)));
        Some(fact.implies(test)).filter(|holds| *holds || !is_opaque)
    };
    let mut found = Vec::new();
    for rule in rules {
        let excluded = rule.case.excluded.iter().map(|test| holds(test).map(|holds| !holds));
        let results: Vec<_> = rule.case.required.iter().map(holds).chain(excluded).collect();
        if !results.contains(&Some(false)) {
            found.push(rule);
            if !results.contains(&None) {
                break;
            }
        }
    }
    found
}

/// The position of a case in the steps.
#[derive(Clone, Default)]
struct Cursor {
    at: usize,
    case: Case,
    effects: Effects,
    origin: Option<Directive>,
}

struct Walker<'a> {
    steps: &'a [Step],
    decision: Decision,
    index: PathIndex,
    comparisons: usize,
}

/// Compiles steps whose jumps all lead forward. Requests that pass the last step get status 503.
pub(crate) fn decide(steps: &[Step]) -> Result<Decision, TooComplex> {
    let mut walker =
        Walker { steps, decision: Decision::default(), index: PathIndex::default(), comparisons: 0 };
    walker.walk(Cursor::default(), 0)?;
    let mut decision = walker.decision;
    simplify(&mut decision.rules);
    let fits = |rule: &Rule| rule.case.excluded.len() <= EXCEPTIONS_MAX;
    if decision.rules.len() > RULES_MAX || !decision.rules.iter().all(fits) {
        return Err(TooComplex);
    }
    Ok(decision)
}

impl Walker<'_> {
    /// Adds the rules for all requests of a case.
    fn walk(&mut self, mut cursor: Cursor, depth: usize) -> Result<(), TooComplex> {
        let is_too_long = self.decision.rules.len() > self.steps.len() + UNMERGED_MAX;
        if is_too_long || self.comparisons > COMPARISONS_MAX || depth > DEPTH_MAX {
            return Err(TooComplex);
        }
        if self.is_taken(&cursor.case) {
            return Ok(());
        }
        while let Some(step) = self.steps.get(cursor.at) {
            let Some(case) = self.narrow(&cursor, step, depth)? else {
                cursor.at += 1;
                continue;
            };
            if self.is_taken(&cursor.case) {
                return Ok(());
            }
            if case != cursor.case {
                let at = cursor.at;
                self.walk(
                    Cursor { at, case, effects: cursor.effects.clone(), origin: Some(step.origin) },
                    depth + 1,
                )?;
                cursor.at += 1;
            } else if let Some(end) = self.apply(step, &mut cursor.effects) {
                self.finish(cursor, end);
                return Ok(());
            } else {
                cursor.at = step.next;
            }
        }
        self.finish(cursor, End::status(503));
        Ok(())
    }

    fn is_taken(&mut self, case: &Case) -> bool {
        let size = 1 + case.required.len() + case.excluded.len() + case.implied.len();
        let candidates = case.look_up(&self.index);
        self.comparisons += (1 + candidates.len()) * size * size;
        candidates.into_iter().any(|position| self.decision.rules[position].case.covers(case))
    }

    /// The part of the cursor's case that meets the step's condition, if there is one.
    fn narrow(&mut self, cursor: &Cursor, step: &Step, depth: usize) -> Result<Option<Case>, TooComplex> {
        if step.when.iter().any(|literal| cursor.case.decides(literal) == Some(false)) {
            return Ok(None);
        }
        let mut case = cursor.case.clone();
        for literal in &step.when {
            match case.decides(literal) {
                Some(true) => {}
                Some(false) => return Ok(None),
                None if literal.is_negated => case.exclude(&literal.test),
                None if case.require(&literal.test) => {}
                // The key is in use. Rules for the requests that fail the test come first, and so imply it.
                None => {
                    let mut others = Cursor { at: cursor.at + 1, case: case.clone(), ..cursor.clone() };
                    others.case.exclude(&literal.test);
                    self.walk(others, depth + 1)?;
                    case.implied.push(literal.test.clone());
                }
            }
        }
        Ok(Some(case))
    }

    fn apply(&mut self, step: &Step, effects: &mut Effects) -> Option<End> {
        match &step.action {
            Action::Skip | Action::FinalHeader(_) => {}
            Action::RequestHeader((name, change)) => {
                edits::push(&mut effects.request_headers, name, change.clone());
            }
            Action::ResponseHeader((name, change)) => {
                edits::push(&mut effects.response_headers, name, change.clone());
            }
            Action::LostRewrite => self.decision.lost_rewrites.push(step.origin),
            Action::Rewrite(rewrite) => effects.rewrite = Some(rewrite.clone()),
            Action::Authenticate(login) => {
                if effects.login.get_or_insert_with(|| login.clone()) != login {
                    self.decision.conflicts.push(step.origin);
                    return Some(End::status(403));
                }
            }
            Action::LimitRate(rate) => {
                if effects.rate.get_or_insert_with(|| rate.clone()) != rate {
                    self.decision.conflicts.push(step.origin);
                }
            }
            Action::End(end) => return Some(end.clone()),
        }
        None
    }

    fn finish(&mut self, Cursor { case, mut effects, origin, .. }: Cursor, end: End) {
        if !matches!(end, End::Forward(_)) {
            effects = Effects { login: effects.login, rate: effects.rate, ..Effects::default() };
        }
        let sets_host = edits::get(&effects.request_headers, "host").is_some();
        if sets_host && edits::get(&effects.response_headers, "location").is_none() {
            // Otherwise Cygnet corrects the redirects to that host.
            effects.response_headers.push(("Location".to_owned(), true.into()));
        }
        if !self.is_taken(&case) {
            case.enter(&mut self.index, self.decision.rules.len());
            self.decision.rules.push(Rule {
                case: Case { implied: Vec::new(), ..case },
                effects,
                end,
                origin,
            });
        }
    }
}

/// Removes the rules that the next rule makes needless, and merges neighbours that differ in one list.
fn simplify(rules: &mut Vec<Rule>) {
    let mut kept: Vec<Rule> = Vec::new();
    for mut rule in std::mem::take(rules).into_iter().rev() {
        let next = kept.last_mut().filter(|next| next.end == rule.end && next.effects == rule.effects);
        match next {
            Some(next) if next.case.covers(&rule.case) => {}
            Some(next) if merge(&mut rule.case, &next.case) => *next = rule,
            _ => kept.push(rule),
        }
    }
    // A merged rule can hide a later one.
    let mut index = PathIndex::default();
    for rule in kept.into_iter().rev() {
        if !rule.case.look_up(&index).into_iter().any(|earlier| rules[earlier].case.covers(&rule.case)) {
            rule.case.enter(&mut index, rules.len());
            rules.push(rule);
        }
    }
}

fn merge(case: &mut Case, next: &Case) -> bool {
    if case.excluded != next.excluded || case.required.len() != next.required.len() {
        return false;
    }
    let mut differing = case.required.iter_mut().zip(&next.required).filter(|(one, other)| **one != **other);
    match (differing.next(), differing.next()) {
        (Some((test, other)), None) => test.merge(other),
        _ => false,
    }
}
