//! Finds a rule that takes requests away from a later one, because the first match wins.

use cygnet_config::model::{BasicAuth, Conditions, Policy, Rule, RuleAuth};
use cygnet_config::{is_narrower, policy_line};

use super::Warning;
use super::examples::Site;

/// Whether `rule` forwards requests without what `guard` demands, and is no evident exception to it.
pub(super) fn may_bypass(rule: &Rule, guard: &Rule) -> bool {
    // A rule that has nothing but a condition on a token was written to admit its holders.
    let has_token = !rule.when.header.is_empty() || !rule.when.query.is_empty();
    if !lacks_guard(rule, guard) || (has_token && !rule.has_action() && !modifies(rule)) {
        return false;
    }
    // `is_narrower` compares no headers.
    let mut wide = guard.when.clone();
    wide.header.retain(|condition| !rule.when.header.contains(condition));
    wide.query.retain(|condition| !rule.when.query.contains(condition));
    if !is_narrower(&rule.when, &wide) {
        return true;
    }
    // A narrower rule is an exception, unless all that it was written for is a limit or a header.
    modifies(rule)
        && !rule.has_action()
        && (!guard.unless_clients.is_empty() || (has_login(guard) && !has_path_or_host(rule)))
}

pub(super) fn bypass(site: &Site<'_>, rule: usize, guard: usize) -> Option<Warning> {
    let example = site
        .examples(guard, rule)
        .find(|example| site.matches(guard, example) && site.selects(rule, example))?;
    let number = guard + 1;
    let restricting = &site.service.rules[guard];
    let remedy = match restricting.respond {
        // A policy would change the status of a page for maintenance.
        Some(500..) => format!("put rule {number} first"),
        _ => format!("write the restriction of rule {number} as {}", as_policy(site, guard)),
    };
    Some(Warning {
        rule,
        what: format!(
            "it forwards {example}, which rule {number} would restrict, because the first match wins"
        ),
        remedy: format!("{remedy}, or name the exception in its `unless`"),
    })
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

pub(super) fn diversion(site: &Site<'_>, rule: usize, route: usize) -> Option<Warning> {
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
    Some(Warning {
        rule,
        what: format!(
            "it sends {example} to the {}'s own servers, and not where rule {number} would, because the first match wins",
            site.service.table()
        ),
        remedy: format!(
            "{remedy}; if that route is intended, name the exception in the `unless` of rule {number}"
        ),
    })
}

/// The policy to write for a rule. Earlier rules cannot waive a policy, so it names the exceptions that they make.
pub(super) fn as_policy(site: &Site<'_>, guard: usize) -> String {
    let rules = &site.service.rules;
    let mut policy = Policy::of_rule(&rules[guard]);
    let mut unnamed = String::new();
    for (at, rule) in rules[..guard].iter().enumerate() {
        let both_limit_bodies = rule.max_body.is_some() && policy.max_body.is_some();
        let is_exception = (rules[guard].restricts() || both_limit_bodies)
            && !rule.refuses()
            && !may_bypass(rule, &rules[guard])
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
    if advice.contains("(hidden)") {
        advice += ", with the rule's own value for (hidden)";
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
