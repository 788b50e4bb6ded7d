//! The output of `cygnet why CLIENT`.

use std::io;
use std::net::IpAddr;

use cygnet_daemon::base::age::age;
use cygnet_daemon::types::bans::BanView;
use cygnet_daemon::types::failures::{ClientReport, NodeFailure, StickyClient};
use cygnet_traffic::failures::Failure;
use cygnet_traffic::plan::Restraint;

use crate::output::{Cell, Screen, Table, or_dash};

/// Whether an argument is meant as an address or a network, even if it is mistyped.
pub(super) fn looks_like_client(text: &str) -> bool {
    let is_dotted = text.contains('.') && text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    is_dotted || text.contains([':', '/'])
}

/// `client` is the argument of the command.
pub(super) fn print(client: &str, report: &ClientReport, screen: &mut Screen<'_>) -> io::Result<()> {
    let bans = report.bans.iter().map(describe_ban);
    let state: Vec<String> = bans.chain(report.restraints.iter().map(describe_restraint)).collect();
    if state.is_empty() {
        screen
            .line(&format!("client {client} is not banned, denied by `clients`, or at a rate limit now"))?;
    }
    screen.list("", &state)?;
    screen.list("", &report.sticky.iter().map(describe_sticky).collect::<Vec<_>>())?;
    writeln!(screen.out)?;
    if report.failures.is_empty() {
        screen.line("no failure is remembered")?;
    } else {
        print_failures(client.parse().ok(), &report.failures, screen)?;
        writeln!(screen.out)?;
    }
    if report.more {
        screen.line("there is more: name a smaller network")?;
    }
    let nodes: Vec<String> =
        report.nodes.iter().map(|it| format!("{} (for {})", it.node, age(it.for_ms))).collect();
    if !nodes.is_empty() {
        screen.line(&format!("failures are kept by {}", nodes.join(", ")))?;
    }
    for silent in &report.silent {
        screen.line(&format!("missing: failures {} are not known: {}", silent.location(), silent.why))?;
    }
    report.notes.iter().try_for_each(|note| screen.line(note))
}

fn describe_ban(BanView { network, left_ms, author, comment, exempt, .. }: &BanView) -> String {
    let comment = if comment.is_empty() { String::new() } else { format!(": {comment}") };
    let exempt = exempt.as_ref().map_or_else(String::new, |exempt| format!(" (except {exempt})"));
    format!("banned: {network}{exempt}, for another {}, by {author}{comment}", age(*left_ms))
}

fn describe_restraint(Restraint { client, service, key, rule, policy, rate }: &Restraint) -> String {
    let owner = match (rule, policy) {
        (_, Some(number)) => format!("policy {number} of {service}"),
        (Some(number), None) => format!("rule {number} of {service}"),
        (None, None) => service.clone(),
    };
    match rate {
        Some(rate) => format!("limited: {client} has reached `{key}` {rate} of {owner}"),
        None => format!("listed: {client} is denied by `{key}` of {owner}"),
    }
}

fn describe_sticky(StickyClient { client, service, server }: &StickyClient) -> String {
    format!("sticky: {client} gets server {server} of {service}")
}

/// The column of the client is left out if all failures are those of `address`.
fn print_failures(
    address: Option<IpAddr>,
    failures: &[NodeFailure],
    screen: &mut Screen<'_>,
) -> io::Result<()> {
    let has_others = failures.iter().any(|it| it.failure.client != address);
    let client = if has_others { "CLIENT" } else { "+CLIENT" };
    let heads = [
        ">AGO",
        ">TIMES",
        "+>FIRST",
        client,
        "NODE",
        "SERVICE",
        "+PROTOCOL",
        "GOT",
        "FROM",
        "REQUEST",
        "+WHY",
    ];
    let mut table = Table::new(&heads);
    for NodeFailure { node, failure } in failures {
        let place = if failure.service.is_empty() { &failure.listen } else { &failure.service };
        table.row(vec![
            Cell::from(age(failure.age_ms)),
            Cell::from(failure.count),
            Cell::from(age(failure.first_age_ms)),
            Cell::from(or_dash(failure.client)),
            Cell::from(node),
            Cell::from(place),
            Cell::from(&failure.protocol),
            Cell::from(failure.status.map_or_else(|| failure.cause.clone(), |status| status.to_string())),
            Cell::from(source_of(failure)),
            Cell::from(request_of(failure)),
            Cell::from(&failure.reason),
        ]);
        table.note(&failure.reason);
    }
    screen.table(&table)
}

/// The policy that has refused the client, or else its rule and its server.
fn source_of(Failure { rule, policy, server, upstream_service, .. }: &Failure) -> String {
    if let Some(number) = policy {
        return format!("policy {number}");
    }
    let parts = [
        rule.map(|number| format!("rule {number}")),
        (!upstream_service.is_empty()).then(|| format!("service {upstream_service}")),
        (!server.is_empty()).then(|| format!("server {server}")),
    ];
    or_dash(parts.into_iter().flatten().reduce(|all, part| format!("{all}, {part}")))
}

fn request_of(Failure { protocol, method, host, path, .. }: &Failure) -> String {
    let start = if method.is_empty() { protocol } else { method };
    format!("{start} {host}{path}").trim_end().to_owned()
}
