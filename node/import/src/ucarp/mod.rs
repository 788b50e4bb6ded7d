//! Reads ucarp's command lines, and the `ucarp-` options in Debian's `/etc/network/interfaces`.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use shlex::Shlex;

use crate::context::Context;
use crate::draft::Value;
use crate::input::{File, Position, Sources};
use crate::pair::{LOCAL_HOOK, Machine, Pair, Router, Sourced, local_hook};
use crate::report::{Directive, Notes};
use crate::syntax::shell::base_name;

/// ucarp's options: the letter, the long name, Debian's name, and whether an argument follows.
const OPTIONS: [(char, &str, &str, bool); 21] = [
    ('i', "interface", "", true),
    ('s', "srcip", "", true),
    ('m', "mcast", "", true),
    ('v', "vhid", "vid", true),
    ('p', "pass", "password", true),
    ('o', "passfile", "", true),
    ('P', "preempt", "master", false),
    ('n', "neutral", "", false),
    ('a', "addr", "vip", true),
    ('b', "advbase", "advbase", true),
    ('k', "advskew", "advskew", true),
    ('u', "upscript", "upscript", true),
    ('d', "downscript", "downscript", true),
    ('r', "deadratio", "deadratio", true),
    ('D', "debug", "", false),
    ('z', "shutdown", "", false),
    ('B', "daemonize", "", false),
    ('S', "ignoreifstate", "", false),
    ('M', "nomcast", "nomcast", false),
    ('f', "facility", "facility", true),
    ('x', "xparam", "xparam", true),
];

/// The options of one ucarp process, by their long names.
#[derive(Default)]
pub(crate) struct Process(Vec<(&'static str, String, Directive)>);

impl Process {
    fn add(&mut self, name: &'static str, value: &str, at: &Position, notes: &mut Notes) {
        let shown = if matches!(name, "pass" | "xparam") { "..." } else { value };
        self.0.push((name, value.to_owned(), notes.directive(at, format!("--{name} {shown}").trim_end())));
    }

    fn get(&self, name: &str) -> Option<Sourced<&str>> {
        let (_, value, source) = self.0.iter().rfind(|(other, ..)| *other == name)?;
        Some(Sourced { value, source: Some(*source) })
    }

    fn parsed<T: std::str::FromStr>(&self, name: &str, notes: &mut Notes) -> Option<Sourced<T>> {
        let Sourced { value, source } = self.get(name)?;
        let value = value.parse().ok();
        match value {
            Some(_) => notes.translated(source?),
            None => notes.lost(source?, "the value is not valid, and is left out"),
        }
        Some(Sourced { value: value?, source })
    }

    fn router_name(&self) -> String {
        format!("carp{}", self.get("vhid").map_or("", |id| id.value))
    }
}

/// Reads one file for each machine.
pub(crate) fn read(sources: &Sources, context: &mut Context) -> (Vec<Vec<Process>>, Vec<Machine>) {
    let processes: Vec<_> = sources.ucarp.iter().map(|file| processes(file, &mut context.notes)).collect();
    let machines = processes.iter().map(|processes| Machine {
        name: None,
        routers: processes.iter().filter_map(|process| router(process, context)).collect(),
    });
    let machines = machines.collect();
    (processes, machines)
}

fn processes(file: &File, notes: &mut Notes) -> Vec<Process> {
    let mut processes = Vec::new();
    // The current `iface` stanza: its interface and address, and whether it has a process yet.
    let (mut stanza, mut has_process) = (Vec::new(), false);
    let mut lines = file.lines();
    while let Some((at, line)) = lines.next() {
        let mut line = line.trim().to_owned();
        while line.ends_with('\\') {
            line.pop();
            line.push_str(lines.next().map_or("", |(_, next)| next.trim_end()));
        }
        let words: Vec<_> = Shlex::new(&line).collect();
        let words: Vec<_> = words.iter().map(String::as_str).collect();
        match words[..] {
            ["iface", name, ..] => (stanza, has_process) = (vec![("interface", name.to_owned(), at)], false),
            ["address", address, ..] => {
                stanza.push(("srcip", address.split('/').next().unwrap_or(address).to_owned(), at));
            }
            [option, value, ..] if option.starts_with("ucarp-") => {
                if !std::mem::replace(&mut has_process, true) {
                    processes.push(Process::default());
                }
                let known =
                    OPTIONS.iter().find(|(_, _, debian, _)| Some(*debian) == option.strip_prefix("ucarp-"));
                match (known, processes.last_mut()) {
                    (Some((.., false)), _) if matches!(value, "no" | "off" | "false" | "0") => {}
                    (Some((_, name, ..)), Some(process)) => process.add(name, value, &at, notes),
                    _ => drop(notes.directive(&at, option)),
                }
            }
            _ => {
                if let Some(start) = words.iter().position(|word| base_name(word) == "ucarp") {
                    processes.push(command_line(&words[start + 1..], &at, notes));
                    has_process = false;
                }
            }
        }
        if let (true, Some(process)) = (has_process, processes.last_mut()) {
            stanza.drain(..).for_each(|(name, value, at)| process.add(name, &value, &at, notes));
        }
    }
    processes
}

fn command_line(arguments: &[&str], at: &Position, notes: &mut Notes) -> Process {
    let mut process = Process::default();
    let mut arguments = arguments.iter().copied();
    while let Some(argument) = arguments.next() {
        if let Some(long) = argument.strip_prefix("--") {
            let (name, attached) =
                long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
            match OPTIONS.iter().find(|(_, known, ..)| *known == name) {
                Some((_, name, _, true)) => {
                    process.add(name, attached.or_else(|| arguments.next()).unwrap_or(""), at, notes);
                }
                Some((_, name, ..)) => process.add(name, "", at, notes),
                None => drop(notes.directive(at, &format!("--{name}"))),
            }
            continue;
        }
        let mut letters = argument.strip_prefix('-').unwrap_or("").chars();
        while let Some(letter) = letters.next() {
            match OPTIONS.iter().find(|(known, ..)| *known == letter) {
                Some((_, name, _, true)) => {
                    let attached = Some(letters.as_str()).filter(|rest| !rest.is_empty());
                    process.add(name, attached.or_else(|| arguments.next()).unwrap_or(""), at, notes);
                    break;
                }
                Some((_, name, ..)) => process.add(name, "", at, notes),
                None => drop(notes.directive(at, &format!("-{letter}"))),
            }
        }
    }
    process
}

fn router(process: &Process, context: &mut Context) -> Option<Router> {
    let from_file = process.get("passfile").and_then(|path| {
        let file = context.files.read(&context.files.resolve(path.value, Path::new(""))).ok()?;
        Some(Sourced { value: file.text.lines().next()?.to_owned(), source: path.source })
    });
    let notes = &mut context.notes;
    let password = process.parsed::<String>("pass", notes).or(from_file);
    let (id, address) = (process.parsed::<u8>("vhid", notes), process.parsed::<IpAddr>("addr", notes));
    let (Some(id), Some(address), Some(password)) = (id, address, password) else {
        let what = "left out, because the ID, the address or the password of this ucarp is missing";
        process.0.iter().for_each(|(.., source)| notes.lost(*source, what));
        return None;
    };
    let interface = process.parsed("interface", notes).unwrap_or_default();
    let mut router = Router::new(id.source?, &process.router_name(), interface);
    (router.id, router.addresses, router.own_address) =
        (id.value, vec![address.value], process.parsed("srcip", notes));
    router.shared.set("address", address.value, address.source).set("protocol", "carp", None);
    router.shared.set("id", id.value, id.source).set("mode", "hold", None);
    router.shared.set("password", Value::Secret(password.value), password.source);
    password.source.into_iter().for_each(|source| notes.translated(source));
    if let Some(base) = process.parsed::<u64>("advbase", notes).filter(|base| base.value > 1) {
        router.shared.set("interval", Duration::from_secs(base.value), base.source);
    }
    let skew = process.parsed::<u8>("advskew", notes).unwrap_or_default();
    router.priority = Sourced { value: 254_u8.saturating_sub(skew.value).max(1), source: skew.source };
    if process.get("preempt").is_none() {
        router.preemption.set("preempt", false, None);
    }
    for (name, value, source) in &process.0 {
        match (*name, value.as_str()) {
            ("preempt", _) | ("deadratio", "3") | ("mcast", "224.0.0.18") => notes.translated(*source),
            ("deadratio", _) => {
                notes.different(*source, "a standby takes over after three missed advertisements");
            }
            ("ignoreifstate", _) => {
                notes.different(*source, "a node gives an address up when the link of its interface is down");
            }
            ("mcast" | "nomcast", _) => {
                notes.lost(*source, "advertisements go to CARP's standard multicast group");
            }
            ("neutral" | "debug" | "shutdown" | "daemonize" | "facility" | "xparam", _) => {
                notes.not_needed(*source, "concerns only ucarp's own process and scripts");
            }
            _ => {}
        }
    }
    Some(router)
}

/// Translates the scripts. Those that only add and remove the address are not needed. `first` is the index of the first machine.
pub(crate) fn complete(machines: &[Vec<Process>], first: usize, pair: &mut Pair, context: &mut Context) {
    for (index, process) in
        machines.iter().enumerate().flat_map(|(index, all)| all.iter().map(move |it| (index, it)))
    {
        let Some(vip) = pair.vip_of(first + index, &process.router_name()) else { continue };
        for (name, events) in [("upscript", &["active"][..]), ("downscript", &["standby", "down"])] {
            let Some(Sourced { value: script, source: Some(source) }) = process.get(name) else { continue };
            let text =
                context.files.read(&context.files.resolve(script, Path::new(""))).ok().map(|file| file.text);
            let sets_address =
                |text: &str| ["ip a", "ifconfig", "ifup", "ifdown"].iter().any(|it| text.contains(it));
            if script.starts_with("/usr/share/ucarp/") {
                context.notes.not_needed(source, "Cygnet adds and removes the address itself");
            } else if text.as_deref().is_none_or(sets_address) {
                let how = "no longer runs, because Cygnet adds and removes the address; if it does more, add a local hook for that";
                context.notes.different(source, how);
            } else {
                context.notes.different(source, LOCAL_HOOK);
                let arguments =
                    ["interface", "addr", "xparam"].into_iter().filter_map(|it| Some(process.get(it)?.value));
                let command: Vec<_> = std::iter::once(script).chain(arguments).map(str::to_owned).collect();
                pair.add_hook(local_hook(source, name, &pair.vips[vip].name, events, &[], &command));
            }
        }
    }
}
