//! `cygnet events`.

use std::collections::BTreeSet;
use std::time::Duration;
use std::{io, thread};

use clap::Args;
use cygnet_base::events::Event;
use cygnet_daemon::types::events::{ClusterEvent, ClusterEvents, EVENTS_PAGE_MAX, Events};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Session;
use super::client::with_query;
use super::exit::{CommandResult, Exit};
use super::output::{moment, printable};
use super::when::{When, now};

/// Polling interval of `--follow`.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);
/// Width of the subject column. A longer subject only shifts its own line.
const SUBJECT_WIDTH: usize = 16;
/// Width of the node column. A longer name only shifts its own line.
const NODE_WIDTH: usize = 8;

/// `cygnet events`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
                          cygnet events --follow\n  \
                          cygnet events --cluster --kind active --since 12h    who took an address\n  \
                          cygnet events --cluster --kind command               who changed what\n  \
                          cygnet events --since 02:00 --until 02:30            what happened at 02:13\n\n\
                        Times are UTC. Kinds are: command; active, standby, down, cost (virtual addresses); appeared, changed, \
                        resigned, timed-out, second-holder, second-holder-gone, priority-changed, flapping, nothing-heard \
                        (other routers); server-up, server-down, serving (health checks); and the names of the problems with \
                        advertisements that `cygnet vip` shows.\n\n\
                        With -o json --follow, each event is one line of JSON.")]
pub(super) struct EventsArgs {
    /// Keep running, and show new events as they happen
    #[arg(long, short)]
    pub(super) follow: bool,
    /// Only events with a greater number
    #[arg(long, value_name = "N", default_value_t = 0)]
    after: u64,
    /// Show the events of all nodes, from the shared history, which survives restarts and the loss of a node
    #[arg(long)]
    cluster: bool,
    /// Only events of this kind: command, active, standby, down, second-holder, ...
    #[arg(long, value_name = "KIND")]
    kind: Option<String>,
    /// Only events about this virtual address
    #[arg(long, value_name = "NAME")]
    vip: Option<String>,
    /// Only events from this time on: 02:13, '2026-12-22 02:13', or how long ago, as 30m or 2h
    #[arg(long, value_name = "TIME", value_parser = When::read)]
    since: Option<When>,
    /// Only events until this time, in the format of --since
    #[arg(long, value_name = "TIME", value_parser = When::read)]
    until: Option<When>,
}

impl EventsArgs {
    /// Whether an event matches the filters. `now`: ms since 1970.
    fn matches_filters(&self, event: &Event, now: u64) -> bool {
        let at = |when: &Option<When>| when.map(|when| when.at(now));
        self.kind.as_ref().is_none_or(|kind| event.kind == *kind)
            && self.vip.as_ref().is_none_or(|vip| event.subject == format!("vip {vip}"))
            && at(&self.since).is_none_or(|since| event.unix_ms >= since)
            && at(&self.until).is_none_or(|until| event.unix_ms <= until)
    }
}

pub(super) fn run(args: &EventsArgs, session: &mut Session<'_>) -> CommandResult {
    if args.cluster { show::<ClusterEvents>(args, session) } else { show::<Events>(args, session) }
}

/// A page of events of one node, or of all.
trait Page: DeserializeOwned + Serialize {
    const PATH: &'static str;
    type Item: Serialize;
    fn items(&mut self) -> &mut Vec<Self::Item>;
    /// The newest existing number.
    fn last(&self) -> u64;
    /// A note to print after the last page.
    fn remark(&self) -> Option<String>;
    fn number(item: &Self::Item) -> u64;
    fn node(item: &Self::Item) -> Option<&str>;
    fn event(item: &Self::Item) -> &Event;
}

impl Page for Events {
    const PATH: &'static str = "/v1/events";
    type Item = Event;
    fn items(&mut self) -> &mut Vec<Event> {
        &mut self.events
    }
    fn last(&self) -> u64 {
        self.last
    }
    fn remark(&self) -> Option<String> {
        None
    }
    fn number(item: &Event) -> u64 {
        item.sequence
    }
    fn node(_: &Event) -> Option<&str> {
        None
    }
    fn event(item: &Event) -> &Event {
        item
    }
}

impl Page for ClusterEvents {
    const PATH: &'static str = "/v1/cluster/events";
    type Item = ClusterEvent;
    fn items(&mut self) -> &mut Vec<ClusterEvent> {
        &mut self.events
    }
    fn last(&self) -> u64 {
        self.last
    }
    fn remark(&self) -> Option<String> {
        let Self { waiting, .. } = self;
        let remark =
            || format!("{waiting} newer events of this node are not shared yet; see `cygnet events`");
        (*waiting > 0).then(remark)
    }
    fn number(item: &ClusterEvent) -> u64 {
        item.number
    }
    fn node(item: &ClusterEvent) -> Option<&str> {
        Some(&item.node)
    }
    fn event(item: &ClusterEvent) -> &Event {
        &item.event
    }
}

fn show<P: Page>(args: &EventsArgs, session: &mut Session<'_>) -> CommandResult {
    let mut after = args.after;
    let mut whole: Option<P> = None;
    let mut kinds = BTreeSet::new();
    let now = now();
    loop {
        let query = [("after", Some(after.to_string())), ("limit", Some(EVENTS_PAGE_MAX.to_string()))];
        let mut page: P = session.client.get(&with_query(P::PATH, &query))?;
        // The node has restarted, and counts from 1 again.
        let anew = args.follow && page.last() < after;
        let newest = page.items().last().map_or(after, P::number);
        let more = page.items().len() == EVENTS_PAGE_MAX && newest > after;
        after = if anew { 0 } else { newest };
        kinds.extend(page.items().iter().map(|item| P::event(item).kind.clone()));
        page.items().retain(|item| args.matches_filters(P::event(item), now));
        if args.follow || !session.screen.is_json() {
            for item in page.items() {
                print::<P>(item, args.follow, session)?;
            }
            session.screen.out.flush()?;
        }
        match &mut whole {
            _ if args.follow => {}
            Some(whole) => whole.items().append(page.items()),
            None => whole = Some(page),
        }
        if more || anew {
            continue;
        }
        if !args.follow {
            break;
        }
        thread::sleep(FOLLOW_INTERVAL);
    }
    if let Some(kind) = args.kind.as_ref().filter(|kind| !args.follow && !kinds.contains(*kind)) {
        let known: Vec<&str> = kinds.iter().map(String::as_str).filter(|kind| !kind.is_empty()).collect();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        writeln!(session.screen.err, "no event of the kind {} is kept; there are: {known}", printable(kind))?;
    }
    match whole {
        Some(whole) if session.screen.is_json() => session.screen.json(&whole)?,
        Some(whole) => whole.remark().map_or(Ok(()), |remark| session.screen.line(&remark))?,
        None => {}
    }
    Ok(Exit::Ok)
}

fn print<P: Page>(item: &P::Item, follow: bool, session: &mut Session<'_>) -> io::Result<()> {
    let screen = &mut session.screen;
    if follow && screen.is_json() {
        return writeln!(screen.out, "{}", super::output::printable_json(&serde_json::to_string(item)?));
    }
    let event = P::event(item);
    let word = screen.severity(event.severity);
    let why = if event.why.is_empty() { String::new() } else { format!(" ({})", printable(&event.why)) };
    let (number, time) = (P::number(item), moment(event.unix_ms));
    let (subject, what) = (printable(&event.subject), printable(&event.what));
    let node = P::node(item).map(|node| format!("{:NODE_WIDTH$}  ", printable(node))).unwrap_or_default();
    writeln!(screen.out, "{number:>5}  {time}  {node}{word}  {subject:SUBJECT_WIDTH$}  {what}{why}")
}
