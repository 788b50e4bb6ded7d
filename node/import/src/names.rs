//! Turns the names of other programs into valid, unique ones.

use std::collections::{HashMap, HashSet};

use cygnet_config::NAME_BYTES_MAX;

/// Room for a suffix such as `-12345`.
const SUFFIX_BYTES: usize = 7;

/// The names that are in use in one namespace.
#[derive(Debug, Default)]
pub struct Names {
    taken: HashSet<String>,
    last_suffix: HashMap<String, usize>,
}

impl Names {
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

fn valid(wanted: &str) -> String {
    let forbidden = |character: char| !character.is_ascii_alphanumeric() && !"_.-".contains(character);
    let parts: Vec<_> = wanted.split(forbidden).filter(|part| !part.is_empty()).collect();
    let name = parts.join("-");
    match name.trim_start_matches(['_', '.', '-']) {
        "" => "unnamed".to_owned(),
        name => name[..name.len().min(NAME_BYTES_MAX)].to_owned(),
    }
}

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
