//! Runs the command of a hook, or the DNS command of ACME.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::fs::{Access, access};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::timeout;

use super::supervise::END_OF_INPUT;
use crate::base::task;

/// The number of bytes that are kept from the end of a command's output.
const OUTPUT_BYTES: usize = 2048;
/// How long to wait for a killed command to exit, and for processes outside its group to close the output.
const END_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for the end of the output after a success. A process that the command has left running keeps it open.
const OUTPUT_DELAY: Duration = Duration::from_millis(200);

/// Why a run has failed that was cancelled.
pub(super) const CANCELLED: &str = "was cancelled, because the node stops and has a newer role";

/// The result of a command.
pub(crate) struct Finished {
    /// Why it has failed; `None` after a success.
    pub(crate) error: Option<String>,
    /// The last line of its errors, or else of its output.
    last_line: Option<String>,
    /// The last line of its standard output.
    pub(super) result: Option<String>,
    /// The end of its output.
    pub(crate) output: String,
}

impl Finished {
    /// The error with the command's own last line, which may have a secret.
    pub(crate) fn detailed_error(&self) -> Option<String> {
        let error = self.error.as_ref()?;
        Some(self.last_line.as_ref().map_or_else(|| error.clone(), |line| format!("{error}: {line}")))
    }
}

/// Why this node cannot run a program. Blocks on the file system.
pub(crate) fn why_not_executable(program: &str) -> Option<String> {
    Some(match std::fs::metadata(program) {
        Err(error) => format!("{program}: {error}"),
        Ok(facts) if !facts.is_file() => format!("{program} is no file"),
        Ok(_) => format!("{program}: {}", access(program, Access::EXEC_OK).err()?),
    })
}

/// Runs a command with `text` and a newline as its input, and kills it after `limit` or when this future is dropped.
pub(crate) async fn run(
    command: &[String],
    environment: Vec<(&'static str, String)>,
    text: &[u8],
    limit: Duration,
) -> Finished {
    run_until(command, environment, text, limit, std::future::pending()).await
}

/// Like [`run`], and also kills the command when `cancelled` is ready.
pub(super) async fn run_until(
    command: &[String],
    environment: Vec<(&'static str, String)>,
    text: &[u8],
    limit: Duration,
    cancelled: impl Future<Output = ()>,
) -> Finished {
    let mut child = match spawn_supervisor(command, environment) {
        Ok(child) => child,
        Err(error) => {
            return Finished {
                error: Some(format!("cannot be started: {error}")),
                last_line: None,
                result: None,
                output: String::new(),
            };
        }
    };
    // The command is killed when this pipe is dropped.
    let mut input = child.stdin.take();
    let (out, err) = (child.stdout.take(), child.stderr.take());
    let ((out_tail, out_read), (err_tail, err_read)) =
        (watch::channel(Vec::new()), watch::channel(Vec::new()));
    // The task outlives this call if the command leaves a process running, which a closed pipe would kill.
    let reading =
        task::spawn(async move { tokio::join!(read_tail(out, out_tail), read_tail(err, err_tail)) });
    debug_assert!(!text.contains(&END_OF_INPUT));
    let work = async {
        if let Some(input) = &mut input {
            input.write_all(text).await?;
            input.write_all(&[b'\n', END_OF_INPUT]).await?;
        }
        child.wait().await
    };
    let ended = tokio::select! {
        ended = timeout(limit, work) => ended.map_err(|_| format!("was killed after {limit:?}")),
        () = cancelled => Err(CANCELLED.to_owned()),
    };
    drop(input);
    if ended.is_err() {
        // The supervisor kills the command now. A supervisor that hangs is reaped later.
        let _ = timeout(END_TIMEOUT, child.wait()).await;
    }
    let has_passed = matches!(&ended, Ok(Ok(status)) if status.success());
    let _ = timeout(if has_passed { OUTPUT_DELAY } else { END_TIMEOUT }, reading).await;
    let [out, err] = [out_read, err_read].map(|tail| String::from_utf8_lossy(&tail.borrow()).into_owned());
    let last_output = last_line(&err).or(last_line(&out));
    let error = match ended {
        Ok(Ok(status)) if status.success() => None,
        Ok(Ok(status)) => Some(describe_exit(status)),
        Ok(Err(error)) => Some(format!("cannot be waited for: {error}")),
        Err(why) => Some(why),
    };
    let result = last_line(&out).map(str::to_owned);
    Finished {
        error,
        result,
        last_line: last_output.map(str::to_owned),
        output: (out + &err).trim_end().to_owned(),
    }
}

fn spawn_supervisor(command: &[String], environment: Vec<(&'static str, String)>) -> io::Result<Child> {
    Command::new("/proc/self/exe")
        .args(["supervise", "--"])
        .args(command)
        .envs(environment)
        // With this variable the command could notify systemd in the node's name.
        .env_remove("NOTIFY_SOCKET")
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        // In its own process group the command gets no signals from the node's terminal.
        .process_group(0)
        .spawn()
}

fn describe_exit(status: ExitStatus) -> String {
    status.code().map_or_else(|| status.to_string(), |code| format!("exit status {code}"))
}

fn last_line(text: &str) -> Option<&str> {
    text.lines().rev().map(str::trim).find(|line| !line.is_empty())
}

/// Reads to the end, so that the command does not block, and keeps the last bytes.
async fn read_tail(stream: Option<impl AsyncRead + Unpin>, tail: watch::Sender<Vec<u8>>) {
    let Some(mut stream) = stream else { return };
    let mut buffer = [0; OUTPUT_BYTES];
    while let Ok(read @ 1..) = stream.read(&mut buffer).await {
        tail.send_modify(|kept| {
            kept.extend_from_slice(&buffer[..read]);
            kept.drain(..kept.len().saturating_sub(OUTPUT_BYTES));
        });
    }
}
