//! Lines up the rules of a frontend and its backends in the order in which HAProxy evaluates them.

use std::collections::{BTreeMap, HashMap, HashSet};

use cygnet_config::LIST_ENTRIES_MAX;

use super::acl::{self, Atom};
use super::actions::{self, Clause};
use super::condition::{self, Condition, Term};
use super::decide::{Action, Decision, End, Rule, Step, decide};
use super::doubt::{self, Role, Translator};
use super::policies::{self, Policy};
use super::predicate::{Field, Pattern, Test};
use super::rates::{self, Tracker};
use super::rewrite::{self, Others, Rewrite, Rewrites};
use super::{Scope, format, forwarded_for, headers, request};
use crate::draft::edits::REMOVE;
use crate::haproxy::backend::exempts_non_idempotent;
use crate::haproxy::frontend::Listener;
use crate::haproxy::keywords::{is_gate, keeps_out};
use crate::haproxy::pages;
use crate::haproxy::read::{Line, Section};
use crate::haproxy::translation::{Setting, Translation};
use crate::haproxy::users::Login;
use crate::haproxy::values::{call, chain};
use crate::protection::FORBIDDEN;
use crate::report::{Directive, Severity};

const CLOSES: &str = "the client gets status 403 instead of a closed connection, as with `http-request deny`";

/// The rules for the clients of one listener.
#[derive(Default)]
pub(crate) struct Compiled {
    pub(crate) rules: Vec<Rule>,
    pub(crate) policies: Vec<Policy>,
    pub(crate) client_rate: Option<Setting<String>>,
    /// The lines that limit a rate, by their stick table.
    pub(crate) rate_tables: BTreeMap<String, Vec<Directive>>,
    /// The status of the requests beyond a rate.
    pub(crate) rate_status: Option<Setting<u16>>,
    /// The clients that send a PROXY header.
    pub(crate) proxies: Option<Setting<Test>>,
    /// The peers that name their client in an HTTP header, and that header.
    pub(crate) trusted_proxies: Option<Setting<(Vec<String>, String)>>,
    /// The lines of the frontend and its backends that can keep requests from the servers.
    pub(crate) gates: Vec<Directive>,
}

struct Builder<'a, 'b> {
    cx: &'b mut Translation<'a>,
    scope: Scope<'a, 'b>,
    steps: Vec<Step>,
    trackers: Vec<Tracker>,
    /// The steps that leave the current list of rules.
    exits: Vec<usize>,
    /// The login that every request has passed which reaches the next rule of the current list.
    login: Option<Login>,
    /// The steps that lead to each backend.
    jumps: BTreeMap<usize, Vec<usize>>,
    /// Whether any backend of the frontend keeps requests out, once that is known.
    has_guarded_target: Option<bool>,
    /// Whether `option forwardfor` has its step before those of the backends.
    has_forwarded_for: bool,
    /// Whether the frontend's `http-after-response` rules have their steps before all others.
    has_final_headers: bool,
    /// Whether the rules are those of the statistics page, which needs no servers.
    is_page: bool,
    compiled: Compiled,
}

/// Compiles the rules that apply to the clients of a listener.
pub(crate) fn compile<'a>(
    cx: &mut Translation<'a>,
    listener: &Listener<'a>,
    is_http: bool,
    is_page: bool,
) -> Compiled {
    let (steps, compiled) = steps_of(cx, listener, is_http, is_page);
    let Decision { rules, policies, .. } = rules_of(cx, steps, cx.config.sections[listener.frontend].head.id);
    Compiled { rules, policies, ..compiled }
}

/// The steps for the clients of a listener, and all of the result but its rules.
pub(crate) fn steps_of<'a>(
    cx: &mut Translation<'a>,
    listener: &Listener<'a>,
    is_http: bool,
    is_page: bool,
) -> (Vec<Step>, Compiled) {
    let frontend = &cx.config.sections[listener.frontend];
    let mut scope = Scope {
        proxy: frontend,
        listener,
        is_http,
        is_response: false,
        variables: HashMap::new(),
        changed: Vec::new(),
        doubtful: Vec::new(),
        has_exact_hosts: false,
    };
    let (mut steps, mut compiled) = line_up(cx, scope.clone(), is_page);
    if doubt::depends_on_spelling(&steps) {
        scope.has_exact_hosts = true;
        (steps, compiled) = line_up(cx, scope, is_page);
    }
    for step in steps.iter().filter(|step| step.when.iter().any(|it| it.test.field == Field::Host)) {
        cx.notes
            .different(step.origin, "the host also matches with any port, in any case and with a final dot");
    }
    (steps, compiled)
}

fn line_up<'a>(cx: &mut Translation<'a>, scope: Scope<'a, '_>, is_page: bool) -> (Vec<Step>, Compiled) {
    let (steps, trackers, exits, jumps, compiled) = Default::default();
    let mut builder = Builder {
        cx,
        scope,
        steps,
        trackers,
        exits,
        login: None,
        jumps,
        has_guarded_target: None,
        has_forwarded_for: false,
        has_final_headers: false,
        is_page,
        compiled,
    };
    let is_traffic = builder.scope.is_http && !is_page;
    if is_traffic {
        builder.add_final_headers();
    }
    builder.add_request_rules();
    if is_traffic
        && let Some(backend) = forwarded_for::common_backend(builder.cx, builder.scope.listener.frontend)
    {
        builder.add_forwarded_for(backend);
        builder.has_forwarded_for = true;
    }
    builder.add_switching();
    let (scope, trackers) = (builder.scope.clone(), builder.trackers.clone());
    for (backend, jumps) in std::mem::take(&mut builder.jumps) {
        let start = builder.steps.len();
        jumps.into_iter().for_each(|at| builder.steps[at].next = start);
        (builder.scope, builder.trackers) = (scope.clone(), trackers.clone());
        builder.add_backend(backend);
    }
    (builder.steps, builder.compiled)
}

/// The rules of one service, which refuses all clients if they do not fit.
pub(crate) fn rules_of(cx: &mut Translation<'_>, steps: Vec<Step>, frontend: Directive) -> Decision {
    fitting_rules(cx, steps).unwrap_or_else(|| {
        cx.notes.broken(
            frontend,
            "ALL CLIENTS ARE REFUSED, because the rules do not fit into one service; write them as sites",
        );
        Decision::unavailable()
    })
}

/// Returns `None` if the rules do not fit into a service, even without the conditional edits of headers.
pub(crate) fn fitting_rules(cx: &mut Translation<'_>, mut steps: Vec<Step>) -> Option<Decision> {
    let policies = policies::extract(&mut steps);
    let decision = decide(&steps)
        .or_else(|_| {
            let is_edit = |step: &&mut Step| {
                matches!(step.action, Action::RequestHeader(_) | Action::ResponseHeader(_))
            };
            for step in steps.iter_mut().filter(is_edit).filter(|step| !step.when.is_empty()) {
                cx.notes.lost(
                    step.origin,
                    "the header is not changed, because the service would need too many rules",
                );
                (step.when, step.action) = (Vec::new(), Action::Skip);
            }
            decide(&steps)
        })
        .ok()?;
    for source in &decision.lost_rewrites {
        cx.notes.lost(*source, "the path is rewritten only if it begins with these whole segments");
    }
    for step in &steps {
        let Action::LimitRate(rate) = &step.action else { continue };
        let has_rate = |rule: &&Rule| rule.effects.rate.as_ref() == Some(rate);
        // A rate that all forwarded requests have becomes that of the service.
        let is_common = decision.rules.iter().filter(|rule| rule.forwards()).all(|rule| has_rate(&rule));
        if !is_common && decision.rules.iter().filter(has_rate).count() > 1 {
            cx.notes.open(step.origin, "several rules have this rate, and each counts by itself");
        }
    }
    for source in decision.conflicts.iter().copied() {
        if steps.iter().any(|step| step.origin == source && matches!(step.action, Action::LimitRate(_))) {
            cx.notes.open(source, "a rule has one rate limit, so a second one does not apply");
        } else {
            cx.notes.closed(
                source,
                "a rule has one password file, so it REFUSES the requests that need a second login",
            );
        }
    }
    Some(Decision { policies, ..decision })
}

/// Whether each alternative is a limit on connections, which `client_rate` enforces by closing them.
fn limits_connections(condition: &Condition) -> bool {
    condition
        .0
        .iter()
        .all(|term| matches!(&term[..], [(Atom::Exceeds { fetch, .. }, false)] if !fetch.contains("http_")))
}

/// Joins the keys of a map that have the same value. Keys that can overlap keep their order.
fn group_by_value(mut entries: Vec<(String, String)>, are_exact: bool) -> Vec<(Vec<String>, String)> {
    if are_exact {
        let mut seen = HashSet::new();
        entries.retain(|(key, _)| seen.insert(key.clone()));
        entries.sort_by(|one, other| one.1.cmp(&other.1));
    }
    let runs = entries.chunk_by(|one, other| one.1 == other.1).flat_map(|run| run.chunks(LIST_ENTRIES_MAX));
    runs.map(|run| (run.iter().map(|(key, _)| key.clone()).collect(), run[0].1.clone())).collect()
}

impl<'a> Builder<'a, '_> {
    fn add_request_rules(&mut self) {
        let proxy = self.scope.proxy;
        self.compiled.gates.extend(proxy.iter().filter(|line| is_gate(line)).map(|line| line.id));
        for stage in ["tcp-request connection", "tcp-request session", "tcp-request content"] {
            self.add_list(proxy.all(stage), 2);
        }
        if !self.scope.is_http || !proxy.is_http() {
            return;
        }
        if proxy.head.id == self.cx.config.sections[self.scope.listener.frontend].head.id {
            self.add_monitor();
        }
        self.add_list(proxy.all("block"), 0);
        self.add_list(proxy.all("http-request"), 1);
        self.add_list(proxy.iter().filter(|line| line.word(0).starts_with("req") && !line.is("reqadd")), 0);
        self.add_list(proxy.all("reqadd"), 0);
        if self.is_page {
            self.add_list(proxy.all("stats http-request"), 2);
            if proxy.last("stats").is_some() {
                return self.end(End::Forward(self.scope.listener.frontend), proxy.head.id);
            }
        }
        self.add_list(proxy.all("redirect"), 0);
    }

    /// Adds rules whose action is the word at `start`. `allow` and `accept` end this list only.
    fn add_list(&mut self, lines: impl Iterator<Item = &'a Line>, start: usize) {
        let mut lines: Vec<_> = lines.collect();
        // At the end of a list, they skip nothing. The page's list goes on with its logins.
        let is_idle = |line: &mut &Line| {
            !line.is("stats") && line.peek().get(start).is_some_and(|it| it == "accept" || it == "allow")
        };
        while let Some(line) = lines.pop_if(is_idle) {
            line.ignore_all();
            self.cx.notes.translated(line.id);
        }
        for line in lines {
            let condition = condition::read(self.cx, &self.scope, line);
            let (words, _) = condition::split(&line.split_at(start).1);
            self.add_rule(Clause { line, words: &words }, condition);
        }
        self.login = None;
        let end = self.steps.len();
        std::mem::take(&mut self.exits).into_iter().for_each(|at| self.steps[at].next = end);
    }

    fn add_rule(&mut self, action: Clause<'_>, condition: Condition) {
        let id = action.line.id;
        let (name, argument) = call(action.get(0));
        match name {
            "allow" | "accept" => {
                let added = self.add(condition, Action::Skip, Role::Exception, id);
                self.exits.extend(added);
            }
            "set-header" | "add-header" | "replace-header" | "del-header" | "reqadd" | "rspadd"
            | "reqdel" | "reqidel" | "rspdel" | "rspidel" => self.add_header(action, condition),
            "set-var" if action.words.peek().len() == 2 => {
                let expression =
                    self.scope.resolve(action.get(1)).unwrap_or_else(|| action.get(1).to_owned());
                self.scope
                    .variables
                    .insert(argument.to_owned(), condition.always_holds().then_some(expression));
                self.cx.notes.not_needed(id, "the rules that use the variable have their own verdicts");
            }
            "capture" => {}
            "cache-use" | "cache-store" => {
                self.cx.notes.lost(id, "Cygnet has no cache, so all requests reach the servers");
            }
            _ if self.scope.is_response => {
                let consequence = "Cygnet can only change the headers of a response";
                let severity = if name.ends_with("deny") { Severity::Open } else { Severity::Lost };
                self.cx.notes.remark(id, severity, consequence);
            }
            "deny" | "block" | "tarpit" | "reject" | "silent-drop" | "auth" | "reqdeny" | "reqideny"
            | "reqtarpit" | "reqitarpit" => self.add_refusal(action, condition),
            "redirect" => {
                if action.has("append-slash") && action.has("drop-query") {
                    let has_slash = acl::test(Field::Path, vec![Pattern::Suffix("/".to_owned())], false);
                    let end = actions::redirect(self.cx, &self.scope, action, true);
                    self.add(condition.clone().and(&has_slash), Action::End(end), Role::Gate, id);
                }
                let end = actions::redirect(self.cx, &self.scope, action, false);
                self.add(condition, Action::End(end), Role::Gate, id);
            }
            "return" => {
                let end = actions::response(self.cx, &self.scope, action, 200);
                self.add(condition, Action::End(end), Role::Gate, id);
            }
            "set-path" | "replace-path" | "replace-uri" | "reqrep" | "reqirep" => {
                self.add_rewrite(action, condition);
            }
            _ => self.add_rare_rule(action, condition),
        }
    }

    fn add_rare_rule(&mut self, action: Clause<'_>, condition: Condition) {
        let id = action.line.id;
        match (call(action.get(0)).0, &condition.0.concat()[..]) {
            (name, _) if name.starts_with("track-sc") => {
                self.trackers.push(Tracker::new(&self.scope, action, condition));
                self.cx.notes.not_needed(id, "the rules that use the counter have their own verdicts");
            }
            ("expect-proxy", [(Atom::Test(test), false)]) if test.field == Field::Client => {
                action.words.ignore(&["layer4"]);
                self.compiled.proxies = Some((test.clone(), id));
            }
            ("use-service", _) if action.get(1) == "prometheus-exporter" => {
                // The page's port has the metrics. They must not become requests to the servers.
                let (end, role) = if self.is_page {
                    (End::Forward(self.scope.listener.frontend), Role::Exception)
                } else {
                    (End::status(404), Role::Gate)
                };
                self.add(condition, Action::End(end), role, id);
            }
            ("use-service", _) => {
                self.cx.notes.broken(id, "Cygnet has no such service, so these requests get status 503");
                self.add(condition, Action::End(End::status(503)), Role::Gate, id);
            }
            ("disable-l7-retry", _) if exempts_non_idempotent(action.line) => self.cx.notes.translated(id),
            ("set-src", _) if self.trust_proxies(action, &condition).is_some() => {}
            ("set-src", _) => {
                self.cx.notes.lost(
                    id,
                    "Cygnet takes the client's address only from the header of certain peers, and before all other rules",
                );
                self.scope.changed.push(Field::Client);
            }
            (name, _) if is_gate(action.line) => {
                self.cx.notes.closed(id, format!("Cygnet has no action `{name}`, so it REFUSES ALL requests that the action could refuse"));
                self.add(condition, Action::End(End::status(FORBIDDEN)), Role::Gate, id);
            }
            (name, _) => {
                self.cx.notes.lost(id, format!("Cygnet has no action `{name}`, so the rule does not apply"));
                if !condition.0.is_empty() {
                    self.scope.lose(action);
                }
            }
        }
    }

    fn add_header(&mut self, action: Clause<'_>, condition: Condition) {
        let may_apply = !condition.0.is_empty();
        let mut changed = None;
        if let Some(edit) = headers::edit(self.cx, &self.scope, action) {
            if self.scope.is_response {
                self.add(condition, Action::ResponseHeader(edit), Role::Neutral, action.line.id);
                return;
            }
            let name = edit.0.clone();
            let role = if edit.1 == REMOVE { Role::Precaution } else { Role::Neutral };
            if !self.add(condition, Action::RequestHeader(edit), role, action.line.id).is_empty() {
                changed = Some(name);
            }
        }
        match changed {
            Some(name) => self.scope.changed.extend(Field::of_header(&name)),
            None if may_apply && !self.scope.is_response => self.scope.lose(action),
            None => {}
        }
    }

    /// Translates a `set-src` that takes the address from a header of certain peers. `trusted_proxies` holds for all rules, so
    /// no earlier one may have used the peer's address, or have led a request past this one.
    fn trust_proxies(&mut self, action: Clause<'_>, condition: &Condition) -> Option<()> {
        let (fetch, argument) = call(action.get(1));
        let header = argument.strip_suffix(",-1").unwrap_or(argument);
        let is_header =
            matches!(fetch.trim_start_matches("req."), "hdr" | "hdr_ip") && !header.contains([',', ')']);
        let [(Atom::Test(peers), false)] = &condition.0.concat()[..] else { return None };
        let is_narrow = peers.field == Field::Client && !peers.entries().iter().any(|it| it.ends_with("/0"));
        let uses_peer = |step: &Step| {
            matches!(step.action, Action::Skip | Action::RequestHeader(_))
                || step.when.iter().any(|it| it.test.field == Field::Client)
        };
        let config = self.cx.config;
        let frontend = self.scope.listener.frontend;
        let is_first = self.scope.proxy.head.id == config.sections[frontend].head.id
            && self.compiled.trusted_proxies.is_none()
            && self.trackers.is_empty()
            && !self.steps.iter().any(uses_peer);
        let proxies: HashSet<_> = config.targets(frontend).into_iter().chain([frontend]).collect();
        let words: Vec<_> = proxies
            .into_iter()
            .flat_map(|at| config.sections[at].iter())
            .flat_map(|line| line.peek())
            .collect();
        let passes_peer_on = words.iter().any(|word| word.starts_with("send-proxy") || *word == "usesrc");
        // HAProxy takes the last address of the list even if it is trusted, so no further ACL may judge another one.
        let judges_list = header.eq_ignore_ascii_case("x-forwarded-for")
            && words.iter().filter(|word| matches!(word.as_str(), "src" | "LOCALHOST")).count() > 1;
        if !is_header || !is_narrow || !is_first || self.is_page || passes_peer_on || judges_list {
            return None;
        }
        self.compiled.trusted_proxies = Some(((peers.entries(), header.to_owned()), action.line.id));
        Some(())
    }

    fn add_rewrite(&mut self, action: Clause<'_>, condition: Condition) {
        let exact = condition.0.iter().flatten().find_map(|(atom, is_negated)| match atom {
            Atom::Test(Test { field: Field::Path, patterns, ignores_case: false }) if !is_negated => {
                match &patterns[..] {
                    [Pattern::Exact(path)] if condition.0.len() == 1 => Some(path.as_str()),
                    _ => None,
                }
            }
            _ => None,
        });
        if condition.0.is_empty() {
            self.cx.notes.not_needed(action.line.id, "the condition never holds");
            return;
        }
        if self.scope.changed.contains(&Field::Path) {
            return self
                .cx
                .notes
                .lost(action.line.id, "Cygnet rewrites a path once, and an earlier rule may do so");
        }
        let id = action.line.id;
        let Some(Rewrites { usual, others }) = rewrite::read(action, exact) else {
            self.cx.notes.lost(id, "the request is not rewritten: a new path can have only text and groups");
            return self.scope.lose(action);
        };
        if usual.as_ref().is_some_and(Rewrite::changes_nothing) {
            return self.cx.notes.not_needed(id, "the path stays the same");
        }
        let step = |rewrite: Rewrite| {
            let paths =
                if rewrite.takes_all_paths() { true.into() } else { Atom::Test(rewrite.test()).into() };
            (paths, Action::Rewrite(rewrite))
        };
        let others: Option<(Condition, _)> = match others {
            Others::None => None,
            Others::Rewritten(rewrite) => Some(step(rewrite)),
            Others::Lost(test) => Some((Atom::Test(test).into(), Action::LostRewrite)),
        };
        let start = self.steps.len();
        for (paths, action) in usual.map(step).into_iter().chain(others) {
            self.add(condition.clone().and(&paths), action, Role::Neutral, id);
        }
        let end = self.steps.len();
        self.steps[start..].iter_mut().for_each(|step| step.next = end);
        if start == end {
            self.scope.lose(action);
        } else {
            self.scope.changed.push(Field::Path);
        }
    }

    fn add_refusal(&mut self, action: Clause<'_>, mut condition: Condition) {
        let (name, id) = (action.get(0), action.line.id);
        let end =
            actions::response(self.cx, &self.scope, action, if name.ends_with("tarpit") { 500 } else { 403 });
        if name.starts_with("req") {
            condition = condition.and(&Condition::unknown("a regular expression on the whole request"));
        }
        if action.line.is("tcp-request connection") && self.scope.listener.accepts_proxy() {
            let is_about_peer = |(atom, _): &(Atom, bool)| atom.test().is_some();
            if condition.0.iter().flatten().any(is_about_peer) {
                condition = Condition::unknown("the sender of a PROXY header; use `accept_proxy`");
            }
        }
        match name {
            "reject" | "silent-drop" if self.scope.is_http && !limits_connections(&condition) => {
                self.cx.notes.lost(id, CLOSES);
            }
            "silent-drop" => self.cx.notes.different(id, "the client is refused at once"),
            "tarpit" => self.cx.notes.different(id, "the response is not delayed"),
            _ => {}
        }
        // The realm is in the note on the login.
        action.words.ignore_value("realm");
        self.cx.notes.enforced(id);
        let is_throttling = matches!(end, End::Respond { status: 429, .. }) && !self.trackers.is_empty();
        for mut term in condition.0 {
            let needs_login =
                |(atom, is_negated): &(Atom, bool)| *is_negated && matches!(atom, Atom::LoggedIn(_));
            let exceeds =
                |(atom, is_negated): &(Atom, bool)| !is_negated && matches!(atom, Atom::Exceeds { .. });
            match term
                .iter()
                .position(exceeds)
                .or(term.iter().position(needs_login))
                .map(|at| term.remove(at).0)
            {
                Some(Atom::Exceeds { fetch, limit }) => {
                    self.add_limit((&fetch, limit), term, &end, id);
                }
                Some(Atom::LoggedIn(login)) => {
                    self.cx.notes.different(id, "a request without a valid password gets status 401, with the service's name as the realm, and with the response headers of its rule");
                    if name != "auth" && !matches!(end, End::Respond { status: 401, .. }) {
                        self.cx.notes.lost(id, "a request without a valid password gets status 401 instead");
                    }
                    let is_for_all = term.is_empty();
                    self.add(Condition(vec![term]), Action::Authenticate(login.clone()), Role::Gate, id);
                    if is_for_all {
                        self.login = Some(login);
                    }
                }
                // The unknown part is a limit on a counter, which must not refuse all clients.
                _ if is_throttling && term.iter().any(|(atom, _)| atom.unknown().is_some()) => {
                    self.cx.notes.open(id, "the limit has no translation, so the rule refuses no client");
                }
                _ => {
                    if name == "auth" {
                        self.cx.notes.closed(
                            id,
                            "the rule names no user list, so it REFUSES ALL requests that reach it",
                        );
                    }
                    self.add(Condition(vec![term]), Action::End(end.clone()), Role::Gate, id);
                }
            }
        }
    }

    fn add_limit(&mut self, (fetch, count): (&str, u32), rest: Term, refusal: &End, id: Directive) {
        match rates::limit(self.cx, (&self.scope, &self.trackers), fetch, count) {
            Some(limit) if limit.counts_requests && self.scope.is_http => {
                self.cx.notes.different(
                    id,
                    "the limit is kept, but refused requests do not count, and the rate recovers steadily",
                );
                self.set_rate_status(refusal, id);
                if limit.counts_more_than(&rest) {
                    self.cx.notes.open(id, "only the requests that meet the rest of this condition count; give `track-sc` the same one");
                }
                self.compiled.rate_tables.entry(limit.table).or_default().push(id);
                self.add(
                    Condition(vec![rest]).and(&limit.condition),
                    Action::LimitRate(limit.rate),
                    Role::Precaution,
                    id,
                );
            }
            Some(limit)
                if rest.is_empty()
                    && limit.condition.always_holds()
                    && self.compiled.client_rate.is_none() =>
            {
                self.cx.notes.different(
                    id,
                    "the rate applies to all clients of the service, and refused connections do not count",
                );
                if self.scope.is_http && !matches!(refusal, End::Respond { status: 429, .. }) {
                    self.cx.notes.lost(id, "a connection beyond the rate gets status 429");
                }
                self.compiled.rate_tables.entry(limit.table).or_default().push(id);
                self.compiled.client_rate = Some((limit.rate, id));
            }
            _ => self.cx.notes.open(id, rates::describe_loss(fetch)),
        }
    }

    /// A service has one status for all its rates, so the first one counts.
    fn set_rate_status(&mut self, refusal: &End, id: Directive) {
        let wanted = match refusal {
            End::Respond { status, .. } if *status >= 400 => Some(*status),
            _ => None,
        };
        let (status, _) = *self.compiled.rate_status.get_or_insert((wanted.unwrap_or(429), id));
        if wanted != Some(status) {
            self.cx.notes.lost(id, format!("a client beyond the rate gets status {status}"));
        }
    }

    /// Adds a step for each alternative of the condition, and returns their positions.
    fn add(
        &mut self,
        condition: Condition,
        action: Action,
        role: Role,
        origin: Directive,
    ) -> std::ops::Range<usize> {
        let translator = Translator { action: &action, role, origin, login: self.login.as_ref() };
        let terms: Vec<_> =
            condition.0.into_iter().filter_map(|term| translator.step(term, self.cx.notes)).collect();
        let (start, next) = (self.steps.len(), self.steps.len() + terms.len());
        if next > start {
            self.cx.notes.translated(origin);
        }
        if role == Role::Gate {
            self.cx.notes.enforced(origin);
        }
        self.steps.extend(terms.into_iter().map(|(when, action)| Step { when, action, next, origin }));
        start..next
    }

    fn end(&mut self, end: End, origin: Directive) {
        self.add(true.into(), Action::End(end), Role::Neutral, origin);
    }

    fn add_monitor(&mut self) {
        let proxy = self.scope.proxy;
        let Some(uri) = proxy.last("monitor-uri") else { return };
        let mut end = pages::response(self.cx, proxy, 200);
        for line in proxy.all("monitor fail") {
            let health = match &condition::read(self.cx, &self.scope, line).0.concat()[..] {
                [
                    (
                        Atom::LacksServers { backend, wanted }
                        | Atom::Test(Test { field: Field::Shortage { backend, below: wanted }, .. }),
                        false,
                    ),
                ] if !matches!(end, End::Health { .. }) => {
                    self.cx.config.backend(backend).map(|backend| End::Health { backend, servers: *wanted })
                }
                _ => None,
            };
            match health {
                Some(health) => {
                    self.cx.notes.translated(line.id);
                    end = health;
                }
                None => self.cx.notes.lost(
                    line.id,
                    "the monitor does not fail on this condition: Cygnet counts the servers of one service",
                ),
            }
        }
        self.cx
            .notes
            .different(uri.id, "the response has Cygnet's own body, and is also sent if the URL has a query");
        let path = uri.word(1).split('?').next().unwrap_or_default().to_owned();
        let condition =
            request::paths("str", &[path], false).unwrap_or_else(|| Condition::unknown("this path"));
        self.add(condition, Action::End(end), Role::Gate, uri.id);
    }

    fn add_switching(&mut self) {
        let (config, frontend) = (self.cx.config, self.scope.proxy);
        for line in frontend.all("use_backend") {
            let condition = condition::read(self.cx, &self.scope, line);
            if !line.word(1).contains('%') {
                self.jump(condition, line.word(1), line.id);
            } else if self.add_lookup(line, &condition).is_none() {
                let is_guarded = config
                    .targets(self.scope.listener.frontend)
                    .iter()
                    .any(|at| keeps_out(&config.sections[*at]));
                let unknown = Condition::unknown(
                    "a backend's name that is computed in this way, or from a map that cannot be read here",
                );
                let role = if is_guarded { Role::Junction } else { Role::Neutral };
                self.add(condition.and(&unknown), Action::Skip, role, line.id);
            }
        }
        self.jump_to_default(true.into(), frontend.last("default_backend").unwrap_or(&frontend.head).id);
        if config.default_backend(self.scope.listener.frontend).is_none() {
            frontend.last("default_backend").inspect(|line| self.jump(false.into(), line.word(1), line.id));
        }
    }

    fn jump_to_default(&mut self, condition: Condition, origin: Directive) {
        if let Some(backend) = self.cx.config.default_backend(self.scope.listener.frontend) {
            self.jump_to(condition, backend, origin);
        } else {
            let end = self.unavailable();
            self.add(condition, Action::End(end), Role::Gate, origin);
        }
    }

    fn unavailable(&mut self) -> End {
        if self.scope.is_http { pages::response(self.cx, self.scope.proxy, 503) } else { End::status(503) }
    }

    fn jump(&mut self, condition: Condition, name: &str, origin: Directive) {
        let Some(backend) = self.cx.config.backend(name) else {
            self.cx.notes.broken(origin, "there is no such backend in the files, so its clients are refused");
            self.add(condition, Action::End(End::status(503)), Role::Gate, origin);
            return;
        };
        self.jump_to(condition, backend, origin);
    }

    fn jump_to(&mut self, condition: Condition, backend: usize, origin: Directive) {
        let (config, frontend) = (self.cx.config, self.scope.listener.frontend);
        // The rules of a `listen` section have run before it selects its own servers.
        let has_gates = |at: usize| {
            let section = &config.sections[at];
            if at == frontend { section.servers().next().is_none() } else { keeps_out(section) }
        };
        let role = if has_gates(backend) {
            Role::Junction
        } else if config.default_backend(frontend).is_none()
            || *self
                .has_guarded_target
                .get_or_insert_with(|| config.targets(frontend).into_iter().any(has_gates))
        {
            Role::Exception
        } else {
            Role::Neutral
        };
        for at in self.add(condition, Action::Skip, role, origin) {
            if self.steps[at].action == Action::Skip {
                self.jumps.entry(backend).or_default().push(at);
            }
        }
    }

    /// Unrolls `use_backend PREFIX%[SAMPLE,map(FILE,DEFAULT)]SUFFIX`, and the same without a map.
    fn add_lookup(&mut self, line: &Line, condition: &Condition) -> Option<()> {
        let (prefix, rest) = line.word(1).split_once("%[")?;
        let (expression, suffix) = rest.rsplit_once(']').filter(|(inner, _)| !inner.contains("%["))?;
        let (fetch, mut converters) = chain(expression);
        let map = converters.pop_if(|last| last.starts_with("map")).map(call);
        let (method, arguments) =
            map.map_or(("str", ""), |(name, rest)| (name.split('_').nth(1).unwrap_or("str"), rest));
        let (file, default) = arguments.split_once(',').unwrap_or((arguments, ""));
        let mut entries = if map.is_some() {
            self.cx.read_map(file)?
        } else {
            let backends = self.cx.config.sections.iter().filter(|section| section.is_backend());
            let keys = backends.filter_map(|it| it.name().strip_prefix(prefix)?.strip_suffix(suffix));
            keys.map(|key| (key.to_owned(), key.to_owned())).collect()
        };
        if method == "beg" {
            entries.sort_by_key(|(key, _)| std::cmp::Reverse(key.len()));
        }
        let sample = [&[fetch], &converters[..]].concat().join(",");
        for (keys, value) in group_by_value(entries, method == "str") {
            let words = [[&sample, "-m", method, "--"].map(str::to_owned).to_vec(), keys].concat();
            let found = acl::read(self.cx, &self.scope, line, &words).and(condition);
            self.jump_or_default(found, &format!("{prefix}{value}{suffix}"), line.id);
        }
        self.cx.notes.different(
            line.id,
            "the present choices have become rules, so later changes to a map have no effect",
        );
        // Without a sample there is no lookup, and so the map's default does not apply.
        if let Some(absent) = (!default.is_empty()).then(|| self.lacks_sample(line, fetch)).flatten() {
            self.jump_or_default(absent.and(condition), &format!("{prefix}{suffix}"), line.id);
        }
        self.jump_or_default(condition.clone(), &format!("{prefix}{default}{suffix}"), line.id);
        Some(())
    }

    /// The requests in which a fetch finds nothing; `None` if it always finds something.
    fn lacks_sample(&mut self, line: &Line, fetch: &str) -> Option<Condition> {
        let name = call(fetch).0;
        if name.ends_with("ssl_sni") && !self.scope.is_http {
            return Some(acl::lacks_server_name());
        }
        let found = [fetch, "-m", "found"].map(str::to_owned);
        let is_optional = ["hdr", "cook"].iter().any(|it| name.ends_with(it));
        is_optional.then(|| acl::read(self.cx, &self.scope, line, &found).negate())
    }

    /// A computed name that is no backend selects the default backend, not the next rule.
    fn jump_or_default(&mut self, condition: Condition, name: &str, origin: Directive) {
        match self.cx.config.backend(name) {
            Some(_) => self.jump(condition, name, origin),
            None => self.jump_to_default(condition, origin),
        }
    }

    fn add_forwarded_for(&mut self, backend: &Section) {
        if let Some(header) = forwarded_for::read(self.cx, &self.scope, backend) {
            self.add(header.condition, Action::RequestHeader(header.edit), Role::Neutral, header.origin);
        }
    }

    /// Adds the frontend's `http-after-response` rules, if all are edits without a condition.
    fn add_final_headers(&mut self) {
        let lines: Vec<_> = self.scope.proxy.all("http-after-response").collect();
        let is_plain =
            |line: &&Line| line.word(1).ends_with("-header") && condition::split(line).1.peek().is_empty();
        if !self.scope.proxy.is_http() || !lines.iter().all(is_plain) {
            return;
        }
        self.has_final_headers = true;
        let scope = Scope { is_response: true, ..self.scope.clone() };
        for line in lines {
            let words = line.split_at(1).1;
            if let Some(edit) = headers::edit(self.cx, &scope, Clause { line, words: &words }) {
                self.add(true.into(), Action::FinalHeader(edit), Role::Neutral, line.id);
            }
        }
    }

    fn add_backend(&mut self, index: usize) {
        let (frontend, backend) = (self.scope.proxy, &self.cx.config.sections[index]);
        let is_own = index == self.scope.listener.frontend;
        self.cx.translated.insert(backend.head.id);
        self.scope.proxy = backend;
        if backend.is_http() && !self.scope.is_http {
            let consequence =
                "a port serves either HTTP or other protocols, so the clients of this backend are refused";
            self.cx.notes.broken(backend.head.id, consequence);
            return self.end(End::status(503), backend.head.id);
        }
        if self.scope.is_http && !frontend.is_http() && !backend.is_http() {
            let how = "the port serves only HTTP, and each request gets a server of its own";
            self.cx.notes.lost(backend.head.id, how);
        }
        if !is_own {
            self.add_request_rules();
        }
        // For the page, only the requests that a `stats` line or the exporter has taken count as forwarded.
        if self.is_page || backend.servers().next().is_none() || backend.is_disabled() {
            let end = self.unavailable();
            return self.end(end, backend.head.id);
        }
        if self.scope.is_http {
            if !self.has_forwarded_for {
                self.add_forwarded_for(backend);
            }
            // HAProxy ignores this line in `defaults`.
            let offloads = [backend, frontend].into_iter().flat_map(|proxy| proxy.own());
            for line in offloads.filter(|line| line.is("compression offload")).take(1) {
                self.cx
                    .notes
                    .minor(line.id, "`Accept-Encoding` is removed even if the client accepts no gzip");
                let removal = ("Accept-Encoding".to_owned(), REMOVE);
                self.add(true.into(), Action::RequestHeader(removal), Role::Neutral, line.id);
            }
            if let Some((header, format)) =
                frontend.last("unique-id-header").zip(frontend.last("unique-id-format"))
            {
                format.ignore_all();
                self.cx.notes.lost(format.id, format::OTHER_ID);
                let id = crate::draft::edits::change("add", header.word(1), "{request_id}".to_owned());
                self.add(
                    true.into(),
                    Action::RequestHeader((header.word(1).to_owned(), id)),
                    Role::Neutral,
                    header.id,
                );
            }
            for line in [frontend, backend]
                .into_iter()
                .filter_map(|proxy| proxy.last("option http-restrict-req-hdr-names delete"))
            {
                self.cx
                    .notes
                    .different(line.id, "only the headers with `_` or `.` in their names are removed");
                for pattern in ["*_*", "*.*"] {
                    self.add(
                        true.into(),
                        Action::RequestHeader((pattern.to_owned(), REMOVE)),
                        Role::Precaution,
                        line.id,
                    );
                }
            }
            (self.scope.is_response, self.scope.changed, self.scope.doubtful) =
                (true, Vec::new(), Vec::new());
            for keyword in ["http-response", "rsp", "http-after-response"] {
                for proxy in
                    [backend, frontend].into_iter().skip(is_own.into()).filter(|proxy| proxy.is_http())
                {
                    self.scope.proxy = proxy;
                    let mut lines = proxy.beginning_with(&[keyword]);
                    if keyword == "http-after-response" {
                        if self.has_final_headers && proxy.head.id == frontend.head.id {
                            lines.clear();
                        }
                        for line in lines.iter().filter(|_| proxy.iter().any(is_gate)) {
                            self.cx.notes.lost(line.id, "the rule applies only to the responses of servers");
                        }
                    }
                    self.add_list(lines.into_iter(), usize::from(keyword != "rsp"));
                }
            }
        }
        self.end(End::Forward(index), backend.head.id);
    }
}
