//! Finds a rule that takes requests away from a later one, because the first match wins.

use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::{BasicAuth, Conditions, Policy, Rule, RuleAuth};
use cygnet_config::{conditions_line, is_narrower, policy_line};

use super::examples::{Example, Site, own_paths};

/// What a printed line has in place of a secret, and the end of a remedy with such a line.
const HIDDEN: &str = "(hidden)";
const OWN_VALUE: &str = ", with the rule's own value for (hidden)";

/// The rate of a rule with a login holds wherever that login does.
pub(super) fn has_only_rate(rule: &Rule) -> bool {
    rule.request_rate.is_some() && !rule.requires_login() && !rule.refuses()
}

/// Whether `rule` serves requests without the rate of `limited`, and is no evident exception to it.
pub(super) fn may_skip_rate(rule: &Rule, limited: &Rule) -> bool {
    let Conditions { clients, peer, header, query, .. } = &rule.when;
    let names_clients = !clients.is_empty() || !peer.is_empty() || !header.is_empty() || !query.is_empty();
    (rule.forwards() || rule.files.is_some())
        && rule.request_rate.is_none()
        && !rule.requires_login()
        && !names_clients
        && !is_narrower(&rule.when, &limited.when)
}

pub(super) fn skipped_rate(site: &Site<'_>, rule: usize, limited: usize) -> Option<Finding> {
    let serving = &site.service.rules[rule];
    let example = site.examples(limited, rule).find(|example| {
        (serving.forwards() || ["GET", "HEAD"].contains(&example.method.as_str()))
            && site.matches(limited, example)
            && site.selects(rule, example)
            && !site.policies_of(example).any(|policy| policy.deny || policy.request_rate.is_some())
    })?;
    // No comparison of conditions shows that `/api/status` lies within an expression for `/api`.
    if site.covers_paths(limited, rule, &example) && !site.covers_paths(rule, limited, &example) {
        return None;
    }
    let number = limited + 1;
    let what = format!("it serves {example} without the rate of rule {number}, because the first match wins");
    let remedy = format!(
        "to limit it, replace rule {number} with {}; otherwise {}",
        as_policy(site, limited),
        as_exception(site, rule, limited)
    );
    Some(site.place(rule, limited).finding(Cause::DivertedRequests, what, remedy))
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

/// Whether a rule seems to be written only for a limit, a login or a header.
pub(super) fn only_modifies(rule: &Rule) -> bool {
    !rule.has_action() && rule.modifies()
}

/// Whether `route` leads elsewhere than a `rule` that [only modifies](only_modifies).
pub(super) fn may_divert(rules: &[Rule], rule: &Rule, route: &Rule) -> bool {
    if !route.has_action() || route.refuses() {
        return false;
    }
    // Above a route for all requests, some rule must be meant for the service's own servers.
    let takes_all = is_narrower(&Conditions::default(), &route.when) && route.unless.is_empty();
    !takes_all
        || !has_path_or_host(rule)
        || rules.iter().any(|other| !other.has_action() && !other.modifies())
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
            && is_narrower(&rule.when, &rules[guard].when)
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

fn has_path_or_host(rule: &Rule) -> bool {
    rule.when.has_path() || !rule.when.host.is_empty()
}

/// Whether a policy can have all its keys other than the conditions.
fn fits_policy(rule: &Rule) -> bool {
    rule.buffer.is_none()
        && rule.buffer_responses.is_none()
        && rule.compress.is_none()
        && rule.basic_auth != Some(BasicAuth::Off)
        && rule.auth != Some(RuleAuth::Off)
        && rule.last_capture() == 0
        && !rule.request_headers.iter().any(|edit| edit.name.eq_ignore_ascii_case("host"))
}
