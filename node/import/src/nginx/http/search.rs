//! Finds a path that meets some conditions and misses others, or proves that there is none.
//!
//! [`Conditions`] compares regular expressions only by their text. That is too coarse to decide which scripts a location runs, so
//! this module walks through the states of all their automata at once.

use std::collections::{HashSet, VecDeque};
use std::rc::Rc;

use regex_automata::hybrid::LazyStateID;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson;
use regex_automata::util::syntax;
use regex_automata::{Input, MatchKind};

use super::conditions::Conditions;
use super::locations::Route;
use super::patterns::PathTest;

/// Maximum number of combined states. The locations of real files have a few hundred.
const STATES_MAX: usize = 20_000;
/// Maximum number of clauses, each of which can take a search of its own.
const CLAUSES_MAX: usize = 200;

/// The search has exceeded its limits, so a path may exist.
#[derive(Debug, PartialEq, Eq)]
struct TooComplex;

/// A demand on the path with a suffix.
#[derive(Clone)]
struct Clause {
    /// Regular expressions, each with whether it has to match.
    regexes: Vec<(String, bool)>,
    suffix: String,
    /// Whether all of them have to hold, or at least one has to fail.
    holds: bool,
}

/// A set of paths.
#[derive(Clone, Default)]
pub(super) struct Paths {
    clauses: Vec<Clause>,
    /// The conditions that the path with a suffix must not meet. A server can have thousands, of which few matter.
    taken: Vec<(Rc<[Conditions]>, String)>,
}

impl Paths {
    pub(super) fn of(when: &Conditions) -> Self {
        Self::default().with(when, "", true)
    }

    pub(super) fn matching(self, regex: &str) -> Self {
        self.with_regex(regex, true)
    }

    pub(super) fn without(self, regex: &str) -> Self {
        self.with_regex(regex, false)
    }

    /// The paths that meet the conditions once `suffix` is appended.
    pub(super) fn meeting(self, when: &Conditions, suffix: &str) -> Self {
        self.with(when, suffix, true)
    }

    /// The paths that do not meet the conditions.
    pub(super) fn missing(self, when: &Conditions) -> Self {
        self.with(when, "", false)
    }

    /// The paths for which nginx selects `route` among `routes`, once `suffix` is appended.
    pub(super) fn routed_to(mut self, route: &Route<'_>, routes: &[Route<'_>], suffix: &str) -> Self {
        let is_same =
            |other: &Route<'_>| std::ptr::eq(other.statement, route.statement) && other.when == route.when;
        // A named location is not among the routes.
        let position = routes.iter().position(is_same).unwrap_or(0);
        let earlier = routes[..position].iter().filter(|other| other.when.overlaps(&route.when));
        self.taken.push((earlier.map(|other| other.when.only_paths()).collect(), suffix.to_owned()));
        self.meeting(&route.when, suffix)
    }

    /// When in doubt, the set is not empty.
    pub(super) fn is_empty(&self) -> bool {
        self.example() == Ok(None)
    }

    /// All paths, unless there are more than `max`.
    pub(super) fn list(mut self, max: usize) -> Option<Vec<String>> {
        let mut all = Vec::new();
        while let Some(path) = self.example().ok()? {
            if all.len() == max {
                return None;
            }
            self = self.without(&PathTest::Exact(path.clone()).regex());
            all.push(path);
        }
        Some(all)
    }

    fn with_regex(mut self, regex: &str, holds: bool) -> Self {
        self.clauses.push(Clause { regexes: vec![(regex.to_owned(), true)], suffix: String::new(), holds });
        self
    }

    fn with(mut self, when: &Conditions, suffix: &str, holds: bool) -> Self {
        let required = when.paths().map(|test| (test.regex(), true));
        let regexes = required.chain(when.excepted_paths().map(|test| (test.regex(), false))).collect();
        self.clauses.push(Clause { regexes, suffix: suffix.to_owned(), holds });
        self
    }

    /// One of the shortest paths.
    fn example(&self) -> Result<Option<String>, TooComplex> {
        let mut paths = Self { clauses: self.clauses.clone(), taken: Vec::new() };
        while let Some(path) = paths.example_of_clauses()? {
            let taker = self.taken.iter().find_map(|(all, suffix)| {
                let whole = format!("{path}{suffix}");
                Some((all.iter().find(|when| when.matches_path(&whole))?, suffix))
            });
            let Some((when, suffix)) = taker else { return Ok(Some(path)) };
            if paths.clauses.len() > CLAUSES_MAX {
                return Err(TooComplex);
            }
            paths = paths.with(when, suffix, false);
        }
        Ok(None)
    }

    fn example_of_clauses(&self) -> Result<Option<String>, TooComplex> {
        let regexes = self.clauses.iter().flat_map(|clause| &clause.regexes);
        let mut automata = regexes.map(|(regex, _)| Automaton::new(regex)).collect::<Result<Vec<_>, _>>()?;
        let mut classes = HashSet::new();
        let class = |byte| Vec::from_iter(automata.iter().map(|it| it.dfa.byte_classes().get(byte)));
        let alphabet: Vec<u8> =
            (b'a'..=b'z').chain(b' '..=b'~').filter(|byte| classes.insert(class(*byte))).collect();

        let start = automata.iter_mut().map(Automaton::start).collect::<Result<Vec<_>, _>>()?;
        let mut seen = HashSet::from([start.clone()]);
        let mut pending = VecDeque::from([(start, "/".to_owned())]);
        while let Some((states, path)) = pending.pop_front() {
            match self.judge(&mut automata, &states)? {
                Verdict::Member => return Ok(Some(path)),
                Verdict::NoExtensionIs => continue,
                Verdict::NotYet => {}
            }
            for byte in &alphabet {
                let steps = automata.iter_mut().zip(&states).map(|(it, state)| it.next(*state, *byte));
                let next = steps.collect::<Result<Vec<_>, _>>()?;
                if !seen.contains(&next) {
                    seen.insert(next.clone());
                    pending.push_back((next, format!("{path}{}", char::from(*byte))));
                }
            }
            if seen.len() > STATES_MAX {
                return Err(TooComplex);
            }
        }
        Ok(None)
    }

    fn judge(&self, automata: &mut [Automaton], states: &[State]) -> Result<Verdict, TooComplex> {
        let mut pairs = automata.iter_mut().zip(states);
        let mut verdict = Verdict::Member;
        for clause in &self.clauses {
            let (mut holds, mut always_holds, mut never_holds) = (true, true, false);
            for ((_, wanted), (automaton, state)) in clause.regexes.iter().zip(pairs.by_ref()) {
                holds &= automaton.matches(*state, &clause.suffix)? == *wanted;
                always_holds &= *state == State::Decided(*wanted);
                never_holds |= *state == State::Decided(!*wanted);
            }
            if (clause.holds && never_holds) || (!clause.holds && always_holds) {
                return Ok(Verdict::NoExtensionIs);
            }
            if holds != clause.holds {
                verdict = Verdict::NotYet;
            }
        }
        Ok(verdict)
    }
}

/// Whether a path is in the set.
enum Verdict {
    Member,
    NotYet,
    /// Neither is any path that begins with it.
    NoExtensionIs,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum State {
    /// Whether the expression matches, whatever follows.
    Decided(bool),
    Open(LazyStateID),
}

struct Automaton {
    dfa: DFA,
    cache: Cache,
}

impl Automaton {
    /// Reads the expression as `cygnet_config::compile_regex` does.
    fn new(regex: &str) -> Result<Self, TooComplex> {
        let dfa = DFA::builder()
            // A cleared cache would invalidate the states that the search keeps.
            .configure(DFA::config().match_kind(MatchKind::All).minimum_cache_clear_count(Some(0)))
            .syntax(syntax::Config::new().unicode(false).utf8(false).dot_matches_new_line(true))
            .thompson(thompson::Config::new().utf8(false))
            .build(regex)
            .map_err(|_| TooComplex)?;
        Ok(Self { cache: dfa.create_cache(), dfa })
    }

    /// The state after the first slash.
    fn start(&mut self) -> Result<State, TooComplex> {
        let start = self.dfa.start_state_forward(&mut self.cache, &Input::new("")).map_err(|_| TooComplex)?;
        self.next(State::Open(start), b'/')
    }

    fn next(&mut self, state: State, byte: u8) -> Result<State, TooComplex> {
        let State::Open(id) = state else { return Ok(state) };
        let next = self.dfa.next_state(&mut self.cache, id, byte).map_err(|_| TooComplex)?;
        Ok(if next.is_match() || next.is_dead() {
            State::Decided(next.is_match())
        } else {
            State::Open(next)
        })
    }

    /// Whether the expression matches if the path ends with `suffix`.
    fn matches(&mut self, state: State, suffix: &str) -> Result<bool, TooComplex> {
        match suffix.bytes().try_fold(state, |state, byte| self.next(state, byte))? {
            State::Decided(matches) => Ok(matches),
            State::Open(id) => {
                Ok(self.dfa.next_eoi_state(&mut self.cache, id).map_err(|_| TooComplex)?.is_match())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nginx::http::conditions::Test;

    #[test]
    fn a_set_is_empty_only_if_no_path_is_in_it() {
        let scripts = || Paths::default().matching(r"\.php$");
        assert!(scripts().without(r"\.php(/|$)").is_empty());
        assert!(scripts().matching(r"(?i)\.(css|js)$").is_empty());
        assert_eq!(scripts().matching("^/a/").example(), Ok(Some("/a/.php".to_owned())));
    }

    #[test]
    fn only_the_earlier_locations_that_matter_enter_a_search() {
        let exact = |path: String| Conditions::default().and(Test::Path(PathTest::Exact(path))).unwrap();
        let earlier = (0..10_000).map(|number| exact(format!("/{number}"))).collect();
        let paths = Paths { clauses: Vec::new(), taken: vec![(earlier, String::new())] };
        assert!(paths.clone().matching("^/[0-9]$").is_empty());
        assert_eq!(paths.matching("^/[1-3x]$").list(4).unwrap(), ["/x"]);
    }

    #[test]
    fn the_directories_whose_index_meets_a_condition_are_listed_if_they_are_few() {
        let directories = |regex: &str| {
            let when = Conditions::default().and(Test::Path(PathTest::from_regex(regex, false).unwrap()));
            Paths::default().matching("/$").meeting(&when.unwrap(), "index.php").list(4)
        };
        assert_eq!(directories(r"^/(index|api|js/index)\.php$").unwrap(), ["/", "/js/"]);
        assert_eq!(directories(r"\.php$"), None);
    }
}
