//! Finds a rule whose `rewrite` or `files` reaches a guarded resource under another path.

use cygnet_config::finding::Finding;
use cygnet_config::is_narrower;
use cygnet_config::model::{ClusterConfig, Listed, Rule, Server, Service};

use super::examples::{Example, Site, paths_with};
use super::order::{bypass_finding, is_enforced, lacks_guard};
use crate::http::rules::rewrite::Rewrite;

/// How many guarded requests are tried, and how many ends of each one's path.
const TRIED: usize = 8;

pub(super) fn may_bypass(rule: &Rule, guard: &Rule) -> bool {
    (rule.rewrite.is_some() || rule.files.is_some())
        && guard.when.has_path()
        && lacks_guard(rule, guard)
        && !is_internal(rule, guard)
        && !guard.unless.iter().any(|exception| *exception == rule.when || is_narrower(&rule.when, exception))
}

/// Whether `guard` closes a path for everybody that `rule` names, so that it is reachable only through that rule.
fn is_internal(rule: &Rule, guard: &Rule) -> bool {
    let Some(rewrite) = rule.rewrite.as_ref().map(ToString::to_string) else { return false };
    let mut paths = guard.when.path.iter().chain(&guard.when.path_is).filter_map(Listed::value);
    guard.refuses()
        && guard.selector().clients().next().is_none()
        && paths.any(|path| rewrite.starts_with(path))
}

pub(super) fn bypass(config: &ClusterConfig, site: &Site<'_>, rule: usize, guard: usize) -> Option<Finding> {
    let rules = &site.service.rules;
    site.examples(guard, rule).filter(|guarded| site.selects(guard, guarded)).take(TRIED).find_map(
        |guarded| {
            // The clients that a refusing rule exempts take the next route.
            let route = (guard..rules.len()).find(|at| !rules[*at].refuses() && site.matches(*at, &guarded));
            if route.is_some_and(|at| has_one_target(&rules[at])) {
                return None;
            }
            let resource = resource_of(site, route, &guarded)?;
            let ends = resource
                .rmatch_indices('/')
                .take(TRIED)
                .flat_map(|(at, _)| [&resource[at + 1..], &resource[at..]]);
            let paths = ends.chain([""]).flat_map(|end| paths_with(&rules[rule].when, end));
            let example = paths.map(|path| Example { path, ..guarded.clone() }).find(|example| {
                resource_of(site, Some(rule), example).as_ref() == Some(&resource)
                    && site.selects(rule, example)
                    && !site.matches(guard, example)
            })?;
            if !share_destination(config, site.service, &rules[rule], route.map(|at| &rules[at])) {
                return None;
            }
            // Policies also see the rewritten path, and the path of a file.
            let has_other_path = rules[rule].files.is_none() && resource != guarded.path;
            let reached = if has_other_path {
                Example { path: resource.clone(), ..guarded.clone() }
            } else {
                guarded.clone()
            };
            if is_enforced(site, guard, &example) || is_enforced(site, guard, &reached) {
                return None;
            }
            let number = guard + 1;
            let more =
                if has_other_path { format!(", and add {resource} to its paths") } else { String::new() };
            let what = format!(
                "it rewrites {example} to the same resource as {}, which rule {number} restricts",
                guarded.path
            );
            Some(bypass_finding(site, (rule, guard), what, &more))
        },
    )
}

/// Whether a rule rewrites all its paths to the same one, such as a front controller, which no path can stand for.
fn has_one_target(rule: &Rule) -> bool {
    rule.rewrites_whole_path() && rule.rewrite.as_ref().is_some_and(|path| path.last_capture() == 0)
}

/// The path that a server gets, or the file, by the rule at a position or by none.
pub(super) fn resource_of(site: &Site<'_>, position: Option<usize>, example: &Example) -> Option<String> {
    let Some(position) = position else { return Some(example.path.clone()) };
    let rule = &site.service.rules[position];
    let path = site.expand(position, example, |variables, out| match Rewrite::of(rule) {
        Some(rewrite) => {
            let length = rewrite.write(variables, out).unwrap_or(0);
            out.truncate(length);
        }
        None if rule.files.is_some() && rule.when.path_is.is_empty() => out.extend_from_slice(variables.rest),
        None => out.extend_from_slice(variables.url.path),
    })?;
    match &rule.files {
        Some(root) => Some(format!("{}{path}", root.display())),
        None => rule.forwards().then_some(path),
    }
}

/// Whether both serve files, or have a server in common.
fn share_destination(config: &ClusterConfig, own: &Service, rule: &Rule, other: Option<&Rule>) -> bool {
    match (rule.files.is_some(), other.is_some_and(|other| other.files.is_some())) {
        (false, false) => {
            let others = servers(config, own, other);
            servers(config, own, Some(rule))
                .iter()
                .any(|one| others.iter().any(|it| it.address == one.address && it.host == one.host))
        }
        (one, another) => one && another,
    }
}

fn servers<'c>(config: &'c ClusterConfig, own: &'c Service, rule: Option<&Rule>) -> &'c [Server] {
    let name = rule.and_then(|rule| rule.service.as_ref());
    &name.and_then(|name| config.services.iter().find(|service| service.name == *name)).unwrap_or(own).servers
}
