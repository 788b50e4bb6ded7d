//! Translates the statistics page into `[page]`, and the Prometheus exporter into `metrics`.

use std::net::{Ipv4Addr, SocketAddr};

use super::{Entry, Listener, tls};
use crate::haproxy::read::{Config, Line, Section};
use crate::haproxy::rules::{
    ClientClass, End, Field, Pattern, Test, client_classes, client_entries, compile,
};
use crate::haproxy::translation::Translation;
use crate::haproxy::users;
use crate::{Directive, Table, Value};

/// The first port that is tried for a page that shared its port with traffic.
const FIRST_FREE_PORT: u16 = 8404;

fn exporter(proxy: &Section) -> Option<&Line> {
    proxy.last("http-request use-service prometheus-exporter").filter(|_| proxy.is_http())
}

/// The frontend and the backends that it may use.
fn proxies(config: &Config, frontend: usize) -> impl Iterator<Item = &Section> {
    [frontend].into_iter().chain(config.targets(frontend)).map(|at| &config.sections[at])
}

/// The `stats` lines that apply to a frontend's clients.
fn stats_lines(config: &Config, frontend: usize) -> Vec<&Line> {
    let mut groups =
        proxies(config, frontend).filter(|proxy| proxy.is_http()).map(|proxy| proxy.group("stats"));
    groups.find(|lines| !lines.is_empty()).unwrap_or_default()
}

/// Whether a frontend exists only for the page or the exporter.
pub(super) fn is_dedicated(config: &Config, frontend: usize) -> bool {
    let responds = |line: &Line| line.has("redirect") || line.has("return") || line.is("monitor-uri");
    let shows = |proxy: &Section| {
        let has_own = proxy.own().any(|line| line.is("stats"));
        let inherits = proxy.last("stats").is_some() && !proxy.own().any(responds);
        exporter(proxy).is_some() || (proxy.is_http() && (has_own || inherits))
    };
    proxies(config, frontend).all(|proxy| proxy.servers().next().is_none())
        && proxies(config, frontend).any(shows)
}

/// The clients and users that may see a page.
struct Access {
    clients: Vec<String>,
    is_closed: bool,
    /// `None` if no password is required.
    users: Option<Vec<(String, String)>>,
}

fn access<'a>(cx: &mut Translation<'a>, listener: &Listener<'a>, lines: &[&Line]) -> Access {
    let uri = lines.iter().rfind(|line| line.is("stats uri")).map(|line| line.word(2));
    let default = if lines.is_empty() { "/metrics" } else { "/haproxy" };
    let path = uri.and_then(|uri| uri.split('?').next()).unwrap_or(default);
    let fact = |field, text: &str| Test::new(field, vec![Pattern::Exact(text.to_owned())], false);
    let rules = compile(cx, listener, true, true).rules;
    let classes = client_classes(&rules, &[fact(Field::Path, path), fact(Field::Method, "GET")]);
    let permits =
        |class: &ClientClass<'_>| class.rules.iter().all(|rule| rule.end == End::Forward(listener.frontend));

    let mut logins =
        classes.iter().flat_map(|class| &class.rules).filter_map(|rule| rule.effects.login.as_ref());
    let mut users = logins.next().map(|login| users::accounts(cx, login));
    let accounts = lines.iter().filter(|line| line.is("stats auth"));
    for line in accounts {
        let (name, password) = line.word(2).split_once(':').unwrap_or((line.word(2), ""));
        let hash = if line.is_incomplete { None } else { users::hash(cx, password, line.id) };
        users.get_or_insert_default().extend(hash.map(|hash| (name.to_owned(), hash)));
    }
    let is_closed = !classes.iter().any(permits) || users.as_ref().is_some_and(Vec::is_empty);
    Access { clients: client_entries(&classes, permits), is_closed, users }
}

/// `dedicated` are the listeners of frontends without traffic.
pub(super) fn translate<'a>(cx: &mut Translation<'a>, dedicated: &[Listener<'a>], entries: &[Entry<'a>]) {
    let config = cx.config;
    let mut shown = None;
    for listener in dedicated {
        let lines = stats_lines(config, listener.frontend);
        let head = config.sections[listener.frontend].head.id;
        let access = access(cx, listener, &lines);
        let is_open = access.clients.is_empty() && access.users.is_none() && !listener.has_tls();
        let metrics = listener
            .inet()
            .next()
            .filter(|_| lines.is_empty() && is_open && cx.draft.node.get("metrics").is_none());
        let how = if let Some(address) = metrics {
            cx.draft.node.set("metrics", address, [head]);
            "the metrics have Cygnet's own names, which docs/metrics.md lists"
        } else if shown.is_none() {
            add_page(cx, listener, listener.inet().collect(), access, head);
            shown = Some(head);
            "the page's port serves /metrics, with Cygnet's own names, to the clients and users of the page"
        } else {
            cx.notes.lost(head, "Cygnet has one page, so these addresses stay closed unless you add them to `listen` in [page]");
            continue;
        };
        listener.sources().into_iter().chain([head]).for_each(|source| cx.notes.translated(source));
        proxies(config, listener.frontend)
            .filter_map(exporter)
            .for_each(|line| cx.notes.different(line.id, how));
        for line in proxies(config, listener.frontend).flat_map(|proxy| proxy.own()) {
            if line.is("monitor-uri") || line.is("http-request return") {
                cx.notes.lost(
                    line.id,
                    "the page's port has no such path: write a service with this rule on another port",
                );
            }
        }
    }

    let mut shared: Vec<_> =
        entries.iter().filter(|entry| entry.is_http).map(|entry| &entry.listener).collect();
    shared.sort_by_key(|listener| !listener.has_tls());
    for listener in shared {
        for line in proxies(config, listener.frontend).filter_map(exporter) {
            cx.notes.lost(
                line.id,
                "these requests get status 404: set `metrics` in node.toml to an address of its own",
            );
        }
        let lines = stats_lines(config, listener.frontend);
        let Some(line) = lines.iter().rfind(|line| line.is("stats uri")).or(lines.first()) else { continue };
        cx.notes.different(
            line.id,
            "the page has a port of its own, so requests for its path go to the servers like all others",
        );
        if shown.replace(line.id).is_none() {
            let used: Vec<u16> =
                entries.iter().map(|it| &it.listener).chain(dedicated).flat_map(Listener::ports).collect();
            let port =
                (FIRST_FREE_PORT..u16::MAX).find(|port| !used.contains(port)).unwrap_or(FIRST_FREE_PORT);
            let access = access(cx, listener, &lines);
            add_page(
                cx,
                listener,
                listener.inet().map(|own| SocketAddr::new(own.ip(), port)).collect(),
                access,
                line.id,
            );
        }
    }
}

fn add_page(
    cx: &mut Translation<'_>,
    listener: &Listener<'_>,
    mut listen: Vec<SocketAddr>,
    access: Access,
    source: Directive,
) {
    let mut page = Table::new([source]);
    page.protects = true;
    let is_local = access.is_closed || listen.is_empty();
    if is_local {
        cx.notes.different(
            source,
            "the page listens only on 127.0.0.1, because its address or its access rules have no translation",
        );
        listen = vec![SocketAddr::new(
            Ipv4Addr::LOCALHOST.into(),
            listen.first().map_or(FIRST_FREE_PORT, SocketAddr::port),
        )];
    }
    listen.sort();
    listen.dedup();
    page.set("listen", listen, listener.sources());
    match access.users {
        Some(users) if users.is_empty() => {
            return cx.notes.lost(source, "there is no page, because none of its users can log in");
        }
        Some(users) => page.set("users", Value::map(users), None),
        None => page.set("public", true, None),
    };
    if !access.clients.is_empty() && !is_local {
        page.set("clients", cx.access_list("page-clients", access.clients, &[source]), None);
    }
    if listener.has_tls() {
        page.set_table("tls", tls::translate(cx, listener, false));
    } else {
        page.set("tls", false, None);
    }
    cx.notes.different(
        source,
        "the port shows Cygnet's page, for all services, at the path /; it has no CSV export",
    );
    cx.draft.cluster.set_table("page", page);
}
