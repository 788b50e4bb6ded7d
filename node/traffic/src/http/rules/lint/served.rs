//! Finds the path under which a rule with `files` serves a certain file to some client.

use std::path::Path;

use cygnet_config::model::{Conditions, Listed, Policy, Rule, Service, TryFile};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::examples::{Example, Site, common_paths, paths_with};
use crate::http::files::is_public;
use crate::http::rules::Resources;
use crate::http::rules::rewrite::Rewrite;

/// The bytes that a client must encode in a path.
const IN_PATH: &AsciiSet = &CONTROLS.add(b' ').add(b'#').add(b'%').add(b'?');

/// A path at which the rule at `position` serves `file`, which is relative to its directory.
///
/// Some client meets the conditions other than the path. So the rule counts without those, and what would refuse the
/// request counts only if it has none.
pub(crate) fn path_of(
    service: &Service,
    position: usize,
    file: &str,
    resources: &mut impl Resources,
) -> Option<String> {
    let rule = &service.rules[position];
    if !file.split('/').all(|name| is_public(name.as_bytes(), &rule.dot_files)) {
        return None;
    }
    let denials = service.policies.iter().filter(|policy| policy.deny).map(as_refusal);
    let mut rules: Vec<Rule> = denials.filter(compares_only_paths).collect();
    let policies = 0..rules.len();
    rules.extend(service.rules[..position].iter().filter(|rule| compares_only_paths(rule)).cloned());
    rules.push(for_any_client(rule));
    let last = rules.len() - 1;
    let reduced = Service { rules, ..Service::new("") };
    let site = Site::new(&reduced, resources);

    let usual = site.examples(last, last).next()?;
    requested_names(rule, file).into_iter().find_map(|name| {
        let name = utf8_percent_encode(&name, IN_PATH).to_string();
        let resource = format!("{}{name}", rule.files.as_ref()?.display());
        let rewritten = Example { path: name.clone(), ..usual.clone() };
        if rule.rewrite.is_some() && policies.clone().any(|policy| site.matches(policy, &rewritten)) {
            return None;
        }
        // A prefix or a rewrite can supply the first directories.
        let ends = name.match_indices('/').flat_map(|(at, _)| [&name[at..], &name[at + 1..]]);
        let mut paths = ends.chain([""]).flat_map(|end| paths_with(&reduced.rules[last].when, end));
        paths.find(|path| {
            let example = Example { path: path.clone(), ..usual.clone() };
            !path.contains("//")
                && site.selects(last, &example)
                && file_of(&site, last, &example).as_ref() == Some(&resource)
        })
    })
}

/// Like [`path_of`], for some file in `directory`. Returns the path without that file's name.
pub(crate) fn path_into(
    service: &Service,
    position: usize,
    directory: &str,
    resources: &mut impl Resources,
) -> Option<String> {
    let rule = &service.rules[position];
    // The rule may serve only certain names, or only files with certain extensions.
    let samples = common_paths(&[&only_paths(&rule.when)]);
    let of_conditions = samples.iter().filter_map(|path| path.rsplit('/').next());
    let ends = rule.try_files.iter().filter_map(TryFile::suffix).chain(of_conditions.clone()).chain([""]);
    let mut names = ends.map(|end| format!("NAME{end}")).chain(of_conditions.map(str::to_owned));
    let path = names.find_map(|name| {
        let file = Path::new(directory).join(name);
        path_of(service, position, file.to_str()?, resources)
    })?;
    Some(path.rsplit_once('/')?.0.to_owned() + "/")
}

/// The file that a request names in the directory of the rule at `position`.
fn file_of(site: &Site<'_>, position: usize, example: &Example) -> Option<String> {
    let rule = &site.service.rules[position];
    let path = site.expand(position, example, |variables, out| match Rewrite::of(rule) {
        Some(rewrite) => {
            let length = rewrite.write(variables, out).unwrap_or(0);
            out.truncate(length);
        }
        None if rule.when.path_is.is_empty() => out.extend_from_slice(variables.rest),
        None => out.extend_from_slice(variables.url.path),
    })?;
    Some(format!("{}{path}", rule.files.as_ref()?.display()))
}

/// The paths below the directory that `try_files` turns into `file`.
fn requested_names(rule: &Rule, file: &str) -> Vec<String> {
    let path = format!("/{file}");
    if rule.try_files.is_empty() {
        return vec![path];
    }
    let suffixes = rule.try_files.iter().filter_map(TryFile::suffix);
    suffixes.filter_map(|suffix| path.strip_suffix(suffix)).map(str::to_owned).collect()
}

fn as_refusal(policy: &Policy) -> Rule {
    Rule {
        when: policy.when.clone(),
        unless: policy.unless.clone(),
        unless_clients: policy.unless_clients.clone(),
        respond: Some(403),
        ..Rule::default()
    }
}

fn compares_only_paths(rule: &Rule) -> bool {
    rule.unless_clients.is_empty() && rule.selector().conditions().all(|when| *when == only_paths(when))
}

fn for_any_client(rule: &Rule) -> Rule {
    let unless =
        rule.unless.iter().filter(|exception| **exception == only_paths(exception)).cloned().collect();
    Rule { when: only_paths(&rule.when), unless, unless_clients: Vec::new(), ..rule.clone() }
}

/// The conditions on the path. A list with a file is left out, because it can have any path tomorrow.
fn only_paths(when: &Conditions) -> Conditions {
    Conditions {
        path: unless_in_file(&when.path),
        path_is: unless_in_file(&when.path_is),
        path_ends: unless_in_file(&when.path_ends),
        path_regex: when.path_regex.clone(),
        ..Conditions::default()
    }
}

fn unless_in_file(list: &[Listed<String>]) -> Vec<Listed<String>> {
    if list.iter().any(|entry| entry.file().is_some()) { Vec::new() } else { list.to_vec() }
}
