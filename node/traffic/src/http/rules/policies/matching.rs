//! Finds the policies of a request.
//!
//! A policy applies if it matches any reading of the client's path. A restriction or an edit of the request also applies if
//! it matches another path that the request [reaches](Reach). So a route can add restrictions, but cannot remove one.

use std::path::Path;

use super::Policies;
use crate::http::files::Script;
use crate::http::rules::conditions::Subject;
use crate::http::rules::reach::{Reach, for_each_reading};
use crate::http::rules::{Denial, PolicySet, Request, Target, Url};

impl<T: Target> Policies<T> {
    /// The policies for the URL that the client has sent. `reading` is overwritten.
    pub(in crate::http::rules) fn of_url(
        &self,
        request: &Request<'_>,
        url: Url<'_>,
        reading: &mut Vec<u8>,
    ) -> Result<PolicySet, Denial> {
        let mut found = PolicySet::default();
        let subject = Subject { request, host: url.name(), path: url.path };
        self.add_readings(&mut found, PolicySet::ALL.without(self.name_file), &subject, reading)?;
        Ok(found)
    }

    /// The policies that a request has already, and those that its rule leads into. The buffers are overwritten.
    pub(in crate::http::rules) fn of_route(
        &self,
        reach: &Reach<'_, T>,
        reading: &mut Vec<u8>,
        target: &mut Vec<u8>,
    ) -> Result<PolicySet, Denial> {
        let variables = reach.variables;
        let mut found = variables.policies;
        if variables.url.is_normalised {
            self.add_readings(&mut found, PolicySet::ALL.without(self.name_file), &reach.subject(), reading)?;
        }
        if !self.may_add_to(PolicySet::default()) {
            return Ok(found);
        }
        reach.with_rewritten(target, |subject| {
            self.add_readings(&mut found, self.follow_route, subject, reading)
        })?;
        for file in &variables.request.history.files {
            self.add_file(&mut found, reach, file, reading)?;
        }
        if let Some(script) = variables.script {
            self.add_script(&mut found, reach, script, reading)?;
        }
        reach.with_fallback_query(|subject| {
            let among = self.follow_route.positions().filter(|at| self.entries[*at].matcher.reads_query());
            self.add_readings(&mut found, among.collect(), subject, reading)
        })?;
        Ok(found)
    }

    /// Whether some rewrite or file can add a policy to those that a request has.
    pub(in crate::http::rules) fn may_add_to(&self, found: PolicySet) -> bool {
        [self.follow_route, self.name_file].iter().any(|all| all.without(found) != PolicySet::default())
    }

    fn add_script(
        &self,
        found: &mut PolicySet,
        reach: &Reach<'_, T>,
        script: &Script,
        buffer: &mut Vec<u8>,
    ) -> Result<(), Denial> {
        let subject = reach.subject();
        let before = *found;
        for file in script.names() {
            self.add_file(found, reach, file, buffer)?;
        }
        // A front script serves all routes, so an exception for one of them would otherwise never apply.
        if script.is_fallback {
            let is_exempt =
                |at: &usize| reach.opens_route(script, buffer, |it| self.entries[*at].matcher.exempts(it));
            *found = found.without(found.without(before).positions().filter(is_exempt).collect());
        }
        let Some(route) = reach.hidden_route(script) else { return Ok(()) };
        self.add_readings(found, self.follow_route, &Subject { path: &route, ..subject }, buffer)
    }

    /// Adds the policies of a file, which is below the rule's directory or absolute. `buffer` is overwritten.
    pub(in crate::http::rules) fn add_file(
        &self,
        found: &mut PolicySet,
        reach: &Reach<'_, T>,
        file: &Path,
        buffer: &mut Vec<u8>,
    ) -> Result<(), Denial> {
        let Some((root, _)) = reach.handling.root_and_prefix(reach.variables) else { return Ok(()) };
        reach.for_each_path(file, buffer, |path| {
            let among = if path.mount.is_some() { self.name_paths } else { self.follow_route };
            let is_exempt = |at: &usize| path.aliases().any(|it| self.entries[*at].matcher.exempts(&it));
            let among = among.without(among.positions().filter(is_exempt).collect());
            path.for_each_request(|subject| self.add(found, among, subject))
        })?;
        let file = root.join(file);
        let names_file = |at: &usize| self.entries[*at].response_file.as_ref() == Some(&file);
        let of_file = self.name_file.positions().filter(names_file).collect();
        self.add_readings(found, of_file, &reach.subject(), buffer)
    }

    /// Like [`Self::add`], for a path that is still encoded.
    fn add_readings(
        &self,
        found: &mut PolicySet,
        among: PolicySet,
        subject: &Subject<'_>,
        buffer: &mut Vec<u8>,
    ) -> Result<(), Denial> {
        if !self.reads_path {
            return self.add(found, among, subject);
        }
        for_each_reading(subject, buffer, |reading| self.add(found, among, reading))
    }

    /// Adds those policies of `among` that match.
    fn add(&self, found: &mut PolicySet, among: PolicySet, subject: &Subject<'_>) -> Result<(), Denial> {
        for (position, policy) in self.entries.iter().enumerate() {
            if among.contains(position)
                && !found.contains(position)
                && policy.matcher.find(subject)?.is_some()
            {
                *found = found.with(position);
            }
        }
        Ok(())
    }
}
