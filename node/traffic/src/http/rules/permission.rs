//! Finds the files that a request may get without a further decision.

use std::path::{Path, PathBuf};

use super::reach::Reach;
use super::{FileRequest, Held, Rules, Target};

impl<T: Target> Rules<T> {
    /// Tells the lookup which files add no policy and no restriction to those that the request has passed.
    /// `buffer` is overwritten.
    pub(super) fn permit_files(&self, file: &mut FileRequest, reach: &Reach<'_, T>, buffer: &mut Vec<u8>) {
        let passed = reach.variables;
        let policies = self.policies.as_deref().filter(|policies| policies.may_add_to(passed.policies));
        let search = self.search(reach).filter(|it| it.restrictions.may_cover_files(it.position));
        if policies.is_none() && search.is_none() {
            return;
        }
        let passed_rules = Held { refusal: None, logins: passed.restrictions };
        let mut adds_nothing = |name: &Path| {
            let mut with_policies = passed.policies;
            let mut with_rules = passed_rules;
            policies.is_none_or(|it| it.add_file(&mut with_policies, reach, name, buffer).is_ok())
                && search.as_ref().is_none_or(|it| it.add_file(&mut with_rules, name, buffer).is_ok())
                && with_policies == passed.policies
                && with_rules == passed_rules
        };
        let history = passed.request.history;
        let mut permitted: Vec<PathBuf> = history.files.clone();
        // A restricted copy does not restrict its original, which is sent instead.
        if history.copies.iter().all(|copy| adds_nothing(copy)) {
            permitted.extend_from_slice(&history.copies);
        } else {
            file.wanted.accepts.fill(false);
        }
        for candidate in &file.wanted.candidates {
            let names = std::iter::once(candidate.path.clone()).chain(file.wanted.copies_of(&candidate.path));
            permitted.extend(names.filter(|name| adds_nothing(name)));
        }
        file.permitted = Some(permitted);
        file.wanted.other_roots.clone_from(&self.restricted_roots);
    }
}
