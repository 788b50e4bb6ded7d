//! Finds the rules whose restrictions hold for a request that another rule routes.

use std::path::Path;

use cygnet_config::PathIndex;

use super::exceptions::Exception;
use super::{Demand, Held, Restriction, Restrictions, Route, Scope};
use crate::http::files::Script;
use crate::http::rules::conditions::{Matcher, Subject};
use crate::http::rules::handling::Handling;
use crate::http::rules::reach::{Reach, for_each_reading, holds_for_all_readings};
use crate::http::rules::{Denial, Target};

/// The search for one request.
pub(in crate::http::rules) struct Search<'a, T> {
    pub(in crate::http::rules) restrictions: &'a Restrictions,
    pub(in crate::http::rules) rules: &'a [(Matcher, Handling<T>)],
    pub(in crate::http::rules) index: &'a PathIndex,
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

/// The earlier rules that can make an exception.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Among {
    All,
    /// Those to which the route's rewritten paths mean something.
    Related,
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
    ) -> Result<Held, Denial> {
        let mut found = Held::default();
        let route = self.route();
        if !route.serves {
            return Ok(found);
        }
        self.for_each_candidate(&self.reach.subject(), reading, |restriction, subject| {
            // No earlier rule matches the client's path, or it would route the request.
            if restriction.position > self.position
                && restriction.exceptions.of(self.position) != Exception::Always
                && self.covers(restriction, subject, Among::All)?
            {
                found.add(restriction)?;
            }
            Ok(())
        })?;
        let chosen = Chosen { length: route.rewritten.len(), is_front_controller: route.rewrites_to_script };
        self.reach.with_rewritten(target, |subject| self.add_target(&mut found, subject, chosen, reading))?;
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
    fn add_query(&self, found: &mut Held, target: &Subject<'_>, buffer: &mut Vec<u8>) -> Result<(), Denial> {
        self.for_each_covering(target, Chosen::default(), buffer, |restriction| {
            if self.matcher(restriction).reads_query() { found.add(restriction) } else { Ok(()) }
        })
    }

    /// Adds the restrictions of a file, which is below the rule's directory or absolute. `buffer` is overwritten.
    pub(in crate::http::rules) fn add_file(
        &self,
        found: &mut Held,
        file: &Path,
        buffer: &mut Vec<u8>,
    ) -> Result<(), Denial> {
        let is_fallback = self.reach.handling.directory().is_some_and(|it| it.is_fallback(file));
        self.add_paths(found, file, if is_fallback { Choice::Fallback } else { Choice::Client }, buffer)
    }

    fn add_script(&self, found: &mut Held, script: &Script, buffer: &mut Vec<u8>) -> Result<(), Denial> {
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
        found: &mut Held,
        script: &Script,
        buffer: &mut Vec<u8>,
    ) -> Result<(), Denial> {
        let mut reading = Vec::new();
        let mut is_closed = |restriction: &Restriction| {
            let is_exempt = |subject: &Subject<'_>| self.exempts(restriction, subject, Among::All);
            let hides_name = restriction.demand == Demand::Nobody && restriction.scope == Scope::Paths;
            !hides_name
                && holds_for_all_readings(&self.reach.subject(), &mut reading, is_exempt)
                && !self.reach.opens_route(script, &mut reading, is_exempt)
        };
        self.reach.for_each_path(&script.path, buffer, |path| {
            path.for_each_request(|subject| {
                for restriction in self.candidates(subject.path) {
                    if is_closed(restriction) && self.covers(restriction, subject, Among::All)? {
                        found.add(restriction)?;
                    }
                }
                Ok(())
            })
        })
    }

    /// Adds the restrictions of a target that the client has not sent. Its path is still encoded.
    fn add_target(
        &self,
        found: &mut Held,
        target: &Subject<'_>,
        chosen: Chosen,
        buffer: &mut Vec<u8>,
    ) -> Result<(), Denial> {
        self.for_each_covering(target, chosen, buffer, |restriction| found.add(restriction))
    }

    fn for_each_covering(
        &self,
        target: &Subject<'_>,
        chosen: Chosen,
        buffer: &mut Vec<u8>,
        mut visit: impl FnMut(&Restriction) -> Result<(), Denial>,
    ) -> Result<(), Denial> {
        self.for_each_candidate(target, buffer, |restriction, subject| {
            if restriction.scope != Scope::AllTargets
                && !self.is_unrelated(restriction.position)
                && self.covers(restriction, subject, Among::Related)?
                && !self.is_meant(restriction, subject, chosen)
            {
                visit(restriction)?;
            }
            Ok(())
        })
    }

    fn add_paths(
        &self,
        found: &mut Held,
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
            path.for_each_request(|subject| {
                for restriction in self.candidates(subject.path).filter(|it| it.scope == Scope::Paths) {
                    if self.matcher(restriction).find(subject)?.is_some()
                        && !path.aliases().any(|it| self.exempts(restriction, &it, Among::All))
                        && !self.is_meant(restriction, subject, chosen)
                    {
                        found.add(restriction)?;
                    }
                }
                Ok(())
            })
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
                || (matches!(matcher.find(sent), Ok(Some(_))) && self.exempts(restriction, sent, Among::All))
        })
    }

    /// Whether a restriction matches, and has no exception.
    fn covers(&self, restriction: &Restriction, subject: &Subject<'_>, among: Among) -> Result<bool, Denial> {
        match self.matcher(restriction).find(subject) {
            Ok(None) => Ok(false),
            _ if self.exempts(restriction, subject, among) => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// Whether `unless` or an earlier rule is certain to exempt a request.
    fn exempts(&self, restriction: &Restriction, subject: &Subject<'_>, among: Among) -> bool {
        let matcher = self.matcher(restriction);
        let is_exception = |earlier: usize| {
            let exception = restriction.exceptions.of(earlier);
            if exception == Exception::Never || (among == Among::Related && self.is_unrelated(earlier)) {
                return false;
            }
            let Ok(Some(prefix)) = self.rules[earlier].0.find(subject) else { return false };
            let parts = self.restrictions.routes[earlier].parts.iter().map(Vec::as_slice);
            let named = parts.filter(|part| contains(subject.path, part)).chain([&subject.path[..prefix]]);
            exception == Exception::Always || matcher.has_paths(subject, named)
        };
        matcher.exempts(subject) || self.index.candidates(subject.path).any(is_exception)
    }

    /// Passes on each reading of a path that is still encoded, with each restriction that may match it.
    ///
    /// A site that compares no path passes each one as it is, also with a dot segment.
    fn for_each_candidate(
        &self,
        subject: &Subject<'_>,
        buffer: &mut Vec<u8>,
        mut visit: impl FnMut(&Restriction, &Subject<'_>) -> Result<(), Denial>,
    ) -> Result<(), Denial> {
        let mut visit_all =
            |subject: &Subject<'_>| self.candidates(subject.path).try_for_each(|it| visit(it, subject));
        if self.restrictions.reads_path {
            for_each_reading(subject, buffer, visit_all)
        } else {
            visit_all(subject)
        }
    }

    /// The restrictions of the other rules that may match a path.
    fn candidates(&self, path: &[u8]) -> impl Iterator<Item = &Restriction> {
        let all = self.restrictions.index.candidates(path).map(|at| &self.restrictions.entries[at]);
        all.filter(|restriction| restriction.position != self.position)
    }

    fn is_unrelated(&self, other: usize) -> bool {
        self.route().is_unrelated(&self.restrictions.routes[other])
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
