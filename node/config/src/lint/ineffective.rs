//! Finds settings that have no effect where they stand.

use std::collections::HashSet;

use super::Place;
use crate::finding::{Cause, Finding};
use crate::model::{
    Algorithm, Clients, ClusterConfig, CountedFailures, Http, Idle, Listed, LogFormat, Selector, Service,
    TlsListen, TlsVersion,
};
use crate::text::problem::{CLUSTER_FILE, Problem};
use crate::values::inline_acl;

/// A key whose effect depends on other settings of its service.
struct Dependency {
    key: &'static str,
    is_set: bool,
    need: Need,
    /// Whether the value may come from `[defaults]`, and so be meant for other services.
    is_inheritable: bool,
}

/// Whether a need is met, and the end of the message otherwise.
type Need = (bool, &'static str);

fn own(key: &'static str, is_set: bool, need: Need) -> Dependency {
    Dependency { key, is_set, need, is_inheritable: false }
}

fn inheritable(key: &'static str, is_set: bool, need: Need) -> Dependency {
    Dependency { key, is_set, need, is_inheritable: true }
}

pub(super) fn findings(cluster: &ClusterConfig) -> Vec<Finding> {
    let routed: HashSet<&str> =
        cluster.services.iter().flat_map(|it| &it.routes).map(|route| route.service.as_str()).collect();
    let (mut effective, mut unmet) = (HashSet::new(), Vec::new());
    let parents: HashSet<&String> = cluster.services.iter().flat_map(|it| &it.parent).collect();
    let written = cluster.services.iter().filter(|service| service.parent.is_none());
    for service in written {
        let has_servers = service.all_servers().next().is_some() || parents.contains(&service.name);
        let servers = (has_servers, "without servers of its own");
        let accepts = (
            !service.listen.is_empty() || routed.contains(service.name.as_str()),
            "in a service that only rules lead to",
        );
        let mut all = of_service(service, servers);
        all.extend(service.http.iter().flat_map(|http| of_http(service, http, servers, accepts)));
        all.extend(service.tls.iter().flat_map(|tls| of_tls(service, tls, accepts)));
        for dependency in all.into_iter().filter(|it| it.is_set) {
            if dependency.need.0 {
                effective.insert(dependency.key);
            } else {
                unmet.push((service, dependency));
            }
        }
    }
    unmet.retain(|(_, it)| !(it.is_inheritable && effective.contains(it.key)));
    let unmet = unmet.into_iter().map(|(service, Dependency { key, need: (_, why), .. })| {
        let what = format!("this has no effect {why}");
        Place::service(service).key(key).finding(
            Cause::NoEffect,
            what,
            "remove it, or move it to where it applies",
        )
    });
    let others = unused_lists(cluster).chain(of_local_checks(cluster));
    others
        .map(|problem| Finding::new(Cause::NoEffect, problem))
        .chain(unmet)
        .chain(unused_services(cluster))
        .collect()
}

/// A spare colour is meant to be unused, but a service that has lost its `listen` looks the same.
fn unused_services(cluster: &ClusterConfig) -> Vec<Finding> {
    let idle = cluster.idle_services();
    let unused = cluster.services.iter().filter(|service| idle.get(&*service.name) == Some(&Idle::Unused));
    let what = "the service is idle: it has no `listen`, and no rule or route leads to it";
    unused.map(|service| Place::service(service).finding(Cause::NoEffect, what, "")).collect()
}

fn of_service(service: &Service, servers: Need) -> Vec<Dependency> {
    let default = Service::new("");
    let passive = (service.max_fails > 0, "without `max_fails`");
    let binds = service.sticky.is_some() || service.http.as_ref().is_some_and(|http| http.cookie.is_some());
    let sends_host = service.all_servers().filter_map(|it| it.tls.as_ref()).any(|tls| tls.name_from_host);
    vec![
        own("accept_proxy", service.accept_proxy.is_some(), (!service.listen.is_empty(), "without `listen`")),
        own(
            "data_ports",
            service.data_ports.is_some(),
            (service.has_same_port(), "unless a server has the port `*`"),
        ),
        own("max", service.max > 0, servers),
        own(
            "overflow",
            service.overflow,
            (
                service.servers.iter().any(|it| it.tier > 0 || it.address.named().is_some()),
                "without a server that has `backup`",
            ),
        ),
        own(
            "total_rate",
            service.total_rate.is_some(),
            (servers.0 || service.balances_requests(), servers.1),
        ),
        own("idlers", service.idlers > 0, servers),
        own("transparent", service.transparent, servers),
        own("source", service.source.is_some(), servers),
        own("server", servers.0, (!service.dummy, "with `dummy`")),
        own(
            "server.priority",
            service.servers.iter().any(|it| it.priority != 0),
            (service.algorithm == Algorithm::Priority, "without algorithm = \"priority\""),
        ),
        own(
            "server.hard",
            service.servers.iter().any(|it| it.hard > 0),
            (binds, "without `sticky` or `cookie`"),
        ),
        own(
            "server.tls.name_from_host",
            sends_host,
            (
                service.balances_requests() || service.tls.is_some(),
                "unless the service balances by request, or has `tls`",
            ),
        ),
        inheritable("sticky", service.sticky.is_some(), servers),
        inheritable("check", service.check.is_some(), servers),
        inheritable("slow_start", service.slow_start.is_some(), servers),
        inheritable("max_fails", passive.0 && service.counted_failures == CountedFailures::All, servers),
        inheritable("fail_timeout", service.fail_timeout != default.fail_timeout, passive),
        inheritable(
            "fail_statuses",
            service.fail_statuses != default.fail_statuses,
            (passive.0 && service.http.is_some(), "without both `max_fails` and `http`"),
        ),
        inheritable(
            "queue_timeout",
            service.queue_timeout != default.queue_timeout,
            (service.queue > 0 || service.total_rate.is_some(), "without `queue`"),
        ),
        inheritable(
            "log_format",
            service.log_format != LogFormat::default(),
            (service.log.is_some(), "without `log`"),
        ),
    ]
}

/// `accepts`: the service has client connections of its own.
fn of_http(service: &Service, http: &Http, servers: Need, accepts: Need) -> Vec<Dependency> {
    let default = Http::default();
    let cookie = (http.cookie.is_some(), "without `cookie`");
    let own_cookie = if http.cookie_prefix { (false, "with `cookie_prefix`") } else { cookie };
    let log = (service.log.is_some(), "without `log`");
    vec![
        inheritable("http.head_timeout", http.head_timeout != default.head_timeout, accepts),
        inheritable("http.max_streams", http.max_streams != default.max_streams, accepts),
        inheritable(
            "http.http3",
            http.http3,
            (service.has_http3(), "where HTTP/3 cannot work, as without TLS"),
        ),
        inheritable("http.cookie", http.cookie.is_some(), servers),
        inheritable("http.cookie_prefix", http.cookie_prefix, cookie),
        inheritable("http.cookie_same_site", http.cookie_same_site != default.cookie_same_site, own_cookie),
        inheritable("http.cookie_domain", http.cookie_domain.is_some(), own_cookie),
        inheritable("http.cookie_secure", http.cookie_secure.is_some(), own_cookie),
        own("http.cookie_scope", http.cookie_scope.is_some(), cookie),
        inheritable("http.retry", http.retry != default.retry, servers),
        inheritable(
            "http.retry_statuses",
            !http.retry_statuses.is_empty(),
            (
                servers.0 && http.retry == default.retry && !service.stubborn,
                "without servers, with `stubborn`, or with retry = \"unsent\"",
            ),
        ),
        inheritable("http.response_timeout", http.response_timeout != default.response_timeout, servers),
        inheritable("http.pool_timeout", http.pool_timeout != default.pool_timeout, servers),
        inheritable("http.log_request_headers", !http.log_request_headers.is_empty(), log),
        inheritable("http.log_response_headers", !http.log_response_headers.is_empty(), log),
    ]
}

fn of_tls(service: &Service, tls: &TlsListen, accepts: Need) -> Vec<Dependency> {
    let reads_only_http1 = service.http.is_some() && !service.balances_requests();
    vec![
        own("tls", !tls.verifies_clients(), accepts),
        own("tls.ciphers", tls.ciphers.is_some(), (tls.oldest < TlsVersion::Tls13, "with only TLS 1.3")),
        own(
            "tls.ciphersuites",
            tls.ciphersuites.is_some(),
            (tls.newest.is_none_or(|it| it == TlsVersion::Tls13), "without TLS 1.3"),
        ),
        own(
            "tls.oldest",
            tls.oldest < TlsVersion::Tls12,
            (tls.ciphers.is_some(), "without `ciphers` for these versions"),
        ),
        own(
            "tls.alpn",
            tls.alpn.iter().any(|it| it == "h2"),
            (!reads_only_http1, "for \"h2\" without balance = \"request\""),
        ),
    ]
}

fn of_local_checks(cluster: &ClusterConfig) -> impl Iterator<Item = Problem> {
    cluster.vips.iter().filter_map(|vip| {
        vip.check.as_ref()?.check.standby_interval?;
        Some(Problem::new(
            CLUSTER_FILE,
            format!("vip[{}].check.standby_interval", vip.name),
            "this has no effect, because each node checks its own program at `interval`",
            "remove it",
        ))
    })
}

/// An access list that nothing names keeps no one out.
fn unused_lists(cluster: &ClusterConfig) -> impl Iterator<Item = Problem> {
    let mut used = inline_acl::references(cluster);
    for service in &cluster.services {
        let compared = service.selectors().flat_map(Selector::clients);
        let allowed = service.policies.iter().flat_map(|policy| &policy.allow_clients);
        let proxies = service.http.iter().flat_map(|http| &http.trusted_proxies);
        used.extend(compared.chain(allowed).chain(proxies).filter_map(|entry| match entry {
            Listed::Value(Clients::Acl(name)) => Some(name),
            _ => None,
        }));
    }
    cluster.acls.iter().filter(move |acl| !used.contains(&acl.name)).map(|acl| {
        Problem::new(
            CLUSTER_FILE,
            format!("acl[{}]", acl.name),
            "nothing uses this list, so it keeps no client out",
            "name it in `clients` of a service, or remove it",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(text: &str) -> Vec<String> {
        findings(&crate::parse_cluster(text, "c").unwrap()).into_iter().map(|it| it.problem.key).collect()
    }

    fn service(name: &str, lines: &str) -> String {
        format!(
            "[[service]]\nname = '{name}'\nlisten = ['/run/{name}']\nservers = ['10.1.0.1:80']\n{lines}\n"
        )
    }

    #[test]
    fn a_setting_is_reported_until_its_need_is_met() {
        for (setting, need, key) in [
            ("fail_timeout = '1m'", "max_fails = 3", "service[a].fail_timeout"),
            (
                "server = [{ name = 's', address = '10.1.0.2:80', priority = 1 }]",
                "algorithm = 'priority'",
                "service[a].server.priority",
            ),
            ("tls.certificate = '/c'\ntls.oldest = '1.0'", "tls.ciphers = 'ALL'", "service[a].tls.oldest"),
            ("[[acl]]\nname = 'office'\nentries = ['deny all']", "clients = 'office'", "acl[office]"),
        ] {
            assert_eq!(keys(&service("a", setting)), [key]);
            assert_eq!(keys(&service("a", &format!("{need}\n{setting}"))), [""; 0]);
        }
    }

    #[test]
    fn the_standby_interval_of_a_local_check_is_reported() {
        let text = "[[vip]]\nname = 'www'\naddress = '192.0.2.1'\nid = 1\n\
                    check = { type = 'tcp', address = '127.0.0.1:53', standby_interval = '9s' }";
        assert_eq!(keys(text), ["vip[www].check.standby_interval"]);
        assert_eq!(keys(&text.replace("standby_", "")), [""; 0]);
    }

    #[test]
    fn a_default_needs_an_effect_in_only_one_service() {
        let text = format!(
            "[defaults.service]\nfail_timeout = '1m'\n{}{}",
            service("a", ""),
            service("b", "max_fails = 3")
        );
        assert_eq!(keys(&text), [""; 0]);
    }
}
