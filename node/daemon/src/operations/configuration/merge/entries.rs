//! Compares and merges password files and lists, in which the order of the lines means nothing. Pure.

use std::collections::{BTreeMap, BTreeSet};

use cygnet_base::names::FirstNames;
use cygnet_config::shortened;
use cygnet_traffic::access::passwords::user_and_hash;

use super::lines::Merged;

/// What makes two lines the same entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    User,
    Line,
}

impl Identity {
    fn of(self, line: &str) -> String {
        let line = line.trim();
        if self == Self::User && !line.starts_with('#') { user_and_hash(line).0 } else { line.to_owned() }
    }

    /// The first line of each entry.
    fn entries(self, text: &str) -> BTreeMap<String, &str> {
        let lines = text.lines().rev().map(str::trim).filter(|line| !line.is_empty());
        let mut entries = BTreeMap::new();
        entries.extend(lines.map(|line| (self.of(line), line)));
        entries
    }

    /// Whether `ours` has each change from `base` to `theirs`.
    pub(crate) fn has_changes(self, base: &str, ours: &str, theirs: &str) -> bool {
        let [base, ours, theirs] = [base, ours, theirs].map(|text| self.entries(text));
        let mut keys = base.keys().chain(theirs.keys());
        keys.all(|key| theirs.get(key) == base.get(key) || theirs.get(key) == ours.get(key))
    }

    /// Adds the changes from `base` to `theirs` to `ours`. Without a base, each difference is a conflict.
    pub(crate) fn merge(self, base: Option<&str>, ours: &str, theirs: &str) -> Merged {
        let base = base.map(|base| self.entries(base));
        let our_entries = self.entries(ours);
        let their_entries = self.entries(theirs);
        let added = theirs.split_inclusive('\n').filter(|line| !our_entries.contains_key(&self.of(line)));
        let mut merged = Merged::default();
        let mut replaced = BTreeSet::new();
        for line in ours.split_inclusive('\n').chain(added.filter(|line| !line.trim().is_empty())) {
            let key = self.of(line);
            let our = our_entries.get(&key).copied();
            let their = their_entries.get(&key).copied();
            let former = base.as_ref().map(|base| base.get(&key).copied());
            if our == their || former == Some(their) {
                // Our side stands, also where it has removed the entry.
                if our.is_some() || line.trim().is_empty() {
                    merged.push(line);
                }
            } else if !replaced.insert(key) {
                // A repetition of an entry goes with its first line.
            } else if former == Some(our) {
                merged.push(their.unwrap_or_default());
            } else {
                merged.push_conflict(our.unwrap_or_default(), their.unwrap_or_default());
            }
        }
        merged
    }

    /// The difference in words. It has no hash, and no comment, which may be a disabled user with one.
    pub(crate) fn describe(self, old: &str, new: &str) -> Vec<String> {
        let [old, new] = [old, new].map(|text| self.entries(text));
        let keys: BTreeSet<&String> =
            old.keys().chain(new.keys()).filter(|key| !key.starts_with('#')).collect();
        let mut by_change: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for key in keys {
            let change = match (old.get(key), new.get(key)) {
                (None, _) => "added",
                (_, None) => "removed",
                (old, new) if old != new => "new password for",
                _ => continue,
            };
            by_change.entry(change).or_default().push(shortened(key));
        }
        by_change.iter().map(|(change, keys)| format!("{change} {}", FirstNames(keys))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(users: &str) -> String {
        users.split_whitespace().flat_map(|user| [user, "\n"]).collect()
    }

    #[test]
    fn users_are_merged_by_their_names() {
        for (base, ours, theirs, expected) in [
            ("a:1", "a:1 b:1", "a:1 c:1", "a:1 b:1 c:1"),
            ("a:1 b:1", "a:1 b:1 c:1 b:1", "a:1", "a:1 c:1"),
            ("a:1 b:1", "a:1", "a:2 b:1", "a:2"),
            ("#x a:1", "#x #y a:1", "a:1", "#y a:1"),
            ("a:1", "a:2", "a:3", "<<<<<<< your copy a:2 ======= a:3 >>>>>>> the cluster"),
            ("a:1", "a:2", "", "<<<<<<< your copy a:2 ======= >>>>>>> the cluster"),
            ("a:1", "", "a:3", "<<<<<<< your copy ======= a:3 >>>>>>> the cluster"),
        ] {
            let [base, ours, theirs] = [base, ours, theirs].map(file);
            assert!(!Identity::User.has_changes(&base, &ours, &theirs));
            let merged = Identity::User.merge(Some(&base), &ours, &theirs);
            assert_eq!(merged.text.replace('\n', " ").trim(), expected);
            assert!(merged.conflicts > 0 || Identity::User.has_changes(&base, &merged.text, &theirs));
        }
        assert_eq!(Identity::Line.merge(None, "a\n\nb\n", "a\nc\n").conflicts, 2);
    }

    #[test]
    fn a_description_has_no_hash() {
        let described = Identity::User.describe(&file("a:1 b:2 c:3"), &file("a:4 #b:2 c:3 d:5"));
        assert_eq!(described, ["added d", "new password for a", "removed b"]);
    }
}
