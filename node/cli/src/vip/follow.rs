//! `cygnet vip follow`: prints changes of the virtual addresses as they happen.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use std::{io, thread};

use clap::Args;
use cygnet_base::events::{Event, Severity};
use cygnet_daemon::reporting::status::Vips;
use cygnet_daemon::types::events::{EVENTS_PAGE_MAX, Events};
use cygnet_ha::vip::{Role, VipView};
use serde::Serialize;

use crate::Session;
use crate::client::with_query;
use crate::exit::{CommandResult, Exit, Stop};
use crate::output::{Colour, Screen, moment, printable};
use crate::when::now;

/// Polling interval. The node updates its views as often.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Width of the subject column. A longer subject only shifts its own line.
const SUBJECT_WIDTH: usize = 12;

/// `cygnet vip follow`.
#[derive(Debug, Args)]
#[command(after_help = "Example: cygnet vip follow --for 10m -o json\n\n\
                        With -o json, each line is one object: `state` when a role, the active node or a rival changes (and \
                        once at the beginning), `event` for what the node noticed.")]
pub(super) struct FollowArgs {
    /// End after this time
    #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
    time: Option<Duration>,
}

/// The fields whose change is printed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct State {
    vip: String,
    role: Role,
    holder: Option<std::net::IpAddr>,
    holder_priority: Option<u8>,
    rivals: Vec<std::net::IpAddr>,
    reason: String,
}

impl State {
    fn of(view: &VipView) -> Self {
        Self {
            vip: view.name.clone(),
            role: view.role,
            holder: view.holder,
            holder_priority: view.holder_priority,
            rivals: view.rivals.clone(),
            reason: view.reason.clone(),
        }
    }
}

pub(super) fn run(args: &FollowArgs, session: &mut Session<'_>) -> CommandResult {
    let end = args.time.map(|time| Instant::now() + time);
    // Only events from now on are printed.
    let mut after = fetch_events(u64::MAX, session)?.last;
    let mut known: BTreeMap<String, State> = BTreeMap::new();
    loop {
        let Vips { vips } = session.client.get("/v1/vips")?;
        let page = fetch_events(after, session)?;
        let screen = &mut session.screen;
        for event in page.events.iter().filter(|event| is_about_an_address(event)) {
            print_event(event, screen)?;
        }
        // A restarted node counts from 1 again. Its events are printed from the first one.
        let newest = page.events.last().map(|event| event.sequence);
        after = if page.last < after { 0 } else { newest.unwrap_or(after) };
        for view in &vips {
            let state = State::of(view);
            if known.get(&view.name) != Some(&state) {
                print_state(&state, screen)?;
                known.insert(view.name.clone(), state);
            }
        }
        known.retain(|name, _| vips.iter().any(|view| view.name == *name));
        screen.out.flush()?;
        if end.is_some_and(|end| Instant::now() >= end) {
            return Ok(Exit::Ok);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn fetch_events(after: u64, session: &Session<'_>) -> Result<Events, Stop> {
    let query = [("after", Some(after.to_string())), ("limit", Some(EVENTS_PAGE_MAX.to_string()))];
    Ok(session.client.get(&with_query("/v1/events", &query))?)
}

/// Whether an event is about an address or its interface.
fn is_about_an_address(event: &Event) -> bool {
    ["vip", "interface"].contains(&event.subject.split(' ').next().unwrap_or_default())
}

fn print_state(state: &State, screen: &mut Screen<'_>) -> io::Result<()> {
    let unix_ms = now();
    if screen.is_json() {
        #[derive(Serialize)]
        struct Dated<'s> {
            unix_ms: u64,
            #[serde(flatten)]
            state: &'s State,
        }
        return screen.object("state", &Dated { unix_ms, state });
    }
    let colour = match state.role {
        _ if !state.rivals.is_empty() => Some(Colour::Bad),
        Role::Active => Some(Colour::Good),
        Role::Standby => None,
        Role::Down => Some(Colour::Bad),
    };
    let role = screen.paint(&format!("{:7}", state.role.word()), colour);
    let holder = match (state.holder, state.holder_priority) {
        (Some(holder), Some(priority)) => format!("held by {holder} ({priority})"),
        (Some(holder), None) => format!("held by {holder}"),
        (None, _) => "held by nobody".to_owned(),
    };
    let rivals: Vec<String> = state.rivals.iter().map(ToString::to_string).collect();
    let rivals =
        if rivals.is_empty() { String::new() } else { format!(", claimed by {}", rivals.join(" and ")) };
    let (time, subject) = (moment(unix_ms), printable(&format!("vip {}", state.vip)));
    let reason = printable(&state.reason);
    writeln!(screen.out, "{time}  {role}  {subject:SUBJECT_WIDTH$}  here; {holder}{rivals} ({reason})")
}

fn print_event(event: &Event, screen: &mut Screen<'_>) -> io::Result<()> {
    if screen.is_json() {
        /// `kind` is the type of the line here. The event's own kind is called `name`, as in `vip replay`.
        #[derive(Serialize)]
        struct Named<'e> {
            sequence: u64,
            unix_ms: u64,
            severity: Severity,
            subject: &'e str,
            name: &'e str,
            what: &'e str,
            why: &'e str,
        }
        let Event { sequence, unix_ms, severity, ref subject, ref kind, ref what, ref why } = *event;
        let named = Named { sequence, unix_ms, severity, subject, name: kind, what, why };
        return screen.object("event", &named);
    }
    let word = screen.severity(event.severity);
    let why = if event.why.is_empty() { String::new() } else { format!(" ({})", printable(&event.why)) };
    let (time, subject, what) = (moment(event.unix_ms), printable(&event.subject), printable(&event.what));
    writeln!(screen.out, "{time}  {word}  {subject:SUBJECT_WIDTH$}  {what}{why}")
}
