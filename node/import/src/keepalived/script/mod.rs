//! Decides what becomes of tracked scripts and processes. Most watch the proxy, whose place Cygnet takes. Scripts are read, never run.
//!
//! A script is understood whole, or kept as a [`command`]. [`inspect`] lists the [`subject`] of each of its commands. If one is another local
//! program, [`check`] has [`evaluate`] compute the exit status for each possible response, and looks for the check that agrees.

mod check;
mod command;
mod evaluate;
mod inspect;
mod request;
mod subject;
mod syntax;

use std::collections::{HashMap, HashSet};
use std::path::Path;

use subject::{Machine, Subject};

use super::tree::Statement;
use crate::context::Context;
use crate::draft::Table;
use crate::input::Sources;
use crate::report::Severity;
use crate::syntax::shell::base_name;

/// A longer script does more than probe a port.
const SCRIPT_BYTES_MAX: usize = 16 << 10;
const LOST: &str = "the address no longer follows this; an address has one [vip.check], whose `command` can be a script that tests this too";
const REPLACED: &str = "watches the proxy; a node that cannot serve gives its addresses up by itself";

/// The proxies whose files are part of the import.
pub(super) struct Proxies<'p>(pub(super) &'p Sources);

impl Proxies<'_> {
    /// Whether the text has the name of one of them.
    pub(super) fn are_named_in(&self, text: &str) -> bool {
        let text = text.to_lowercase();
        [("haproxy", &self.0.haproxy), ("nginx", &self.0.nginx)]
            .iter()
            .any(|(name, files)| !files.is_empty() && text.contains(name))
    }
}

/// The text of a command.
pub(super) enum Source {
    /// The command line is all there is.
    Inline(String),
    /// A script, with its arguments.
    File(String, Vec<String>),
    /// The command names a file that is missing here, or is no text.
    Unreadable,
}

impl Source {
    pub(super) fn read(words: &[String], context: &mut Context) -> Self {
        let mut words = words.to_vec();
        inspect::strip_launchers(&mut words);
        if let Some(script) = inspect::inline_script(&words) {
            return Self::File(script.to_owned(), Vec::new());
        }
        let words = &words[usize::from(words.first().is_some_and(|it| inspect::is_shell(it)))..];
        let is_system = |path: &str| {
            let directories = ["/bin/", "/sbin/", "/usr/bin/", "/usr/sbin/", "/etc/init.d/"];
            directories.iter().any(|it| path.starts_with(it)) && !path.ends_with(".sh")
        };
        match words.split_first() {
            Some((path, arguments))
                if (path.starts_with('/') || path.ends_with(".sh")) && !is_system(path) =>
            {
                let file = context.files.read(&context.files.resolve(path, Path::new("")));
                file.map_or(Self::Unreadable, |file| Self::File(file.text, arguments.to_vec()))
            }
            _ => {
                let quote =
                    |word: &String| if word.contains(' ') { format!("'{word}'") } else { word.clone() };
                Self::Inline(words.iter().map(quote).collect::<Vec<_>>().join(" "))
            }
        }
    }

    /// The lines without comments.
    pub(super) fn lines(&self) -> impl Iterator<Item = &str> {
        let text = if let Self::Inline(text) | Self::File(text, _) = self { text.as_str() } else { "" };
        text.lines().filter(|line| !line.trim_start().starts_with('#'))
    }
}

/// Judges the scripts and processes of a node that the `owners` of one address track: its instance and its sync group. Returns a
/// `[vip.check]` if any of them is still needed.
pub(super) fn translate(
    owners: &[&Statement],
    root: &Statement,
    proxies: &Proxies<'_>,
    context: &mut Context,
) -> Option<Table> {
    let mut tracked = Vec::new();
    for owner in owners {
        for (list, kind) in [("track_script", "vrrp_script"), ("track_process", "vrrp_track_process")] {
            for entry in owner.entries(list, &mut context.notes) {
                let Some(script) = root.all(kind).find(|script| script.word(1) == entry.keyword()) else {
                    context
                        .notes
                        .not_needed(entry.directive, "keepalived ignores a name that is not defined");
                    continue;
                };
                let is_reversed = script.all("weight").chain([entry]).any(|it| it.words.has("reverse"));
                let judgement = match judge(script, proxies, Form::Any, context) {
                    Judgement::Check(..) if is_reversed => Judgement::Gone(Severity::Lost, LOST),
                    judgement => judgement,
                };
                tracked.push((entry, script, judgement));
            }
        }
    }
    // An address has one check, so several scripts become one command.
    let needed = tracked.iter().filter(|(.., judgement)| matches!(judgement, Judgement::Check(..)));
    let is_joined = needed.map(|(_, script, _)| script.directive).collect::<HashSet<_>>().len() > 1;
    let mut checks = Vec::new();
    for (entry, script, mut judgement) in tracked {
        if is_joined && matches!(judgement, Judgement::Check(..)) {
            judgement = judge(script, proxies, Form::Command, context);
        }
        let (severity, message) = match judgement {
            Judgement::Check(check, how) => {
                checks.extend((!checks.contains(&check)).then_some(check));
                (Severity::Different, how)
            }
            Judgement::Gone(severity, message) => (severity, message),
        };
        context.notes.remark(script.directive, severity, message);
        // One note for the script is enough in a report of what is lost.
        let why = if severity == Severity::NotNeeded {
            message
        } else if message == command::RUNS {
            "belongs to a script that [vip.check] runs"
        } else {
            "belongs to a script that no longer runs"
        };
        for inner in script.block.iter().chain([entry]) {
            inner.judge(Severity::NotNeeded, why, &mut context.notes);
        }
    }
    command::join(checks, &mut context.notes)
}

/// The kind of check that a script may become.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Any,
    Command,
}

enum Judgement {
    /// A check replaces the script, with this difference.
    Check(Table, &'static str),
    Gone(Severity, &'static str),
}

fn judge(script: &Statement, proxies: &Proxies<'_>, form: Form, context: &mut Context) -> Judgement {
    if let Some(process) = script.all("process").last() {
        return if proxies.are_named_in(process.word(1)) {
            Judgement::Gone(Severity::NotNeeded, REPLACED)
        } else {
            Judgement::Gone(Severity::Lost, LOST)
        };
    }
    let words = script.all("script").last().map(Statement::command).unwrap_or_default();
    let Some(program) = words.first() else {
        return Judgement::Gone(Severity::NotNeeded, "keepalived ignores a script without a command");
    };
    let source = Source::read(&words, context);
    let machine =
        Machine { proxies, proxy_ports: &context.proxy_ports, virtual_addresses: &context.virtual_addresses };
    let names =
        format!("{} {} {}", script.word(1), base_name(program), words.get(1).map_or("", |it| base_name(it)));
    let judgement = match &source {
        Source::Unreadable => return by_name(&names, proxies),
        _ if form == Form::Command => None,
        Source::Inline(text) => understand(script, text, &[], false, &machine),
        Source::File(text, arguments) => understand(script, text, arguments, true, &machine),
    };
    judgement.unwrap_or_else(|| match command::derive(script, &words, &source, &machine) {
        Ok(check) => Judgement::Check(check, command::RUNS),
        Err(why) => Judgement::Gone(Severity::Lost, why),
    })
}

fn by_name(names: &str, proxies: &Proxies<'_>) -> Judgement {
    // kubeadm's guide has the script `check_apiserver`, which sends a request through the local proxy.
    let suggests_proxy = proxies.are_named_in(names)
        || (["proxy", "apiserver"].iter().any(|it| names.contains(it))
            && proxies.are_named_in("haproxy nginx"));
    if suggests_proxy {
        let how = "the script cannot be read here, and no longer runs; by its name it watches the proxy, which needs no script now";
        return Judgement::Gone(Severity::Different, how);
    }
    let what = "the script cannot be read here, and no longer runs; import on a node, or with --root, to learn what it watches";
    Judgement::Gone(Severity::Lost, what)
}

/// Returns `None` unless every command is understood. keepalived passes an inline command to no shell.
fn understand(
    script: &Statement,
    text: &str,
    arguments: &[String],
    has_shell: bool,
    machine: &Machine<'_>,
) -> Option<Judgement> {
    let interpreter = text.lines().next().and_then(|line| line.strip_prefix("#!")).unwrap_or("sh");
    let mut interpreter = crate::syntax::shell::words(interpreter);
    inspect::strip_launchers(&mut interpreter);
    if text.len() > SCRIPT_BYTES_MAX || !interpreter.first().is_some_and(|it| inspect::is_shell(it)) {
        return None;
    }
    // The options of the interpreter are those of `set`.
    let options: String = interpreter[1..].iter().map(|option| format!("set {option}\n")).collect();
    let commands = syntax::parse(&format!("{options}{text}"))?;
    let variables: HashMap<_, _> =
        (1..).zip(arguments).map(|(at, it): (u32, _)| (at.to_string(), it.clone())).collect();
    let subjects = inspect::subjects(&commands, variables.clone(), machine);
    if subjects.iter().any(|subject| matches!(subject, Subject::Other)) {
        return None;
    }
    if !subjects.iter().any(|subject| matches!(subject, Subject::Local(..))) {
        let watches_proxy = subjects.iter().any(|subject| matches!(subject, Subject::Proxy));
        return watches_proxy.then_some(Judgement::Gone(Severity::NotNeeded, REPLACED));
    }
    if !has_shell && text.contains(['|', '&', ';', '!', '$', '`', '>']) {
        return None;
    }
    let (table, how) =
        check::derive(script, &subjects, |world| evaluate::passes(&commands, &variables, machine, world))?;
    Some(Judgement::Check(table, how))
}
