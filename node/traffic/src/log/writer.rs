//! The log's thread: takes records from all workers, and writes lines.

use std::io::{self, Write};
use std::process;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use cygnet_base::clock::unix_ms;
use cygnet_base::events::{EventLog, Fault, Severity};
use cygnet_base::time::{Time, milliseconds};
use cygnet_config::model::{LogFormat, LogTo};
use parking_lot::Mutex;

use super::date;
use super::files::LogFiles;
use super::format::{Line, Load, missing, program};
use super::queue::{Batch, Outlet, Queue, queue};
use super::sink::Sink;
use crate::plan::{Plan, ServicePlan};

const TOO_SLOW: Fault =
    Fault::warning("log", "logs faster than the lines can be written", "log to a faster disk or receiver")
        .expiring(EVENT_INTERVAL.saturating_add(Duration::from_secs(2)));

/// How long the thread sleeps while there are no records. Workers wake it.
const IDLE_SLEEP: Duration = Duration::from_secs(60);
/// How long the thread sleeps while output is buffered for a slow reader, or lost lines are still to be
/// reported.
const RETRY_SLEEP: Duration = Duration::from_millis(50);
/// The shortest time between two events of a kind.
const EVENT_INTERVAL: Duration = Duration::from_secs(10);
/// The priority of lines for syslog: `local0.info`, as with HAProxy.
const PRIORITY: &str = "<134>";

/// The log thread's access to the workers' state.
#[derive(Clone)]
pub struct WriterContext {
    pub clock: Arc<dyn Fn() -> Time + Send + Sync>,
    /// The number of open connections.
    pub busy: Arc<dyn Fn() -> usize + Send + Sync>,
    pub events: EventLog,
}

/// The log of all services of this process. Its thread starts with the first service that wants lines.
pub struct Log {
    outlets: Mutex<Vec<Outlet>>,
    thread: Arc<OnceLock<Thread>>,
    ends: Arc<AtomicBool>,
    ended: Mutex<Option<Receiver<()>>>,
    faults: Faults,
    files: LogFiles,
}

/// The destinations that cannot be written, with the error. No worker takes this lock.
type Faults = Arc<Mutex<Vec<(LogTo, String)>>>;

impl Log {
    /// Creates the log, and a queue for each worker.
    #[must_use]
    pub fn new(workers: usize) -> (Self, Vec<Queue>) {
        let thread = Arc::new(OnceLock::new());
        let (queues, outlets) = (0..workers).map(|worker| queue(worker, Arc::clone(&thread))).unzip();
        let (ends, ended) = (Arc::default(), Mutex::default());
        (
            Self {
                outlets: Mutex::new(outlets),
                thread,
                ends,
                ended,
                faults: Faults::default(),
                files: LogFiles::default(),
            },
            queues,
        )
    }

    /// The destinations that cannot be written, with the error.
    #[must_use]
    pub fn faults(&self) -> Vec<(LogTo, String)> {
        self.faults.lock().clone()
    }

    /// Makes the thread create the log files of `plan`, now and after each rotation.
    pub fn keep_files_of(&self, plan: &Plan) {
        let paths = plan.services.iter().filter_map(|service| match &service.settings.log {
            Some(LogTo::File(path)) => Some(path.clone()),
            _ => None,
        });
        self.files.set(paths.collect());
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }

    /// Starts the thread, unless it is already running.
    ///
    /// # Errors
    /// The thread cannot be created.
    pub fn start(&self, context: impl FnOnce() -> WriterContext) -> io::Result<()> {
        let mut outlets = self.outlets.lock();
        if outlets.is_empty() {
            return Ok(());
        }
        let (done, ended) = sync_channel(1);
        let (given, ends) = (std::mem::take(&mut *outlets), Arc::clone(&self.ends));
        let writer = Writer::new(context(), Arc::clone(&self.faults));
        let files = self.files.clone();
        let run = move || {
            writer.run(&given, &files, &ends);
            // The receiver may have stopped waiting.
            let _ = done.try_send(());
        };
        let started = thread::Builder::new().name("log".to_owned()).spawn(run)?;
        let _ = self.thread.set(started.thread().clone());
        *self.ended.lock() = Some(ended);
        Ok(())
    }

    /// Writes the remaining records, within `limit`. Call this after the workers have ended.
    pub fn stop(&self, limit: Duration) {
        self.ends.store(true, Ordering::Release);
        let ended = self.ended.lock().take();
        if let (Some(thread), Some(ended)) = (self.thread.get(), ended) {
            thread.unpark();
            let _ = ended.recv_timeout(limit);
        }
    }
}

/// A sink with its last error.
struct Destination {
    sink: Sink,
    /// The reason why the destination cannot be written.
    fault: Option<String>,
}

struct Writer {
    context: WriterContext,
    destinations: Vec<Destination>,
    faults: Faults,
    /// The services that have sent records since the last check for lost lines, and those with losses that
    /// are not reported yet.
    recent: Vec<Arc<ServicePlan>>,
    /// The name of this machine, as syslog has it.
    host: String,
}

impl Writer {
    fn new(context: WriterContext, faults: Faults) -> Self {
        date::load_time_zone();
        let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let host = name.split('.').next().unwrap_or_default().to_owned();
        Self { context, destinations: Vec::new(), faults, recent: Vec::new(), host }
    }

    fn run(mut self, outlets: &[Outlet], files: &LogFiles, ends: &AtomicBool) {
        let mut files_due: Option<Instant> = None;
        loop {
            // Read the flag first, so that all records from before it was set are written.
            let is_last = ends.load(Ordering::Acquire);
            let mut came = false;
            for outlet in outlets {
                while let Some(batch) = outlet.next() {
                    came = true;
                    self.write(&batch);
                    outlet.give_back(batch);
                }
            }
            let has_unreported = self.report_lost_lines();
            self.flush();
            let waits = self.destinations.iter().any(|destination| !destination.sink.is_empty());
            if is_last && !waits {
                return;
            }
            let now = Instant::now();
            if files_due.is_none_or(|due| due <= now) {
                self.destinations.iter_mut().for_each(|destination| destination.sink.close_if_rotated());
                files_due = files.create_missing().map(|interval| now + interval);
            }
            if !came {
                let idle = files_due.map_or(IDLE_SLEEP, |due| due - now);
                thread::park_timeout(if has_unreported || waits { RETRY_SLEEP } else { idle });
            }
        }
    }

    fn write(&mut self, batch: &Batch) {
        let (now, unix, node) = ((self.context.clock)(), unix_ms(), (self.context.busy)() as u64);
        let at = |time: Time| unix.saturating_sub(milliseconds(now.since(time)));
        for service in batch.services() {
            let is_it = |known: &&mut Arc<ServicePlan>| Arc::ptr_eq(&known.state, &service.state);
            match self.recent.iter_mut().find(is_it) {
                Some(known) => known.clone_from(service),
                None => self.recent.push(Arc::clone(service)),
            }
        }
        let (mut last, mut load, mut destination) = (None, Load::default(), 0);
        for ([service, upstream], record, client_text) in batch.iter() {
            let Some(to) = &service.settings.log else { continue };
            if last != Some(Arc::as_ptr(service)) {
                last = Some(Arc::as_ptr(service));
                (load, destination) = (load_of(service, node), self.destination(to));
            }
            let ended = at(record.ended);
            let begun = ended.saturating_sub(milliseconds(record.lasted()));
            let line = Line { service, upstream, record, client_text, load, begun };
            let format = service.settings.log_format;
            let written = self.line(destination, format, ended, |out| line.write(format, out));
            if !written {
                service.state.shard(batch.worker).unlogged.add(1);
            }
        }
        self.flush();
    }

    /// The index of a destination. A new one is opened with its first line.
    fn destination(&mut self, to: &LogTo) -> usize {
        let known = self.destinations.iter().position(|destination| destination.sink.to == *to);
        known.unwrap_or_else(|| {
            // Destinations that have nothing left to write are closed.
            self.destinations.retain(|destination| {
                let is_it =
                    |service: &Arc<ServicePlan>| service.settings.log.as_ref() == Some(&destination.sink.to);
                !destination.sink.is_empty() || self.recent.iter().any(is_it)
            });
            self.destinations.push(Destination { sink: Sink::new(to.clone()), fault: None });
            self.destinations.len() - 1
        })
    }

    /// Adds a line, with the prefix that its destination needs. Returns false if the destination's buffer is
    /// full.
    fn line(
        &mut self,
        destination: usize,
        format: LogFormat,
        at: u64,
        text: impl FnOnce(&mut Vec<u8>),
    ) -> bool {
        let sink = &mut self.destinations[destination].sink;
        // The priority, and the name of this machine, which the local daemon knows.
        let head = match &sink.to {
            LogTo::Stdout => None,
            LogTo::Syslog => Some((PRIORITY, None)),
            LogTo::Network(_) => Some((PRIORITY, Some(&self.host))),
            // Parsers of HAProxy's lines expect files to look as a syslog daemon writes them.
            LogTo::File(_) => (format == LogFormat::Haproxy).then_some(("", Some(&self.host))),
        };
        let Some(out) = sink.line_buffer() else { return false };
        if let Some((priority, host)) = head {
            out.extend_from_slice(priority.as_bytes());
            date::write(date::SYSLOG, at, out);
            // Writing to memory cannot fail.
            let _ = host.map_or(Ok(()), |host| write!(out, " {host}"));
            let _ = write!(out, " {}[{}]: ", program(format), process::id());
        }
        text(out);
        out.push(b'\n');
        true
    }

    /// Reports lost lines in the log and as events. Returns whether some are still unreported.
    fn report_lost_lines(&mut self) -> bool {
        let mut has_unreported = false;
        for service in std::mem::take(&mut self.recent) {
            let state = &service.state;
            let lost = state.sum(|shard| &shard.unlogged);
            let (in_log, in_events) =
                (lost - state.lost_lines_logged.get(), lost - state.lost_lines_reported.get());
            if in_events > 0 && state.log_reports.pass((self.context.clock)(), EVENT_INTERVAL).is_some() {
                state.lost_lines_reported.add(in_events);
                let what = format!("{in_events} lines of the access log are lost");
                let is_its =
                    |destination: &&Destination| service.settings.log.as_ref() == Some(&destination.sink.to);
                let subject = format!("service {}", service.name);
                match self.destinations.iter().find(is_its).and_then(|destination| destination.fault.as_ref())
                {
                    // The condition `log-unwritable` has raised an alert already.
                    Some(fault) => {
                        let why = format!("they cannot be written: {fault}");
                        self.context.events.record(Severity::Info, &subject, what, why);
                    }
                    None => self.context.events.raise_for(&TOO_SLOW, &subject, what),
                }
            }
            if let (Some(to), true) = (&service.settings.log, in_log > 0) {
                let (destination, format, now) =
                    (self.destination(to), service.settings.log_format, unix_ms());
                let about = (&*service.name, in_log);
                if self.line(destination, format, now, |out| missing(format, about, now, out)) {
                    state.lost_lines_logged.add(in_log);
                }
            }
            if lost > state.lost_lines_logged.get() || lost > state.lost_lines_reported.get() {
                has_unreported = true;
                self.recent.push(service);
            }
        }
        has_unreported
    }

    fn flush(&mut self) {
        let now = Instant::now();
        for Destination { sink, fault } in &mut self.destinations {
            *fault = match sink.flush(now) {
                Err(error) if fault.is_none() => Some(error.to_string()),
                Ok(true) if fault.is_some() => None,
                _ => continue,
            };
            let mut faults = self.faults.lock();
            faults.retain(|(to, _)| *to != sink.to);
            faults.extend(fault.clone().map(|error| (sink.to.clone(), error)));
        }
    }
}

fn load_of(service: &ServicePlan, node: u64) -> Load {
    let waiting = u64::from(service.state.queue().waiting());
    let connected: u64 = service.servers.iter().map(|server| u64::from(server.state.connections())).sum();
    Load { node, service: connected + waiting, waiting }
}
