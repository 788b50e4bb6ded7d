//! Translates `proxy_pass` and `grpc_pass`.

use std::collections::HashMap;
use std::time::Duration;

use super::rules::Action;
use super::variables::Constants;
use super::{headers, limits};
use crate::draft::same_values;
use crate::nginx::scope::Scope;
use crate::nginx::tree::{Block, Statement};
use crate::nginx::upstream::{self, Destination};
use crate::nginx::values::{DAY, MINUTE, MONTH};
use crate::{Context, Table, Value};

pub(super) const PASSES: [&str; 2] = ["proxy_pass", "grpc_pass"];

/// The services that have servers. An upstream becomes several if its locations have different timeouts.
pub(super) struct Pools<'a> {
    services: Vec<(String, Table)>,
    /// The services by the name of their upstream and their first server.
    indexes: HashMap<(String, Option<String>), Vec<usize>>,
    /// A `health_check` stands in one location, and applies to the whole upstream.
    checks: HashMap<&'a str, &'a Statement>,
}

/// A location's `proxy_pass`.
pub(super) struct Proxy {
    pub(super) action: Action,
    /// The replacement for the location's prefix.
    pub(super) uri: Option<String>,
}

impl<'a> Pools<'a> {
    pub(super) fn new(http: &'a Block) -> Self {
        let mut checks = HashMap::new();
        http.walk(&mut |location| {
            let url = location.block.any_of(&PASSES).pop().map(|pass| split_url(pass.arg(0)));
            checks.extend(url.map(|(_, authority, _)| authority).zip(location.block.get("health_check")));
        });
        Self { services: Vec::new(), indexes: HashMap::new(), checks }
    }

    /// Each service with the name of its upstream.
    pub(super) fn into_services(self) -> Vec<(String, Table)> {
        self.services
    }

    /// Returns `None` if the destination has no translation.
    pub(super) fn proxy(
        &mut self,
        pass: &Statement,
        scope: &Scope<'_>,
        constants: &Constants,
        context: &mut Context,
    ) -> Option<Proxy> {
        let given = pass.arg(0).trim_end_matches("$request_uri");
        let url = constants.text(given, scope)?;
        let (has_tls, authority, uri) = split_url(&url);
        // With a variable in the directive, the URI replaces the whole path.
        let is_plain = |uri: &str| uri.chars().all(|it| it.is_ascii_graphic() && !"?#{}".contains(it));
        if uri.is_some_and(|uri| pass.arg(0).contains('$') || !is_plain(uri)) {
            return None;
        }
        let to = Destination {
            pass,
            authority,
            has_tls,
            is_http: true,
            check: self.checks.get(authority).copied(),
        };
        let mut service = upstream::service(&to, scope, context)?;
        let notes = &mut context.notes;
        let (timeout, source) =
            scope.timeout(&format!("{}_read_timeout", to.module()), (MINUTE, MONTH), notes);
        service.set("idle_timeout", timeout.max(Duration::from_secs(1)), None);
        let timeout = if timeout > DAY { "never".into() } else { Value::from(timeout) };
        service.table_mut("http")?.set("response_timeout", timeout, source);

        let request_headers = headers::for_requests(&to, scope, constants, notes);
        let changes_urls = request_headers.has_upstream_host || uri.is_some_and(|uri| uri != "/");
        if changes_urls && to.module() == "proxy" && scope.get("proxy_redirect").is_none() {
            notes.different(pass.directive, "a `Location` that names the upstream is not rewritten");
        }
        notes.translated(pass.directive);
        let limits = [
            ("max_body", limits::max_body(scope, notes).map(limits::size_text)),
            ("request_rate", limits::request_rate(scope, notes)),
        ];
        let action = Action {
            pool: Some(self.add(to.host(), service)),
            keys: limits.into_iter().filter_map(|(key, value)| Some((key, value?.into()))).collect(),
            request_headers,
            response_headers: headers::for_responses(Some(to.module()), scope, constants, notes),
        };
        Some(Proxy { action, uri: uri.map(str::to_owned) })
    }

    fn add(&mut self, name: &str, service: Table) -> usize {
        let servers = service.tables("server").iter().flat_map(|server| server.texts("address"));
        let first = servers.chain(service.texts("servers")).next().map(str::to_owned);
        let known = self.indexes.entry((name.to_owned(), first)).or_default();
        known.iter().copied().find(|index| same_values(&self.services[*index].1, &service)).unwrap_or_else(
            || {
                known.push(self.services.len());
                self.services.push((name.to_owned(), service));
                self.services.len() - 1
            },
        )
    }
}

/// Whether a URL uses TLS, its authority, and its path.
fn split_url(url: &str) -> (bool, &str, Option<&str>) {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let (authority, uri) = match rest.strip_prefix("unix:") {
        Some(socket) => socket.find(':').map_or((rest, ""), |end| {
            let authority = &rest[.."unix:".len() + end];
            (authority, &rest[authority.len() + 1..])
        }),
        None => rest.split_at(rest.find('/').unwrap_or(rest.len())),
    };
    (scheme.ends_with('s'), authority, Some(uri).filter(|uri| !uri.is_empty()))
}
