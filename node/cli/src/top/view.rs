//! Draws the state of `cygnet top`. Pure.

use cygnet_base::time::milliseconds;
use cygnet_daemon::base::age::age;
use cygnet_daemon::reporting::status::Status;
use cygnet_daemon::types::facts::MemberFacts;
use cygnet_daemon::types::findings::Verdict;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout as Areas, Margin, Rect};
use ratatui::style::{Color, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, BorderType, Borders, Clear, Padding, Paragraph};

use super::pane::{Kind, Layout, Palette, cut, width};
use super::panes::{format_latency, format_rate, service_verdicts, sparkline};
use super::source::Overview;
use super::state::{Mode, State};
use crate::connections::format_size;
use crate::output::{Colour, printable, wrap_text};
use crate::status::{NodeRole, verdict_colour};

/// The lines that each pane gets for its rows before any pane gets more.
const ROW_LINES_MIN: usize = 2;
/// The number of values in the graph of the whole cluster.
const TREND_STEPS: usize = 30;
/// The widest text in a pop-up.
const POPUP_WIDTH_MAX: usize = 76;

const HELP: [(&str, &str); 12] = [
    ("↑ ↓ j k", "select a row; also PgUp, PgDn, Home, End"),
    ("Tab", "go to the next table, which gets more room"),
    ("Enter", "open a service, or show a row in full"),
    ("Esc", "clear the filter, or go back"),
    ("/", "filter the table; connections also by address or network"),
    ("s", "change the order"),
    ("b", "group connections by client, server or service"),
    ("p Space", "pause or resume"),
    ("q", "quit"),
    ("SERVED", "how many of the last clients, 16 at most, were served"),
    ("RATE/S", "HTTP requests, otherwise new connections, of all nodes"),
    ("ERR/S", "5xx responses, otherwise failed connections"),
];

pub(super) fn draw(frame: &mut Frame<'_>, state: &State, has_colours: bool) {
    let palette = Palette { has_colours };
    let room = usize::from(frame.area().width);
    let mut summary = vec![nodes(&state.overview.status, palette), totals(state, room, palette)];
    // On a very low screen, the rows are worth more.
    summary.truncate(usize::from(frame.area().height / 6));
    let heights = [1, summary.len() as u16].map(Constraint::Length);
    let [top, second, body, bottom] =
        Areas::vertical([heights[0], heights[1], Constraint::Fill(1), Constraint::Length(1)])
            .areas(frame.area());
    frame.render_widget(Paragraph::new(summary), second.inner(Margin::new(1, 0)));
    draw_panes(frame, body, state, palette);
    if state.silence().is_some() {
        frame.buffer_mut().set_style(second.union(body), Style::new().fg(Color::Reset).not_bold().dim());
    }
    frame.render_widget(footer(state, room, palette), bottom);
    frame.render_widget(headline(state, room, palette), top);
    match &state.mode {
        Mode::Help => draw_popup(frame, "Keys", &HELP),
        Mode::Details(fields) => draw_popup(frame, "Details", fields),
        Mode::Browse | Mode::Filter => {}
    }
}

/// The verdict with its extent. An old verdict is never shown as the present one.
fn headline(state: &State, room: usize, palette: Palette) -> Line<'static> {
    let status = &state.overview.status;
    let (word, colour, text) = match state.silence() {
        Some((time, error)) => {
            let (node, time) = (&status.facts.node, age(milliseconds(time)));
            let why = error.map(|error| format!(": {error}")).unwrap_or_default();
            ("UNKNOWN".to_owned(), Colour::Bad, format!("{node} has not responded for {time}{why}"))
        }
        None => (status.verdict.to_string(), verdict_colour(status.verdict), extent(&state.overview)),
    };
    let mut line =
        Line::from(Span::styled(format!(" {word} "), palette.style(Some(colour)).bold().reversed()));
    if let Some(time) = state.paused_for() {
        line.push_span(" ");
        let paused = format!(" PAUSED {} ", age(milliseconds(time).max(1000)));
        line.push_span(Span::styled(paused, Style::new().reversed()));
    }
    let text = cut(&printable(&text), room.saturating_sub(line.width() + 1));
    line.push_span(Span::styled(format!(" {text}"), Style::new().bold()));
    let source = if status.facts.is_one_machine() {
        printable(&format!("{} ", status.facts.node))
    } else {
        printable(&format!("{}, from {} ", status.facts.cluster, status.facts.node))
    };
    if let Some(gap @ 2..) = room.checked_sub(line.width() + width(&source)) {
        line.push_span(Span::styled(" ".repeat(gap) + &source, Style::new().dim()));
    }
    line
}

/// `1 of 21 services is down: shop`.
fn extent(overview: &Overview) -> String {
    let status = &overview.status;
    if let Some(worst) = status.incidents.first().filter(|it| it.fails_requests()) {
        return worst.title.clone();
    }
    let verdicts = service_verdicts(status);
    let count = overview.selection().map_or(verdicts.len(), |selection| selection.services.all);
    let services = if count == 1 { "service" } else { "services" };
    for (verdict, word) in [(Verdict::Down, "down"), (Verdict::Degraded, "degraded")] {
        let names: Vec<&str> =
            verdicts.iter().filter(|(_, it)| **it == verdict).map(|(name, _)| *name).collect();
        if verdict == status.verdict && !names.is_empty() {
            let verb = if names.len() == 1 { "is" } else { "are" };
            return format!("{} of {count} {services} {verb} {word}: {}", names.len(), names.join(", "));
        }
    }
    let cause = status.incidents.first().map(|it| &it.title).or(status.reasons.first().map(|it| &it.what));
    let services = match count {
        0 => "no service is configured".to_owned(),
        1 => "the service is up".to_owned(),
        _ => format!("all {count} services are up"),
    };
    match (status.verdict, cause) {
        (Verdict::Down, Some(cause)) => cause.clone(),
        (Verdict::Degraded, Some(cause)) if count > 0 => format!("{services}, but {cause}"),
        _ => services,
    }
}

/// `lb1 active · lb2 standby · quorum 2/2 · config v41`.
fn nodes(status: &Status, palette: Palette) -> Line<'static> {
    let node = |member: &MemberFacts| {
        let is_ready =
            if member.here { status.facts.ready } else { member.report.as_ref().is_none_or(|it| it.ready) };
        let role = NodeRole::of(status, member);
        let is_drained =
            !matches!(role, NodeRole::Active { .. }) && member.report.as_ref().is_some_and(|it| it.drained);
        let (text, colour) = match () {
            () if member.is_upgrading() => ("upgrading".to_owned(), None),
            () if !member.connected => ("not connected".to_owned(), Some(Colour::Bad)),
            () if is_drained => ("drained".to_owned(), Some(Colour::Warning)),
            () if !is_ready && !member.witness => (format!("{role}, not ready"), Some(Colour::Warning)),
            () if member.unfit.is_some() => (format!("{role}, not fit"), Some(Colour::Warning)),
            () if matches!(role, NodeRole::NoVips) => ("ready".to_owned(), None),
            () => (role.to_string(), role.serves().then_some(Colour::Good)),
        };
        [Span::raw(printable(&member.name) + " "), Span::styled(text, palette.style(colour))]
    };
    let mut parts: Vec<_> = status.facts.members.iter().map(node).collect();
    if !status.facts.is_one_machine() {
        let quorum = &status.facts.quorum;
        let style = palette.style((!quorum.reached).then_some(Colour::Warning));
        parts.push([Span::raw("quorum "), Span::styled(quorum.fraction(), style)]);
    }
    parts.push([Span::raw("config "), Span::raw(format!("v{}", status.facts.config.running))]);
    if let Some(bans) = status.facts.bans {
        parts.push([Span::raw("bans "), Span::raw(format!("{} with {} hits", bans.networks, bans.hits))]);
    }
    joined(parts.into_iter())
}

/// The traffic of the whole cluster.
fn totals(state: &State, room: usize, palette: Palette) -> Line<'static> {
    let stats = &state.overview.stats;
    let figures = &stats.figures;
    let figure = |label: &'static str, value: String, colour: Option<Colour>| {
        [Span::raw(label), Span::styled(value, palette.style(colour).bold())]
    };
    let errors = (figures.error_rate > 0.0).then_some(Colour::Warning);
    let all = [
        Some(figure("rate ", format_rate(figures.rate) + "/s", None)),
        Some(figure("errors ", format_rate(figures.error_rate) + "/s", errors)),
        figures.latency_ms.map(|ms| figure("latency ", format_latency(ms), None)),
        Some(figure("in ", format_size(figures.in_rate as u64) + "B/s", None)),
        Some(figure("out ", format_size(figures.out_rate as u64) + "B/s", None)),
    ];
    let missing: Vec<&str> = stats.nodes.iter().filter(|it| it.stale).map(|it| it.name.as_str()).collect();
    let missing = (!missing.is_empty())
        .then(|| figure("without ", printable(&missing.join(", ")), Some(Colour::Warning)));
    let mut line = joined(missing.into_iter().chain(all.into_iter().flatten()));
    let left = room.saturating_sub(line.width() + 2);
    let graph = sparkline(&stats.graph, left.saturating_sub(2).min(TREND_STEPS));
    line.push_span(format!("{graph:>left$}"));
    line
}

fn joined(parts: impl Iterator<Item = [Span<'static>; 2]>) -> Line<'static> {
    let separator = || Span::styled(" · ", Style::new().dim());
    parts.flat_map(|[label, value]| [separator(), label, value]).skip(1).collect()
}

/// The filter that is being typed, or the keys that fit.
fn footer(state: &State, room: usize, palette: Palette) -> Line<'static> {
    let key_style = if palette.has_colours { Style::new().bold().cyan() } else { Style::new().bold() };
    let (focus, is_open) = (state.focus(), state.open_service().is_some());
    let mut line = Line::default();
    let keys = if state.mode == Mode::Filter {
        line.push_span(format!(" /{}", printable(state.filter(focus))));
        line.extend([Span::styled(" ", Style::new().reversed()), Span::raw(" ")]);
        vec![("Enter", "keep"), ("Esc", "clear")]
    } else {
        let keys = [
            Some(("q", "quit")),
            Some(("?", "help")),
            Some(("Esc", "back")).filter(|_| is_open || !state.filter(focus).is_empty()),
            Some(("Enter", if focus == Kind::Services && !is_open { "open" } else { "details" })),
            Some(("Tab", "next")),
            Some(("/", "filter")),
            Some(("s", "sort")).filter(|_| !matches!(focus, Kind::Problems | Kind::Events)),
            Some(("p", if state.paused_for().is_some() { "resume" } else { "pause" })),
            Some(("b", "group")).filter(|_| focus == Kind::Connections),
        ];
        keys.into_iter().flatten().collect()
    };
    for (key, action) in keys {
        if line.width() + key.len() + action.len() + 2 <= room {
            line.extend([Span::styled(format!(" {key}"), key_style), Span::raw(format!(" {action} "))]);
        }
    }
    line
}

fn draw_panes(frame: &mut Frame<'_>, area: Rect, state: &State, palette: Palette) {
    let room = usize::from(area.width.saturating_sub(2));
    let layouts: Vec<Layout<'_>> = state.panes.iter().map(|pane| pane.layout(room, palette)).collect();
    let mut top = area.y;
    for (layout, height) in layouts.iter().zip(heights(&layouts, state.focus(), usize::from(area.height))) {
        draw_pane(frame, Rect { y: top, height: height as u16, ..area }, layout, state, palette);
        top += height as u16;
    }
}

/// Shares the lines among the panes. The focused one and the problems come first, and a pane without room is left out.
fn heights(layouts: &[Layout<'_>], focus: Kind, total: usize) -> Vec<usize> {
    let frame = |layout: &Layout<'_>| 1 + usize::from(layout.pane.has_header());
    let wanted = |layout: &Layout<'_>| {
        let lines: usize = layout.pane.rows.iter().take(total).map(|row| layout.lines(row).len()).sum();
        frame(layout) + lines.max(1)
    };
    let wanted: Vec<usize> = layouts.iter().map(wanted).collect();
    let mut order: Vec<usize> = (0..layouts.len()).collect();
    order.sort_by_key(|at| (layouts[*at].pane.kind != focus, layouts[*at].pane.kind));
    let (mut heights, mut left) = (vec![0; layouts.len()], total);
    for &at in &order {
        let least = wanted[at].min(frame(&layouts[at]) + ROW_LINES_MIN);
        if least <= left || left == total {
            heights[at] = least.min(left);
            left -= heights[at];
        }
    }
    order.retain(|at| heights[*at] > 0);
    for round in 0..total {
        for &at in &order {
            let share = match layouts[at].pane.kind {
                kind if kind == focus => 4,
                Kind::Problems => 3,
                Kind::Events => round % 2,
                _ => 1,
            };
            let more = share.min(wanted[at] - heights[at]).min(left);
            (heights[at], left) = (heights[at] + more, left - more);
        }
    }
    // The connections come and go, so they get the spare lines, and the other panes stay in place.
    if let Some(at) = order.into_iter().find(|at| layouts[*at].pane.kind == Kind::Connections) {
        heights[at] += left;
    }
    heights
}

fn draw_pane(frame: &mut Frame<'_>, area: Rect, layout: &Layout<'_>, state: &State, palette: Palette) {
    let (pane, is_focused) = (layout.pane, layout.pane.kind == state.focus());
    let cursor = state.cursor(pane);
    let mut lines: Vec<Line<'_>> = pane.has_header().then(|| layout.header()).into_iter().collect();
    let room = usize::from(area.height).saturating_sub(1 + lines.len());
    let first = first_row(layout, cursor, room);
    let (mut used, mut last) = (0, first);
    for (at, row) in pane.rows.iter().enumerate().skip(first) {
        let Some(left @ 1..) = room.checked_sub(used) else { break };
        let mut row = layout.lines(row);
        if row.len() > left {
            row.truncate(left);
            row[left - 1].push_span(" …");
        }
        (used, last) = (used + row.len(), at + 1);
        let style = if is_focused && at == cursor { Style::new().reversed() } else { Style::new() };
        lines.extend(row.into_iter().map(|line| line.patch_style(style)));
    }
    if pane.rows.is_empty() {
        lines.push(Line::styled(printable(&pane.placeholder), Style::new().dim()));
    }
    let accent = match (is_focused, palette.has_colours) {
        (true, true) => Style::new().cyan(),
        (true, false) => Style::new(),
        (false, _) => Style::new().dim(),
    };
    let plain = Style::new().not_dim();
    let name = match (pane.kind, state.open_service()) {
        (Kind::Services, Some(_)) => "Service".to_owned(),
        (kind, _) => format!("{kind:?}"),
    };
    let mut title = Line::from(vec![
        Span::raw(if is_focused { "━" } else { "─" }),
        Span::styled(format!(" {name} "), plain.bold()),
    ]);
    if !state.filter(pane.kind).is_empty() {
        title.push_span(Span::styled(format!("/{} ", printable(state.filter(pane.kind))), plain.bold()));
    }
    if !pane.detail.is_empty() {
        title.push_span(format!("· {} ", printable(&pane.detail)));
    }
    let mut block = Block::new()
        .borders(Borders::TOP)
        .border_type(if is_focused { BorderType::Thick } else { BorderType::Plain })
        .border_style(accent)
        .padding(Padding::horizontal(1))
        .title(title);
    if last - first < pane.rows.len() {
        block =
            block.title(Line::raw(format!(" {}–{last} of {} ", first + 1, pane.rows.len())).right_aligned());
    }
    let inner = block.inner(area);
    frame.render_widget(block, area);
    for (line, area) in lines.into_iter().zip(inner.rows()) {
        frame.render_widget(line, area);
    }
}

/// The first visible row: the selected one is in the middle, unless the list begins or ends nearby.
fn first_row(layout: &Layout<'_>, cursor: usize, room: usize) -> usize {
    let rows = &layout.pane.rows;
    let height = |at: usize| layout.lines(&rows[at]).len();
    let Some(own) = (cursor < rows.len()).then(|| height(cursor)) else { return 0 };
    let below: usize = (cursor + 1..rows.len()).take(room).map(height).sum();
    let mut left = room.saturating_sub(own);
    left -= below.min(left / 2);
    let fits = |at: &usize| left.checked_sub(height(*at)).map(|rest| left = rest).is_some();
    (0..cursor).rev().take_while(fits).last().unwrap_or(cursor)
}

fn draw_popup(frame: &mut Frame<'_>, title: &str, fields: &[(&str, impl AsRef<str>)]) {
    let labels = fields.iter().map(|(label, _)| width(label)).max().unwrap_or(0);
    let indent = if labels == 0 { 0 } else { labels + 2 };
    let room = usize::from(frame.area().width).saturating_sub(4).min(POPUP_WIDTH_MAX).saturating_sub(indent);
    let mut lines = Vec::new();
    for (label, text) in fields {
        for (at, part) in wrap_text(text.as_ref(), room).into_iter().enumerate() {
            let label = format!("{:indent$}", if at == 0 { label } else { "" });
            lines.push(Line::from(vec![Span::styled(label, Style::new().bold()), Span::raw(part)]));
        }
    }
    let block = Block::bordered()
        .padding(Padding::horizontal(1))
        .title(format!(" {title} "))
        .title_bottom(Line::raw(" any key closes ").right_aligned());
    let widest = lines.iter().map(Line::width).fold(20, usize::max);
    let [width, height] =
        [widest + 4, lines.len() + 2].map(|it| Constraint::Length(it.try_into().unwrap_or(u16::MAX)));
    let area = frame.area().centered(width, height);
    frame.render_widget(Clear, area);
    frame.render_widget(Paragraph::new(lines).block(block), area);
}
