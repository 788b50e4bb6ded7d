//! The daemon's log on standard error, which systemd passes to the journal.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt;
use std::io::{self, IsTerminal as _};
use std::panic::{self, PanicHookInfo};
use std::sync::atomic::{AtomicBool, Ordering};

use cygnet_netlink::process::journal::{self, Priority, prioritised};
use cygnet_netlink::process::output::{Output, drain_stderr};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::{Format, Full, Writer, format};
use tracing_subscriber::fmt::writer::MakeWriterExt as _;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// The variable with the filter of the log.
const FILTER_VARIABLE: &str = "CYGNET_LOG";

static IS_QUIET: AtomicBool = AtomicBool::new(false);

/// While the log is quiet, it has only warnings and errors, unless `CYGNET_LOG` is set.
pub(crate) fn set_quiet(is_quiet: bool) {
    IS_QUIET.store(is_quiet && std::env::var_os(FILTER_VARIABLE).is_none(), Ordering::Relaxed);
}

/// Starts logging. `CYGNET_LOG` sets the filter (`info` by default; `cygnet_ha=debug` for elections and the
/// log). Writing to the log never waits for its reader or its disk, because neither the data path nor an election may
/// wait.
///
/// # Errors
/// Standard error is closed.
pub(crate) fn start() -> io::Result<()> {
    // `h2` and `quinn_proto` log each peer that violates their rules. The proxy reports those itself, at a limited rate.
    let filter = EnvFilter::try_from_env(FILTER_VARIABLE)
        .unwrap_or_else(|_| EnvFilter::new("info,h2=error,quinn_proto=off"));
    let output = Output::stderr()?;
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(
            (move || output)
                .with_filter(|line| *line.level() <= Level::WARN || !IS_QUIET.load(Ordering::Relaxed)),
        )
        .with_ansi(io::stderr().is_terminal())
        .log_internal_errors(false)
        .with_target(false);
    panic::set_hook(Box::new(|panic| {
        journal::log(Priority::Error, &describe_panic(panic, &Backtrace::capture()));
        drain_stderr();
    }));
    let started = if journal::is_stderr() {
        log.event_format(JournalFormat(format().without_time().with_target(false).with_ansi(false)))
            .try_init()
    } else {
        log.try_init()
    };
    // A second start in one process (in tests) keeps the first log.
    drop(started);
    Ok(())
}

/// Reports why the node has ended, when none of its parts runs any more.
pub(crate) fn log_exit(error: &anyhow::Error) {
    journal::log(Priority::Error, &format!("error: {error:#}"));
    drain_stderr();
}

/// Describes a panic as the standard library does.
fn describe_panic(panic: &PanicHookInfo<'_>, trace: &Backtrace) -> String {
    let thread = std::thread::current();
    let text = format!("thread {} {panic}", thread.name().unwrap_or("without a name"));
    if trace.status() == BacktraceStatus::Captured { format!("{text}\n{trace}") } else { text }
}

/// Formats lines for the journal (sd-daemon(3)).
struct JournalFormat(Format<Full, ()>);

impl<S, N> FormatEvent<S, N> for JournalFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut text = String::new();
        self.0.format_event(context, Writer::new(&mut text), event)?;
        let priority = match *event.metadata().level() {
            Level::ERROR => Priority::Error,
            Level::WARN => Priority::Warning,
            Level::INFO => Priority::Info,
            Level::DEBUG | Level::TRACE => Priority::Debug,
        };
        writer.write_str(&prioritised(priority, &text))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Seek};
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn each_line_for_the_journal_has_its_priority_and_no_time() {
        let mut file = tempfile::tempfile().unwrap();
        let lines = JournalFormat(format().without_time().with_target(false).with_ansi(false));
        let log = tracing_subscriber::fmt()
            .with_max_level(Level::TRACE)
            .with_writer(Mutex::new(file.try_clone().unwrap()))
            .event_format(lines);
        tracing::subscriber::with_default(log.finish(), || {
            tracing::error!("two\nlines");
            tracing::warn!(why = "full", "a disk");
            tracing::info!("started");
            tracing::trace!("a packet");
        });
        let mut said = String::new();
        file.rewind().unwrap();
        file.read_to_string(&mut said).unwrap();
        let lines: Vec<String> =
            said.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        let expected = [
            "<3>ERROR two",
            "<3>lines",
            "<4> WARN a disk why=\"full\"",
            "<6> INFO started",
            "<7>TRACE a packet",
        ];
        assert_eq!(lines, expected);
    }
}
