//! Finds the settings beside `scripts` that do not do what they seem to.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::Place;
use crate::finding::{Cause, Finding};
use crate::model::{CheckKind, ClusterConfig, FastCgi, Rule, Service, Template};

/// A rule with `scripts`.
struct ScriptRule<'c> {
    service: &'c Service,
    position: usize,
    /// The service whose servers run the scripts.
    target: &'c Service,
    /// The names of the settings in its `PHP_VALUE` and `PHP_ADMIN_VALUE`.
    settings: BTreeSet<&'c str>,
}

impl ScriptRule<'_> {
    fn place(&self) -> Place {
        Place::rule(self.service, self.position)
    }

    /// The addresses of its pools of PHP's workers.
    fn pools(&self) -> impl Iterator<Item = String> {
        self.target.all_servers().map(|server| server.address.to_string())
    }
}

pub(super) fn findings(cluster: &ClusterConfig) -> Vec<Finding> {
    let services = cluster.services_by_name();
    let mut rules = Vec::new();
    for service in &cluster.services {
        for (position, rule) in service.rules.iter().enumerate().filter(|(_, rule)| rule.runs_scripts()) {
            let named = rule.service.as_deref().and_then(|name| services.get(name).copied());
            rules.push(ScriptRule {
                service,
                position,
                target: named.unwrap_or(service),
                settings: php_settings(rule),
            });
        }
    }
    rules.iter().filter_map(http_check).chain(inherited_settings(&rules)).collect()
}

fn http_check(rule: &ScriptRule<'_>) -> Option<Finding> {
    let is_http = matches!(rule.target.check.as_ref()?.kind, CheckKind::Http(_));
    if !is_http || rule.target.all_servers().all(|server| server.check_port.is_some()) {
        return None;
    }
    let what = "the rule's servers get FastCGI, but their health check sends HTTP to the same port";
    let remedy =
        "write type = \"fastcgi\" in the check, or give each server the `check_port` of its web server";
    let finding = rule.place().key("scripts").finding(Cause::UnusableScript, what, remedy);
    Some(finding.about(format!("check of {}", rule.target.name)))
}

fn php_settings(rule: &Rule) -> BTreeSet<&str> {
    let values = FastCgi::PHP_SETTINGS.into_iter().filter_map(|name| rule.fastcgi.params.get(name)?.as_ref());
    let lines = values.filter_map(Template::as_text).flat_map(str::lines);
    let names = lines.filter_map(|line| line.split_once('=')).map(|(name, _)| name.trim());
    names.filter(|name| !name.starts_with(';')).collect()
}

/// A worker of php-fpm keeps the settings of a request. That is harmless only if each later request replaces them.
fn inherited_settings(rules: &[ScriptRule<'_>]) -> Vec<Finding> {
    let mut setters: HashMap<String, BTreeMap<&str, &ScriptRule<'_>>> = HashMap::new();
    for rule in rules.iter().filter(|rule| !rule.settings.is_empty()) {
        for pool in rule.pools() {
            setters.entry(pool).or_default().extend(rule.settings.iter().map(|name| (*name, rule)));
        }
    }
    let mut found = Vec::new();
    for rule in rules {
        let of_pools = rule.pools().filter_map(|pool| setters.get(&pool)).flatten();
        let inherited: BTreeMap<_, _> = of_pools.filter(|(name, _)| !rule.settings.contains(*name)).collect();
        for (name, setter) in inherited {
            let what = format!(
                "rule {} of {} sets {name} on the same servers, and php-fpm keeps it for the requests of this rule",
                setter.position + 1,
                setter.service.name
            );
            let remedy = format!(
                "set it here too, with fastcgi.params.PHP_VALUE = \"{name}=...\", or only in the pool's file, as php_value[{name}]"
            );
            let finding = rule.place().finding(Cause::LastingPhpSetting, what, remedy);
            found.push(finding.about(format!("{name} in {}", rule.service.name)));
        }
    }
    found
}
