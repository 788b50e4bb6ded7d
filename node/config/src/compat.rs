//! What an upgrade in place from 0.5.0 needs. Emptied after each release.
//!
//! Three defaults have changed in a way that can shut out clients, or change what servers see. The operator decides on
//! each of them before the upgrade, with a line that both releases accept.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use crate::document::locate::FileKind;
use crate::document::section::{Section, document};
use crate::limits::SERVICES_MAX;
use crate::model::{ClusterConfig, Endpoint, Forwarded, PortRange, Service, TlsListen};
use crate::text::problem::Report;
use crate::values::ports::show_data_ports;

/// Describes each key that `text` lacks, and whose new default would change a service. `cluster` is the model of `text`.
#[must_use]
pub fn undecided_defaults(text: &str, cluster: &ClusterConfig) -> Vec<String> {
    // Faults were reported when the model was read.
    let mut quiet = Report::new("", "");
    let Some(document) = document(text, &mut quiet) else { return Vec::new() };
    let root = Section::root(&document, FileKind::Cluster);
    let inherits_forwarded = table(&root, "defaults").is_some_and(|all| has(&all, "http", "forwarded"));
    let services: HashMap<&str, &Service> = cluster.services.iter().map(|it| (&*it.name, it)).collect();
    let mut undecided = Vec::new();
    for section in
        ["service", "site"].map(|kind| root.tables(&mut quiet, kind, "name", SERVICES_MAX)).iter().flatten()
    {
        let name = section.text("name").map(str::to_owned).or_else(|| section.site_name());
        let Some(service) = name.and_then(|name| services.get(&*name)) else { continue };
        let found = [
            client_required(section, service.tls.as_ref()),
            forwarded(section, service, inherits_forwarded),
            data_ports(service),
        ];
        let subject = format!("{} {}", service.table(), service.name);
        undecided.extend(found.into_iter().flatten().map(|choice| format!("{subject}: {choice}")));
    }
    if let Some((section, page)) = table(&root, "page").zip(cluster.page.as_ref()) {
        undecided
            .extend(client_required(&section, page.tls.as_ref()).map(|choice| format!("page: {choice}")));
    }
    undecided
}

fn table<'d>(section: &Section<'d>, key: &str) -> Option<Section<'d>> {
    section.table(&mut Report::new("", ""), key)
}

fn has(section: &Section<'_>, inner: &str, key: &str) -> bool {
    table(section, inner).is_some_and(|inner| inner.has(key))
}

fn client_required(section: &Section<'_>, tls: Option<&TlsListen>) -> Option<String> {
    (tls?.names_client_authorities() && !has(section, "tls", "client_required")).then(|| {
        "in its `tls`, write `client_required = true` to refuse clients without a certificate, \
         or `client_required = false` to admit them as before"
            .to_owned()
    })
}

fn forwarded(section: &Section<'_>, service: &Service, is_in_defaults: bool) -> Option<String> {
    let is_written = has(section, "http", "forwarded") || (is_in_defaults && service.balances_requests());
    let is_replaced = service.http.as_ref()?.forwarded == Forwarded::Replace;
    let forwards = service.all_servers().next().is_some() || !service.rule_targets().is_empty();
    (service.site.is_none() && is_replaced && forwards && !is_written).then(|| {
        "in its `http`, write `forwarded = \"replace\"` to replace the X-Forwarded-* headers of clients, \
         or `forwarded = \"keep\"` to pass them on as before"
            .to_owned()
    })
}

/// In 0.5.0, all ports were data ports, except a single one at the start of `listen`.
fn data_ports(service: &Service) -> Option<String> {
    if service.data_ports.is_some() || !service.has_same_port() {
        return None;
    }
    let first = match service.listen.first()? {
        Endpoint::Inet(address) => Some(address.port()..=address.port()),
        _ => None,
    };
    let listening = service.listen.iter().filter_map(Endpoint::range).map(PortRange::ports);
    let before = sorted(listening.filter(|ports| Some(ports) != first.as_ref()));
    let single = before.iter().map(|ports| *ports.start()).find(|port| !service.has_data_port(*port))?;
    Some(format!(
        "write `data_ports = {}` if its servers always listen on port {single}, \
         or `data_ports = {}` to treat that as a data port as before",
        show_data_ports(&sorted(service.data_port_ranges())),
        show_data_ports(&before),
    ))
}

fn sorted(ranges: impl Iterator<Item = RangeInclusive<u16>>) -> Vec<RangeInclusive<u16>> {
    let mut ranges = Vec::from_iter(ranges);
    ranges.sort_by_key(|ports| (*ports.start(), *ports.end()));
    ranges.dedup();
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse_cluster;

    const WEB: &str = "[[service]]\nname = 'a'\nlisten = ['192.0.2.1:80']\nservers = ['10.1.0.11:80']\n";
    const SITE: &str = "[[site]]\nnames = ['a.test']\nservers = ['10.1.0.11:80']\n";
    const MUTUAL: &str = "tls.certificate = '/c'\ntls.client_authorities = '/ca'\n";

    fn undecided(text: &str) -> Vec<String> {
        undecided_defaults(text, &parse_cluster(text, "c").unwrap())
    }

    fn with_ports(ports: &[&str]) -> String {
        let listen = Vec::from_iter(ports.iter().map(|port| format!("192.0.2.1:{port}")));
        format!("[[service]]\nname = 'a'\nlisten = {listen:?}\nservers = ['10.1.0.11:*']\n")
    }

    #[test]
    fn either_line_of_the_message_decides() {
        let required = ["client_required = true", "client_required = false"];
        let forwarded = ["forwarded = \"replace\"", "forwarded = \"keep\""];
        let page = format!("[page]\nlisten = ['192.0.2.1:8404']\npublic = true\n{MUTUAL}");
        let to_rule = "[[service]]\nname = 'a'\nlisten = ['192.0.2.1:80']\nhttp.balance = 'request'\n\
                       rule = [{ servers = ['10.1.0.11:80'] }]\n";
        for (text, subject, table, lines) in [
            (format!("{SITE}{MUTUAL}"), "site a.test", "tls.", required),
            (format!("{WEB}{}", MUTUAL.replace("ties", "ties_directory")), "service a", "tls.", required),
            (page, "page", "tls.", required),
            (format!("{WEB}http.balance = 'request'\n"), "service a", "http.", forwarded),
            (to_rule.to_owned(), "service a", "http.", forwarded),
            (
                format!("[defaults.http]\nforwarded = 'keep'\n{WEB}[service.http]\n"),
                "service a",
                "",
                forwarded,
            ),
            (with_ports(&["25", "993"]), "service a", "", ["data_ports = []", "data_ports = [\"993\"]"]),
            (
                with_ports(&["5000-5003", "21"]),
                "service a",
                "",
                ["data_ports = [\"5000-5003\"]", "data_ports = [\"21\", \"5000-5003\"]"],
            ),
        ] {
            let [message] = &undecided(&text)[..] else { panic!("{text}: {:?}", undecided(&text)) };
            assert!(message.starts_with(&format!("{subject}: ")), "{message}");
            for line in lines {
                assert!(message.contains(&format!("`{line}`")), "{message}");
                assert_eq!(undecided(&format!("{text}{table}{line}")), [""; 0], "{line}");
            }
        }
    }

    #[test]
    fn a_service_that_stays_as_it_was_needs_no_key() {
        let api = "[[service]]\nname = 'api'\nservers = ['10.1.0.12:80']\nhttp.balance = 'request'\n";
        for text in [
            WEB.to_owned(),
            format!("{SITE}rule = [{{ path = '/api', service = 'api' }}]\n{api}"),
            format!("[defaults.http]\nforwarded = 'replace'\n{WEB}http.balance = 'request'"),
            "[[service]]\nname = 'a'\nlisten = ['192.0.2.1:80']\nhttp.redirect = 'https'".to_owned(),
            with_ports(&["21", "5000-5003"]),
            with_ports(&["25", "993"]).replace('*', "25"),
        ] {
            assert_eq!(undecided(&text), [""; 0], "{text}");
        }
    }
}
