//! The output of `cygnet top` without a terminal: plain text of the size of a small screen.

use std::io;
use std::time::Instant;

use cygnet_base::events::Event;
use cygnet_daemon::reporting::status::Status;
use cygnet_daemon::types::connections::{By, Connections};
use cygnet_daemon::types::responses::ResponseCount;

use super::{TopArgs, source};
use crate::connections::{empty_message, fetch, silent, table};
use crate::exit::{CommandResult, Exit, Stop};
use crate::output::{Cell, Colour, ColumnSpec, Format, Screen, Table, moment, printable};
use crate::{Session, counts, status};

/// The number of lines.
const HEIGHT: usize = 24;
/// How many reasons for the verdict, and events, are shown.
const REASONS_SHOWN: usize = 2;
const EVENTS_SHOWN: usize = 4;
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

/// Prints the text once, or with `--for` after every interval.
pub(super) fn run(args: &TopArgs, session: &mut Session<'_>) -> CommandResult {
    let start = Instant::now();
    loop {
        let get = |path: &str| session.client.get_unless(path, args.every, std::future::pending());
        let response: Connections =
            fetch(&args.view, By::Client, HEIGHT, args.every, get)?.unwrap_or_default();
        let mut status: Status = session.client.get("/v1/status")?;
        let reasons = status.reasons.len();
        counts::complete(&mut status, session)?;
        // The lines below the rows name the nodes that were not counted.
        status.reasons.truncate(reasons);
        let events = source::events(&session.client)?;
        let events = &events[events.len().saturating_sub(EVENTS_SHOWN)..];
        let responses = render_responses(HEIGHT / RESPONSES_HEIGHT_DIVISOR, session)?;
        for line in render_screen(&status, responses, &response, events, session)? {
            writeln!(session.screen.out, "{line}")?;
        }
        session.screen.out.flush()?;
        if args.time.is_none_or(|time| start.elapsed() >= time) {
            return Ok(Exit::Ok);
        }
    }
}

/// The lines with the recent HTTP responses of at most `most` services and servers; none if there were no responses.
fn render_responses(most: usize, session: &Session<'_>) -> Result<Vec<String>, Stop> {
    let counts = source::responses(&session.client)?;
    if counts.is_empty() {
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
    screen.table(&Table::of(counts.iter().take(most.max(1)), &columns))?;
    Ok(screen_lines(&text))
}

fn render_screen(
    status: &Status,
    responses: Vec<String>,
    response: &Connections,
    events: &[Event],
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
    let share = (HEIGHT / SERVICES_HEIGHT_DIVISOR).min(HEIGHT.saturating_sub(needed));
    let most = share.max(HEIGHT.saturating_sub(others)).saturating_sub(2).max(1);
    let mut screen = Screen { format, colour, folds: true, out: &mut text, err: &mut errors };
    let (services, left_out) = status::services(status, false, status::Totals::OnlyWide, (most, most));
    screen.table(&services)?;
    if left_out > 0 {
        screen.line(&format!("and {left_out} more: cygnet status -o wide"))?;
    }
    let above = [screen_lines(&text), responses].concat();
    let available = HEIGHT.saturating_sub(above.len() + FRAME_LINES + response.silent.len());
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
