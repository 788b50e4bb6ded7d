//! Runs `cygnet top` on a terminal. Requests, keys and signals have threads of their own, so that a node that hangs
//! delays no key. The threads end with the process.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};
use std::{io, thread};

use cygnet_daemon::base::api::types::ApiError;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::timeout;

use super::state::{Query, State, Update};
use super::terminal::FullScreen;
use super::{INTERVAL_MIN, TopArgs, source, view};
use crate::Session;
use crate::client::Client;
use crate::exit::{CommandResult, Exit};

/// The longest time between two frames, so that ages go on.
const TICK: Duration = Duration::from_millis(250);
/// A thread waits while this many messages are queued.
const MESSAGES_MAX: usize = 64;

enum Message {
    Update(Update),
    Key(KeyEvent),
    Resized,
    Quit,
}

pub(super) fn run(args: &TopArgs, session: &Session<'_>) -> CommandResult {
    let (client, every) = (&session.client, args.every);
    // An unreachable node and a wrong filter are errors of the command, before the screen is taken.
    let overview = source::overview(client, None, &source::Search::default())?;
    source::connections(client, &args.view, Duration::ZERO, std::future::pending)?;
    let mut state = State::new(overview, args.view.clone(), every);
    let (sender, messages) = sync_channel(MESSAGES_MAX);
    let (queries, query) = watch::channel(state.query());
    spawn_fetcher(client, &query, &sender, every, fetch_overview)?;
    spawn_fetcher(client, &query, &sender, every, fetch_connections)?;
    spawn_signal_reader(client, sender.clone())?;
    let mut screen = FullScreen::open()?;
    if screen.has_keyboard {
        thread::Builder::new().spawn(move || read_keys(&sender))?;
    }
    let (start, mut repaint) = (Instant::now(), false);
    while !state.has_quit && args.time.is_none_or(|time| start.elapsed() < time) {
        screen
            .draw(std::mem::take(&mut repaint), |frame| view::draw(frame, &state, session.screen.colour))?;
        let first = messages.recv_timeout(TICK);
        state.tick(start.elapsed(), screen.height());
        for message in first.into_iter().chain(messages.try_iter().take(MESSAGES_MAX)) {
            match message {
                Message::Update(update) => state.update(update),
                Message::Key(key) if key == KeyEvent::new(KeyCode::Char('l'), KeyModifiers::CONTROL) => {
                    repaint = true;
                }
                Message::Key(key) => state.press(key),
                Message::Resized => repaint = true,
                Message::Quit => return Ok(Exit::Ok),
            }
        }
        let wanted = state.query();
        if *queries.borrow() != wanted {
            queries.send_replace(wanted);
        }
    }
    Ok(Exit::Ok)
}

/// Makes one round of requests, which may measure for the given time. `None`: the query has changed meanwhile.
type Fetch = fn(&Client, Query, Duration, &watch::Receiver<Query>) -> Option<Update>;

/// Starts a thread that fetches once in every interval, and at once when the query changes.
fn spawn_fetcher(
    client: &Client,
    queries: &watch::Receiver<Query>,
    sender: &SyncSender<Message>,
    every: Duration,
    fetch: Fetch,
) -> io::Result<()> {
    let (client, mut queries, sender) = (client.try_clone()?, queries.clone(), sender.clone());
    let mut last = None;
    let run = move || loop {
        let (start, query) = (Instant::now(), queries.borrow_and_update().clone());
        // The first response to a key should not take a whole interval.
        let time = if last.replace(query.clone()).as_ref() == Some(&query) { every } else { INTERVAL_MIN };
        let update = fetch(&client, query, time, &queries);
        if update.is_some_and(|update| sender.send(Message::Update(update)).is_err()) {
            return;
        }
        // An error means that the interval is over.
        let _ =
            client.block_on(async { timeout(time.saturating_sub(start.elapsed()), queries.changed()).await });
    };
    thread::Builder::new().spawn(run).map(drop)
}

fn fetch_overview(client: &Client, query: Query, _: Duration, _: &watch::Receiver<Query>) -> Option<Update> {
    Some(Update::Overview(
        source::overview(client, query.service, &query.search).map(Box::new).map_err(describe),
    ))
}

fn fetch_connections(
    client: &Client,
    query: Query,
    over: Duration,
    queries: &watch::Receiver<Query>,
) -> Option<Update> {
    let cancel = || {
        let mut queries = queries.clone();
        async move { drop(queries.changed().await) }
    };
    let response = source::connections(client, &query.connections, over, cancel).transpose()?;
    Some(Update::Connections(query.connections, response.map_err(describe)))
}

fn describe(error: ApiError) -> String {
    error.error
}

/// Turns the signals that would end the process into a message, so that the terminal is restored.
fn spawn_signal_reader(client: &Client, sender: SyncSender<Message>) -> io::Result<()> {
    let client = client.try_clone()?;
    let listen = |kind| client.block_on(async { signal(kind) });
    let (mut hangup, mut interrupt) = (listen(SignalKind::hangup())?, listen(SignalKind::interrupt())?);
    let (mut quit, mut terminate) = (listen(SignalKind::quit())?, listen(SignalKind::terminate())?);
    let run = move || {
        client.block_on(async {
            tokio::select! {
                _ = hangup.recv() => {}
                _ = interrupt.recv() => {}
                _ = quit.recv() => {}
                _ = terminate.recv() => {}
            }
        });
        // The screen may have been closed already.
        let _ = sender.send(Message::Quit);
    };
    thread::Builder::new().spawn(run).map(drop)
}

fn read_keys(sender: &SyncSender<Message>) {
    loop {
        let message = match event::read() {
            Ok(Event::Key(key)) => Message::Key(key),
            Ok(Event::Resize(..)) => Message::Resized,
            Ok(_) => continue,
            Err(_) => Message::Quit,
        };
        if sender.send(message).is_err() {
            return;
        }
    }
}
