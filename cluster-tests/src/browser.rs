//! Chromium without a window, over its DevTools protocol: JSON messages, each with a zero at its end, through two pipes. It reads
//! descriptor 3 and writes 4 (`--remote-debugging-pipe`), so there is no port, and nothing is left when it ends.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use openssl::base64::decode_block;
use serde_json::{Value, json};

use crate::enter;

/// The environment variable that names the program if it is not on `PATH`.
pub const PROGRAM: &str = "CYGNET_CHROMIUM";
/// The program's names on `PATH`.
const NAMES: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];
/// How long a response may take on a busy machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum unread messages; beyond that the browser blocks.
const MESSAGES: usize = 4096;
/// Options that keep the browser from making requests of its own.
const OPTIONS: [&str; 10] = [
    "--headless",
    "--hide-scrollbars",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--remote-debugging-pipe",
];

/// The program, if there is one.
#[must_use]
pub fn program() -> Option<PathBuf> {
    let set = std::env::var_os(PROGRAM).map(PathBuf::from);
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let on_path = || {
        let all = std::env::split_paths(&folders).flat_map(|folder| NAMES.map(|name| folder.join(name)));
        all.into_iter().find(|file| file.is_file())
    };
    set.or_else(on_path)
}

/// A browser with one page. Dropping it ends it.
#[derive(Debug)]
pub struct Browser {
    child: Child,
    input: ChildStdin,
    messages: Receiver<Value>,
    /// The events that the browser has sent.
    events: VecDeque<Value>,
    session: Option<String>,
    asked: u64,
}

impl Browser {
    /// Starts the browser with a new profile in `folder`, and opens a page.
    ///
    /// # Errors
    /// If the program does not start.
    pub fn start(program: &Path, folder: &Path, url: &str) -> Result<Self> {
        let mut command = Command::new("sh");
        // On a small machine the browser would otherwise delay the health checks and elections of the nodes.
        command
            .args(["-c", "exec nice \"$@\" 3<&0 4>&1 </dev/null >/dev/null", "sh"])
            .arg(program)
            .args(OPTIONS);
        command.arg(format!("--user-data-dir={}", folder.display()));
        if enter::is_root() {
            // Chromium's sandbox needs another user, and it opens only our own pages here.
            command.arg("--no-sandbox");
        }
        let log = std::fs::File::create(folder.with_extension("log"))?;
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
        let mut child = piped.spawn().with_context(|| format!("cannot start {}", program.display()))?;
        let (input, output) = child.stdin.take().zip(child.stdout.take()).context("no pipes")?;
        let (sender, messages) = sync_channel(MESSAGES);
        std::thread::spawn(move || {
            // The loop ends with the browser, or when the receiver is dropped.
            for message in BufReader::new(output).split(0).map_while(Result::ok) {
                if sender.send(serde_json::from_slice(&message).unwrap_or_default()).is_err() {
                    return;
                }
            }
        });
        let mut browser = Self { child, input, messages, events: VecDeque::new(), session: None, asked: 0 };
        let target = browser.call("Target.createTarget", &json!({"url": "about:blank"}))?;
        let attach = json!({"targetId": target["targetId"], "flatten": true});
        let attached = browser.call("Target.attachToTarget", &attach)?;
        browser.session = attached["sessionId"].as_str().map(str::to_owned);
        for domain in ["Page", "Runtime", "Log", "Network"] {
            browser.call(&format!("{domain}.enable"), &json!({}))?;
        }
        browser.call("Page.navigate", &json!({"url": url}))?;
        Ok(browser)
    }

    fn call(&mut self, method: &str, parameters: &Value) -> Result<Value> {
        self.asked += 1;
        let mut message = json!({"id": self.asked, "method": method, "params": parameters});
        if let Some(session) = &self.session {
            message["sessionId"] = json!(session);
        }
        self.input.write_all(message.to_string().as_bytes())?;
        self.input.write_all(&[0])?;
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let message =
                self.messages.recv_timeout(left).with_context(|| format!("no answer to {method}"))?;
            if message["id"] != self.asked {
                self.events.push_back(message);
                continue;
            }
            ensure!(message.get("error").is_none(), "{method}: {}", message["error"]);
            return Ok(message["result"].clone());
        }
    }

    /// The value of an expression in the page; promises are awaited.
    ///
    /// # Errors
    /// If the expression throws.
    pub fn value(&mut self, expression: &str) -> Result<Value> {
        let parameters = json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        let done = self.call("Runtime.evaluate", &parameters)?;
        if let Some(thrown) = done.get("exceptionDetails") {
            bail!("{expression}: {thrown}");
        }
        Ok(done["result"]["value"].clone())
    }

    /// A key, pressed and let go.
    ///
    /// # Errors
    /// If the process has ended, or the key is unknown.
    pub fn press(&mut self, key: &str) -> Result<()> {
        let code = match key {
            "Tab" => 9,
            "Enter" => 13,
            "ArrowLeft" => 37,
            "/" => 191,
            _ => bail!("unknown key {key}"),
        };
        let text = if key == "Enter" { "\r" } else { "" };
        let event = |kind: &str| json!({"type": kind, "key": key, "code": key, "text": text, "windowsVirtualKeyCode": code});
        self.call("Input.dispatchKeyEvent", &event("keyDown"))?;
        self.call("Input.dispatchKeyEvent", &event("keyUp")).map(drop)
    }

    /// Types into the focused element.
    ///
    /// # Errors
    /// If the process has ended.
    pub fn type_text(&mut self, text: &str) -> Result<()> {
        self.call("Input.insertText", &json!({"text": text})).map(drop)
    }

    /// Sets the size of the window, and the colour scheme.
    ///
    /// # Errors
    /// If the process has ended.
    pub fn look(&mut self, (width, height): (u32, u32), dark: bool) -> Result<()> {
        let size = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600});
        self.call("Emulation.setDeviceMetricsOverride", &size)?;
        let scheme = if dark { "dark" } else { "light" };
        let media = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.call("Emulation.setEmulatedMedia", &media).map(drop)
    }

    /// The CPU time that the page's main thread spends during `action`. Unlike elapsed time, it does not depend on the
    /// machine's load.
    ///
    /// # Errors
    /// If the process has ended, or `action` fails.
    pub fn cpu_time(&mut self, action: impl FnOnce(&mut Self) -> Result<()>) -> Result<Duration> {
        self.call("Performance.enable", &json!({"timeDomain": "threadTicks"}))?;
        let before = self.task_time()?;
        action(self)?;
        let after = self.task_time()?;
        self.call("Performance.disable", &json!({}))?;
        Ok(after.saturating_sub(before))
    }

    /// The duration of all measured tasks so far.
    fn task_time(&mut self) -> Result<Duration> {
        let response = self.call("Performance.getMetrics", &json!({}))?;
        let mut metrics = response["metrics"].as_array().into_iter().flatten();
        let tasks = metrics.find(|metric| metric["name"] == "TaskDuration");
        Ok(Duration::from_secs_f64(tasks.and_then(|it| it["value"].as_f64()).context("no TaskDuration")?))
    }

    /// A screenshot of the window, PNG.
    ///
    /// # Errors
    /// If the process has ended.
    pub fn picture(&mut self) -> Result<Vec<u8>> {
        let taken = self.call("Page.captureScreenshot", &json!({}))?;
        Ok(decode_block(taken["data"].as_str().context("no picture")?)?)
    }

    /// The errors in the browser's console so far.
    ///
    /// # Errors
    /// If the process has ended.
    pub fn errors(&mut self) -> Result<Vec<String>> {
        // After this round trip all earlier events have arrived.
        self.value("0")?;
        let errors = self.events.iter().filter(|event| {
            let about = &event["params"];
            match event["method"].as_str().unwrap_or_default() {
                "Runtime.exceptionThrown" => true,
                "Runtime.consoleAPICalled" => about["type"] == "error",
                "Log.entryAdded" => about["entry"]["level"] == "error",
                _ => false,
            }
        });
        Ok(errors.map(|event| event["params"].to_string()).collect())
    }

    /// The URLs that the page has requested so far.
    ///
    /// # Errors
    /// If the process has ended.
    pub fn requested_urls(&mut self) -> Result<Vec<String>> {
        self.value("0")?;
        let asked = self.events.iter().filter(|event| event["method"] == "Network.requestWillBeSent");
        Ok(asked.filter_map(|event| event["params"]["request"]["url"].as_str()).map(str::to_owned).collect())
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The browser's children end with it.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
