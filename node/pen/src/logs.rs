//! The request log, to a file or as datagrams to another machine, and the dumps of debug level 3.
//!
//! Workers put lines into a queue and never wait. One thread writes them. The queue has two limits
//! ([`LINES_MAX`], [`BYTES_MAX`]); lines beyond these are dropped, counted and reported.

mod sink;

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::messages::Messages;
pub(super) use sink::{Sink, TEXT_MAX, beginning};

/// Maximum number of lines in the queue.
const LINES_MAX: usize = 8192;
/// Maximum number of bytes in the queue, because dumps are long.
const BYTES_MAX: usize = 8 * 1024 * 1024;
/// A file is flushed after this time without a new line.
const FLUSH_AFTER: Duration = Duration::from_secs(1);
/// Minimum interval between two reports about dropped lines.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// A line of the request log.
#[derive(Debug)]
pub(super) struct Line {
    pub(super) client: IpAddr,
    /// The time, seconds since 1970.
    pub(super) unix: i64,
    /// The address of the server that gets the request.
    pub(super) server: Arc<str>,
    /// The beginning of the request.
    pub(super) text: Box<[u8]>,
}

#[derive(Debug)]
enum Entry {
    Line(Line),
    Dump { bytes: Box<[u8]>, ascii: bool },
    Switch(Option<Sink>),
    End,
}

/// The workers' side of the log.
#[derive(Debug)]
pub(super) struct Logs {
    queue: SyncSender<Entry>,
    waiting_bytes: Arc<AtomicUsize>,
    lost: Arc<AtomicU64>,
    /// Whether lines are logged.
    open: AtomicBool,
}

/// The thread that writes the log.
#[derive(Debug)]
pub(super) struct Writer(JoinHandle<()>);

impl Logs {
    /// Starts the thread. Nothing is logged before the first [`Logs::switch`].
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub(super) fn start(messages: Messages) -> io::Result<(Self, Writer)> {
        let (queue, entries) = sync_channel(LINES_MAX);
        let logs =
            Self { queue, waiting_bytes: Arc::default(), lost: Arc::default(), open: AtomicBool::new(false) };
        let writer = LogThread {
            waiting_bytes: Arc::clone(&logs.waiting_bytes),
            lost: Arc::clone(&logs.lost),
            messages,
            sink: None,
            last_drop_report: None,
            failing: false,
        };
        let thread =
            std::thread::Builder::new().name("log".to_owned()).spawn(move || writer.run(&entries))?;
        Ok((logs, Writer(thread)))
    }

    /// Switches the log to another destination, or off. Waits while the queue is full, but not for workers.
    pub(super) fn switch(&self, sink: Option<Sink>) {
        self.open.store(sink.is_some(), Ordering::Relaxed);
        // The thread ends after this value is dropped, so sending succeeds.
        let _ = self.queue.send(Entry::Switch(sink));
    }

    /// Writes the rest of the queue, and ends the thread.
    pub(super) fn end(&self, writer: Writer) {
        self.open.store(false, Ordering::Relaxed);
        // If the thread has panicked, there is nothing left to write.
        let _ = self.queue.send(Entry::End);
        let _ = writer.0.join();
    }

    /// Whether lines are logged.
    pub(super) fn is_open(&self) -> bool {
        self.open.load(Ordering::Relaxed)
    }

    /// Queues a line, unless the queue is full.
    pub(super) fn line(&self, line: Line) {
        self.offer(line.text.len(), Entry::Line(line));
    }

    /// Queues a dump of a chunk for standard error, unless the queue is full.
    pub(super) fn dump(&self, bytes: &[u8], ascii: bool) {
        self.offer(bytes.len(), Entry::Dump { bytes: Box::from(bytes), ascii });
    }

    /// Queues an entry. False if the queue is full.
    fn offer(&self, bytes: usize, entry: Entry) -> bool {
        let waiting = self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        if waiting.saturating_add(bytes) > BYTES_MAX || self.queue.try_send(entry).is_err() {
            self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.lost.fetch_add(1, Ordering::Relaxed);
            return false;
        }
        true
    }
}

/// The state of the writing thread.
struct LogThread {
    waiting_bytes: Arc<AtomicUsize>,
    lost: Arc<AtomicU64>,
    messages: Messages,
    sink: Option<Sink>,
    /// The time of the last report about dropped lines.
    last_drop_report: Option<Instant>,
    /// Whether the last write failed, which was reported.
    failing: bool,
}

impl LogThread {
    fn run(mut self, entries: &Receiver<Entry>) {
        loop {
            match entries.recv_timeout(FLUSH_AFTER) {
                Ok(Entry::Line(line)) => {
                    self.done_with(line.text.len());
                    self.write(|sink| sink.line(&line));
                }
                Ok(Entry::Dump { bytes, ascii }) => {
                    self.done_with(bytes.len());
                    // If this fails, there is nowhere left to report it.
                    let _ = io::stderr().write_all(dump(&bytes, ascii).as_bytes());
                }
                Ok(Entry::Switch(sink)) => {
                    self.write(Sink::flush);
                    (self.sink, self.failing) = (sink, false);
                }
                Err(RecvTimeoutError::Timeout) => self.write(Sink::flush),
                Ok(Entry::End) | Err(RecvTimeoutError::Disconnected) => break,
            }
            self.report_dropped();
        }
        self.write(Sink::flush);
    }

    fn done_with(&self, bytes: usize) {
        self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    fn write(&mut self, act: impl FnOnce(&mut Sink) -> io::Result<()>) {
        let Some(sink) = &mut self.sink else { return };
        match act(sink) {
            Ok(()) => self.failing = false,
            Err(error) if !self.failing => {
                self.failing = true;
                self.messages.report(format_args!("cannot write the log: {error}"));
            }
            Err(_) => {}
        }
    }

    fn report_dropped(&mut self) {
        if self.lost.load(Ordering::Relaxed) == 0
            || self.last_drop_report.is_some_and(|at| at.elapsed() < REPORT_EVERY)
        {
            return;
        }
        self.last_drop_report = Some(Instant::now());
        let lost = self.lost.swap(0, Ordering::Relaxed);
        self.messages.report(format_args!("{lost} lines are missing in the log, which could not keep up"));
    }
}

/// Formats a dump: `LENGTH: `, then the bytes in hexadecimal, or as text with dots for unprintable ones.
fn dump(bytes: &[u8], ascii: bool) -> String {
    let mut text = format!("{}: ", bytes.len());
    for &byte in bytes {
        if ascii {
            text.push(if byte == b' ' || byte.is_ascii_graphic() { char::from(byte) } else { '.' });
        } else {
            // Writing to a String does not fail.
            let _ = write!(text, "{byte:02x} ");
        }
    }
    text.push('\n');
    text
}

#[cfg(test)]
mod tests;
