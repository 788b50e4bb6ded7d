//! Turns the node's data into the tables of the screen, with trouble first. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cygnet_base::events::{Event, Severity};
use cygnet_base::names::FirstNames;
use cygnet_daemon::base::age::age;
use cygnet_daemon::base::api::types::Admin;
use cygnet_daemon::reporting::status::{Incident, Status};
use cygnet_daemon::types::connections::{Connections, Row, SilentNode};
use cygnet_daemon::types::counts::Upstream;
use cygnet_daemon::types::facts::ServiceFacts;
use cygnet_daemon::types::findings::{Reason, Verdict};
use cygnet_daemon::types::responses::ResponseCount;
use cygnet_daemon::types::servers::ServerView;
use cygnet_daemon::types::stats::{Figures, Graph, Selection};

use super::pane::{Kind, Pane};
use super::source::Overview;
use crate::connections::{empty_message, format_size, table};
use crate::output::{Cell, Colour, ColumnSpec, Table, moment, or_dash};
use crate::server::{describe_problem, state_cell};
use crate::status::verdict_colour;

/// The number of values in the graph of a row.
const TREND_STEPS: usize = 12;

/// The order of services and servers, after those in trouble.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Order {
    #[default]
    Rate,
    Connections,
    Errors,
    Latency,
    Name,
}

impl Order {
    pub(super) const ALL: [Self; 5] =
        [Self::Rate, Self::Connections, Self::Errors, Self::Latency, Self::Name];

    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Rate => "rate",
            Self::Connections => "connections",
            Self::Errors => "errors",
            Self::Latency => "latency",
            Self::Name => "name",
        }
    }
}

/// A service or a server, with the columns that both have.
struct Item<'o, T> {
    subject: &'o T,
    name: &'o str,
    state: Cell,
    connections: u64,
    traffic: Option<(&'o Figures, &'o Graph)>,
    responses: Option<&'o ResponseCount>,
}

impl<T> Item<'_, T> {
    fn figure(&self, show: impl Fn(&Figures) -> String) -> Cell {
        Cell::from(or_dash(self.traffic.map(|(figures, _)| show(figures))))
    }

    fn responses(&self, class: usize) -> Cell {
        Cell::from(or_dash(self.responses.map(|count| format_size(count.by_class[class - 1]))))
    }

    fn trouble(&self) -> u8 {
        match self.state.colour {
            Some(Colour::Bad) => 2,
            Some(Colour::Warning) => 1,
            Some(Colour::Good) | None => 0,
        }
    }

    fn value(&self, order: Order) -> f32 {
        let figures = self.traffic.map(|(figures, _)| *figures).unwrap_or_default();
        match order {
            Order::Rate => figures.rate,
            Order::Errors => figures.error_rate,
            Order::Latency => figures.latency_ms.unwrap_or(0.0),
            Order::Connections | Order::Name => 0.0,
        }
    }
}

/// Builds the pane of services or servers. `own`: their columns after name and state, and after the figures.
fn traffic_pane<T>(
    (kind, title): (Kind, &'static str),
    mut items: Vec<Item<'_, T>>,
    order: Order,
    own: [&[ColumnSpec<'_, T>]; 2],
    note: impl Fn(&T) -> String,
) -> Pane {
    let connections = |item: &Item<'_, T>| Reverse(if order == Order::Name { 0 } else { item.connections });
    items.sort_by(|a, b| {
        let by_figure = b.trouble().cmp(&a.trouble()).then(b.value(order).total_cmp(&a.value(order)));
        by_figure.then_with(|| (connections(a), a.name).cmp(&(connections(b), b.name)))
    });
    let has_traffic = items.iter().any(|item| item.traffic.is_some());
    let has_responses = items.iter().any(|item| item.responses.is_some());
    let figures: [(bool, ColumnSpec<'_, Item<'_, T>>); 11] = [
        (true, (">CONNS", &|item| Cell::from(item.connections))),
        (has_traffic, (">RATE/S", &|item| item.figure(|it| format_rate(it.rate)))),
        (
            has_traffic,
            (">ERR/S", &|item| Cell {
                colour: item.traffic.filter(|(it, _)| it.error_rate > 0.0).map(|_| Colour::Warning),
                ..item.figure(|it| format_rate(it.error_rate))
            }),
        ),
        (has_traffic, (">LATENCY", &|item| item.figure(|it| or_dash(it.latency_ms.map(format_latency))))),
        (
            has_traffic,
            ("+TREND", &|item| {
                Cell::from(item.traffic.map(|(_, graph)| sparkline(graph, TREND_STEPS)).unwrap_or_default())
            }),
        ),
        (has_traffic, ("+>IN/S", &|item| item.figure(|it| format_size(it.in_rate as u64)))),
        (has_traffic, ("+>OUT/S", &|item| item.figure(|it| format_size(it.out_rate as u64)))),
        (has_responses, ("+>5XX/30S", &|item| item.responses(5))),
        (has_responses, ("+>4XX", &|item| item.responses(4))),
        (has_responses, ("+>3XX", &|item| item.responses(3))),
        (has_responses, ("+>2XX", &|item| item.responses(2))),
    ];
    let figures: Vec<_> =
        figures.into_iter().filter_map(|(is_shown, column)| is_shown.then_some(column)).collect();
    let [before, after] = own.map(|columns| columns.iter().map(|(head, _)| *head));
    let heads = [title, "STATE"].into_iter().chain(before).chain(figures.iter().map(|(head, _)| *head));
    let mut table = Table::new(&heads.chain(after).collect::<Vec<_>>());
    for item in &items {
        let state = Cell { text: item.state.text.clone(), colour: item.state.colour };
        let [before, after] = own.map(|columns| columns.iter().map(|(_, cell)| cell(item.subject)));
        let cells = [Cell::from(item.name), state].into_iter().chain(before);
        table.row(cells.chain(figures.iter().map(|(_, cell)| cell(item))).chain(after).collect());
    }
    let mut pane =
        Pane::new(kind, table, items.iter().map(|item| (item.name.to_owned(), note(item.subject))));
    pane.detail = format!("trouble first, then by {}", order.word());
    pane
}

/// The worst verdict of each service, as on the page.
pub(super) fn service_verdicts(status: &Status) -> BTreeMap<&str, Verdict> {
    let worst = status.service_verdicts();
    // The incidents also name the services that a selection leaves out.
    let mut verdicts: BTreeMap<_, _> = worst.iter().collect();
    verdicts
        .extend(status.facts.services.iter().map(|it| (it.name.as_str(), worst.of(&it.name, &it.leads_to))));
    verdicts
}

/// All services, or only the open one.
pub(super) fn services(overview: &Overview, only: Option<&str>, order: Order) -> Pane {
    let verdicts = service_verdicts(&overview.status);
    let counts = overview.counts.as_ref().map(|all| all.sums(|count| count.upstream.service.as_str()));
    let stats = overview.stats.services.iter();
    let traffic: BTreeMap<&str, _> = stats.map(|it| (it.name.as_str(), (&it.figures, &it.graph))).collect();
    let totals = overview.responses.iter().filter(|count| count.server.is_none());
    let responses: BTreeMap<&str, _> = totals.map(|count| (count.service.as_str(), count)).collect();
    let services = overview.status.facts.services.iter().filter(|it| only.is_none_or(|name| name == it.name));
    let items = services.map(|service| {
        let name = service.name.as_str();
        Item {
            subject: service,
            name,
            state: match verdicts.get(name) {
                Some(Verdict::Down) => Cell::coloured("down", Colour::Bad),
                Some(Verdict::Degraded) => Cell::coloured("degraded", Colour::Warning),
                _ => Cell::coloured("up", Colour::Good),
            },
            connections: match (&counts, traffic.get(name)) {
                (Some(all), _) => all.get(name).copied().unwrap_or(0),
                (None, Some((figures, _))) if overview.selection().is_some() => figures.connections,
                (None, _) => service.connections,
            },
            traffic: traffic.get(name).copied(),
            responses: responses.get(name).copied(),
        }
    });
    let servers: ColumnSpec<'_, ServiceFacts> = (">SERVERS", &|it| match it.servers {
        0 if it.directories.is_empty() => Cell::from("-"),
        0 => Cell::from("files"),
        all => Cell::from(format!("{}/{all}", it.servers_usable)),
    });
    let listen: ColumnSpec<'_, ServiceFacts> = ("+LISTEN", &|it| Cell::from(it.listen.join(" ")));
    let clients: ColumnSpec<'_, ServiceFacts> = (">SERVED", &|it| match it.evidence.clients {
        0 => Cell::from("-"),
        all => Cell::from(format!("{}/{all}", it.evidence.served)),
    });
    let note = |service: &ServiceFacts| service_note(service, only.is_some());
    let own: [&[_]; 2] = [&[servers, clients], &[listen]];
    let mut pane = traffic_pane((Kind::Services, "SERVICE"), items.collect(), order, own, note);
    let stats = overview.stats.services.iter();
    let servers: BTreeMap<&str, _> = stats.map(|it| (it.name.as_str(), &it.servers)).collect();
    for row in &mut pane.rows {
        let servers = servers.get(row.key.as_str()).copied().into_iter().flatten();
        row.keywords =
            servers.flat_map(|it| [&it.name, &it.address].into_iter().chain(&it.host)).cloned().collect();
    }
    if let Some(Selection { services, age_ms, .. }) = overview.selection() {
        let (shown, found) = (pane.rows.len(), services.found);
        pane.detail = format!("{shown} of {found}, {} old, {}", age(*age_ms), pane.detail);
    }
    if only.is_some() {
        let is_loading = overview.selection().is_some() && overview.service.as_deref() != only;
        let missing = if is_loading { "loading…" } else { "this service has been removed" };
        (pane.detail, pane.placeholder) = (String::new(), missing.to_owned());
    }
    pane
}

/// The evidence of the verdict takes a line, so the list has it only where clients fail.
fn service_note(service: &ServiceFacts, is_open: bool) -> String {
    let evidence = &service.evidence;
    let parts = [
        (is_open || !evidence.causes.is_empty()).then(|| evidence.with_causes()),
        evidence.test.as_ref().filter(|_| is_open).map(|test| format!("test {test}")),
        (service.waiting > 0).then(|| format!("{} waiting", service.waiting)),
        (service.servers == 0).then(|| FirstNames(&service.directories).to_string()),
    ];
    parts.into_iter().flatten().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("; ")
}

pub(super) fn servers(overview: &Overview, service: &str, order: Order) -> Pane {
    let counts = overview.counts.as_ref().map(|all| all.sums(|count| &count.upstream));
    let stats = overview.stats.services.iter().filter(|it| it.name == service);
    let stats: BTreeMap<&str, _> =
        stats.flat_map(|it| &it.servers).map(|it| (it.name.as_str(), it)).collect();
    let responses = overview.responses.iter().filter(|count| count.service == service);
    let responses: BTreeMap<&str, _> = responses.filter_map(|it| Some((it.server.as_deref()?, it))).collect();
    let items = overview.servers.iter().filter(|server| server.service == service).map(|server| {
        let name = server.name.as_str();
        let upstream = Upstream::new(service, name, &server.address);
        Item {
            subject: server,
            name,
            state: state_cell(server, Some(Colour::Good)),
            connections: counts
                .as_ref()
                .map_or(server.connections, |all| all.get(&upstream).copied().unwrap_or(0)),
            traffic: stats.get(name).filter(|it| !it.unmeasured).map(|it| (&it.figures, &it.graph)),
            responses: responses.get(name).copied(),
        }
    });
    let since = |server: &ServerView| {
        let checked = server.check.as_ref().map(|check| check.state_age_ms);
        stats.get(server.name.as_str()).map(|it| it.state_ms).or(checked)
    };
    let before: [ColumnSpec<'_, ServerView>; 2] = [
        (">FOR", &|it| Cell::from(or_dash(since(it).map(age)))),
        ("+ADDRESS", &|it| Cell::from(it.shown_address())),
    ];
    let after: [ColumnSpec<'_, ServerView>; 2] = [
        ("+>WEIGHT", &|it| Cell::from(it.weight)),
        ("+>CHECK", &|it| {
            let took = it.check.as_ref().and_then(|check| check.took_us);
            Cell::from(or_dash(took.map(|us| format_latency(us as f32 / 1000.0))))
        }),
    ];
    let note = |server: &ServerView| match server.admin {
        Admin::Drain => stats.get(server.name.as_str()).and_then(|it| it.reason.clone()),
        Admin::Ready => describe_problem(server).map(|(_, description)| description),
    };
    let mut pane = traffic_pane((Kind::Servers, "SERVER"), items.collect(), order, [&before, &after], |it| {
        note(it).unwrap_or_default()
    });
    if overview.service.as_deref() != Some(service) {
        pane.placeholder = "loading…".to_owned();
    }
    pane
}

fn describe_incident(incident: &Incident) -> Reason {
    let Incident { verdict, title, details, remedy, .. } = incident;
    // One detail leaves room for the remedy.
    let what = details.first().map_or_else(|| title.clone(), |detail| format!("{title}: {detail}"));
    Reason { verdict: *verdict, what, remedy: remedy.clone() }
}

/// The causes of the verdict, or only the conditions of the open service; and the nodes whose figures are missing.
pub(super) fn problems(overview: &Overview, service: Option<&str>) -> Pane {
    let status = &overview.status;
    let mut reasons: Vec<Reason> = match service.map(|name| format!("service {name}")) {
        Some(subject) => {
            status.conditions.iter().filter(|it| it.subject == subject).map(|it| it.reason.clone()).collect()
        }
        None if status.incidents.is_empty() => status.reasons.clone(),
        None => status.incidents.iter().map(describe_incident).collect(),
    };
    let gap =
        |silent: &SilentNode| Reason { verdict: Verdict::Ok, what: silent.describe(), remedy: String::new() };
    reasons.extend(overview.counts.iter().flat_map(|counts| &counts.silent).map(gap));
    let level: ColumnSpec<'_, Reason> = ("", &|reason| match reason.verdict {
        Verdict::Ok => Cell::from("NOTE"),
        worse => Cell::coloured(worse, verdict_colour(worse)),
    });
    // The text has ages in it, so the position is the better key.
    let label = |(at, Reason { what, remedy, .. }): (usize, &Reason)| {
        (at.to_string(), if remedy.is_empty() { what.clone() } else { format!("{what}; {remedy}") })
    };
    Pane::new(Kind::Problems, Table::of(&reasons, &[level]), reasons.iter().enumerate().map(label))
}

/// `response`: `None` until the first one has arrived.
pub(super) fn connections(response: Option<&Result<Connections, String>>) -> Pane {
    let none = Connections::default();
    let (list, placeholder) = match response {
        Some(Ok(list)) => (list, empty_message(list)),
        Some(Err(error)) => (&none, error.clone()),
        None => (&none, "measuring…".to_owned()),
    };
    let key = |row: &Row| {
        [&row.node, &row.id, &row.client, &row.service, &row.server].map(|it| or_dash(it.as_ref()))
    };
    let mut pane = Pane::new(
        Kind::Connections,
        table(list),
        list.rows.iter().map(|row| (key(row).join(" "), String::new())),
    );
    pane.placeholder = placeholder;
    if list.rows_total > list.rows.len() as u64 {
        pane.detail = format!(", the first {} of {}", list.rows.len(), list.rows_total);
    }
    pane
}

/// The newest first. An alert is not red, because it may be over.
pub(super) fn events(overview: &Overview, service: Option<&str>) -> Pane {
    let subject = service.map(|name| format!("service {name}"));
    let events =
        || overview.events.iter().rev().filter(|it| subject.as_ref().is_none_or(|own| *own == it.subject));
    let columns: [ColumnSpec<'_, Event>; 2] = [
        ("", &|event| Cell::from(&moment(event.unix_ms)[11..19])),
        ("", &|event| match event.severity {
            Severity::Info => Cell::from("info"),
            Severity::Warning => Cell::coloured("warning", Colour::Warning),
            Severity::Alert => Cell::coloured("alert", Colour::Warning),
        }),
    ];
    let label = |Event { sequence, subject, what, why, .. }: &Event| {
        let why = if why.is_empty() { String::new() } else { format!("; {why}") };
        (sequence.to_string(), format!("{subject}: {what}{why}"))
    };
    let mut pane = Pane::new(Kind::Events, Table::of(events(), &columns), events().map(label));
    pane.detail = format!("of {}, UTC", overview.status.facts.node);
    pane
}

/// `0`, `0.4`, `12` or `3.4k`.
pub(super) fn format_rate(rate: f32) -> String {
    if rate > 0.0 && rate < 9.95 { format!("{:.1}", rate.max(0.1)) } else { format_size(rate.round() as u64) }
}

pub(super) fn format_latency(ms: f32) -> String {
    match ms {
        ..9.95 => format!("{ms:.1}ms"),
        ..999.5 => format!("{ms:.0}ms"),
        _ => format!("{:.1}s", ms / 1000.0),
    }
}

/// The last `steps` values as bars, scaled to the highest. Only zero is blank.
pub(super) fn sparkline(graph: &Graph, steps: usize) -> String {
    const BARS: [char; 8] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇'];
    let values =
        graph.total[graph.total.len().saturating_sub(steps)..].iter().map(|it| u64::from(it.unwrap_or(0)));
    let highest = values.clone().max().unwrap_or(0).max(1);
    // Without the full block, the graphs of adjacent rows do not touch.
    let bars: String = values.map(|value| BARS[(value * 7).div_ceil(highest) as usize]).collect();
    format!("{bars:>steps$}")
}
