//! Finds the clients that a change leads to another service, as in a switch from blue to green. Pure.

use cygnet_config::is_narrower;
use cygnet_config::model::{Conditions, Rule, Service};

/// The clients or requests that one rule or route takes.
#[derive(PartialEq)]
enum Selector<'s> {
    /// All that nothing else has taken.
    Rest,
    Requests(&'s Conditions),
    Handshakes {
        names: &'s [String],
        alpn: &'s [String],
    },
}

/// Each selector of a service with the name of the service whose servers it leads to, in the order in which they apply.
fn ways(service: &Service) -> Vec<(Selector<'_>, &str)> {
    let mut ways = Vec::new();
    for route in &service.routes {
        let selector = match route.names.is_empty() && route.alpn.is_empty() {
            true => Selector::Rest,
            false => Selector::Handshakes { names: &route.names, alpn: &route.alpn },
        };
        ways.push((selector, route.service.as_str()));
    }
    for rule in service.rules.iter().filter(|rule| rule.forwards() && !rule.on_demand) {
        let selector = if takes_all(rule) { Selector::Rest } else { Selector::Requests(&rule.when) };
        ways.push((selector, rule.service.as_deref().unwrap_or(&service.name)));
    }
    ways.push((Selector::Rest, &service.name));
    ways
}

fn takes_all(rule: &Rule) -> bool {
    is_narrower(&Conditions::default(), &rule.when) && rule.unless.is_empty()
}

/// Whether the requests that no rule takes have had servers, and have none any more.
pub(super) fn strands_clients(old: &Service, new: &Service) -> bool {
    let has_rest = |service: &Service| {
        service.routes.is_empty() && !service.rules.iter().any(|rule| takes_all(rule) && rule.has_action())
    };
    !old.servers.is_empty() && new.servers.is_empty() && has_rest(old) && has_rest(new)
}

fn login_service(service: &Service) -> Option<&str> {
    Some(&service.http.as_ref()?.auth.as_ref()?.service)
}

/// Whether `wide` takes all clients of `narrow`.
fn includes(wide: &Selector<'_>, narrow: &Selector<'_>) -> bool {
    match (wide, narrow) {
        (Selector::Requests(wide), Selector::Requests(narrow)) => wide == narrow || is_narrower(narrow, wide),
        (Selector::Rest, Selector::Requests(_)) => true,
        _ => wide == narrow,
    }
}

/// The names of the former and of the new target, for each selector of the new version whose clients went elsewhere.
pub(super) fn between<'s>(old: &'s Service, new: &'s Service) -> Vec<(&'s str, &'s str)> {
    if old.rules == new.rules && old.routes == new.routes && login_service(old) == login_service(new) {
        return Vec::new();
    }
    let before = ways(old);
    let after = ways(new);
    let has_other_names = old.site.as_ref().map(|it| &it.names) != new.site.as_ref().map(|it| &it.names);
    let mut diversions = Vec::new();
    // No request passes without the login service.
    if let Some(to) = login_service(new).filter(|to| login_service(old) != Some(*to)) {
        let of_rest = before.iter().find(|(selector, _)| *selector == Selector::Rest).map(|(_, from)| *from);
        diversions.extend(login_service(old).or(of_rest).map(|from| (from, to)));
    }
    for (position, (selector, to)) in after.iter().enumerate() {
        let is_shadowed = after[..position].iter().any(|(earlier, _)| earlier == selector);
        // A new host name has had no clients.
        let may_be_new =
            has_other_names && matches!(selector, Selector::Requests(when) if !when.host.is_empty());
        let former = before
            .iter()
            .find(|(wide, _)| if may_be_new { wide == selector } else { includes(wide, selector) });
        if let Some((_, from)) = former.filter(|(_, from)| from != to && !is_shadowed) {
            diversions.push((*from, *to));
        }
    }
    diversions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_rule_takes_its_requests_from_the_rule_that_has_had_them() {
        let site = |names: &str, rules: &str| {
            let service = |name| {
                format!("[[service]]\nname = '{name}'\nservers = ['10.0.0.2:80']\nhttp.balance = 'request'\n")
            };
            let text = format!(
                "[[site]]\nnames = [{names}]\ntls = false\nlisten = ['10.0.0.1:80']\nservers = ['10.0.0.2:80']\n\
                 rule = [{rules} {{ path = '/api', service = 'api' }}]\n{}{}",
                service("api"),
                service("new")
            );
            let services = cygnet_config::parse_cluster(&text, "c.toml").unwrap().services;
            services.into_iter().find(|service| service.site.is_some()).unwrap()
        };
        let old = site("'a.test', 'b.test'", "");
        for (names, conditions, from) in [
            ("'a.test', 'b.test'", "path = '/shop'", Some("a.test")),
            ("'a.test', 'b.test'", "path = '/api/v2'", Some("api")),
            ("'a.test', 'b.test'", "host = 'b.test'", Some("a.test")),
            ("'a.test', 'b.test', 'c.test'", "host = 'c.test'", None),
        ] {
            let new = site(names, &format!("{{ {conditions}, service = 'new' }},"));
            assert_eq!(between(&old, &new), Vec::from_iter(from.map(|from| (from, "new"))), "{conditions}");
        }
    }
}
