//! Finds a redirect whose host a link can choose.

use cygnet_config::model::{Lookup, Piece, Rule, Variable};

use super::Warning;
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

pub(super) fn open_redirect(site: &Site<'_>, rule: usize) -> Option<Warning> {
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
                return Some(Warning {
                    rule,
                    what: format!(
                        "a link can choose the host of this redirect: {example} would lead to {host}"
                    ),
                    remedy: "write a `/` between the host and the variable".to_owned(),
                });
            }
        }
    }
    None
}

/// The host of a URL as browsers read it, which skip further slashes.
fn host_of(url: &str) -> Option<&str> {
    let authority = url.split_once("//")?.1.trim_start_matches('/').split(['/', '?', '#']).next()?;
    authority.rsplit('@').next()?.split(':').next()
}
