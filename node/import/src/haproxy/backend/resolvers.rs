//! Translates `resolvers` into `[dns]`.

use std::net::SocketAddr;

use crate::draft::Table;
use crate::haproxy::translation::Translation;
use crate::haproxy::values::{Address, address};

/// Cygnet queries at most this many name servers.
const NAMESERVERS_MAX: usize = 3;

pub(crate) fn translate(cx: &mut Translation<'_>) {
    let sections = &cx.config.sections;
    let users =
        sections.iter().filter(|section| cx.translated.contains(&section.head.id)).flat_map(|it| it.iter());
    let mut names =
        users.filter(|line| line.word(0).contains("server")).filter_map(|line| line.value("resolvers"));
    let first = names.next().and_then(|name| cx.config.section("resolvers", name));
    let Some(section) = first.filter(|_| cx.has_host_names) else { return };
    if names.any(|name| name != section.name()) {
        cx.notes.lost(
            section.head.id,
            "these name servers resolve all names, also those that had other resolvers",
        );
    }
    cx.notes.translated(section.head.id);
    section.last("parse-resolv-conf").inspect(|line| cx.notes.translated(line.id));
    let (mut servers, mut sources) = (Vec::new(), Vec::new());
    for line in section.all("nameserver") {
        line.ignore_word(1);
        match address(line.word(2)) {
            Address::Ip(ip, port) if servers.len() < NAMESERVERS_MAX => {
                servers.push(SocketAddr::new(ip, port.parse().unwrap_or(53)));
                sources.push(line.id);
            }
            _ => cx.notes.different(
                line.id,
                "this name server is not queried: Cygnet takes three, by their addresses",
            ),
        }
    }
    if !servers.is_empty() {
        let mut dns = Table::new([section.head.id]);
        dns.set("nameservers", servers, sources);
        cx.draft.cluster.set_table("dns", dns);
    }
}
