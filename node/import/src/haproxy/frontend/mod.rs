//! Translates frontends into services.

mod certificates;
mod http;
mod listener;
mod log;
mod page;
mod tcp;
mod tls;

use std::collections::HashSet;

pub(super) use listener::Listener;

use super::read::Section;
use super::rules::{Compiled, End, compile};
use super::translation::Translation;
use crate::Table;

/// A future service that listens.
struct Entry<'a> {
    name: String,
    listener: Listener<'a>,
    is_http: bool,
    compiled: Compiled,
}

impl Entry<'_> {
    fn forwards(&self) -> bool {
        self.compiled.rules.iter().any(|rule| matches!(rule.end, End::Forward(_)))
    }
}

pub(super) fn translate(cx: &mut Translation<'_>) {
    let config = cx.config;
    let (mut entries, mut pages) = (Vec::new(), Vec::new());
    for (index, frontend) in config.sections.iter().enumerate() {
        if !frontend.is_frontend() || frontend.is_disabled() {
            continue;
        }
        let listeners = listener::read(cx, index);
        cx.proxy_ports.extend(listeners.iter().flat_map(Listener::ports));
        if !listeners.is_empty() {
            cx.translated.insert(frontend.head.id);
        }
        if page::is_dedicated(config, index) {
            pages.extend(listeners);
        } else {
            entries.extend(name_entries(cx, frontend, listeners));
        }
    }
    page::translate(cx, &pages, &entries);

    let mut backends = http::Backends::new(&mut entries);
    let mut used = HashSet::new();
    for entry in &entries {
        let mut service = open_service(cx, entry);
        let others = if entry.is_http {
            http::fill(cx, entry, &mut backends, &mut service)
        } else {
            tcp::fill(cx, entry, (&entries, &mut used), &mut service)
        };
        for service in [service].into_iter().chain(others).filter(|service| !service.items.is_empty()) {
            cx.draft.cluster.push("service", service);
        }
    }
}

/// The first listener that leads to servers, with TLS if one has it, gets the frontend's name. The others add their port.
fn name_entries<'a>(
    cx: &mut Translation<'a>,
    frontend: &Section,
    listeners: Vec<Listener<'a>>,
) -> Vec<Entry<'a>> {
    let mut entries = Vec::new();
    for listener in listeners {
        let is_http_backend = |at: &usize| cx.config.sections[*at].is_http();
        let targets = cx.config.targets(listener.frontend);
        let leads_to_http = match cx.config.default_backend(listener.frontend) {
            Some(default) => is_http_backend(&default),
            None => !targets.is_empty() && targets.iter().all(is_http_backend),
        };
        let uses = |fetches: &[&str]| {
            let mut words = frontend.own().flat_map(|line| line.peek());
            words.any(|word| fetches.iter().any(|fetch| word.contains(fetch)))
        };
        // A TCP frontend can lead to an HTTP backend, or select one by the first request.
        let speaks_http = leads_to_http || uses(&["(host)", "(Host)"]);
        let is_http = frontend.is_http() || (speaks_http && !uses(&["ssl_sni", "ssl_hello", "payload"]));
        let compiled = compile(cx, &listener, is_http, false);
        entries.push(Entry { name: String::new(), listener, is_http, compiled });
    }
    let rank = |at: &usize| (!entries[*at].forwards(), !entries[*at].listener.has_tls());
    let main = (0..entries.len()).min_by_key(rank).unwrap_or(0);
    for (at, entry) in entries.iter_mut().enumerate() {
        let suffix = entry.listener.ports().next().filter(|_| at != main).map(|port| format!("-{port}"));
        entry.name =
            cx.draft.service_names.unique(&format!("{}{}", frontend.name(), suffix.unwrap_or_default()));
    }
    entries
}

/// The keys that do not depend on the mode.
fn open_service(cx: &mut Translation<'_>, entry: &Entry<'_>) -> Table {
    let listener = &entry.listener;
    let frontend = &cx.config.sections[listener.frontend];
    let mut service = Table::new([frontend.head.id]);
    service.gates = [listener.gates(), entry.compiled.gates.clone()].concat();
    service.set("name", &entry.name, None).set("listen", listener.addresses(), listener.sources());
    if listener.accepts_proxy() {
        let everyone = vec!["permit 0.0.0.0/0".to_owned(), "permit ::/0".to_owned()];
        service.set("accept_proxy", cx.access_list("everyone", everyone, &[]), listener.sources());
    } else if let Some((test, source)) = &entry.compiled.proxies {
        let networks = test.entries().into_iter().flat_map(|entry| match entry.strip_prefix("file:") {
            Some(path) => cx.read_list(path).unwrap_or_default(),
            None => vec![entry],
        });
        let entries = networks.map(|network| format!("permit {network}")).collect();
        service.set("accept_proxy", cx.access_list("proxies", entries, &[*source]), [*source]);
    }
    if let Some((rate, source)) = &entry.compiled.client_rate {
        service.set("client_rate", rate, [*source]);
    }
    log::add(cx, frontend, entry.is_http, &mut service);
    if listener.has_tls() {
        let tls = tls::translate(cx, listener, entry.is_http);
        service.gates.extend(&tls.gates);
        service.set_table("tls", tls);
    }
    service
}
