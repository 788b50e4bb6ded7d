//! The state of `cygnet top`: the latest data, and the effect of keys. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use clap::ValueEnum;
use cygnet_daemon::types::connections::{By, Connections, Sort};
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::pane::{Kind, Pane, Row};
use super::panes::{self, Order};
use super::source::{Overview, Search};
use crate::connections::{ViewArgs, name};

/// Data count as old when an update is this late. An upgrade of the node takes less.
const LATE: Duration = Duration::from_secs(2);
/// Longer than any name or network.
const FILTER_CHARS_MAX: usize = 256;

/// The data that the screen needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Query {
    pub(super) service: Option<String>,
    pub(super) search: Search,
    pub(super) connections: ViewArgs,
}

/// A response of the node, or the reason why there is none.
pub(super) enum Update {
    Overview(Result<Box<Overview>, String>),
    Connections(ViewArgs, Result<Connections, String>),
}

/// The meaning of the next key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Browse,
    Filter,
    Help,
    /// All columns of a row, with their titles.
    Details(Vec<(&'static str, String)>),
}

/// The operator's choices for one pane.
#[derive(Clone, Debug, Default)]
struct Choices {
    /// The key and the last position of the selected row. `None`: the first row, whichever that is.
    selected: Option<(String, usize)>,
    filter: String,
    order: Order,
}

/// All services, or one of them.
#[derive(Debug)]
struct Page {
    service: Option<String>,
    focus: Kind,
    choices: BTreeMap<Kind, Choices>,
}

pub(super) struct State {
    pub(super) overview: Box<Overview>,
    connections: Option<(ViewArgs, Result<Connections, String>)>,
    pub(super) panes: Vec<Pane>,
    pub(super) mode: Mode,
    pub(super) has_quit: bool,
    page: Page,
    /// The page of all services, while one is open.
    previous: Option<Page>,
    view: ViewArgs,
    /// The number of rows for Page Up and Page Down.
    page_rows: isize,
    every: Duration,
    /// Times since the start.
    now: Duration,
    responded: Duration,
    paused: Option<Duration>,
    /// The newest overview that arrived during the pause.
    held: Option<Box<Overview>>,
    error: Option<String>,
}

impl State {
    pub(super) fn new(overview: Overview, view: ViewArgs, every: Duration) -> Self {
        // These options are all about connections.
        let focus = if view == ViewArgs::default() { Kind::Services } else { Kind::Connections };
        let mut state = Self {
            overview: Box::new(overview),
            connections: None,
            panes: Vec::new(),
            mode: Mode::Browse,
            has_quit: false,
            page: Page { service: None, focus, choices: BTreeMap::new() },
            previous: None,
            view: ViewArgs { by: view.by.or(Some(By::Client)), ..view },
            page_rows: 1,
            every,
            now: Duration::ZERO,
            responded: Duration::ZERO,
            paused: None,
            held: None,
            error: None,
        };
        state.rebuild();
        state
    }

    pub(super) fn query(&self) -> Query {
        let (service, mut connections) = (self.page.service.clone(), self.view.clone());
        let which = &mut connections.which;
        which.service = service.clone().or(which.service.take());
        which.client = self.client_filter().map(str::to_owned).or(which.client.take());
        let choices = self.page.choices.get(&Kind::Services).filter(|_| self.overview.selection().is_some());
        let search =
            choices.map(|it| Search { text: it.filter.clone(), order: it.order }).unwrap_or_default();
        Query { service, search, connections }
    }

    pub(super) fn focus(&self) -> Kind {
        self.page.focus
    }

    pub(super) fn open_service(&self) -> Option<&str> {
        self.page.service.as_deref()
    }

    pub(super) fn filter(&self, kind: Kind) -> &str {
        self.page.choices.get(&kind).map_or("", |choices| &choices.filter)
    }

    /// The position of the selected row. If that row has gone, the one in its place is selected.
    pub(super) fn cursor(&self, pane: &Pane) -> usize {
        let Some((key, last)) = self.page.choices.get(&pane.kind).and_then(|it| it.selected.as_ref()) else {
            return 0;
        };
        let at = pane.rows.iter().position(|row| row.key == *key);
        at.unwrap_or((*last).min(pane.rows.len().saturating_sub(1)))
    }

    pub(super) fn paused_for(&self) -> Option<Duration> {
        self.paused.map(|since| self.now.saturating_sub(since))
    }

    /// For how long the node has not responded, and the last error, if that is longer than usual.
    pub(super) fn silence(&self) -> Option<(Duration, Option<&str>)> {
        let age = self.now.saturating_sub(self.responded);
        (age > self.every + LATE).then_some((age, self.error.as_deref()))
    }

    /// Sets the time since the start, and the height of the screen.
    pub(super) fn tick(&mut self, now: Duration, height: u16) {
        (self.now, self.page_rows) = (now, (height / 3).max(1) as isize);
    }

    /// Shows new data. During a pause, only those that a key has requested.
    pub(super) fn update(&mut self, update: Update) {
        match update {
            Update::Overview(Err(error)) => return self.error = Some(error),
            Update::Overview(Ok(overview)) => {
                (self.responded, self.error) = (self.now, None);
                let is_requested = self.page.service.is_some() && self.page.service != self.overview.service;
                if self.paused.is_some() && !is_requested {
                    return self.held = Some(overview);
                }
                (self.overview, self.held) = (overview, None);
            }
            Update::Connections(view, response) => {
                let has_rows = matches!(&self.connections, Some((shown, Ok(_))) if *shown == view);
                // The last rows are worth more than the error of a node that is down, which the headline has.
                let keeps = self.paused.is_some() || (response.is_err() && self.error.is_some());
                if view != self.query().connections || (has_rows && keeps) {
                    return;
                }
                self.connections = Some((view, response));
            }
        }
        self.rebuild();
    }

    pub(super) fn press(&mut self, key: KeyEvent) {
        match (&self.mode, key.code) {
            (_, KeyCode::Char('c' | 'd')) if key.modifiers == KeyModifiers::CONTROL => self.has_quit = true,
            (_, KeyCode::Char(_)) if key.modifiers.contains(KeyModifiers::CONTROL) => {}
            (Mode::Filter, code) => self.edit_filter(code),
            (Mode::Help | Mode::Details(_), _) => self.mode = Mode::Browse,
            (Mode::Browse, code) => self.browse(code),
        }
    }

    fn browse(&mut self, key: KeyCode) {
        match key {
            KeyCode::Char('q' | 'Q') => self.has_quit = true,
            KeyCode::Char('?' | 'h') | KeyCode::F(1) => self.mode = Mode::Help,
            KeyCode::Char('/') => self.mode = Mode::Filter,
            KeyCode::Up | KeyCode::Char('k') => self.scroll(-1),
            KeyCode::Down | KeyCode::Char('j') => self.scroll(1),
            KeyCode::PageUp => self.scroll(-self.page_rows),
            KeyCode::PageDown => self.scroll(self.page_rows),
            KeyCode::Home | KeyCode::Char('g') => self.scroll(isize::MIN),
            KeyCode::End | KeyCode::Char('G') => self.scroll(isize::MAX),
            KeyCode::Tab => self.move_focus(1),
            KeyCode::BackTab => self.move_focus(self.panes.len() - 1),
            KeyCode::Enter | KeyCode::Right => self.open(),
            KeyCode::Esc | KeyCode::Left | KeyCode::Backspace => self.back(),
            KeyCode::Char('s') => self.sort(),
            KeyCode::Char('b') => {
                self.view.by = Some(next(By::value_variants(), self.view.by.unwrap_or_default()));
                self.page.focus = Kind::Connections;
                self.restart_pane();
            }
            KeyCode::Char('p' | ' ') => self.toggle_pause(),
            _ => {}
        }
    }

    fn edit_filter(&mut self, key: KeyCode) {
        let filter = &mut self.choices().filter;
        match key {
            KeyCode::Char(c) if filter.chars().count() < FILTER_CHARS_MAX => filter.push(c),
            KeyCode::Backspace => _ = filter.pop(),
            KeyCode::Esc => filter.clear(),
            KeyCode::Enter => {}
            _ => return,
        }
        if matches!(key, KeyCode::Enter | KeyCode::Esc) {
            self.mode = Mode::Browse;
        }
        self.restart_pane();
    }

    fn choices(&mut self) -> &mut Choices {
        self.page.choices.entry(self.page.focus).or_default()
    }

    fn focused(&self) -> Option<&Pane> {
        self.panes.iter().find(|pane| pane.kind == self.page.focus)
    }

    fn scroll(&mut self, rows: isize) {
        let Some(pane) = self.focused() else { return };
        let at = self.cursor(pane).saturating_add_signed(rows).min(pane.rows.len().saturating_sub(1));
        let selected = pane.rows.get(at).filter(|_| at > 0).map(|row| (row.key.clone(), at));
        self.choices().selected = selected;
    }

    fn move_focus(&mut self, steps: usize) {
        let at = self.panes.iter().position(|pane| pane.kind == self.page.focus).unwrap_or(0);
        self.page.focus = self.panes[(at + steps) % self.panes.len()].kind;
    }

    /// Opens the selected service, or shows the selected row in full.
    fn open(&mut self) {
        let Some(pane) = self.focused() else { return };
        let Some(Row { key, cells, note, .. }) = pane.rows.get(self.cursor(pane)) else { return };
        if pane.kind == Kind::Services && self.page.service.is_none() {
            let page = Page { service: Some(key.clone()), focus: Kind::Servers, choices: BTreeMap::new() };
            self.previous = Some(std::mem::replace(&mut self.page, page));
            return self.rebuild();
        }
        let fields = pane.columns.iter().zip(cells).map(|(column, cell)| (column.head, cell.text.clone()));
        self.mode =
            Mode::Details(fields.chain([("", note.clone())]).filter(|(_, text)| !text.is_empty()).collect());
    }

    /// Clears the filter, or else returns to all services.
    fn back(&mut self) {
        if std::mem::take(&mut self.choices().filter).is_empty()
            && let Some(previous) = self.previous.take()
        {
            self.page = previous;
        }
        self.rebuild();
    }

    fn sort(&mut self) {
        match self.page.focus {
            Kind::Services | Kind::Servers => self.choices().order = next(&Order::ALL, self.choices().order),
            Kind::Connections => self.view.sort = next(Sort::value_variants(), self.view.sort),
            Kind::Problems | Kind::Events => return,
        }
        self.restart_pane();
    }

    fn toggle_pause(&mut self) {
        self.paused = self.paused.xor(Some(self.now));
        if let Some(overview) = self.held.take() {
            self.overview = overview;
            self.rebuild();
        }
    }

    /// Shows the focused pane from its first row, after its rows have changed.
    fn restart_pane(&mut self) {
        self.choices().selected = None;
        self.rebuild();
    }

    /// The filter of the connections if it is an address or a network. The node then searches all connections, not only
    /// the busiest.
    fn client_filter(&self) -> Option<&str> {
        let filter = self.filter(Kind::Connections);
        let (address, prefix) = filter.split_once('/').unwrap_or((filter, "0"));
        let is_typed = self.mode != Mode::Filter || self.page.focus != Kind::Connections;
        (is_typed && address.parse::<IpAddr>().is_ok() && prefix.parse::<u8>().is_ok()).then_some(filter)
    }

    fn rebuild(&mut self) {
        let (overview, service, view) = (&*self.overview, self.open_service(), self.query().connections);
        let order = |kind| self.page.choices.get(&kind).map(|it| it.order).unwrap_or_default();
        let response = self.connections.as_ref().filter(|(of, _)| *of == view).map(|(_, response)| response);
        let mut connections = panes::connections(response);
        connections.detail.insert_str(0, &describe_view(&view));
        let all = [
            Some(panes::problems(overview, service)).filter(|pane| !pane.rows.is_empty()),
            Some(panes::services(overview, service, order(Kind::Services))),
            service.map(|service| panes::servers(overview, service, order(Kind::Servers))),
            Some(connections),
            Some(panes::events(overview, service)),
        ];
        let mut all: Vec<Pane> = all.into_iter().flatten().collect();
        for pane in &mut all {
            let is_applied = pane.kind == Kind::Connections && self.client_filter().is_some();
            if !self.filter(pane.kind).is_empty() && !is_applied && !pane.rows.is_empty() {
                pane.filter(self.filter(pane.kind));
            }
        }
        self.panes = all;
        if self.focused().is_none() {
            // The last problem is over, and its filter must not hide the next one.
            self.page.choices.remove(&self.page.focus);
            self.page.focus = Kind::Services;
        }
    }
}

/// `per client, by rate, of web`.
fn describe_view(view: &ViewArgs) -> String {
    let ViewArgs { which, by, sort } = view;
    let filters = [&which.client, &which.service, &which.server].into_iter().flatten();
    let filters: String = filters.map(|filter| format!(", of {filter}")).collect();
    let [by, sort] = [name(&by.unwrap_or_default()), name(sort)].map(Option::unwrap_or_default);
    format!("per {by}, by {sort}{filters}")
}

/// The value after `current`; after the last one, the first.
fn next<T: Copy + PartialEq>(all: &[T], current: T) -> T {
    let at = all.iter().position(|value| *value == current).unwrap_or(0);
    all[(at + 1) % all.len()]
}
