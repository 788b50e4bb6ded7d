//! `cygnet top`: the busiest clients and the state of the cluster, live.

use std::io;
use std::time::{Duration, Instant};

use clap::Args;
use cygnet_ha::events::Event;
use rustix::termios::tcgetwinsize;

use super::client::with_query;
use super::connections::{ViewArgs, empty_message, fetch, silent, table};
use super::exit::{Exit, Outcome, Stop};
use super::keyboard::Keyboard;
use super::output::{Cell, Colour, ColumnSpec, Format, Screen, Table, moment, printable};
use super::{Session, counts, status};
use cygnet_daemon::api::types::{ApiError, ErrorCode};
use cygnet_daemon::connections::types::{By, Connections};
use cygnet_daemon::events::types::Events;
use cygnet_daemon::responses::types::{RecentResponses, ResponseCount};
use cygnet_daemon::status::Status;

/// The size of a terminal that reports none.
const DEFAULT_SIZE: (usize, usize) = (80, 24);
/// How many reasons for the verdict, and events, are shown.
const REASONS_SHOWN: usize = 2;
const EVENTS_SHOWN: usize = 4;
/// The number of recent events that are fetched to find those to show.
const EVENTS_READ: u64 = 100;
/// Minimum number of events, even if fewer services fit then.
const EVENTS_MIN: usize = 2;
/// The table of services normally gets the height of the screen divided by this.
const SERVICES_HEIGHT_DIVISOR: usize = 3;
/// The table of HTTP responses gets at most the height of the screen divided by this.
const RESPONSES_HEIGHT_DIVISOR: usize = 6;
/// Minimum number of rows before any event is shown.
const ROWS_MIN: usize = 5;
/// The lines around the rows: an empty one, the header, another empty one, and the last line of the screen.
const FRAME_LINES: usize = 4;
/// The shortest interval. With many connections, each refresh costs the workers some time.
const INTERVAL_MIN: Duration = Duration::from_millis(500);

/// `cygnet top`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  cygnet top                             # the clients that cause the most traffic\n  \
                        cygnet top --by service --every 5s\n\n\
                        q or Ctrl-C ends it. Without a terminal, it prints one picture."
)]
pub(super) struct TopArgs {
    #[command(flatten)]
    view: ViewArgs,
    /// The refresh interval, over which rates are measured
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_interval)]
    every: Duration,
    /// End after this time
    #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
    time: Option<Duration>,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let time = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let is_fit = (INTERVAL_MIN..=Duration::from_secs(10)).contains(&time);
    if is_fit { Ok(time) } else { Err("write 500ms to 10s".to_owned()) }
}

/// Width and height; `None`: the output is no terminal.
fn terminal_size() -> Option<(usize, usize)> {
    let size = tcgetwinsize(io::stdout()).ok()?;
    let or = |given: u16, otherwise| if given == 0 { otherwise } else { usize::from(given) };
    Some((or(size.ws_col, DEFAULT_SIZE.0), or(size.ws_row, DEFAULT_SIZE.1)))
}

pub(super) fn run(args: &TopArgs, session: &mut Session<'_>) -> Outcome {
    if session.screen.is_json() {
        let remedy = "use `cygnet connections list -o json` and `cygnet status -o json`";
        return Err(ApiError::new(ErrorCode::Usage, "this view is for people", remedy).into());
    }
    let end = args.time.map(|time| Instant::now() + time);
    let mut recent = RecentEvents::default();
    let keyboard = terminal_size().and_then(|_| Keyboard::open());
    let quit = || async {
        match &keyboard {
            Some(keyboard) => keyboard.quit().await,
            None => std::future::pending().await,
        }
    };
    loop {
        let size = terminal_size();
        let (width, height) = size.unwrap_or(DEFAULT_SIZE);
        let get = |path: &str| session.client.get_unless::<Connections>(path, args.every, quit());
        let Some(response) = fetch(&args.view, By::Client, height, args.every, get)? else {
            writeln!(session.screen.out)?;
            return Ok(Exit::Ok);
        };
        let mut status: Status = session.client.get("/v1/status")?;
        let reasons = status.reasons.len();
        counts::complete(&mut status, session)?;
        // The lines below the rows name the nodes that were not counted.
        status.reasons.truncate(reasons);
        recent.refresh(session)?;
        let responses = render_responses(height / RESPONSES_HEIGHT_DIVISOR, session)?;
        let lines = render_screen(&status, responses, &response, &recent.events, height, session)?;
        let out = &mut session.screen.out;
        if size.is_some() {
            // Draw from the top left, and clear the old content line by line to avoid flicker.
            write!(out, "\x1b[H")?;
            for (at, line) in lines.iter().take(height).enumerate() {
                let end = if at == 0 { "" } else { "\n" };
                write!(out, "{end}{}\x1b[K", truncate_line(line, width))?;
            }
            write!(out, "\x1b[J")?;
        } else {
            lines.iter().try_for_each(|line| writeln!(out, "{line}"))?;
        }
        out.flush()?;
        if size.is_none() && end.is_none() || end.is_some_and(|end| Instant::now() >= end) {
            if size.is_some() {
                writeln!(session.screen.out)?;
            }
            return Ok(Exit::Ok);
        }
    }
}

/// The latest events of the node, without the successful runs of hooks, which only repeat other events.
#[derive(Default)]
struct RecentEvents {
    events: Vec<Event>,
    /// The number of the last event that was read.
    last: u64,
}

impl RecentEvents {
    fn refresh(&mut self, session: &Session<'_>) -> Result<(), Stop> {
        let fetch = |after: u64| -> Result<Events, Stop> {
            let query = [("after", Some(after.to_string())), ("limit", None)];
            Ok(session.client.get(&with_query("/v1/events", &query))?)
        };
        let last = fetch(u64::MAX)?.last;
        if last != self.last {
            self.events = fetch(last.saturating_sub(EVENTS_READ))?.events;
            self.events.retain(|event| event.kind != "hook-ran");
            self.events.drain(..self.events.len().saturating_sub(EVENTS_SHOWN));
            self.last = last;
        }
        Ok(())
    }
}

/// The lines with the recent HTTP responses of at most `most` services and servers; none if there were no responses.
fn render_responses(most: usize, session: &Session<'_>) -> Result<Vec<String>, Stop> {
    let recent: RecentResponses = match session.client.get("/v1/responses") {
        // The node runs an older version.
        Err(error) if error.code == ErrorCode::NotFound => return Ok(Vec::new()),
        recent => recent?,
    };
    if recent.counts.is_empty() {
        return Ok(Vec::new());
    }
    let columns: [ColumnSpec<'_, ResponseCount>; 6] = [
        ("RESPONSES IN 30 S", &|count| Cell::from(&count.service)),
        ("SERVER", &|count| Cell::from(count.server.as_deref().unwrap_or("(total)"))),
        (">2XX", &|count| Cell::from(count.by_class[1])),
        (">3XX", &|count| Cell::from(count.by_class[2])),
        (">4XX", &|count| Cell::from(count.by_class[3])),
        (">5XX", &|count| match count.errors() {
            0 => Cell::from(0_u64),
            errors => Cell::coloured(errors.to_string(), Colour::Warning),
        }),
    ];
    let (mut text, err, colour) = (Vec::new(), &mut io::sink(), session.screen.colour);
    let mut screen = Screen { format: Format::Table, colour, folds: true, out: &mut text, err };
    screen.line("")?;
    screen.table(&Table::of(recent.counts.iter().take(most.max(1)), &columns))?;
    Ok(screen_lines(&text))
}

fn render_screen(
    status: &Status,
    responses: Vec<String>,
    response: &Connections,
    events: &[Event],
    height: usize,
    session: &Session<'_>,
) -> io::Result<Vec<String>> {
    let (mut text, mut errors) = (Vec::new(), Vec::new());
    let format = if session.screen.is_wide() { Format::Wide } else { Format::Table };
    let colour = session.screen.colour;
    let mut screen = Screen { format, colour, folds: true, out: &mut text, err: &mut errors };
    status::verdict(status, REASONS_SHOWN, &mut screen)?;
    screen.line("")?;
    let heading = screen_lines(&text).len() + responses.len();
    // Services may also take the lines that nothing else needs.
    let others =
        heading + FRAME_LINES + response.rows.len().max(ROWS_MIN) + response.silent.len() + events.len();
    let needed = heading + FRAME_LINES + ROWS_MIN + response.silent.len() + events.len().min(EVENTS_MIN);
    let share = (height / SERVICES_HEIGHT_DIVISOR).min(height.saturating_sub(needed));
    let most = share.max(height.saturating_sub(others)).saturating_sub(2).max(1);
    let mut screen = Screen { format, colour, folds: true, out: &mut text, err: &mut errors };
    let (services, left_out) = status::services(status, false, (most, most));
    screen.table(&services)?;
    if left_out > 0 {
        screen.line(&format!("and {left_out} more: cygnet status -o wide"))?;
    }
    let above = [screen_lines(&text), responses].concat();
    let available = height.saturating_sub(above.len() + FRAME_LINES + response.silent.len());
    // The rows take precedence over the events.
    let events = &events
        [events.len() - events.len().min(available.saturating_sub(response.rows.len().clamp(1, ROWS_MIN)))..];
    let left = available.saturating_sub(events.len()).max(1);
    let mut rows = Vec::new();
    let mut screen = Screen { format, colour, folds: true, out: &mut rows, err: &mut errors };
    screen.line("")?;
    if response.rows.is_empty() {
        screen.line(&empty_message(response))?;
    } else {
        let shown =
            Connections { rows: response.rows.iter().take(left).cloned().collect(), ..response.clone() };
        screen.table(&table(&shown))?;
    }
    silent(response, &mut screen)?;
    screen.line("")?;
    for event in events {
        let (time, subject) = (moment(event.unix_ms), printable(&event.subject));
        let word = screen.severity(event.severity);
        let why = if event.why.is_empty() { String::new() } else { format!(" ({})", printable(&event.why)) };
        writeln!(screen.out, "{}  {word}  {subject}  {}{why}", &time[11..19], printable(&event.what))?;
    }
    let mut lines = above;
    lines.extend(screen_lines(&rows));
    Ok(lines)
}

fn screen_lines(text: &[u8]) -> Vec<String> {
    String::from_utf8_lossy(text).lines().map(ToOwned::to_owned).collect()
}

/// Truncates a line to the width. Colour codes do not count, and are reset at the end.
fn truncate_line(line: &str, width: usize) -> String {
    let (mut available, mut is_colour, mut shown) = (width, false, String::new());
    for c in line.chars() {
        match c {
            '\x1b' => is_colour = true,
            'm' if is_colour => {
                is_colour = false;
                shown.push(c);
                continue;
            }
            _ if is_colour => {}
            _ if available == 0 => continue,
            _ => available -= 1,
        }
        shown.push(c);
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::truncate_line;

    #[test]
    fn a_line_is_cut_at_the_width_and_its_colours_end() {
        assert_eq!(truncate_line("abcdef", 4), "abcd");
        assert_eq!(truncate_line("ab\x1b[31mcdef\x1b[0m g", 4), "ab\x1b[31mcd\x1b[0m");
        assert_eq!(truncate_line("schön", 80), "schön");
    }
}
