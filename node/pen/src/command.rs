//! Pen's commands, from the control socket, files, and `-O`.

mod acl;
mod files;
mod server;
mod settings;
mod stats;

use super::environment::{CommandOutput, Effect, Environment};
use super::model::Pen;
use super::penctl_refusals::refusal;
use super::words::{LINE_BYTES_MAX, number, words};

/// Maximum number of commands that one command can run through `include`.
pub const LINES_MAX: usize = 100_000;
/// Maximum depth of nested `include`s.
pub const INCLUDES_DEPTH_MAX: usize = 8;

/// Maximum number of messages from one command; further ones are dropped.
const MESSAGES_MAX: usize = 1000;

/// The reason why a command was refused.
#[derive(Debug)]
pub(super) enum Refusal {
    /// A message of this program.
    Ours(String),
    /// Pen's own message, byte by byte.
    Pens(String),
}

/// The response to a command that was carried out; usually empty.
type Response = Result<String, Refusal>;

fn refuse<T>(why: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal::Ours(why.into()))
}

fn line(value: impl std::fmt::Display) -> String {
    format!("{value}\n")
}

/// An empty response.
fn done() -> Response {
    Ok(String::new())
}

/// The execution of one command, with those that it includes.
pub(super) struct Run<'a> {
    pen: &'a mut Pen,
    environment: Environment<'a>,
    effects: Vec<Effect>,
    /// Whether a setting of the data path has changed.
    changed: bool,
    /// The responses of commands in files.
    printed: String,
    /// Number of nested files.
    depth: usize,
    /// Number of commands run so far.
    lines: usize,
}

impl Pen {
    /// Runs a command of the control socket. Only the first line of `line` counts.
    pub fn command(&mut self, line: &str, environment: Environment<'_>) -> CommandOutput {
        let mut run = Run::new(self, environment);
        let response = match run.line(line) {
            Ok(response) | Err(Refusal::Pens(response)) => response,
            Err(Refusal::Ours(why)) => refusal(why),
        };
        let printed = std::mem::take(&mut run.printed);
        let mut outcome = run.end(response);
        if !printed.is_empty() {
            outcome.effects.push(Effect::Print(printed));
        }
        outcome
    }

    /// Runs a command of the command line (`-O`). Its response is for standard output, and the reason of a
    /// refusal for the administrator.
    pub fn option_command(&mut self, line: &str, environment: Environment<'_>) -> CommandOutput {
        let mut run = Run::new(self, environment);
        let mut response = String::new();
        match run.line(line) {
            Ok(text) | Err(Refusal::Pens(text)) => response = text,
            Err(Refusal::Ours(why)) => run.effects.push(Effect::Message(why)),
        }
        let response = std::mem::take(&mut run.printed) + &response;
        run.end(response)
    }

    /// Runs the configuration file (`-F`), if there is one: at the start, and after SIGHUP.
    pub fn read_configuration(&mut self, environment: Environment<'_>) -> CommandOutput {
        let Some(file) = self.config_file.clone() else { return CommandOutput::default() };
        let mut run = Run::new(self, environment);
        // Refused commands are reported by the effects.
        let _ = run.file(&file);
        let response = std::mem::take(&mut run.printed);
        run.end(response)
    }
}

impl<'a> Run<'a> {
    fn new(pen: &'a mut Pen, environment: Environment<'a>) -> Self {
        let printed = String::new();
        Self { pen, environment, effects: Vec::new(), changed: false, printed, depth: 0, lines: 0 }
    }

    fn end(mut self, response: String) -> CommandOutput {
        if self.changed {
            // Applying comes first, because other effects may refer to a new server.
            self.effects.insert(0, Effect::Apply);
        }
        CommandOutput { response, effects: self.effects }
    }

    /// Runs one line, and returns its response.
    fn line(&mut self, line: &str) -> Response {
        let line = line.split(['\r', '\n']).next().unwrap_or_default();
        if line.len() > LINE_BYTES_MAX {
            return refuse(format!("a command of more than {LINE_BYTES_MAX} bytes"));
        }
        self.lines += 1;
        let words = words(line);
        match words.split_first() {
            Some((word, args)) if !word.starts_with('#') => self.dispatch(word, args),
            _ => done(),
        }
    }

    /// Adds a message for the administrator, up to [`MESSAGES_MAX`].
    fn report(&mut self, what: String) {
        if self.effects.len() < MESSAGES_MAX {
            self.effects.push(Effect::Message(what));
        }
    }

    fn dispatch(&mut self, word: &str, args: &[&str]) -> Response {
        if let Some(response) = self.flag(word, true) {
            return response;
        }
        match word {
            "acl" => self.acl(args),
            "no" => self.no(args),
            "server" => self.server(args),
            "close" | "connection" | "control" | "idlers" | "mode" | "pid" | "recent" | "servers"
            | "socket" | "status" => self.statistic(word, args),
            "exit" | "include" | "log" | "web_stats" | "write" => self.files(word, args),
            _ => self.setting(word, args),
        }
    }

    fn no(&mut self, args: &[&str]) -> Response {
        let Some(word) = args.first() else { return refuse("no: what?") };
        if let Some(response) = self.flag(word, false) {
            return response;
        }
        match *word {
            "acl" => self.no_acl(&args[1..]),
            "log" => {
                self.pen.log = None;
                self.effects.push(Effect::Log(None));
                done()
            }
            "web_stats" => {
                self.pen.web_stats = None;
                done()
            }
            // Pen 0.26 removed the features behind these settings.
            "block" | "delayed_forward" => done(),
            _ => refuse(format!("no: there is no '{word}' to switch off")),
        }
    }

    /// Settings that are switched on by their name, and off by `no`.
    fn flag(&mut self, word: &str, on: bool) -> Option<Response> {
        let pen = &mut *self.pen;
        let flag = match word {
            "abort_on_error" => &mut pen.abort_on_error,
            "ascii" => &mut pen.ascii,
            "dummy" => &mut pen.dummy,
            "hash" => &mut pen.rules.hash,
            "http" => &mut pen.http,
            "keepalive" => &mut pen.keepalive,
            "prio" => &mut pen.rules.prio,
            "roundrobin" => &mut pen.rules.round_robin,
            "stubborn" => &mut pen.stubborn,
            "tcp_nodelay" => &mut pen.tcp_nodelay,
            "transparent" => &mut pen.transparent,
            "weight" => &mut pen.rules.weight,
            // Unfinished in Pen, where it disconnects clients from all servers.
            "peek" => return Some(done()),
            _ => return None,
        };
        *flag = on;
        self.changed = true;
        Some(done())
    }
}

/// Parses the number that a command requires.
fn whole(command: &str, word: &str) -> Result<i32, Refusal> {
    number(word).map_or_else(|| refuse(format!("{command}: '{word}' is not a number")), Ok)
}

/// The argument that a command requires.
fn needed<'w>(command: &str, args: &[&'w str]) -> Result<&'w str, Refusal> {
    args.first().copied().map_or_else(|| refuse(format!("{command}: an argument is missing")), Ok)
}

#[cfg(test)]
mod tests;
