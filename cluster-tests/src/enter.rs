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
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, bail, ensure};

use crate::repeat::{self, Attempt, Pass, ShortOfCpu, Turn};
use crate::standstill::Watch;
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
/// Names the folder of a test run: the locks of its scenarios, and the logs of those that failed.
pub const RUN_FOLDER: &str = "CYGNET_RUN_FOLDER";
/// Names the folder into which the process inside copies its logs if it fails.
const KEEP_LOGS: &str = "CYGNET_LAB_KEEP_LOGS";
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

/// Runs a test's body in a lab of its own, beside others. To be called once, directly from a `#[test]` function.
/// A failure is [repeated](repeat) once.
///
/// # Errors
/// The body's error, or that the machine allows neither root nor user namespaces.
pub fn lab(body: impl FnOnce() -> Result<()>) -> Result<()> {
    lab_with(Rights::AsWeAre, body)
}

/// As [`lab`], for a scenario whose subject is that data stays whole or that strangers stay out: it is not repeated.
///
/// # Errors
/// As [`lab`].
pub fn once(body: impl FnOnce() -> Result<()>) -> Result<()> {
    lab(|| {
        repeat::forbid("the scenario checks data or access");
        body()
    })
}

/// As [`lab`], for a scenario that measures times or keeps the whole machine busy: nothing runs beside it. The test runner must know it
/// too, by its name in `.config/nextest.toml`.
///
/// # Errors
/// As [`lab`], and if the test runner does not know it.
pub fn alone(body: impl FnOnce() -> Result<()>) -> Result<()> {
    isolate(Rights::AsWeAre, Turn::Exclusive, body)
}

/// As [`alone`], with a choice of rights.
///
/// # Errors
/// As [`alone`].
pub fn alone_with(rights: Rights, body: impl FnOnce() -> Result<()>) -> Result<()> {
    isolate(rights, Turn::Exclusive, body)
}

/// As [`lab`], with a choice of rights.
///
/// # Errors
/// As [`lab`].
pub fn lab_with(rights: Rights, body: impl FnOnce() -> Result<()>) -> Result<()> {
    isolate(rights, Turn::Shared, body)
}

fn isolate(rights: Rights, turn: Turn, body: impl FnOnce() -> Result<()>) -> Result<()> {
    if is_inside() {
        return inside(body);
    }
    possible(rights).context("the lab needs root or user namespaces")?;
    let name = test_name()?;
    ensure!(
        runner_isolates(turn),
        "{name}: .config/nextest.toml and the test itself disagree on whether it runs alone"
    );
    let folder = run_folder()?.join(name.replace("::", "."));
    let mut attempts = 0;
    let pass = repeat::run(turn, |turn| {
        let _turn = wait_for(turn)?;
        attempts += 1;
        outside(rights, &name, &folder.join(attempts.to_string()))
    });
    let summary = format!("{name} (logs: {})", folder.display());
    if pass.context(summary.clone())? == Pass::Flaky {
        // Past the runner's capture, which hides the output of a test that passes.
        writeln!(std::io::stderr(), "FLAKY {summary}")?;
        std::fs::write(folder.join("flaky"), summary + "\n")?;
    }
    Ok(())
}

/// Runs the same test again, inside. Unless it passes, its output and logs stay in `folder`.
fn outside(rights: Rights, name: &str, folder: &Path) -> Result<Attempt> {
    let args = ["--exact", name, "--nocapture", "--include-ignored", "--test-threads=1"];
    let mut command = isolated(rights, &args)?;
    command.env(KEEP_LOGS, folder).stdout(Stdio::piped()).stderr(Stdio::piped());
    let watch = Watch::start();
    let output = command.spawn_held();
    let stolen = watch.end();
    let output = output?;

    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    // Through the macros, so that the test runner's capture works; without the inner runner's frame.
    for line in stdout.lines().filter(|line| !FRAME.iter().any(|frame| line.starts_with(frame))) {
        println!("{line}");
    }
    eprint!("{stderr}");
    figures::keep(&stdout);
    if output.status.success() {
        ensure!(stdout.contains("1 passed"), "it did not run inside its lab");
        return Ok(Attempt::Passed);
    }
    let ending = format!("{}; {stolen}", output.status);
    eprintln!("{ending}");
    std::fs::create_dir_all(folder)?;
    std::fs::write(folder.join("output.txt"), format!("{ending}\n{stderr}{stdout}"))?;
    Ok(Attempt::of_failure(&stdout))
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
pub fn isolated(rights: Rights, args: &[&str]) -> Result<Command> {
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

/// Runs a command of [`isolated`], whose lab would end if its standard input were closed.
pub trait SpawnHeld {
    /// Runs to the end while we hold the other end of its standard input.
    ///
    /// # Errors
    /// If the command cannot be started.
    fn spawn_held(&mut self) -> Result<Output>;
}

impl SpawnHeld for Command {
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
            report_logs();
            Err(error)
        }
        Err(panic) => {
            report_logs();
            resume_unwind(panic)
        }
    }
}

/// Ends this process, and with it the lab, when our standard input is closed.
///
/// # Errors
/// If no thread can be started.
pub fn follow_standard_input() -> Result<()> {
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
pub fn prepare() -> Result<()> {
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
pub fn keep_logs(folder: &Path) -> Result<()> {
    let context = || format!("cannot keep the logs in {}", folder.display());
    std::fs::create_dir_all(folder).with_context(context)?;
    for log in std::fs::read_dir(Path::new(FILES).join("logs"))? {
        let log = log?;
        std::fs::copy(log.path(), folder.join(log.file_name())).with_context(context)?;
    }
    Ok(())
}

/// Keeps the logs of a failed scenario, and prints their ends.
fn report_logs() {
    if let Some(folder) = std::env::var_os(KEEP_LOGS)
        && let Err(error) = keep_logs(Path::new(&folder))
    {
        eprintln!("{error:#}");
    }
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
fn runner_isolates(turn: Turn) -> bool {
    std::env::var("NEXTEST_TEST_GROUP").map_or(true, |group| (group == "alone") == (turn == Turn::Exclusive))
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

fn run_folder() -> Result<PathBuf> {
    let folder = match std::env::var_os(RUN_FOLDER) {
        Some(folder) => PathBuf::from(folder),
        None => std::env::current_exe()?.with_file_name("test-run"),
    };
    std::fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;
    Ok(folder)
}

fn lock_file(name: &str) -> Result<std::fs::File> {
    let path = run_folder()?.join(name);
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
