//! The log's thread: takes records from all workers, and writes lines.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::Thread;
use std::time::{Duration, Instant};
use std::{process, thread};

use cygnet_config::model::{LogFormat, LogTo};
use cygnet_ha::clock::unix_ms;
use cygnet_ha::events::{EventLog, Severity};
use cygnet_ha::time::{Time, milliseconds};
use cygnet_netlink::process::load_time_zone;

use super::date::Dates;
use super::format::{Line, Load, missing, program};
use super::queue::{Batch, Outlet, Queue, queue};
use super::sink::Sink;
use crate::plan::ServicePlan;

/// How long the thread sleeps while nothing comes. Workers wake it.
const IDLE: Duration = Duration::from_secs(60);
/// The same while something waits for a slow reader, or is still to be told.
const SOON: Duration = Duration::from_millis(50);
/// The shortest time between two events of a kind.
const EVENT_INTERVAL: Duration = Duration::from_secs(10);
/// The priority of lines for syslog: `local0.info`, as with HAProxy.
const PRIORITY: &str = "<134>";

/// What the thread asks the workers.
#[derive(Clone)]
pub struct Surroundings {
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
}

/// The destinations that cannot be written, with the error. No worker takes this lock.
type Faults = Arc<Mutex<Vec<(LogTo, String)>>>;

impl Log {
    /// With a queue for each worker.
    #[must_use]
    pub fn new(workers: usize) -> (Self, Vec<Queue>) {
        let thread = Arc::new(OnceLock::new());
        let (queues, outlets) = (0..workers).map(|worker| queue(worker, Arc::clone(&thread))).unzip();
        let (ends, ended) = (Arc::default(), Mutex::default());
        (Self { outlets: Mutex::new(outlets), thread, ends, ended, faults: Faults::default() }, queues)
    }

    /// The destinations that cannot be written, with the error.
    #[must_use]
    pub fn faults(&self) -> Vec<(LogTo, String)> {
        self.faults.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Starts the thread, unless it runs.
    ///
    /// # Errors
    /// There can be no more threads.
    pub fn start(&self, around: impl FnOnce() -> Surroundings) -> io::Result<()> {
        let mut outlets = self.outlets.lock().unwrap_or_else(PoisonError::into_inner);
        if outlets.is_empty() {
            return Ok(());
        }
        let (done, ended) = sync_channel(1);
        let (given, ends) = (std::mem::take(&mut *outlets), Arc::clone(&self.ends));
        let writer = Writer::new(around(), Arc::clone(&self.faults));
        let run = move || {
            writer.run(&given, &ends);
            // Nobody may wait for it.
            let _ = done.try_send(());
        };
        let started = thread::Builder::new().name("log".to_owned()).spawn(run)?;
        let _ = self.thread.set(started.thread().clone());
        *self.ended.lock().unwrap_or_else(PoisonError::into_inner) = Some(ended);
        Ok(())
    }

    /// Writes what is left, as far as that is possible in this time. To be called after the workers have ended.
    pub fn stop(&self, patience: Duration) {
        self.ends.store(true, Ordering::Release);
        let ended = self.ended.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let (Some(thread), Some(ended)) = (self.thread.get(), ended) {
            thread.unpark();
            let _ = ended.recv_timeout(patience);
        }
    }
}

/// Where lines go, and whether that works.
struct Place {
    sink: Sink,
    /// Why nothing can be written.
    fault: Option<String>,
}

struct Writer {
    around: Surroundings,
    dates: Dates,
    places: Vec<Place>,
    faults: Faults,
    /// Services that have sent records since the last look for lost ones, and those that have lost some of which nobody was told yet.
    recent: Vec<Arc<ServicePlan>>,
    /// The name of this machine, as syslog has it.
    host: String,
}

impl Writer {
    fn new(around: Surroundings, faults: Faults) -> Self {
        load_time_zone();
        let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let host = name.split('.').next().unwrap_or_default().to_owned();
        Self { around, dates: Dates::default(), places: Vec::new(), faults, recent: Vec::new(), host }
    }

    fn run(mut self, outlets: &[Outlet], ends: &AtomicBool) {
        loop {
            // Read first, so that all that came before it is written.
            let is_last = ends.load(Ordering::Acquire);
            let mut came = false;
            for outlet in outlets {
                while let Some(batch) = outlet.next() {
                    came = true;
                    self.write(&batch);
                    outlet.give_back(batch);
                }
            }
            let owes = self.tell_lost();
            self.flush();
            let waits = self.places.iter().any(|place| !place.sink.is_empty());
            if is_last && !waits {
                return;
            }
            if !came {
                thread::park_timeout(if owes || waits { SOON } else { IDLE });
            }
        }
    }

    fn write(&mut self, batch: &Batch) {
        let (now, unix, node) = ((self.around.clock)(), unix_ms(), (self.around.busy)() as u64);
        let at = |time: Time| unix.saturating_sub(milliseconds(now.since(time)));
        for service in batch.services() {
            let is_it = |known: &&mut Arc<ServicePlan>| Arc::ptr_eq(&known.state, &service.state);
            match self.recent.iter_mut().find(is_it) {
                Some(known) => known.clone_from(service),
                None => self.recent.push(Arc::clone(service)),
            }
        }
        let (mut last, mut load, mut place) = (None, Load::default(), 0);
        for (service, record, words) in batch.iter() {
            let Some(to) = &service.settings.log else { continue };
            if last != Some(Arc::as_ptr(service)) {
                last = Some(Arc::as_ptr(service));
                (load, place) = (load_of(service, node), self.place(to));
            }
            let ended = at(record.ended);
            let begun = ended.saturating_sub(milliseconds(record.lasted()));
            let line = Line { service, record, words, load, begun };
            let format = service.settings.log_format;
            let written = self.line(place, format, ended, |dates, out| line.write(format, dates, out));
            if !written {
                service.state.shard(batch.worker).unlogged.add(1);
            }
        }
        self.flush();
    }

    /// The position of a place; a new one is opened with its first line.
    fn place(&mut self, to: &LogTo) -> usize {
        let known = self.places.iter().position(|place| place.sink.to == *to);
        known.unwrap_or_else(|| {
            // Whoever has nothing to write any more is closed.
            self.places.retain(|place| {
                let is_it =
                    |service: &Arc<ServicePlan>| service.settings.log.as_ref() == Some(&place.sink.to);
                !place.sink.is_empty() || self.recent.iter().any(is_it)
            });
            self.places.push(Place { sink: Sink::new(to.clone()), fault: None });
            self.places.len() - 1
        })
    }

    /// Adds a line, with what its place wants before it; false: too much waits there.
    fn line(
        &mut self,
        place: usize,
        format: LogFormat,
        at: u64,
        text: impl FnOnce(&mut Dates, &mut Vec<u8>),
    ) -> bool {
        let (dates, sink) = (&mut self.dates, &mut self.places[place].sink);
        // The priority, and the name of this machine, which the local daemon knows.
        let head = match &sink.to {
            LogTo::Stdout => None,
            LogTo::Syslog => Some((PRIORITY, None)),
            LogTo::Network(_) => Some((PRIORITY, Some(&self.host))),
            // Parsers of HAProxy's lines expect files to look as a syslog daemon writes them.
            LogTo::File(_) => (format == LogFormat::Haproxy).then_some(("", Some(&self.host))),
        };
        let Some(out) = sink.room() else { return false };
        if let Some((priority, host)) = head {
            out.extend_from_slice(priority.as_bytes());
            dates.syslog(at, out);
            // Writing to memory cannot fail.
            let _ = host.map_or(Ok(()), |host| write!(out, " {host}"));
            let _ = write!(out, " {}[{}]: ", program(format), process::id());
        }
        text(dates, out);
        out.push(b'\n');
        true
    }

    /// Tells of lines that are missing, in the log and as events. Returns whether something is still to be told.
    fn tell_lost(&mut self) -> bool {
        let mut owes = false;
        for service in std::mem::take(&mut self.recent) {
            let state = &service.state;
            let lost = state.sum(|shard| &shard.unlogged);
            let (in_log, in_events) = (lost - state.log_told.get(), lost - state.log_reported.get());
            if in_events > 0 && state.log_reports.pass((self.around.clock)(), EVENT_INTERVAL).is_some() {
                state.log_reported.add(in_events);
                let what = format!("{in_events} lines of its log are lost");
                let is_its = |place: &&Place| service.settings.log.as_ref() == Some(&place.sink.to);
                let (severity, why) =
                    match self.places.iter().find(is_its).and_then(|place| place.fault.as_ref()) {
                        // The condition `log-unwritable` has raised an alert already.
                        Some(fault) => (Severity::Info, format!("they cannot be written: {fault}")),
                        None => (Severity::Warning, "they came faster than they could be written".to_owned()),
                    };
                self.around.events.record(severity, &format!("service {}", service.name), what, why);
            }
            if let (Some(to), true) = (&service.settings.log, in_log > 0) {
                let (place, format, now) = (self.place(to), service.settings.log_format, unix_ms());
                let about = (&*service.name, in_log);
                if self.line(place, format, now, |dates, out| missing(format, about, now, dates, out)) {
                    state.log_told.add(in_log);
                }
            }
            if lost > state.log_told.get() || lost > state.log_reported.get() {
                owes = true;
                self.recent.push(service);
            }
        }
        owes
    }

    fn flush(&mut self) {
        let now = Instant::now();
        for Place { sink, fault } in &mut self.places {
            *fault = match sink.flush(now) {
                Err(error) if fault.is_none() => Some(error.to_string()),
                Ok(true) if fault.is_some() => None,
                _ => continue,
            };
            let mut faults = self.faults.lock().unwrap_or_else(PoisonError::into_inner);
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
