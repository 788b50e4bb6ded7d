//! Reads the condition after `if` or `unless` into alternatives.

use super::acl::{self, Atom};
use super::doubt::Fit;
use super::{Deviation, Scope};
use crate::haproxy::read::Line;
use crate::haproxy::translation::Translation;
use crate::report::Directive;
use crate::report::notes::Words;

/// Maximum number of alternatives of one condition.
const TERMS_MAX: usize = 256;

/// Atoms that must all hold, each with whether it is negated.
pub(super) type Term = Vec<(Atom, bool)>;

/// Holds if one of its terms holds.
#[derive(Clone, Debug)]
pub(super) struct Condition(pub(super) Vec<Term>);

impl From<Atom> for Condition {
    fn from(atom: Atom) -> Self {
        Self(vec![vec![(atom, false)]])
    }
}

impl From<bool> for Condition {
    fn from(holds: bool) -> Self {
        Self(if holds { vec![Vec::new()] } else { Vec::new() })
    }
}

impl Condition {
    pub(super) fn unknown(what: impl Into<String>) -> Self {
        Atom::Unknown(what.into()).into()
    }

    /// Marks the tests as only resembling their ACL.
    pub(super) fn inexact(mut self, fit: Fit, how: Deviation) -> Self {
        for (atom, _) in self.0.iter_mut().flatten() {
            let fit = match atom {
                Atom::Inexact { fit: earlier, .. } if *earlier != fit => Fit::Neither,
                _ => fit,
            };
            if let Some(test) = atom.test().cloned() {
                *atom = Atom::Inexact { test, fit, how };
            }
        }
        self
    }

    fn first_unknown(&self) -> Option<&str> {
        self.0.iter().flatten().find_map(|(atom, _)| atom.unknown())
    }

    pub(super) fn always_holds(&self) -> bool {
        self.0.iter().any(Vec::is_empty)
    }

    pub(super) fn and(self, other: &Self) -> Self {
        if self.0.len() * other.0.len() > TERMS_MAX {
            return Self::unknown("so many alternatives");
        }
        let pairs = self.0.iter().flat_map(|one| other.0.iter().map(move |other| [&one[..], other].concat()));
        Self(pairs.collect())
    }

    pub(super) fn or(mut self, other: Self) -> Self {
        for term in other.0 {
            let merges = |own: &mut Term| match (&mut own[..], &term[..]) {
                ([(Atom::Test(own), false)], [(Atom::Test(test), false)]) => own.merge(test),
                _ => false,
            };
            if !self.0.iter_mut().any(merges) {
                self.0.push(term);
            }
        }
        if self.always_holds() { true.into() } else { self }
    }

    pub(super) fn negate(self) -> Self {
        let opposite =
            |term: Term| Self(term.into_iter().map(|(atom, negated)| vec![(atom, !negated)]).collect());
        self.0.into_iter().fold(true.into(), |all, term| all.and(&opposite(term)))
    }
}

/// Splits a rule's words before its `if` or `unless`.
pub(super) fn split(words: &Words) -> (Words, Words) {
    words
        .split_at(words.peek().iter().position(|word| word == "if" || word == "unless").unwrap_or(usize::MAX))
}

/// Reads the condition of a rule. A rule without one always applies.
pub(super) fn read(cx: &mut Translation<'_>, scope: &Scope<'_, '_>, line: &Line) -> Condition {
    let (_, words) = split(line);
    let Some((keyword, words)) = words.words_from(0).split_first() else { return true.into() };
    let (mut any, mut all, mut is_negated) = (Condition::from(false), Condition::from(true), false);
    let (mut words, mut gaps) = (words.iter(), Vec::new());
    while let Some(word) = words.next() {
        let name = word.trim_start_matches('!');
        is_negated ^= (word.len() - name.len()) % 2 == 1;
        let factor = match name {
            "" => continue,
            "or" | "OR" | "Or" | "||" => {
                any = any.or(std::mem::replace(&mut all, true.into()));
                continue;
            }
            "{" => {
                let inner: Vec<String> = words.by_ref().take_while(|word| *word != "}").cloned().collect();
                acl::read(cx, scope, line, &inner)
            }
            _ => named(cx, scope, name, &mut gaps),
        };
        all = all.and(&if std::mem::take(&mut is_negated) { factor.negate() } else { factor });
    }
    let condition = any.or(all);
    // An ACL is no loss where the rest of the condition decides.
    if condition.first_unknown().is_some() {
        for (acl, what) in gaps {
            cx.notes.lost(acl, format!("Cygnet has no condition for {what}; see the rules that use it"));
        }
    }
    if keyword == "unless" { condition.negate() } else { condition }
}

/// The lines of one name are alternatives. Those without a translation are added to `gaps`.
fn named(
    cx: &mut Translation<'_>,
    scope: &Scope<'_, '_>,
    name: &str,
    gaps: &mut Vec<(Directive, String)>,
) -> Condition {
    let mut found = None;
    for line in scope.proxy.acl(name) {
        let condition = acl::read(cx, scope, line, line.words_from(2));
        match condition.first_unknown() {
            Some(what) => gaps.push((line.id, what.to_owned())),
            None => cx.notes.translated(line.id),
        }
        found = Some(found.unwrap_or_else(|| Condition::from(false)).or(condition));
    }
    found.unwrap_or_else(|| acl::predefined(scope, name))
}
