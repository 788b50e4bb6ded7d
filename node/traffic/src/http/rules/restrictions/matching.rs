//! Finds the rules whose restrictions hold for a request that another rule routes.

use std::path::Path;

use super::exceptions::Exception;
use super::{Demand, Restriction, Restrictions, Route, Scope};
use crate::http::files::Script;
use crate::http::rules::conditions::{Matcher, Subject};
use crate::http::rules::handling::Handling;
use crate::http::rules::reach::{Reach, for_each_reading, holds_for_all_readings};
use crate::http::rules::{Denial, RuleSet, Target};

/// The search for one request.
pub(in crate::http::rules) struct Search<'a, T> {
    pub(in crate::http::rules) restrictions: &'a Restrictions,
    pub(in crate::http::rules) rules: &'a [(Matcher, Handling<T>)],
    /// The rule that routes the request.
    pub(in crate::http::rules) position: usize,
    pub(in crate::http::rules) reach: &'a Reach<'a, T>,
}

/// The beginning of a rewritten path or of a file's path that the rule has chosen, and not the client.
#[derive(Clone, Copy, Default)]
struct Chosen {
    length: usize,
    /// Whether it is the name of a script that gets the rule's requests.
    is_front_controller: bool,
}

/// Who has chosen a file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Choice {
    Client,
    Fallback,
    FrontController,
}

impl<T: Target> Search<'_, T> {
    /// The buffers are overwritten.
    pub(in crate::http::rules) fn of_route(
        &self,
        reading: &mut Vec<u8>,
        target: &mut Vec<u8>,
    ) -> Result<RuleSet, Denial> {
        let mut found = RuleSet::default();
        let route = self.route();
        if !route.serves {
            return Ok(found);
        }
        // No earlier rule matches the client's path, or it would route the request.
        for restriction in self.others().filter(|it| it.position > self.position) {
            if restriction.exceptions[self.position] == Exception::Always {
                continue;
            }
            self.for_each_reading(restriction, &self.reach.subject(), reading, |subject| {
                if self.covers(restriction, subject, RuleSet::default())? {
                    found = found.with(restriction.position);
                }
                Ok(())
            })?;
        }
        let chosen = Chosen { length: route.rewritten.len(), is_front_controller: route.rewrites_to_script };
        if self.others().any(|it| it.scope != Scope::AllTargets) {
            self.reach
                .with_rewritten(target, |subject| self.add_target(&mut found, subject, chosen, reading))?;
        }
        for file in &self.reach.variables.request.history.files {
            self.add_file(&mut found, file, reading)?;
        }
        if let Some(script) = self.reach.variables.script {
            self.add_script(&mut found, script, reading)?;
        }
        self.reach.with_fallback_query(|subject| self.add_query(&mut found, subject, reading))?;
        Ok(found)
    }

    /// Adds the restrictions that compare the query of a `fallback`. The others have seen its script already.
    fn add_query(
        &self,
        found: &mut RuleSet,
        target: &Subject<'_>,
        buffer: &mut Vec<u8>,
    ) -> Result<(), Denial> {
        let mut of_target = RuleSet::default();
        self.add_target(&mut of_target, target, Chosen::default(), buffer)?;
        for position in of_target.positions().filter(|at| self.rules[*at].0.reads_query()) {
            *found = found.with(position);
        }
        Ok(())
    }

    /// Adds the restrictions of a file, which is below the rule's directory or absolute. `buffer` is overwritten.
    pub(in crate::http::rules) fn add_file(
        &self,
        found: &mut RuleSet,
        file: &Path,
        buffer: &mut Vec<u8>,
    ) -> Result<(), Denial> {
        let is_fallback = self.reach.handling.directory().is_some_and(|it| it.is_fallback(file));
        self.add_paths(found, file, if is_fallback { Choice::Fallback } else { Choice::Client }, buffer)
    }

    fn add_script(&self, found: &mut RuleSet, script: &Script, buffer: &mut Vec<u8>) -> Result<(), Denial> {
        // It is also the index of its directory.
        let is_front_script =
            self.reach.handling.directory().is_some_and(|it| it.is_front_script(&script.path))
                && (script.is_fallback || script.path_info.encoded().is_empty());
        let is_named = is_front_script || self.route().names_script(&script.path);
        let choice = if is_named { Choice::FrontController } else { Choice::Client };
        for file in script.names() {
            self.add_paths(found, file, choice, buffer)?;
        }
        if script.has_other_path() {
            self.add_closed_routes(found, script, buffer)?;
        }
        let Some(route) = self.reach.hidden_route(script) else { return Ok(()) };
        self.add_target(found, &Subject { path: &route, ..self.reach.subject() }, Chosen::default(), buffer)
    }

    /// Adds the restrictions of a script that exempt the request's path only as that of a file, as `.css` does `/a.php/b.css`.
    fn add_closed_routes(
        &self,
        found: &mut RuleSet,
        script: &Script,
        buffer: &mut Vec<u8>,
    ) -> Result<(), Denial> {
        for restriction in self.others() {
            let is_exempt = |subject: &Subject<'_>| self.exempts(restriction, subject, RuleSet::default());
            let hides_name = restriction.demand == Demand::Nobody && restriction.scope == Scope::Paths;
            if hides_name
                || !holds_for_all_readings(&self.reach.subject(), buffer, is_exempt)
                || self.reach.opens_route(script, buffer, is_exempt)
            {
                continue;
            }
            self.reach.for_each_path(&script.path, buffer, |path| {
                path.for_each_request(|subject| {
                    if self.covers(restriction, subject, RuleSet::default())? {
                        *found = found.with(restriction.position);
                    }
                    Ok(())
                })
            })?;
        }
        Ok(())
    }

    /// Adds the restrictions of a target that the client has not sent. Its path is still encoded.
    fn add_target(
        &self,
        found: &mut RuleSet,
        target: &Subject<'_>,
        chosen: Chosen,
        buffer: &mut Vec<u8>,
    ) -> Result<(), Denial> {
        let unrelated = self.route().unrelated;
        for restriction in self.others() {
            if restriction.scope == Scope::AllTargets || unrelated.contains(restriction.position) {
                continue;
            }
            self.for_each_reading(restriction, target, buffer, |subject| {
                if self.covers(restriction, subject, unrelated)?
                    && !self.is_meant(restriction, subject, chosen)
                {
                    *found = found.with(restriction.position);
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    fn add_paths(
        &self,
        found: &mut RuleSet,
        file: &Path,
        choice: Choice,
        buffer: &mut Vec<u8>,
    ) -> Result<(), Denial> {
        if !self.restrictions.may_cover_files(self.position) {
            return Ok(());
        }
        self.reach.for_each_path(file, buffer, |path| {
            let of_client = match choice {
                Choice::Client if file.is_relative() => file.as_os_str().len(),
                Choice::Client => path.len(),
                Choice::Fallback | Choice::FrontController => 0,
            };
            let chosen = Chosen {
                length: path.len().saturating_sub(of_client),
                is_front_controller: choice == Choice::FrontController,
            };
            for restriction in self.others().filter(|it| it.scope == Scope::Paths) {
                path.for_each_request(|subject| {
                    if self.matcher(restriction).find(subject)?.is_some()
                        && !path.aliases().any(|it| self.exempts(restriction, &it, RuleSet::default()))
                        && !self.is_meant(restriction, subject, chosen)
                    {
                        *found = found.with(restriction.position);
                    }
                    Ok(())
                })?;
            }
            Ok(())
        })
    }

    /// Whether the request's rule itself leads to a restricted path, and may do so.
    fn is_meant(&self, restriction: &Restriction, subject: &Subject<'_>, chosen: Chosen) -> bool {
        let named = &subject.path[..chosen.length.min(subject.path.len())];
        if restriction.scope != Scope::Paths
            || !self.matcher(restriction).has_paths(subject, [named].into_iter())
        {
            return false;
        }
        if chosen.is_front_controller && restriction.demand == Demand::Nobody {
            return true;
        }
        // The route's target is open to the requests that are exempt under their own path.
        holds_for_all_readings(&self.reach.subject(), &mut Vec::new(), |sent| {
            let matcher = self.matcher(restriction);
            matcher.exempts(sent)
                || (matches!(matcher.find(sent), Ok(Some(_)))
                    && self.exempts(restriction, sent, RuleSet::default()))
        })
    }

    /// Whether a restriction matches, and has no exception. The `ignored` rules make none.
    fn covers(
        &self,
        restriction: &Restriction,
        subject: &Subject<'_>,
        ignored: RuleSet,
    ) -> Result<bool, Denial> {
        match self.matcher(restriction).find(subject) {
            Ok(None) => Ok(false),
            _ if self.exempts(restriction, subject, ignored) => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// Whether `unless` or an earlier rule is certain to exempt a request.
    fn exempts(&self, restriction: &Restriction, subject: &Subject<'_>, ignored: RuleSet) -> bool {
        let matcher = self.matcher(restriction);
        let is_exception = |(earlier, exception): (usize, &Exception)| {
            if *exception == Exception::Never || ignored.contains(earlier) {
                return false;
            }
            let Ok(Some(prefix)) = self.rules[earlier].0.find(subject) else { return false };
            let parts = self.restrictions.routes[earlier].parts.iter().map(Vec::as_slice);
            let named = parts.filter(|part| contains(subject.path, part)).chain([&subject.path[..prefix]]);
            *exception == Exception::Always || matcher.has_paths(subject, named)
        };
        matcher.exempts(subject) || restriction.exceptions.iter().enumerate().any(is_exception)
    }

    /// A site that compares no path passes each one as it is, also with a dot segment.
    fn for_each_reading(
        &self,
        restriction: &Restriction,
        subject: &Subject<'_>,
        buffer: &mut Vec<u8>,
        mut visit: impl FnMut(&Subject<'_>) -> Result<(), Denial>,
    ) -> Result<(), Denial> {
        if self.matcher(restriction).reads_path() {
            for_each_reading(subject, buffer, visit)
        } else {
            visit(subject)
        }
    }

    fn others(&self) -> impl Iterator<Item = &Restriction> {
        self.restrictions.entries.iter().filter(|restriction| restriction.position != self.position)
    }

    fn route(&self) -> &Route {
        &self.restrictions.routes[self.position]
    }

    fn matcher(&self, restriction: &Restriction) -> &Matcher {
        &self.rules[restriction.position].0
    }
}

/// `part` is not empty.
fn contains(path: &[u8], part: &[u8]) -> bool {
    path.windows(part.len()).any(|window| window.eq_ignore_ascii_case(part))
}
