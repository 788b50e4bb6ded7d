//! The conditions of a rule, with enough logic to combine them and to find the rules that never match.

use std::collections::HashSet;

use cygnet_config::host_patterns;
use ipnet::IpNet;

use super::patterns::{self, PathTest, Pattern};
use crate::draft::edits::header_value;
use crate::draft::{Table, Value, prefixes};

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Test {
    Hosts(Vec<String>),
    Path(PathTest),
    /// A regular expression for the path with the query.
    Uri(String),
    Methods(Vec<String>),
    Header(String, Value),
    Query(String, Value),
    Clients(Vec<String>),
}

impl Test {
    pub(super) fn header_matches(name: &str, regex: String) -> Self {
        Self::Header(name.to_owned(), Value::map([("regex", header_value(name, regex))]))
    }

    fn always_holds(&self) -> bool {
        matches!(self, Self::Path(PathTest::Prefix(prefix)) if prefix == "/")
    }

    fn implies(&self, other: &Self) -> bool {
        let all_within = |narrow: &[String], wide: &[String], includes: fn(&str, &str) -> bool| {
            narrow.iter().all(|narrow| wide.iter().any(|wide| includes(wide, narrow)))
        };
        match (self, other) {
            _ if self == other => true,
            (Self::Hosts(own), Self::Hosts(other)) => all_within(own, other, host_patterns::includes),
            (Self::Methods(own), Self::Methods(other)) => own.iter().all(|method| other.contains(method)),
            (Self::Clients(own), Self::Clients(other)) => all_within(own, other, includes_clients),
            (Self::Path(own), Self::Path(other)) => own.implies(other),
            _ => false,
        }
    }

    fn excludes(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Hosts(own), Self::Hosts(other)) => {
                !own.iter().any(|own| other.iter().any(|it| host_patterns::overlap(own, it)))
            }
            (Self::Methods(own), Self::Methods(other)) => !own.iter().any(|method| other.contains(method)),
            (Self::Path(own), Self::Path(other)) => own.excludes(other),
            _ => false,
        }
    }

    fn condition(&self) -> (&'static str, Vec<Value>) {
        let values = |texts: &[String]| texts.iter().map(Value::from).collect();
        match self {
            Self::Hosts(hosts) => ("host", values(hosts)),
            Self::Methods(methods) => ("method", values(methods)),
            Self::Clients(clients) => ("clients", values(clients)),
            Self::Uri(regex) => ("uri_regex", vec![regex.into()]),
            Self::Header(name, value) => ("header", vec![Value::map([(name, value.clone())])]),
            Self::Query(name, value) => ("query", vec![Value::map([(name, value.clone())])]),
            Self::Path(test) => {
                let (key, value) = test.condition();
                (key, vec![value.into()])
            }
        }
    }
}

fn includes_clients(wide: &str, narrow: &str) -> bool {
    let network =
        |text: &str| text.parse().ok().or_else(|| text.parse::<std::net::IpAddr>().ok().map(IpNet::from));
    wide == narrow || network(wide).zip(network(narrow)).is_some_and(|(wide, narrow)| wide.contains(&narrow))
}

/// All tests must hold, and no exception.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Conditions {
    tests: Vec<Test>,
    exceptions: Vec<Test>,
}

impl Conditions {
    fn implies(&self, test: &Test) -> bool {
        test.always_holds() || self.tests.iter().any(|own| own.implies(test))
    }

    fn excludes(&self, test: &Test) -> bool {
        self.tests.iter().any(|own| own.excludes(test)) || self.exceptions.iter().any(|it| test.implies(it))
    }

    /// Adds a test. Returns `None` if no request would match.
    pub(super) fn and(&self, test: Test) -> Option<Self> {
        if self.excludes(&test) {
            return None;
        }
        let mut narrowed = self.clone();
        if !self.implies(&test) {
            narrowed.tests.retain(|own| !test.implies(own) && !own.always_holds());
            narrowed.exceptions.retain(|exception| !test.excludes(exception));
            narrowed.tests.push(test);
        }
        Some(narrowed)
    }

    /// Adds exceptions. Returns `None` if no request would match.
    pub(super) fn unless(&self, tests: impl IntoIterator<Item = Test>) -> Option<Self> {
        let mut narrowed = self.clone();
        for test in tests {
            if self.implies(&test) {
                return None;
            }
            if !narrowed.excludes(&test) {
                narrowed.exceptions.push(test);
            }
        }
        Some(narrowed)
    }

    /// Whether these conditions match all requests of `other`. When in doubt, they do not.
    pub(super) fn covers(&self, other: &Self) -> bool {
        self.tests.iter().all(|test| other.implies(test))
            && self.exceptions.iter().all(|it| other.excludes(it))
    }

    /// Whether a request can meet both. When in doubt, it can.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        !other.tests.iter().any(|test| self.excludes(test)) && !self.tests.iter().any(|it| other.excludes(it))
    }

    /// Whether some request with this path matches.
    pub(super) fn matches_path(&self, path: &str) -> bool {
        self.paths().all(|test| test.matches(path))
            && !self.exceptions.iter().any(|it| matches!(it, Test::Path(test) if test.matches(path)))
    }

    /// Removes the test for these hosts, which a site has made already.
    pub(super) fn assume_hosts(&mut self, hosts: &[String]) {
        self.tests.retain(|test| !matches!(test, Test::Hosts(own) if own == hosts));
    }

    /// Whether only requests for certain hosts match.
    pub(super) fn has_hosts(&self) -> bool {
        self.tests.iter().any(|test| matches!(test, Test::Hosts(_)))
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &PathTest> {
        self.tests.iter().filter_map(|test| if let Test::Path(path) = test { Some(path) } else { None })
    }

    pub(super) fn excepted_paths(&self) -> impl Iterator<Item = &PathTest> {
        self.exceptions.iter().filter_map(|test| if let Test::Path(path) = test { Some(path) } else { None })
    }

    /// The texts with which the tests require the path to begin.
    pub(super) fn prefixes(&self) -> impl Iterator<Item = String> {
        self.tests.iter().filter_map(|test| match test {
            Test::Path(path) => {
                Some(path.literal().map_or_else(|| prefixes::of_regex(&path.regex()), str::to_owned))
            }
            Test::Uri(regex) => Some(prefixes::of_regex(regex)),
            _ => None,
        })
    }

    /// The conditions on the path alone.
    pub(super) fn only_paths(&self) -> Self {
        Self {
            tests: self.paths().cloned().map(Test::Path).collect(),
            exceptions: self.excepted_paths().cloned().map(Test::Path).collect(),
        }
    }

    /// The test for a path or prefix.
    pub(super) fn literal_path(&self) -> Option<&PathTest> {
        self.paths().find(|test| test.literal().is_some())
    }

    /// The same conditions for another path.
    pub(super) fn with_path(&self, path: PathTest) -> Self {
        let others =
            |tests: &[Test]| tests.iter().filter(|it| !matches!(it, Test::Path(_))).cloned().collect();
        let mut moved = Self { tests: others(&self.tests), exceptions: others(&self.exceptions) };
        moved.tests.push(Test::Path(path));
        moved
    }

    /// The same conditions, in a form in which `rewrite` replaces the whole path, and has the groups of `pattern`.
    /// The pattern must match all these requests. Returns `None` if a rule cannot have it beside the other tests.
    pub(super) fn capturing(&self, pattern: &Pattern) -> Option<Self> {
        let mut result = self.clone();
        result.tests.retain(|test| !matches!(test, Test::Path(_)));
        let mut written = pattern.clone();
        let mut exact = None;
        for test in self.paths().filter(|test| !test.follows_from(pattern)) {
            match test {
                PathTest::Regex(other) if written == *pattern => written = pattern.within(other)?,
                PathTest::Exact(_) => exact = Some(Test::Path(test.clone())),
                PathTest::Prefix(prefix) => {
                    let others = Pattern::new(&format!("^{}", patterns::not_beginning_with(prefix)?), false)?;
                    result.exceptions.push(Test::Path(PathTest::Regex(others)));
                }
                PathTest::Segments(_) | PathTest::Regex(_) => return None,
            }
        }
        result.tests.push(Test::Path(PathTest::Regex(written)));
        result.tests.extend(exact);
        result.is_expressible().then_some(result)
    }

    /// The requests for directories.
    pub(super) fn directories(&self) -> Option<Self> {
        let direct = self.and(Test::Path(PathTest::from_regex("/$", false)?))?;
        if direct.is_expressible() {
            Some(direct)
        } else {
            self.unless([Test::Path(PathTest::from_regex("[^/]$", false)?)])
        }
    }

    /// A pattern that matches all these requests.
    pub(super) fn pattern(&self) -> Option<Pattern> {
        let test = self.paths().find(|test| test.literal().is_none()).or(self.literal_path());
        Pattern::new(&test.map_or_else(|| "^/".to_owned(), PathTest::regex), false)
    }

    /// Whether a rule can have these conditions. It has each key once, and can move a prefix into `unless`.
    pub(super) fn is_expressible(&self) -> bool {
        let regexes = self.paths().filter(|test| test.condition().0 == "path_regex").count();
        let mut others = self.tests.iter().filter(|test| !matches!(test, Test::Path(_)));
        let mut kinds = HashSet::new();
        let name = |test: &Test| if let Test::Header(name, _) = test { name.clone() } else { String::new() };
        others.all(|test| kinds.insert((std::mem::discriminant(test), name(test))))
            && (regexes < 2 || regexes == 2 && self.negated_prefix().is_some())
    }

    fn negated_prefix(&self) -> Option<(&PathTest, String)> {
        let prefix = self.literal_path().filter(|test| matches!(test, PathTest::Prefix(_)))?;
        let is_needed = prefix.condition().0 == "path_regex" && self.paths().count() > 1;
        Some((prefix, format!("^{}", patterns::not_beginning_with(prefix.literal().filter(|_| is_needed)?)?)))
    }

    /// Sets the conditions of a rule. Unless they are expressible, the rule matches more requests.
    pub(super) fn write(&self, rule: &mut Table) {
        let single =
            |mut values: Vec<Value>| if values.len() == 1 { values.remove(0) } else { Value::List(values) };
        let mut exceptions: Vec<(&str, Vec<Value>)> = Vec::new();
        let negated = self.negated_prefix();
        for test in &self.tests {
            match (test, &negated) {
                (Test::Path(path), Some((prefix, negation))) if path == *prefix => {
                    exceptions.push(("path_regex", vec![negation.into()]));
                }
                (Test::Header(name, value), _) => {
                    let mut headers =
                        if let Some(Value::Map(all)) = rule.get("header") { all.clone() } else { Vec::new() };
                    headers.push((name.clone(), value.clone()));
                    rule.set("header", Value::map(headers), None);
                }
                _ => {
                    let (key, values) = test.condition();
                    rule.set(key, single(values), None);
                }
            }
        }
        for (key, mut values) in self.exceptions.iter().map(Test::condition) {
            match exceptions.iter_mut().find(|(known, _)| *known == key && !matches!(key, "header" | "query"))
            {
                Some((_, known)) => known.append(&mut values),
                None => exceptions.push((key, values)),
            }
        }
        for (_, clients) in exceptions.extract_if(.., |(key, _)| *key == "clients") {
            rule.set("unless_clients", single(clients), None);
        }
        if !exceptions.is_empty() {
            let tables = exceptions.into_iter().map(|(key, values)| Value::map([(key, single(values))]));
            rule.set("unless", single(tables.collect()), None);
        }
    }
}
