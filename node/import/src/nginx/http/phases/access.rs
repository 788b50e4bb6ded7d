//! The second phase: access lists, passwords and `auth_request`.

use super::content::OTHER_HANDLERS;
use super::{Logins, NewPath, Writer, other_methods};
use crate::draft::Value;
use crate::nginx::access::{self, Access, Permitted};
use crate::nginx::http::auth::{self, Auth};
use crate::nginx::http::conditions::{Conditions, Test};
use crate::nginx::http::locations::Route;
use crate::nginx::http::patterns::PathTest;
use crate::nginx::http::policies::{Effect, Kind};
use crate::nginx::http::proxy::PASSES;
use crate::nginx::http::rules::Action;
use crate::nginx::http::{limits, maps, responses};
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;
use crate::protection::FORBIDDEN;
use crate::report::Directive;

/// The requests of a location, divided by `allow` and `deny`.
struct Split {
    permitted: Option<Conditions>,
    denied: Option<Conditions>,
    sources: Vec<Directive>,
    /// The same as a policy, unless all clients fare alike.
    effect: Option<Effect>,
}

impl<'a> Writer<'_, 'a> {
    /// Translates the access and content phases.
    pub(super) fn serve(&mut self, when: &Conditions, route: &Route<'a>, rewritten: Option<&NewPath>) {
        let scope = &route.scope;
        if self.rules.hide(when) {
            return;
        }
        if self.serve_cases(when, route, rewritten).is_some() {
            return;
        }
        for restriction in access::lost_restrictions(scope) {
            self.refuse(when, FORBIDDEN, restriction, "Cygnet cannot apply this restriction");
        }
        let first = self.rules.len();
        if let Some(limit) = scope.own().get("limit_except") {
            self.limit_methods(limit, when, route, rewritten);
        }
        self.admit(when, scope, route, rewritten);
        let rates = limits::rates(scope, &mut self.context.notes);
        if !rates.is_empty() {
            // nginx counts a request only in the first location that has a limit.
            for rule in &mut self.rules[first..] {
                rule.action.effects.retain(|effect| !matches!(effect.kind, Kind::Rate { .. }));
                rule.action.effects.extend(rates.iter().cloned());
            }
        }
    }

    /// Translates a location once for each case of a map that it uses; `None` if there is none, or no rule can select a case.
    fn serve_cases(
        &mut self,
        when: &Conditions,
        route: &Route<'a>,
        rewritten: Option<&NewPath>,
    ) -> Option<()> {
        let (name, cases, user) = maps::needed(route, self.routes, rewritten.is_some(), self.constants)?;
        let cases: Vec<_> = cases
            .into_iter()
            .filter_map(|it| Some((self.narrow(user, it.condition, when)?, it.value)))
            .collect();
        cases.iter().all(|(when, _)| when.is_expressible()).then_some(())?;
        for (when, value) in cases {
            self.in_case((&name, &value), |writer| writer.serve(&when, route, rewritten));
        }
        Some(())
    }

    /// The realm and the password file, unless the location needs no password.
    fn passwords(&self, scope: &Scope<'a>) -> Option<(&'a Statement, &'a Statement)> {
        let is_on = |realm: &&Statement| self.constants.text(realm.arg(0), scope).as_deref() != Some("off");
        scope.get("auth_basic").filter(is_on).zip(scope.get("auth_basic_user_file"))
    }

    /// Translates the access rules of `scope`, and the content for the requests that pass them.
    fn admit(
        &mut self,
        when: &Conditions,
        scope: &Scope<'a>,
        route: &Route<'a>,
        rewritten: Option<&NewPath>,
    ) {
        let passwords = self.passwords(scope);
        let subrequest = scope.enabled("auth_request");
        let satisfy =
            scope.get("satisfy").inspect(|satisfy| self.context.notes.translated(satisfy.directive));
        let any = satisfy.filter(|satisfy| satisfy.arg(0) == "any");
        let either_suffices = any.is_some() && (passwords.is_some() || subrequest.is_some());
        if let Some(any) = any
            && passwords.is_some()
            && subrequest.is_some()
        {
            self.context
                .notes
                .closed(any.directive, "a client needs both a password and the consent of `auth_request`");
        }
        let Split { permitted, denied, sources, effect } =
            self.split_by_access(when, scope, !either_suffices);
        if either_suffices {
            if let Some(permitted) = permitted {
                self.add_content(&permitted, route, rewritten, &Logins::default());
            }
            return self.require_logins(when, scope, route, rewritten);
        }
        if let Some(denied) = denied {
            let mut action = Action { enforces: effect.clone(), ..Action::respond(FORBIDDEN) };
            responses::add_own(&mut action, &route.scope, self.constants, &mut self.context.notes);
            self.add(&denied, action, &sources);
        }
        let first = self.rules.len();
        self.require_logins(when, scope, route, rewritten);
        if let Some(effect) = effect {
            self.tag(first, &effect);
        }
    }

    /// Translates the passwords and the `auth_request` of `scope`, and the content behind them.
    fn require_logins(
        &mut self,
        when: &Conditions,
        scope: &Scope<'a>,
        route: &Route<'a>,
        rewritten: Option<&NewPath>,
    ) {
        let passwords = self.passwords(scope);
        let mut logins = Logins::default();
        if let Some(subrequest) = scope.enabled("auth_request") {
            let target = self.route_of(&when.with_path(PathTest::Exact(subrequest.arg(0).to_owned())));
            logins.auth = target.and_then(|target| {
                Auth::of(subrequest, (scope, target), self.constants, self.pools, self.context)
            });
            if logins.auth.is_none() {
                self.lose_subrequest(subrequest, (scope, target), when);
            }
        }
        let Some((realm, file)) = passwords else {
            scope.get("auth_basic").into_iter().for_each(|off| self.context.notes.translated(off.directive));
            return self.add_content(when, route, rewritten, &logins);
        };
        if file.arg(0).contains('$') {
            self.refuse(when, FORBIDDEN, file, "the name of a password file cannot have variables");
            return self.add_content(when, route, rewritten, &logins);
        }
        if self.constants.text(realm.arg(0), scope).is_none() {
            self.context
                .notes
                .closed(realm.directive, "the realm cannot be a variable, so all clients need a password");
        }
        self.context.notes.minor(realm.directive, "the realm is the name of the service");
        let path = scope.path(file.arg(0));
        if !self.context.notes.has_verdict(file.directive) {
            access::check_passwords(&path, file.directive, self.context);
        }
        self.context.notes.translated(file.directive);
        let step = format!(
            "Make {path} readable for the user cygnet; its hashes must be bcrypt, SHA-crypt or apr1."
        );
        self.context.draft.step(step);
        let keys = vec![("basic_auth", Value::from(&path))];
        logins.passwords = Some(path);
        let first = self.rules.len();
        self.add_content(when, route, rewritten, &logins);
        self.tag(
            first,
            &Effect { kind: Kind::Passwords, keys, sources: vec![realm.directive, file.directive] },
        );
    }

    /// Refuses the requests of an `auth_request`. The directives that belong to it get no loss of their own.
    fn lose_subrequest(
        &mut self,
        subrequest: &Statement,
        (scope, target): (&Scope<'_>, Option<&Route<'_>>),
        when: &Conditions,
    ) {
        self.refuse(
            when,
            FORBIDDEN,
            subrequest,
            "its location does more than pass the subrequest to a server",
        );
        let logins = scope.all(&["error_page"]).into_iter().filter(|page| auth::is_login(page));
        let settings = target.map(|it| it.scope.own().any_of(&["internal", "proxy_pass_request_body"]));
        for part in logins.chain(settings.into_iter().flatten()) {
            self.context
                .notes
                .not_needed(part.directive, "belongs to an `auth_request` that has its own verdict");
        }
    }

    fn split_by_access(&mut self, when: &Conditions, scope: &Scope<'_>, permits_others: bool) -> Split {
        let mut access = Access::of(scope, permits_others, self.context);
        if !self.constants.trusts_proxies {
            access = access.deny_proxies(scope, &mut self.context.notes);
        }
        let split = |clients: Vec<String>| {
            (when.and(Test::Clients(clients.clone())), when.unless([Test::Clients(clients)]))
        };
        let mut keys = Vec::new();
        let (permitted, denied) = match access.permitted(self.context) {
            Permitted::All => (Some(when.clone()), None),
            Permitted::None => (None, Some(when.clone())),
            Permitted::Only(clients) => {
                keys.push(("allow_clients", clients.clone().into()));
                split(clients)
            }
            Permitted::AllBut(clients) => {
                keys.extend([("clients", clients.clone().into()), ("deny", true.into())]);
                let (denied, permitted) = split(clients);
                (permitted, denied)
            }
        };
        let sources = access.sources;
        let effect =
            (!keys.is_empty()).then(|| Effect { kind: Kind::Clients, keys, sources: sources.clone() });
        Split { permitted, denied, sources, effect }
    }

    fn limit_methods(
        &mut self,
        limit: &'a Statement,
        when: &Conditions,
        route: &Route<'a>,
        rewritten: Option<&NewPath>,
    ) {
        let Some(others) = other_methods(limit, when) else { return };
        if limit.block.statements().iter().any(|inner| inner.name != "allow" && inner.name != "deny") {
            return self.refuse(
                &others,
                FORBIDDEN,
                limit,
                "only `allow` and `deny` can depend on the method",
            );
        }
        self.context.notes.translated(limit.directive);
        // The block's `allow` and `deny` replace those of the location.
        let limited = Route { scope: route.scope.enter(limit), ..route.clone() };
        // nginx runs no `try_files` for these methods, so they reach no named location.
        let location = route.scope.own();
        let serves_only_files = location.get("try_files").is_some()
            && location.any_of(&[&PASSES[..], &OTHER_HANDLERS].concat()).is_empty();
        self.admit(&others, &limited.scope, if serves_only_files { &limited } else { route }, rewritten);
    }
}
