//! Finds a rule that takes requests away from a later one, because the first match wins.

use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::{BasicAuth, Conditions, Policy, Rule, RuleAuth};
use cygnet_config::{conditions_line, is_narrower, policy_line};

use super::examples::{Example, Site, own_paths};
use crate::http::files::is_public;

/// What a printed line has in place of a secret, and the end of a remedy with such a line.
const HIDDEN: &str = "(hidden)";
const OWN_VALUE: &str = ", with the rule's own value for (hidden)";

/// Whether `rule` forwards requests without what `guard` demands, and is no evident exception to it.
pub(super) fn may_bypass(rule: &Rule, guard: &Rule) -> bool {
    // A rule that has nothing but a condition on a token was written to admit its holders.
    let has_token = !rule.when.header.is_empty() || !rule.when.query.is_empty();
    if !lacks_guard(rule, guard) || (has_token && !rule.has_action() && !modifies(rule)) {
        return false;
    }
    !is_exception(rule, guard, &guard.when)
}

/// Whether `rule` is narrower than the conditions `wide` of a guard, and was written for more than a limit or a header.
fn is_exception(rule: &Rule, guard: &Rule, wide: &Conditions) -> bool {
    // `is_narrower` compares no headers.
    let mut wide = wide.clone();
    wide.header.retain(|condition| !rule.when.header.contains(condition));
    wide.query.retain(|condition| !rule.when.query.contains(condition));
    let is_accident = modifies(rule)
        && !rule.has_action()
        && (!guard.unless_clients.is_empty() || (has_login(guard) && !has_path_or_host(rule)));
    is_narrower(&rule.when, &wide) && !is_accident
}

/// A request that `rule` serves although `guard` matches it. `None` also if the rule is an exception to the guard.
fn bypassing_request(site: &Site<'_>, rule: usize, guard: usize) -> Option<Example> {
    let serving = &site.service.rules[rule];
    let restricting = &site.service.rules[guard];
    if !may_bypass(serving, restricting) {
        return None;
    }
    let example = site.examples(guard, rule).find(|example| {
        can_serve(serving, example)
            && site.matches(guard, example)
            && site.selects(rule, example)
            // An earlier refusal would get the request instead, and is compared with the rule by itself.
            && !(rule + 1..guard).any(|at| site.service.rules[at].refuses() && site.matches(at, example))
    })?;
    // No comparison of conditions shows that `/.well-known` lies within the expression for all dot files.
    let lies_within = site.covers_paths(guard, rule, &example) && !site.covers_paths(rule, guard, &example);
    let any_path = Conditions {
        path: Vec::new(),
        path_is: Vec::new(),
        path_ends: Vec::new(),
        path_regex: Vec::new(),
        uri_regex: Vec::new(),
        ..restricting.when.clone()
    };
    (!(lies_within && is_exception(serving, restricting, &any_path))).then_some(example)
}

/// A rule that has only `files` refuses other methods, dot files and the source of PHP by itself.
fn can_serve(rule: &Rule, example: &Example) -> bool {
    let is_hidden = !example.path.split('/').all(|name| is_public(name.as_bytes()))
        || (example.path.ends_with(".php") && !rule.media_types.contains_key("php"));
    rule.forwards() || (["GET", "HEAD"].contains(&example.method.as_str()) && !is_hidden)
}

pub(super) fn bypass(site: &Site<'_>, rule: usize, guard: usize) -> Option<Finding> {
    let example = bypassing_request(site, rule, guard).filter(|it| !is_enforced(site, guard, it))?;
    let number = guard + 1;
    let what =
        format!("it serves {example}, which rule {number} would restrict, because the first match wins");
    Some(bypass_finding(site, (rule, guard), what, ""))
}

/// The finding for a rule that gets past a guard. `more` follows the policy to write.
pub(super) fn bypass_finding(
    site: &Site<'_>,
    (rule, guard): (usize, usize),
    what: String,
    more: &str,
) -> Finding {
    let number = guard + 1;
    let place = site.place(rule, guard);
    let exception = as_exception(site, rule, guard);
    // A page for maintenance protects nothing, and must be quick to add.
    if site.service.rules[guard].respond.is_some_and(|status| status >= 500) {
        return place.finding(Cause::NoEffect, what, format!("put rule {number} first, or {exception}"));
    }
    let policy = as_policy(site, guard);
    let remedy =
        format!("to restrict it, replace rule {number} with {policy}{more}; to leave it open, {exception}");
    place.finding(Cause::BypassedRestriction, what, remedy)
}

/// Whether a policy restricts a request as the rule `guard` would.
pub(super) fn is_enforced(site: &Site<'_>, guard: usize, example: &Example) -> bool {
    let wanted = Policy::of_rule(&site.service.rules[guard]);
    site.policies_of(example).any(|policy| {
        let has_all = (wanted.allow_clients.is_empty() || wanted.allow_clients == policy.allow_clients)
            && (wanted.basic_auth.is_none() || wanted.basic_auth == policy.basic_auth)
            && (wanted.auth.is_none() || wanted.auth == policy.auth)
            && (wanted.request_rate.is_none() || policy.request_rate.is_some());
        policy.deny || (has_all && !wanted.deny)
    })
}

/// The edit which declares that `other` is not meant for the requests of `rule`.
fn as_exception(site: &Site<'_>, rule: usize, other: usize) -> String {
    let rules = &site.service.rules;
    let number = other + 1;
    let conditions = conditions_line(&rules[rule].when);
    let mut advice = if rules[rule].when == Conditions::default() {
        format!("remove rule {number}")
    } else if rules[other].unless.is_empty() {
        format!("add unless = {conditions} to rule {number}")
    } else {
        format!("add {conditions} to the list in `unless` of rule {number}")
    };
    if conditions.contains(HIDDEN) {
        advice += OWN_VALUE;
    }
    if !rules[rule].unless.is_empty() || !rules[rule].unless_clients.is_empty() {
        advice += &format!(", which then misses the exceptions of rule {} too", rule + 1);
    }
    advice
}

/// Whether `rule` seems to be written only for a limit, a login or a header, while `route` leads elsewhere.
pub(super) fn may_divert(rules: &[Rule], rule: &Rule, route: &Rule) -> bool {
    if rule.has_action() || !modifies(rule) || !route.has_action() || route.refuses() {
        return false;
    }
    // Above a route for all requests, some rule must be meant for the service's own servers.
    let takes_all = is_narrower(&Conditions::default(), &route.when) && route.unless.is_empty();
    !takes_all || !has_path_or_host(rule) || rules.iter().any(|other| !other.has_action() && !modifies(other))
}

pub(super) fn diversion(site: &Site<'_>, rule: usize, route: usize) -> Option<Finding> {
    let rules = &site.service.rules;
    let example = site.examples(route, rule).find(|example| {
        site.matches(route, example)
            && site.selects(rule, example)
            && !(rule + 1..route).any(|between| site.matches(between, example))
    })?;
    let number = route + 1;
    let remedy = if fits_policy(&rules[rule]) {
        format!("replace it with {}", as_policy(site, rule))
    } else {
        format!("repeat the action of rule {number} in it")
    };
    let what = format!(
        "it sends {example} to the {}'s own servers, and not where rule {number} would, because the first match wins",
        site.service.table()
    );
    let remedy = format!("{remedy}; if that route is intended, {}", as_exception(site, rule, route));
    // A rule for a directory may well be meant for all of it, although a later route takes some kinds of files elsewhere.
    let paths = own_paths(&rules[rule].when);
    let is_crosswise = !paths.is_empty()
        && own_paths(&rules[route].when).is_empty()
        && !paths.into_iter().any(|path| site.matches(route, &Example { path, ..example.clone() }));
    let cause = if is_crosswise { Cause::NoEffect } else { Cause::DivertedRequests };
    Some(site.place(rule, route).finding(cause, what, remedy))
}

fn as_policy<'s>(site: &'s Site<'_>, rule: usize) -> &'s str {
    site.advice[rule].get_or_init(|| policy_advice(site, rule))
}

/// The policy to write for a rule. Earlier rules cannot waive a policy, so it names the exceptions that they make.
fn policy_advice(site: &Site<'_>, guard: usize) -> String {
    let rules = &site.service.rules;
    let mut policy = Policy::of_rule(&rules[guard]);
    let mut unnamed = String::new();
    for (at, rule) in rules[..guard].iter().enumerate() {
        let both_limit_bodies = rule.max_body.is_some() && policy.max_body.is_some();
        let is_exception = (rules[guard].restricts() || both_limit_bodies)
            && !rule.refuses()
            && bypassing_request(site, at, guard).is_none()
            && site
                .examples(at, guard)
                .any(|example| site.matches(guard, &example) && site.selects(at, &example));
        if is_exception && rule.unless.is_empty() && rule.unless_clients.is_empty() {
            policy.unless.push(rule.when.clone());
        } else if is_exception {
            unnamed += &format!(", with an `unless` for the requests of rule {}", at + 1);
        }
    }
    let mut advice = policy_line(&policy);
    if advice.contains(HIDDEN) {
        advice += OWN_VALUE;
    }
    let replaces_login = site.service.http.as_ref().is_some_and(|http| {
        (policy.basic_auth.is_some() && http.basic_auth.is_some())
            || (policy.auth.is_some() && http.auth.is_some())
    });
    if replaces_login {
        advice += ", and move the login of `http` to a policy that exempts these requests, or both apply";
    }
    advice + &unnamed
}

/// Whether `rule` serves requests without the restriction of `guard`, and does not say by itself whom it admits.
pub(super) fn lacks_guard(rule: &Rule, guard: &Rule) -> bool {
    let serves = rule.forwards() || rule.files.is_some();
    let both_limit = guard.respond.is_none() && !has_login(guard) && rule.request_rate.is_some();
    let selects_clients = has_login(rule) || !rule.when.clients.is_empty() || !rule.when.peer.is_empty();
    serves && guard.restricts() && !both_limit && !selects_clients
}

/// Whether a rule requires a login, or waives one.
fn has_login(rule: &Rule) -> bool {
    rule.basic_auth.is_some() || rule.auth.is_some()
}

fn has_path_or_host(rule: &Rule) -> bool {
    rule.when.has_path() || !rule.when.host.is_empty()
}

/// Whether a rule has keys other than conditions and actions.
fn modifies(rule: &Rule) -> bool {
    has_login(rule)
        || rule.request_rate.is_some()
        || rule.max_body.is_some()
        || rule.buffer.is_some()
        || rule.buffer_responses.is_some()
        || rule.compress.is_some()
        || !rule.request_headers.is_empty()
        || !rule.response_headers.is_empty()
}

/// Whether a policy can have all those keys.
fn fits_policy(rule: &Rule) -> bool {
    rule.buffer.is_none()
        && rule.buffer_responses.is_none()
        && rule.compress.is_none()
        && rule.basic_auth != Some(BasicAuth::Off)
        && rule.auth != Some(RuleAuth::Off)
        && rule.last_capture() == 0
        && !rule.request_headers.iter().any(|edit| edit.name.eq_ignore_ascii_case("host"))
}
