//! Keys and updates in, screens out.

use std::time::Duration;

use cygnet_base::events::{Event, Severity};
use cygnet_daemon::reporting::status::Status;
use cygnet_daemon::types::connections::{By, Connections, Row, Sort};
use cygnet_daemon::types::facts::{Facts, ServiceFacts};
use cygnet_daemon::types::servers::{ServerView, Silence};
use cygnet_daemon::types::stats::{Figures, Graph, ServerStats, ServiceStats, Stats};
use proptest::prelude::*;
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::buffer::Buffer;
use ratatui::crossterm::event::KeyCode::{self, Char, Down, End, Enter, Esc, Tab};
use ratatui::crossterm::event::{KeyEvent, KeyModifiers};
use ratatui::style::{Color, Modifier};

use super::source::Overview;
use super::state::{State, Update};
use super::view;
use crate::connections::ViewArgs;
use crate::tests::fake::{facts, server};

const EVERY: Duration = Duration::from_secs(2);
const HOSTILE: &str = "\x1b[2J\u{9b}31m\r\n\u{202e}日本語";

/// 21 services; `app-N` has N requests a second. Those in `down` have no usable server.
fn overview(down: &[&str]) -> Overview {
    let service = |n: u8| {
        let name = format!("app-{n}");
        let unable = down.contains(&name.as_str()).then(|| "no usable server".into());
        ServiceFacts {
            name,
            servers_usable: if unable.is_some() { 0 } else { 2 },
            unable,
            ..facts().services.remove(0)
        }
    };
    let stats = |n: u8| ServiceStats {
        name: format!("app-{n}"),
        figures: Figures { rate: n.into(), ..Figures::default() },
        graph: Graph { total: vec![Some(0), None, Some(1), Some(u32::MAX)], errors: Vec::new() },
        servers: vec![ServerStats { address: format!("10.9.0.{n}:80"), ..ServerStats::default() }],
        ..ServiceStats::default()
    };
    let (subject, what, why) = ("service app-1".into(), "no server is usable".into(), HOSTILE.into());
    Overview {
        status: Status::of(Facts { services: (0..21).map(service).collect(), ..facts() }),
        counts: None,
        stats: Stats { services: (0..21).map(stats).collect(), ..Stats::default() },
        responses: Vec::new(),
        service: None,
        servers: Vec::new(),
        events: vec![Event {
            sequence: 1,
            unix_ms: 0,
            severity: Severity::Alert,
            subject,
            kind: String::new(),
            what,
            why,
        }],
    }
}

fn start(down: &[&str]) -> State {
    let mut state = State::new(overview(down), ViewArgs::default(), EVERY);
    list(&mut state, "192.0.2.7");
    state
}

/// Responds to the present query with the connections of one client.
fn list(state: &mut State, client: &str) {
    let rows = vec![Row { client: Some(client.into()), connections: 3, ..Row::default() }];
    state.update(Update::Connections(
        state.query().connections,
        Ok(Connections { rows, ..Connections::default() }),
    ));
}

/// Responds to the present query with this many servers, of which the last one is down.
fn list_servers(state: &mut State, count: usize) {
    let service = state.query().service;
    let one = |n: usize| ServerView {
        service: service.clone().unwrap_or_default(),
        silence: (n + 1 == count).then(|| Silence { for_ms: 12_000, why: "it refuses connections".into() }),
        ..server(&format!("s{n:04}"), 1)
    };
    let servers = (0..count).map(one).collect();
    state.update(Update::Overview(Ok(Box::new(Overview { service, servers, ..overview(&[]) }))));
}

fn press(state: &mut State, keys: &[KeyCode]) {
    keys.iter().for_each(|key| state.press(KeyEvent::from(*key)));
}

fn type_text(state: &mut State, text: &str) {
    press(state, &text.chars().map(Char).collect::<Vec<_>>());
}

fn draw(state: &State, (width, height): (u16, u16), has_colours: bool) -> Buffer {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| view::draw(frame, state, has_colours)).unwrap().buffer.clone()
}

fn lines(buffer: &Buffer) -> Vec<String> {
    let rows = buffer.content.chunks(usize::from(buffer.area.width));
    rows.map(|row| row.iter().map(ratatui::buffer::Cell::symbol).collect()).collect()
}

fn screen(state: &State) -> String {
    lines(&draw(state, (80, 24), true)).join("\n")
}

/// The first word of the selected row.
fn selected(state: &State) -> String {
    let buffer = draw(state, (80, 24), false);
    let row = (1..24).find(|y| buffer[(1, *y)].modifier.contains(Modifier::REVERSED)).unwrap();
    lines(&buffer)[usize::from(row)].split_whitespace().next().unwrap().to_owned()
}

#[track_caller]
fn assert_shows(state: &State, texts: &[&str]) {
    let screen = screen(state);
    texts.iter().for_each(|text| assert!(screen.contains(text), "{text}:\n{screen}"));
}

fn has_red(state: &State) -> bool {
    draw(state, (80, 24), true).content.iter().any(|cell| cell.fg == Color::Red)
}

#[test]
fn a_healthy_cluster_has_no_red_and_its_busiest_service_first() {
    let state = start(&[]);
    assert_shows(
        &state,
        &["OK  all 21 services are up", "lb1 active · lb2 standby", "192.0.2.7", "no server is usable"],
    );
    assert_eq!((selected(&state).as_str(), has_red(&state)), ("app-20", false));
}

#[test]
fn a_dead_service_is_in_the_headline_and_first_in_every_order() {
    let mut state = start(&["app-3"]);
    assert_shows(&state, &["DOWN  1 of 21 services is down: app-3", "Problems"]);
    assert!(has_red(&state));
    for order in ["connections", "errors", "latency", "name", "rate"] {
        type_text(&mut state, "s");
        assert_shows(&state, &[&format!("then by {order}")]);
        assert_eq!(selected(&state), "app-3");
    }
    let plain = draw(&state, (80, 24), false);
    assert!(plain.content.iter().all(|cell| (cell.fg, cell.bg) == (Color::Reset, Color::Reset)));
    assert!(lines(&draw(&state, (40, 6), true))[0].contains("1 of 21 services is down"));
}

#[test]
fn a_fault_of_the_cluster_is_named_without_declaring_the_services_down() {
    let start_with = |change: fn(&mut Facts)| {
        let mut overview = overview(&[]);
        change(&mut overview.status.facts);
        overview.status = Status::of(overview.status.facts);
        State::new(overview, ViewArgs::default(), EVERY)
    };
    let dead_node = start_with(|facts| facts.members[1].connected = false);
    assert_shows(&dead_node, &["all 21 services are up, but node lb2 is unreachable"]);
    let split = start_with(|facts| facts.vips[0].rivals.push([192, 0, 2, 2].into()));
    assert_shows(&split, &["DOWN  address www has more than one holder"]);
}

#[test]
fn a_static_site_shows_its_directory() {
    let mut overview = overview(&[]);
    let site = &mut overview.status.facts.services[20];
    site.servers = 0;
    site.servers_usable = 0;
    site.directories = vec!["/srv/docs".into()];
    assert_shows(&State::new(overview, ViewArgs::default(), EVERY), &["files", "/srv/docs"]);
}

#[test]
fn one_machine_shows_no_quorum_and_no_cluster_name() {
    assert_shows(&start(&[]), &["quorum 2/2", ", from lb1"]);
    let mut alone = overview(&[]);
    alone.status.facts.members.truncate(1);
    alone.status.facts.vips.clear();
    let state = State::new(alone, ViewArgs::default(), EVERY);
    assert_shows(&state, &["lb1 ready · config v"]);
    assert!(!screen(&state).contains(", from lb1"));
}

#[test]
fn the_selection_follows_its_service_when_the_order_changes() {
    let mut state = start(&[]);
    press(&mut state, &[Down, Down]);
    state.update(Update::Overview(Ok(Box::new(overview(&["app-1", "app-2"])))));
    assert_eq!(selected(&state), "app-18");
}

#[test]
fn a_service_with_two_thousand_servers_opens_scrolls_and_closes() {
    let mut state = start(&[]);
    press(&mut state, &[Down, Enter]);
    assert_eq!(state.query().connections.which.service.as_deref(), Some("app-19"));
    assert_shows(&state, &["loading…", "measuring…"]);
    list_servers(&mut state, 2000);
    assert_eq!(selected(&state), "s1999");
    assert_shows(&state, &["down: it refuses connections, for 12s", "of 2000"]);
    press(&mut state, &[End]);
    assert_eq!(selected(&state), "s1998");
    assert_shows(&state, &["2000 of 2000"]);
    press(&mut state, &[Esc]);
    assert_eq!((state.query().service, selected(&state).as_str()), (None, "app-19"));
}

#[test]
fn a_filter_takes_command_keys_as_text_and_escape_clears_it() {
    let mut state = start(&[]);
    type_text(&mut state, "/APP-7");
    assert_eq!(selected(&state), "app-7");
    type_text(&mut state, "q");
    assert_shows(&state, &["no row matches", "/APP-7q"]);
    press(&mut state, &[Enter, Esc]);
    assert_eq!((selected(&state).as_str(), state.has_quit), ("app-20", false));
    type_text(&mut state, "/");
    state.press(KeyEvent::new(Char('c'), KeyModifiers::CONTROL));
    assert!(state.has_quit);
}

#[test]
fn a_filter_finds_services_by_the_address_of_a_server() {
    let mut state = start(&[]);
    type_text(&mut state, "/10.9.0.13");
    assert_eq!(selected(&state), "app-13");
}

#[test]
fn keys_for_connections_change_the_query_and_a_late_response_is_dropped() {
    let mut state = start(&[]);
    let before = state.query().connections;
    type_text(&mut state, "bs/198.51.100.0/24");
    press(&mut state, &[Enter]);
    let ViewArgs { which, by, sort } = state.query().connections;
    assert_eq!((which.client.as_deref(), by, sort), (Some("198.51.100.0/24"), Some(By::Server), Sort::Bytes));
    list(&mut state, "198.51.100.9");
    state.update(Update::Connections(before, Ok(Connections::default())));
    assert_shows(&state, &["198.51.100.9"]);
}

#[test]
fn a_pause_holds_the_figures_and_its_end_shows_the_newest() {
    let mut state = start(&[]);
    type_text(&mut state, "p");
    state.tick(Duration::from_secs(30), 24);
    state.update(Update::Overview(Ok(Box::new(overview(&["app-3"])))));
    list(&mut state, "192.0.2.8");
    assert_shows(&state, &["PAUSED 30s", "all 21 services are up", "192.0.2.7"]);
    type_text(&mut state, "p");
    assert_shows(&state, &["1 of 21 services is down"]);
}

#[test]
fn the_verdict_of_a_silent_node_is_unknown_until_it_responds_again() {
    let mut state = start(&[]);
    state.tick(EVERY, 24);
    state.update(Update::Overview(Err("connection refused".into())));
    assert_shows(&state, &[" OK "]);
    state.tick(Duration::from_secs(9), 24);
    assert_shows(&state, &["UNKNOWN  lb1 has not responded for 9s: connection refused", "app-20"]);
    assert!(draw(&state, (80, 24), true).content.iter().all(|cell| cell.fg != Color::Green));
    state.update(Update::Overview(Ok(Box::new(overview(&[])))));
    assert_shows(&state, &[" OK "]);
}

#[test]
fn help_and_details_cover_the_screen_until_the_next_key() {
    let mut state = start(&[]);
    type_text(&mut state, "?");
    assert_shows(&state, &["change the order"]);
    press(&mut state, &[Char('q'), Tab, Enter]);
    assert_shows(&state, &["CLIENT       192.0.2.7"]);
    type_text(&mut state, "xq");
    assert!(state.has_quit);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn any_keys_at_any_size_draw_hostile_names_as_text(
        keys in prop::collection::vec(prop::sample::select(vec![
            Down, End, Enter, Esc, Tab, KeyCode::BackTab, KeyCode::PageUp, KeyCode::Backspace,
            Char('/'), Char('?'), Char('s'), Char('b'), Char('p'), Char('語'),
        ]), 1..12),
        size in (0..100_u16, 0..30_u16),
    ) {
        let mut hostile = overview(&["app-3"]);
        let facts = &mut hostile.status.facts;
        for name in [&mut facts.cluster, &mut facts.members[1].name, &mut facts.services[3].name] {
            *name = HOSTILE.repeat(9);
        }
        hostile.status = Status::of(hostile.status.facts);
        let mut state = State::new(hostile, ViewArgs::default(), EVERY);
        for key in keys {
            list(&mut state, HOSTILE);
            press(&mut state, &[key]);
            let is_text = |c: char| !c.is_control() && c != '\u{202e}';
            prop_assert!(draw(&state, size, true).content.iter().all(|cell| cell.symbol().chars().all(is_text)));
        }
    }
}
