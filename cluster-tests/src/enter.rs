//! Isolation: a scenario (or a command) runs again inside namespaces of its own.
//!
//! ```text
//!   cargo test / nextest          unshare (mount, net, pid, [user])          the same test      
//!   test thread: lab(body) ─────────► --kill-child ───────────────────────► lab(body): runs body
//!          │ holds a pipe  ─────────────────────────────────────────────────► end of file: abort
//! ```
//! The inner process is the only child of the first one of its process namespace: when it ends, for whatever reason, the
//! kernel ends all that it started. Its end is tied to the outer process by the pipe on its standard input.

use std::io::{Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, bail, ensure};

use crate::standstill::{Stolen, Watch};
use crate::{command, figures};

/// Set for the process inside.
const INSIDE: &str = "CYGNET_LAB_INSIDE";
/// Set to anything: go through a user namespace even as root.
pub const ROOTLESS: &str = "CYGNET_LAB_ROOTLESS";
/// The lab's files: a file system in memory that ends with the lab.
pub const FILES: &str = "/run/lab";
/// The first process inside: it reaps orphans, as the first process of a real host does (keepalived takes a dead
/// child that is not reaped for a living one), and ends with our program.
const INIT: &str = "exec 3<&0; \"$@\" <&3 3<&- & wait $!";
/// Lines of the inner test runner that would only be confusing in the output of the outer one.
const FRAME: [&str; 4] = ["running 1 test", "test result:", "test ", "ok"];
/// Maximum runs of a scenario that failed while the hypervisor had paused this machine.
const ATTEMPTS: usize = 3;
/// Maximum runs of a scenario that is [`ShortOfCpu`]: first beside other scenarios, then alone.
const CPU_ATTEMPTS: [Turn; 4] = [Turn::Shared, Turn::Shared, Turn::Exclusive, Turn::Exclusive];
/// Begins the line with which the inner process reports [`ShortOfCpu`].
const NOT_RUN: &str = "NOT RUN: short of CPU: ";
/// How many lines of each log are shown when a scenario fails.
const TAIL_LINES: usize = 40;

/// The privileges that a lab needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rights {
    /// Root if we are root, else a user namespace.
    AsWeAre,
    /// A user namespace in any case.
    UserNamespace,
}

/// How much a scenario depends on the machine that it runs on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pace {
    /// The scenario does not depend on the machine's speed. Its nodes do: a long pause is a failover to them.
    Patient,
    /// The scenario has deadlines of fractions of a second. They allow for other labs, not for a host that stops the
    /// machine ([`ATTEMPTS`]).
    Prompt,
    /// The scenario measures times, or keeps the whole machine busy: nothing may run beside it.
    Alone,
}

/// Whether other scenarios may run at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    Shared,
    Exclusive,
}

/// The error of a [`patient`] scenario that has found nothing wrong, but had too little CPU to prove anything. It is
/// repeated, and fails with this reason in the end.
#[derive(Debug)]
pub struct ShortOfCpu(pub String);

impl std::fmt::Display for ShortOfCpu {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{NOT_RUN}{}", self.0)
    }
}

impl std::error::Error for ShortOfCpu {}

/// Runs a test's body in a lab of its own, beside others. To be called once, directly from a `#[test]` function.
///
/// # Errors
/// The body's error, or that the machine allows neither root nor user namespaces.
pub fn lab(body: impl FnOnce() -> Result<()>) -> Result<()> {
    lab_with(Rights::AsWeAre, body)
}

/// As [`lab`], for a scenario whose outcome does not depend on how fast it was, or that reports [`ShortOfCpu`].
///
/// # Errors
/// As [`lab`].
pub fn patient(body: impl FnOnce() -> Result<()>) -> Result<()> {
    isolate(Rights::AsWeAre, Pace::Patient, body)
}

/// As [`lab`], for a scenario that measures times or keeps the whole machine busy: nothing runs beside it. The test runner must know it
/// too, by its name in `.config/nextest.toml`.
///
/// # Errors
/// As [`lab`], and if the test runner does not know it.
pub fn alone(body: impl FnOnce() -> Result<()>) -> Result<()> {
    isolate(Rights::AsWeAre, Pace::Alone, body)
}

/// As [`alone`], with a choice of rights.
///
/// # Errors
/// As [`alone`].
pub fn alone_with(rights: Rights, body: impl FnOnce() -> Result<()>) -> Result<()> {
    isolate(rights, Pace::Alone, body)
}

/// As [`lab`], with a choice of rights.
///
/// # Errors
/// As [`lab`].
pub fn lab_with(rights: Rights, body: impl FnOnce() -> Result<()>) -> Result<()> {
    isolate(rights, Pace::Prompt, body)
}

fn isolate(rights: Rights, pace: Pace, body: impl FnOnce() -> Result<()>) -> Result<()> {
    if is_inside() {
        return inside(body);
    }
    possible(rights).context("the lab needs root or user namespaces")?;
    let name = test_name()?;
    ensure!(
        runner_isolates(pace),
        "{name}: .config/nextest.toml and the test itself disagree on whether it runs alone"
    );
    if pace == Pace::Patient {
        return with_enough_cpu(rights, &name);
    }
    let _turn = wait_for(if pace == Pace::Alone { Turn::Exclusive } else { Turn::Shared })?;
    without_standstill(rights, &name, Stolen::spoils_times)
}

/// Runs a scenario, and repeats it if it failed while the host took enough time to explain that.
fn without_standstill(rights: Rights, name: &str, explains: fn(Stolen) -> bool) -> Result<()> {
    for attempt in 1..ATTEMPTS {
        let watch = Watch::start();
        let outcome = outside(rights, name);
        let stolen = watch.end();
        match outcome {
            Err(error) if explains(stolen) && !error.is::<ShortOfCpu>() => {
                println!("attempt {attempt} of {ATTEMPTS}: {error:#}; {stolen}");
                figures::add(name, &format!("attempt {attempt} failed; {stolen}"));
            }
            outcome => return outcome,
        }
    }
    outside(rights, name)
}

fn with_enough_cpu(rights: Rights, name: &str) -> Result<()> {
    for (attempt, turn) in (1..).zip(CPU_ATTEMPTS) {
        let _turn = wait_for(turn)?;
        match without_standstill(rights, name, Stolen::causes_failover) {
            Err(error) if error.is::<ShortOfCpu>() => {
                figures::add(name, &format!("attempt {attempt}: {error}"));
            }
            outcome => return outcome,
        }
    }
    bail!("{name} was not run: it was short of CPU in all {} attempts, also alone", CPU_ATTEMPTS.len())
}

/// Runs the same test again, inside.
fn outside(rights: Rights, name: &str) -> Result<()> {
    let args = ["--exact", name, "--nocapture", "--include-ignored", "--test-threads=1"];
    let output = isolated(rights, &args)?.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn_held()?;
    let said = String::from_utf8_lossy(&output.stdout);
    // Through the macros, so that the test runner's capture works; without the inner runner's frame.
    for line in said.lines().filter(|line| !FRAME.iter().any(|frame| line.starts_with(frame))) {
        println!("{line}");
    }
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    figures::keep(&said);
    if let Some(reason) = said.lines().find_map(|line| line.strip_prefix(NOT_RUN)) {
        return Err(ShortOfCpu(reason.to_owned()).into());
    }
    if !output.status.success() {
        bail!("{name} failed inside its lab ({}); its output is above", output.status);
    }
    if !said.contains("1 passed") {
        bail!("{name} did not run inside its lab");
    }
    Ok(())
}

/// Runs a program's body in a lab of its own: the program runs again with the same arguments, its output as it comes.
/// `None` outside when the inner program ended with 0.
///
/// # Errors
/// What the body returned, or the inner exit code.
pub fn program(body: impl FnOnce() -> Result<()>) -> Result<()> {
    if is_inside() {
        return inside(body);
    }
    possible(Rights::AsWeAre).context("neither root nor user namespaces are available")?;
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let output = isolated(Rights::AsWeAre, &args)?.spawn_held()?;
    if !output.status.success() {
        bail!("ended with {}", output.status);
    }
    Ok(())
}

/// The command that runs this executable again inside namespaces; it ends when its standard input does.
///
/// # Errors
/// If our own path is unknown.
pub(crate) fn isolated(rights: Rights, args: &[&str]) -> Result<Command> {
    let mut command = Command::new("unshare");
    if needs_user_namespace(rights) {
        command.args(["--user", "--map-root-user"]);
    }
    command.args(["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "--"]);
    command.args(["sh", "-c", INIT, "init"]);
    command.arg(std::env::current_exe()?).args(args).env(INSIDE, "1").stdin(Stdio::piped());
    // A scenario's error names its cause; a backtrace would be noise.
    command.env("RUST_LIB_BACKTRACE", "0");
    Ok(command)
}

/// Whether this process runs inside a lab.
#[must_use]
pub fn is_inside() -> bool {
    std::env::var_os(INSIDE).is_some()
}

pub(crate) trait SpawnHeld {
    fn spawn_held(&mut self) -> Result<Output>;
}

impl SpawnHeld for Command {
    /// Runs to the end while we hold the other end of its standard input.
    fn spawn_held(&mut self) -> Result<Output> {
        let mut child = self.spawn().context("cannot run unshare (package util-linux)")?;
        let held = child.stdin.take();
        let output = child.wait_with_output()?;
        drop(held);
        Ok(output)
    }
}

fn inside(body: impl FnOnce() -> Result<()>) -> Result<()> {
    follow_standard_input()?;
    prepare()?;
    match catch_unwind(AssertUnwindSafe(body)) {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) if error.is::<ShortOfCpu>() => {
            // The test runner has begun a line with the test's name.
            println!("\n{error}");
            Err(error)
        }
        Ok(Err(error)) => {
            // The runner prints the error last, where a CI that shortens long output may cut it off.
            eprintln!("{error:#}");
            show_logs();
            Err(error)
        }
        Err(panic) => {
            show_logs();
            resume_unwind(panic)
        }
    }
}

/// Ends this process, and with it the lab, when our standard input is closed.
///
/// # Errors
/// If no thread can be started.
pub(crate) fn follow_standard_input() -> Result<()> {
    std::thread::Builder::new().name("parent".to_owned()).spawn(|| {
        let mut bytes = [0; 64];
        while std::io::stdin().read(&mut bytes).is_ok_and(|count| count > 0) {}
        std::process::abort();
    })?;
    Ok(())
}

/// A `/run` of our own (names of namespaces, sockets, logs) and the settings of real hosts.
///
/// # Errors
/// If a mount is refused.
pub(crate) fn prepare() -> Result<()> {
    command::run("mount", &["-t", "tmpfs", "-o", "mode=755", "cygnet-lab", "/run"])?;
    std::fs::create_dir_all("/run/netns")?;
    std::fs::create_dir_all(Path::new(FILES).join("logs"))?;
    command::run("ip", &["link", "set", "lo", "up"])?;
    Ok(())
}

/// Copies the lab's logs into `folder`.
///
/// # Errors
/// If the folder cannot be written.
pub(crate) fn keep_logs(folder: &Path) -> Result<()> {
    let context = || format!("cannot keep the logs in {}", folder.display());
    std::fs::create_dir_all(folder).with_context(context)?;
    for log in std::fs::read_dir(Path::new(FILES).join("logs"))? {
        let log = log?;
        std::fs::copy(log.path(), folder.join(log.file_name())).with_context(context)?;
    }
    Ok(())
}

fn show_logs() {
    let mut logs: Vec<_> = std::fs::read_dir(Path::new(FILES).join("logs"))
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect();
    logs.sort();
    for log in logs {
        let Ok(bytes) = std::fs::read(&log) else { continue };
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.lines().collect();
        eprintln!("--- {} (last of {} lines)", log.display(), lines.len());
        for line in &lines[lines.len().saturating_sub(TAIL_LINES)..] {
            eprintln!("    {line}");
        }
    }
    std::io::stderr().flush().unwrap_or_default();
}

/// Whether the test runner puts this test into the right group. Runners other than nextest have no groups, and rely
/// on [`wait_for`] alone.
fn runner_isolates(pace: Pace) -> bool {
    std::env::var("NEXTEST_TEST_GROUP").map_or(true, |group| (group == "alone") == (pace == Pace::Alone))
}

/// Locks the machine until the returned file is dropped.
fn wait_for(turn: Turn) -> Result<std::fs::File> {
    // An exclusive lock would wait for as long as shared ones overlap, so no scenario may pass one that waits.
    let queue = lock_file("cygnet-lab.queue")?;
    queue.lock()?;
    let machine = lock_file("cygnet-lab.lock")?;
    match turn {
        Turn::Shared => machine.lock_shared()?,
        Turn::Exclusive => machine.lock()?,
    }
    Ok(machine)
}

fn lock_file(name: &str) -> Result<std::fs::File> {
    let program = std::env::current_exe()?;
    let folder = program.ancestors().find(|folder| folder.ends_with("target")).map(Path::to_owned);
    let path = folder.unwrap_or_else(std::env::temp_dir).join(name);
    // Another user's is as good to wait at.
    let file = std::fs::File::create(&path).or_else(|_| std::fs::File::open(&path));
    file.with_context(|| path.display().to_string())
}

fn test_name() -> Result<String> {
    let thread = std::thread::current();
    match thread.name() {
        Some(name) if name != "main" => Ok(name.to_owned()),
        // A runner that runs the only test on the main thread has named it on the command line.
        _ => {
            let args: Vec<String> = std::env::args().collect();
            let at = args.iter().position(|arg| arg == "--exact").context("the test's name is unknown")?;
            args.get(at + 1).cloned().context("the test's name is unknown")
        }
    }
}

fn needs_user_namespace(rights: Rights) -> bool {
    rights == Rights::UserNamespace || std::env::var_os(ROOTLESS).is_some() || !is_root()
}

/// Whether the effective user is root (here: in whatever user namespace we are).
#[must_use]
pub fn is_root() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let uids = status.lines().find_map(|line| line.strip_prefix("Uid:")).unwrap_or_default();
    uids.split_whitespace().nth(1) == Some("0")
}

fn possible(rights: Rights) -> Result<()> {
    let mut args = vec!["--mount", "--net", "--pid", "--fork", "--mount-proc"];
    if needs_user_namespace(rights) {
        args.splice(0..0, ["--user", "--map-root-user"]);
    }
    args.push("true");
    command::run("unshare", &args).map(drop)
}
