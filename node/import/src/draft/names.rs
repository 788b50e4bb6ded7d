//! Turns the names of other programs into valid, unique ones.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

use cygnet_config::NAME_BYTES_MAX;

/// The host name of the site that gets the requests for all unknown hosts.
pub(crate) const DEFAULT_SITE: &str = "*";

/// Room for a suffix such as `-12345`.
const SUFFIX_BYTES: usize = 7;

/// The names that are in use in one namespace.
#[derive(Debug, Default)]
pub struct Names {
    taken: HashSet<String>,
    last_suffix: HashMap<String, usize>,
}

impl Names {
    /// Like [`Self::unique`], but a name that is in use gets the port as its suffix.
    pub fn unique_on(&mut self, wanted: &str, port: Option<u16>) -> String {
        match port {
            Some(port) if self.taken.contains(&valid(wanted)) => self.unique(&format!("{wanted}-{port}")),
            _ => self.unique(wanted),
        }
    }

    /// Returns the first of these names that is not in use, or else one close to the last.
    pub fn first_unused(&mut self, wanted: &[String]) -> String {
        let unused = wanted.iter().find(|name| !self.taken.contains(&valid(name)));
        self.unique(unused.or(wanted.last()).map_or("", String::as_str))
    }

    /// Returns an unused name as close to `wanted` as the rules for names allow.
    pub fn unique(&mut self, wanted: &str) -> String {
        let mut name = valid(wanted);
        let stem = name[..name.len().min(NAME_BYTES_MAX - SUFFIX_BYTES)].to_owned();
        while !self.taken.insert(name.clone()) {
            let suffix = self.last_suffix.entry(stem.clone()).or_insert(1);
            *suffix += 1;
            name = format!("{stem}-{suffix}");
        }
        name
    }
}

/// Sorts first the pattern that gets a host: exact names, then the longest suffix, the longest prefix, and `*`.
pub(crate) fn precedence(pattern: &str) -> (bool, bool, Reverse<usize>, usize) {
    if !pattern.contains('*') {
        return Default::default();
    }
    (true, pattern.ends_with('*'), Reverse(pattern.trim_matches('*').len()), pattern.len())
}

/// The part of a site's first host after which the site is named.
pub(crate) fn of_site(host: &str) -> &str {
    if host == DEFAULT_SITE { "default" } else { host.trim_matches(['*', '.']) }
}

fn valid(wanted: &str) -> String {
    let forbidden = |character: char| !character.is_ascii_alphanumeric() && !"_.-".contains(character);
    let parts: Vec<_> = wanted.split(forbidden).filter(|part| !part.is_empty()).collect();
    let name = parts.join("-");
    match name.trim_start_matches(['_', '.', '-']) {
        "" => "unnamed".to_owned(),
        name => name[..name.len().min(NAME_BYTES_MAX)].to_owned(),
    }
}

/// The name of the access list that permits no client, and of the service that has no server.
pub(crate) const NOBODY: &str = "nobody";

#[cfg(test)]
mod tests {
    use super::Names;

    #[test]
    fn names_become_valid_and_unique() {
        let mut names = Names::default();
        let given = ["web", "web", "web-2", "_a:b ü", "*"].map(|wanted| names.unique(wanted));
        assert_eq!(given, ["web", "web-2", "web-2-2", "a-b", "unnamed"]);
        for _ in 0..3 {
            assert_eq!(cygnet_config::name_problem(&names.unique(&"x".repeat(99))), None);
        }
    }
}
