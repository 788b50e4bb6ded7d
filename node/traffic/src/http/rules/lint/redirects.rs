//! Finds a redirect whose host a link can choose.

use cygnet_config::Place;
use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::{Lookup, Piece, Rule, Template, Variable};

use super::examples::{Example, Site, paths_with};

const FOREIGN_HOST: &str = "other.invalid";
/// Stands in for the name of a service that has none.
const OWN_HOST: &str = "own.invalid";

/// The proxy itself keeps a redirect that begins as a path on its host.
pub(super) fn may_be_open(rule: &Rule) -> bool {
    match rule.redirect.as_ref().map(|location| location.0.as_slice()) {
        Some([Piece::Text(start), _, ..]) => !start.starts_with('/') || start.starts_with("//"),
        Some([Piece::Variable(Variable::Scheme), ..]) => true,
        _ => false,
    }
}

pub(super) fn open_redirect(site: &Site<'_>, rule: usize) -> Option<Finding> {
    let Rule { when, redirect, .. } = &site.service.rules[rule];
    let location = redirect.as_ref()?;
    let mut usual = site.examples(rule, rule).find(|example| site.matches(rule, example))?;
    // A browser that follows a link always sends a host.
    if usual.host.is_empty() {
        OWN_HOST.clone_into(&mut usual.host);
    }
    for (before, after) in [(".", ""), ("@", ""), ("", "/"), ("/", "")] {
        let text = format!("{before}{FOREIGN_HOST}{after}");
        let mut query: Vec<_> =
            location.names(Lookup::Query).map(|name| (name.to_owned(), text.clone())).collect();
        query.extend(usual.query.iter().cloned());
        for path in std::iter::once(usual.path.clone()).chain(paths_with(when, &text)) {
            let example = Example { path, query: query.clone(), ..usual.clone() };
            let url = site.expand(rule, &example, |variables, out| variables.expand_url(location, out));
            if let Some(host) = url.as_deref().and_then(host_of)
                && host.ends_with(FOREIGN_HOST)
                && site.selects(rule, &example)
            {
                let what =
                    format!("a link can choose the host of this redirect: {example} would lead to {host}");
                let (cause, remedy) = if has_only_variable_host(location) {
                    (
                        Cause::RedirectToAnyHost,
                        "list the hosts in a group of `path_regex`, such as '^/go/(a[.]test|b[.]test)$'",
                    )
                } else {
                    (
                        Cause::OpenRedirect,
                        "write a `/` between the host and the variable; for a part of the host, match only ([a-z0-9-]+)",
                    )
                };
                return Some(Place::rule(site.service, rule).key("redirect").finding(cause, what, remedy));
            }
        }
    }
    None
}

/// Whether one value of the link is the whole host, as in a redirect that is meant to lead anywhere.
fn has_only_variable_host(location: &Template) -> bool {
    let text = location.to_string();
    let Some((_, rest)) = text.split_once("//") else { return false };
    let Some((name, after)) = rest.strip_prefix('{').and_then(|rest| rest.split_once('}')) else {
        return false;
    };
    let is_own_host = name == "host" || name.starts_with("header.");
    !is_own_host && (after.is_empty() || after.starts_with(['/', '?', '{']))
}

/// The host of a URL as browsers read it, which skip further slashes.
fn host_of(url: &str) -> Option<&str> {
    let authority = url.split_once("//")?.1.trim_start_matches('/').split(['/', '?', '#']).next()?;
    authority.rsplit('@').next()?.split(':').next()
}
