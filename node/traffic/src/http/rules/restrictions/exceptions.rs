//! Which rules are restrictions, and which earlier rules are exceptions to them (`docs/reference/rules.md`).

use std::cell::OnceCell;

use cygnet_config::literals::{ANY_NAME, Stem};
use cygnet_config::model::{BasicAuth, Conditions, Listed, Rule, RuleAuth};
use cygnet_config::{compile_regex, is_narrower};
use regex::bytes::Regex;

/// For which of its requests an earlier rule is an exception to a restriction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exception {
    Never,
    /// If the restriction matches the part of the path that the earlier rule names.
    Within,
    Always,
}

/// The earlier rules that are exceptions to one restriction, in their order.
#[derive(Debug)]
pub(super) struct Exceptions(Box<[(u16, Exception)]>);

impl Exceptions {
    pub(super) fn of(&self, earlier: usize) -> Exception {
        let found = self.0.binary_search_by_key(&earlier, |(position, _)| usize::from(*position));
        found.map_or(Exception::Never, |at| self.0[at].1)
    }
}

/// The rules of a service, with what is costly to derive from their conditions.
pub(super) struct Order<'r> {
    rules: &'r [Rule],
    stems: Vec<Stem>,
    /// The positions of the rules that [serve](serves).
    pub(super) serving: Vec<usize>,
    /// The expressions of each rule that has no other condition.
    patterns: Vec<OnceCell<Vec<Regex>>>,
    has_no_other_purpose: Vec<OnceCell<bool>>,
}

impl<'r> Order<'r> {
    pub(super) fn new(rules: &'r [Rule]) -> Self {
        Self {
            rules,
            stems: rules.iter().map(|rule| Stem::of(&rule.when)).collect(),
            serving: (0..rules.len()).filter(|position| serves(&rules[*position])).collect(),
            patterns: vec![OnceCell::new(); rules.len()],
            has_no_other_purpose: vec![OnceCell::new(); rules.len()],
        }
    }

    /// Whether some path may meet the conditions of both rules.
    pub(super) fn overlap(&self, one: usize, other: usize) -> bool {
        self.stems[one].overlaps(&self.stems[other])
    }

    /// Whether a rule is for some paths, and not for all.
    pub(super) fn names_paths(&self, position: usize) -> bool {
        let when = &self.rules[position].when;
        let others = Conditions { path: Vec::new(), path_regex: Vec::new(), ..when.clone() };
        let has_all_prefixes = when.path.is_empty() || when.path.contains(&Listed::Value("/".to_owned()));
        let matches_all = when.path_regex.is_empty()
            || ["/".to_owned(), format!("/{ANY_NAME}")].iter().all(|path| self.matches(position, path));
        others.has_path() || !has_all_prefixes || !matches_all
    }

    /// The relation of each earlier rule to the restriction at `position`.
    pub(super) fn exceptions(&self, position: usize) -> Exceptions {
        let names_paths = self.names_paths(position);
        let restriction = &self.rules[position];
        let exception = |earlier: usize| {
            let rule = &self.rules[earlier];
            if !self.overlap(earlier, position) || is_accident(rule, restriction) {
                Exception::Never
            } else if names_clients(rule)
                || waives_login(rule, restriction)
                || self.has_no_other_purpose(earlier)
                || (names_paths && is_narrower(&rule.when, &restriction.when))
                || (!names_paths && has_each_kind(rule, restriction))
            {
                Exception::Always
            } else if names_paths && !self.is_wider(earlier, &restriction.when) {
                Exception::Within
            } else {
                Exception::Never
            }
        };
        let earlier = self.serving.iter().take_while(|earlier| **earlier < position);
        let all = earlier.map(|earlier| (*earlier as u16, exception(*earlier)));
        Exceptions(all.filter(|(_, exception)| *exception != Exception::Never).collect())
    }

    /// Whether a rule has only conditions, and its requests would go to the same servers without it.
    fn has_no_other_purpose(&self, position: usize) -> bool {
        let is_route = |later: usize| {
            self.rules[later].has_action() && !self.rules[later].refuses() && self.overlap(position, later)
        };
        *self.has_no_other_purpose[position].get_or_init(|| {
            has_only_conditions(&self.rules[position]) && !(position + 1..self.rules.len()).any(is_route)
        })
    }

    /// Whether the expression of a rule takes all paths of an entry in these conditions.
    fn is_wider(&self, position: usize, when: &Conditions) -> bool {
        if self.patterns(position).is_empty() {
            return false;
        }
        let prefixes = when.path.iter().filter_map(Listed::value);
        let suffixes = when.path_ends.iter().filter_map(Listed::value);
        let mut paths = prefixes
            .map(|prefix| format!("{}/{ANY_NAME}", prefix.trim_end_matches('/')))
            .chain(suffixes.map(|suffix| format!("/{ANY_NAME}{suffix}")))
            .chain(when.path_is.iter().filter_map(Listed::value).cloned());
        paths.any(|path| self.matches(position, &path))
    }

    fn matches(&self, position: usize, path: &str) -> bool {
        self.patterns(position).iter().any(|pattern| pattern.is_match(path.as_bytes()))
    }

    fn patterns(&self, position: usize) -> &[Regex] {
        self.patterns[position].get_or_init(|| {
            let rule = &self.rules[position];
            let others = Conditions { path_regex: Vec::new(), ..rule.when.clone() };
            let own = rule.when.path_regex.iter().filter(|_| others == Conditions::default());
            own.flat_map(|pattern| compile_regex(pattern, rule.ignore_case)).collect()
        })
    }
}

/// Whether a rule keeps clients out also where another rule routes them.
pub(super) fn is_restriction(rule: &Rule) -> bool {
    !rule.first_match && (rule.requires_login() || rule.refuses())
}

/// Whether a rule only gives the status for the requests that earlier rules have left.
pub(super) fn is_catch_all(rule: &Rule, names_paths: bool) -> bool {
    let Conditions { header, query, .. } = &rule.when;
    let names_senders = rule.selector().clients().next().is_some() || !header.is_empty() || !query.is_empty();
    rule.refuses() && !matches!(rule.respond, Some(401 | 403)) && !names_paths && !names_senders
}

/// Whether a rule responds with an error to every client that requests one of its paths.
pub(super) fn refuses_everybody(rule: &Rule) -> bool {
    let is_for_all = |when: &Conditions| {
        when.method.is_empty() && when.header.is_empty() && when.query.is_empty() && when.uri_regex.is_empty()
    };
    rule.refuses() && rule.selector().clients().next().is_none() && is_for_all(&rule.when)
}

/// Whether the requests of a rule can reach a server or a file.
pub(super) fn serves(rule: &Rule) -> bool {
    rule.forwards() || rule.files.is_some()
}

fn has_only_conditions(rule: &Rule) -> bool {
    !rule.has_action() && !rule.modifies()
}

/// A rule that has nothing but a condition on a token was written to admit its holders.
fn names_clients(rule: &Rule) -> bool {
    let Conditions { clients, peer, header, query, .. } = &rule.when;
    let has_token = !header.is_empty() || !query.is_empty();
    !clients.is_empty() || !peer.is_empty() || (has_token && has_only_conditions(rule))
}

fn waives_login(rule: &Rule, restriction: &Rule) -> bool {
    let has_password = matches!(restriction.basic_auth, Some(BasicAuth::File(_)));
    !restriction.refuses()
        && (!has_password || rule.basic_auth == Some(BasicAuth::Off))
        && (restriction.own_auth().is_none() || rule.auth == Some(RuleAuth::Off))
}

/// Whether a rule was written for a limit or a header, and so not to let anybody in.
fn is_accident(rule: &Rule, restriction: &Rule) -> bool {
    let says_who = rule.basic_auth.is_some() || rule.auth.is_some() || names_clients(rule);
    rule.modifies()
        && !rule.has_action()
        && !says_who
        && (!restriction.unless_clients.is_empty() || restriction.requires_login())
}

/// Whether `narrow` compares everything that `wide` does, apart from the path.
fn has_each_kind(narrow: &Rule, wide: &Rule) -> bool {
    let kinds = |rule: &Rule| {
        let when = &rule.when;
        [
            !when.host.is_empty(),
            !when.method.is_empty(),
            !when.header.is_empty(),
            !when.query.is_empty(),
            rule.selector().clients().next().is_some(),
            !when.usable_below.is_empty(),
        ]
    };
    kinds(narrow).into_iter().zip(kinds(wide)).all(|(has, is_needed)| has || !is_needed)
}
