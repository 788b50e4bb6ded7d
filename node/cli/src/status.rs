//! `cygnet status`.

use std::cmp::Reverse;
use std::fmt;

use clap::Args;
use cygnet_ha::consensus::TicketStatus;
use cygnet_ha::spread::SpreadRole;
use cygnet_ha::vip::Role;

use super::counts::{self, WithCounts};
use super::exit::{CommandResult, Exit};
use super::output::{Cell, Colour, ColumnSpec, Screen, Table, all_or_dash, moment, or_dash};
use super::{Session, vip};
use cygnet_daemon::base::age::age;
use cygnet_daemon::features::probes;
use cygnet_daemon::reporting::status::{Status, spread_role};
use cygnet_daemon::types::facts::{CertificateFacts, MemberFacts, ServiceFacts};
use cygnet_daemon::types::findings::{Reason, Verdict};
use cygnet_daemon::types::upgrade::OldProcessView;
use cygnet_daemon::types::verdict::{BanFacts, Evidence};

/// Number of reasons that fit on a screen; `-o wide` shows all.
const REASONS_SHOWN: usize = 8;
/// With more services than this, the table only shows the worst and the busiest, [`SERVICES_SHOWN`] in total;
/// `-o wide` shows all.
const SERVICES_MAX: usize = 12;
const SERVICES_SHOWN: usize = 6;
/// Fewer are shown, but at least one, if the verdict would otherwise scroll off a screen of 24 lines with its prompt.
const LINES_MAX: usize = 23;

/// `cygnet status`.
#[derive(Debug, Args)]
#[command(after_help = "Example: cygnet status --check || page-oncall")]
pub(super) struct StatusArgs {
    /// Exit with 4 unless the verdict is OK
    #[arg(long)]
    check: bool,
}

pub(super) fn run(args: &StatusArgs, session: &mut Session<'_>) -> CommandResult {
    let mut status: Status = session.client.get("/v1/status")?;
    if session.screen.is_json() {
        let counts = counts::get(&Default::default(), &session.client)?;
        session.screen.json(&WithCounts { body: &status, counts: &counts })?;
    } else {
        counts::complete(&mut status, session)?;
        let Screen { format, colour, folds, .. } = session.screen;
        let (mut text, err) = (Vec::new(), &mut std::io::sink());
        print(&status, SERVICES_SHOWN, &mut Screen { format, colour, folds, out: &mut text, err })?;
        let too_many = String::from_utf8_lossy(&text).lines().count().saturating_sub(LINES_MAX);
        print(&status, SERVICES_SHOWN.saturating_sub(too_many).max(1), &mut session.screen)?;
    }
    Ok(if args.check && status.verdict != Verdict::Ok { Exit::Degraded } else { Exit::Ok })
}

pub(super) fn verdict_colour(verdict: Verdict) -> Colour {
    match verdict {
        Verdict::Ok => Colour::Good,
        Verdict::Degraded => Colour::Warning,
        Verdict::Down => Colour::Bad,
    }
}

/// Writes the verdict with its first causes, or with `-o wide` its first reasons.
pub(super) fn verdict(status: &Status, shown: usize, screen: &mut Screen<'_>) -> std::io::Result<()> {
    let verdict = screen.paint(&status.verdict.to_string(), Some(verdict_colour(status.verdict)));
    writeln!(screen.out, "{verdict}  {}", super::output::printable(&status.summary))?;
    let reasons = if screen.is_wide() { status.reasons.clone() } else { status.causes() };
    for Reason { verdict, what, remedy } in reasons.iter().take(shown) {
        // Notes do not change the verdict. With the label "OK" they would be overlooked.
        let (word, colour) = match verdict {
            Verdict::Ok => ("NOTE".to_owned(), Colour::Warning),
            worse => (worse.to_string(), verdict_colour(*worse)),
        };
        let head = format!("  {}  ", screen.paint(&format!("{word:8}"), Some(colour)));
        screen.print_advice(&head, 12, what, remedy)?;
    }
    if let Some(more @ 1..) = reasons.len().checked_sub(shown) {
        screen.line(&format!("  and {more} more: cygnet status -o wide"))?;
    }
    Ok(())
}

fn print(status: &Status, services_shown: usize, screen: &mut Screen<'_>) -> std::io::Result<()> {
    // A pipe gets everything, for `grep`.
    let is_whole = screen.is_wide() || !screen.folds;
    let shown = if is_whole { usize::MAX } else { REASONS_SHOWN };
    verdict(status, shown, screen)?;
    if screen.is_wide() {
        screen.line("")?;
        screen.table(&member_table(status))?;
    }
    if screen.is_wide() && !status.facts.vips.is_empty() {
        screen.line("")?;
        screen.table(&vip::table(&status.facts.vips))?;
        vip::print_shares(&status.facts.vips, screen)?;
    }
    if !status.facts.services.is_empty() {
        screen.line("")?;
        let most = if is_whole { usize::MAX } else { SERVICES_MAX };
        let (table, left_out) = services(status, screen.is_wide(), Totals::OnlyWide, (most, services_shown));
        screen.table(&table)?;
        if left_out > 0 {
            screen.line(&format!("and {left_out} more: cygnet status -o wide"))?;
        }
    }
    if screen.is_wide() {
        return print_details(status, screen);
    }
    // Only what is unusual, and what the verdict does not say.
    let mut lines = describe_old_processes(status);
    lines.extend(status.facts.bans.map(BanFacts::describe));
    if status.verdict == Verdict::Ok {
        lines.extend(probes::status::doubts(&status.facts));
    }
    if !lines.is_empty() {
        screen.line("")?;
    }
    lines.iter().try_for_each(|line| screen.line(line))
}

fn describe_old_processes(status: &Status) -> Vec<String> {
    let describe = |OldProcessView { pid, version, connections, since_ms }: &OldProcessView| {
        format!(
            "{connections} connections go on in the old process, {version} (pid {pid}), which was upgraded {} ago",
            age(*since_ms)
        )
    };
    status.facts.before.iter().map(describe).collect()
}

fn print_details(status: &Status, screen: &mut Screen<'_>) -> std::io::Result<()> {
    let soft = &status.facts.soft;
    screen.line("")?;
    for line in describe_old_processes(status).into_iter().chain(probes::status::lines(&status.facts)) {
        screen.line(&line)?;
    }
    if let Some(forward) = &status.facts.forward {
        let members = &status.facts.members;
        let name = |id: u64| {
            let member = members.iter().find(|member| member.id == id);
            member.map_or_else(|| format!("node {id}"), |member| member.name.clone())
        };
        screen.line(&forward.describe(name))?;
    }
    if let Some(bans) = status.facts.bans {
        screen.line(&bans.describe())?;
    }
    if let Some(tickets) = status.facts.tickets.as_ref().filter(|tickets| tickets.wanted) {
        screen.line(&describe_tickets(tickets, status.facts.is_one_machine()))?;
    }
    let queued =
        if soft.queued == 0 { String::new() } else { format!(" ({} not yet replicated)", soft.queued) };
    screen.line(&format!(
        "sticky clients {}/{}{queued}  up {}  version {}",
        soft.clients,
        soft.clients_max,
        age(status.facts.uptime_ms),
        status.facts.program
    ))
}

/// `session tickets: key 7 of the cluster for 1h12m, next key 8, key 6 is still accepted`, or why the keys are the
/// node's own.
fn describe_tickets(tickets: &TicketStatus, is_one_machine: bool) -> String {
    let TicketStatus { current, next, previous, own, .. } = tickets;
    let Some(key) = current.filter(|_| own.is_none()) else {
        // The reasons explain why other nodes cannot resume a session.
        let why = own.filter(|_| !is_one_machine).map(|own| format!(": {own}")).unwrap_or_default();
        return format!("session tickets: TLS sessions resume on this node alone{why}");
    };
    let next = next.map(|next| format!(", next key {}", next.number)).unwrap_or_default();
    let opens = previous.map(|number| format!(", key {number} is still accepted")).unwrap_or_default();
    let owner = if is_one_machine { "" } else { " of the cluster" };
    format!("session tickets: key {}{owner} for {}{next}{opens}", key.number, age(key.age_ms))
}

fn member_table(status: &Status) -> Table {
    let mut table =
        Table::new(&["NODE", "ROLE", "READY", "CONFIG", "CONNECTED", "HEARD", "+>ID", "+ADDRESS", "+REASON"]);
    for member in &status.facts.members {
        let (ready, config, reason) = readiness(status, member);
        let connected = match (member.is_upgrading(), member.connected) {
            (true, _) => Cell::from("upgrading"),
            (false, true) => Cell::from("yes"),
            (false, false) => Cell::coloured("no", Colour::Bad),
        };
        let heard = if member.here { "here".to_owned() } else { or_dash(member.heard_age_ms.map(age)) };
        table.row(vec![
            Cell::from(&member.name),
            Cell::from(NodeRole::of(status, member).to_string()),
            ready,
            Cell::from(config),
            connected,
            Cell::from(heard),
            Cell::from(member.id),
            Cell::from(member.address),
            Cell::from(reason),
        ]);
    }
    table
}

/// Whether a member is ready, the version that it runs, and the reason: for this node from its own state, for others
/// from their latest report.
fn readiness(status: &Status, member: &MemberFacts) -> (Cell, String, String) {
    let facts = &status.facts;
    let (ready, version, reason) = match &member.report {
        _ if member.here => (facts.ready, facts.config.running, facts.ready_reason.clone()),
        Some(report) => (report.ready, report.config_version, report.ready_reason.clone()),
        None => return (Cell::from("-"), "-".to_owned(), String::new()),
    };
    // The readiness of a disconnected node is unknown.
    let ready = match (member.witness || !member.is_present(), ready) {
        (true, _) => Cell::from("-"),
        (false, true) if member.unfit.is_some() => Cell::coloured("last resort", Colour::Warning),
        (false, true) => Cell::from("yes"),
        (false, false) => Cell::coloured("no", Colour::Warning),
    };
    (ready, format!("v{version}"), reason)
}

/// A node's part in all virtual addresses.
pub(super) enum NodeRole {
    Witness,
    /// The node has sent no report.
    Unknown,
    /// The configuration has no virtual address.
    NoVips,
    Down,
    Standby,
    Active {
        held: usize,
        all: usize,
    },
    /// Its part in the addresses that several nodes serve, of which it holds none.
    Spread(SpreadRole),
    SpreadHolder(SpreadRole),
    /// The role in the last report of a node that is absent.
    Former(Box<Self>),
}

impl NodeRole {
    pub(super) fn of(status: &Status, member: &MemberFacts) -> Self {
        if member.witness {
            return Self::Witness;
        }
        let roles: Vec<Role> = match &member.report {
            _ if member.here => status.facts.vips.iter().map(|vip| vip.role).collect(),
            Some(report) => report.roles.values().copied().collect(),
            None => return Self::Unknown,
        };
        let held = roles.iter().filter(|role| **role == Role::Active).count();
        let role = match spread_role(&status.facts, &member.name).filter(|_| member.connected) {
            Some((role, _)) if held > 0 => Self::SpreadHolder(role),
            Some((role @ (SpreadRole::Serving | SpreadRole::Draining), _)) => Self::Spread(role),
            _ if roles.is_empty() => Self::NoVips,
            _ if held > 0 => Self::Active { held, all: roles.len() },
            _ if roles.iter().all(|role| *role == Role::Down) => Self::Down,
            _ => Self::Standby,
        };
        if member.is_present() || member.is_upgrading() { role } else { Self::Former(Box::new(role)) }
    }

    /// Whether the node gets new clients.
    pub(super) fn serves(&self) -> bool {
        matches!(
            self,
            Self::Active { .. } | Self::Spread(SpreadRole::Serving) | Self::SpreadHolder(SpreadRole::Serving)
        )
    }
}

impl fmt::Display for NodeRole {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Witness => out.write_str("witness"),
            Self::Unknown => out.write_str("unknown"),
            Self::NoVips => out.write_str("-"),
            Self::Down => out.write_str("down"),
            Self::Standby => out.write_str("standby"),
            Self::Active { held, all } if held == all => out.write_str("active"),
            Self::Active { held, all } => write!(out, "active {held} of {all}"),
            Self::Spread(role) => out.write_str(role.word()),
            Self::SpreadHolder(role) => write!(out, "{}, holder", role.word()),
            Self::Former(role) => write!(out, "was {role}"),
        }
    }
}

fn describe_expiry(certificate: &CertificateFacts) -> String {
    moment(u64::try_from(certificate.not_after).unwrap_or(0).saturating_mul(1000))
}

/// Whether the table of services has the listeners and the totals of connections. With them, it is wider than 80 characters.
#[derive(Clone, Copy)]
pub(super) enum Totals {
    Always,
    OnlyWide,
}

/// The table of services, and the number of services that it leaves out. With more than `most` of them, it has the
/// `shown` worst and busiest.
pub(super) fn services(
    status: &Status,
    wide: bool,
    totals: Totals,
    (most, shown): (usize, usize),
) -> (Table, usize) {
    let mut services: Vec<&ServiceFacts> = status.facts.services.iter().collect();
    if services.len() > most {
        let rank = |service: &&ServiceFacts| {
            let lacks = service.servers_usable < service.servers_enough;
            Reverse((service.unable.is_some(), lacks, service.connections))
        };
        services.sort_by_key(rank);
        services.truncate(shown);
    }
    let [listen, total, failed] = match totals {
        Totals::Always => ["LISTEN", ">TOTAL", ">FAILED"],
        Totals::OnlyWide => ["+LISTEN", "+>TOTAL", "+>FAILED"],
    };
    let columns: [ColumnSpec<'_, &ServiceFacts>; 11] = [
        ("SERVICE", &|service| Cell::from(&service.name)),
        (listen, &|service| match &service.listen[..] {
            [first, more @ ..] if !wide && !more.is_empty() => Cell::from(format!("{first} +{}", more.len())),
            all => Cell::from(all.join(" ")),
        }),
        (">CONNECTIONS", &|service| match service.waiting {
            0 => Cell::from(service.connections),
            some => Cell::coloured(format!("{} (+{some} waiting)", service.connections), Colour::Warning),
        }),
        (total, &|service| Cell::from(service.total)),
        (failed, &|service| Cell::from(service.failed)),
        (">USABLE SERVERS", &|service| usable_cell(service, wide)),
        ("CLIENTS", &|service| evidence_cell(&service.evidence, wide)),
        ("+>DRAINED", &|service| Cell::from(service.servers_drained)),
        ("+FAILED SERVERS", &|service| Cell::from(service.servers_failed.join(" "))),
        ("+CERTIFICATE ENDS", &|service| {
            Cell::from(or_dash(service.certificates.first().map(describe_expiry)))
        }),
        ("+TEST", &|service| Cell::from(or_dash(service.evidence.test.as_ref()))),
    ];
    (Table::of(&services, &columns), status.facts.services.len() - services.len())
}

fn evidence_cell(evidence: &Evidence, has_causes: bool) -> Cell {
    let text = if has_causes { evidence.with_causes() } else { evidence.summary.clone() };
    match evidence.causes[..] {
        [] => Cell::from(or_dash(Some(text).filter(|text| !text.is_empty()))),
        _ => Cell::coloured(text, Colour::Warning),
    }
}

fn usable_cell(service: &ServiceFacts, wide: bool) -> Cell {
    if service.servers == 0 {
        return Cell::from(match &service.directories[..] {
            [first, more @ ..] if !wide && !more.is_empty() => format!("{first} +{}", more.len()),
            all => all_or_dash(all),
        });
    }
    let usable = format!("{}/{}", service.servers_usable, service.servers);
    match service.servers_usable {
        0 if service.servers > 0 => Cell::coloured(usable, Colour::Bad),
        _ if service.servers_failed.is_empty() => Cell::from(usable),
        enough if enough >= service.servers_enough => Cell::from(usable),
        _ => Cell::coloured(usable, Colour::Warning),
    }
}
