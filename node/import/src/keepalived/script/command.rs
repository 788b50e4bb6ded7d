//! Keeps a tracked script as the `command` of `[vip.check]`, unless it would work differently there.

use std::net::IpAddr;

use super::Source;
use super::check::set_timing;
use super::subject::Machine;
use crate::draft::{Table, Value};
use crate::keepalived::tree::Statement;
use crate::report::Notes;
use crate::syntax::shell::base_name;

pub(super) const RUNS: &str = "[vip.check] runs it as the user cygnet and in the unit's sandbox, so try it without root; a node on \
                               which it fails gives up the address, whatever the weight";
const OLD_PAIR: &str = "refers to the old proxy, keepalived or a virtual address, so it no longer runs; remove that part, and \
                        name it in `command` of [vip.check]";
const NEEDS_ROOT: &str =
    "seems to need root, so it no longer runs; change that, and name it in `command` of [vip.check]";
const NEEDS_SHELL: &str = "has shell syntax, so it no longer runs; move it into a script, and name that in `command` of [vip.check]";

/// The programs that fail without root, and the verbs that control services.
const PRIVILEGED: &str =
    "docker iptables ipvsadm kill killall lsof nft pkill podman reload restart runuser start stop su sudo";

/// Returns the check, or why the script is lost.
pub(super) fn derive(
    script: &Statement,
    words: &[String],
    source: &Source,
    machine: &Machine<'_>,
) -> Result<Table, &'static str> {
    let text = source.lines().chain(words.iter().skip(1).map(String::as_str)).collect::<Vec<_>>().join("\n");
    // `grep [h]aproxy` does not find itself.
    let text = text.replace(['[', ']'], "");
    let names: Vec<&str> =
        text.split(|it: char| !it.is_alphanumeric() && !"/._-".contains(it)).map(base_name).collect();
    if refers_to_old_pair(&text, machine) || names.iter().any(|name| name.starts_with("keepalived")) {
        return Err(OLD_PAIR);
    }
    if matches!(source, Source::Inline(_)) && text.contains(['|', '&', ';', '`', '<', '>']) {
        return Err(NEEDS_SHELL);
    }
    let words = match words {
        // Only root may signal the processes of other users, but anyone may list them.
        [program, signal, name] if base_name(program) == "killall" && signal == "-0" => {
            vec!["pidof".to_owned(), name.clone()]
        }
        // The source lacks a launcher such as `sudo`.
        [program, ..] if PRIVILEGED.split(' ').any(|word| word == base_name(program)) => {
            return Err(NEEDS_ROOT);
        }
        _ if PRIVILEGED.split(' ').any(|word| names.contains(&word)) => return Err(NEEDS_ROOT),
        _ => words.to_vec(),
    };
    let mut command = Vec::new();
    if let Some((program, arguments)) = words.split_first() {
        if !program.starts_with('/') {
            command.push(Value::from("/usr/bin/env"));
        }
        command.push(Value::from(program.as_str()));
        command.extend(arguments.iter().cloned().map(Value::Secret));
    }
    let mut check = Table::new([script.directive]);
    check.set("command", Value::list(command), None);
    set_timing(&mut check, script, None);
    Ok(check)
}

/// One check that runs the commands of all these in turn. It is as patient as the most patient of them.
pub(super) fn join(mut checks: Vec<Table>, notes: &mut Notes) -> Option<Table> {
    if checks.len() < 2 {
        return checks.pop();
    }
    let quote = |word: &Value| match word {
        Value::Text(word) | Value::Secret(word) => format!("'{}'", word.replace('\'', r"'\''")),
        _ => String::new(),
    };
    let line = |check: &Table| match check.get("command") {
        Some(Value::List(words)) => Some(words.iter().map(quote).collect::<Vec<_>>().join(" ")),
        _ => None,
    };
    let lines: Vec<_> = checks.iter().filter_map(line).collect();
    debug_assert_eq!(lines.len(), checks.len(), "only commands are joined");
    let times =
        |key| checks.iter().filter_map(move |it| humantime::parse_duration(it.get(key)?.as_str()?).ok());

    let mut joined = Table::new(checks.iter().flat_map(|check| check.sources.clone()));
    joined.set("command", vec!["/bin/sh".into(), "-c".into(), Value::Secret(lines.join(" && "))], None);
    for key in ["interval", "timeout"] {
        joined.set(key, times(key).max()?, None);
    }
    for key in ["rise", "fall"] {
        let count =
            |check: &Table| if let Value::Integer(count) = check.get(key)? { Some(*count) } else { None };
        joined.set(key, checks.iter().filter_map(count).max()?, None);
    }
    for source in &joined.sources {
        notes.different(*source, "one check runs all scripts of the address in turn, with the highest interval, timeout, `rise` and `fall`");
    }
    Some(joined)
}

/// Such a script would fail once the proxy is gone, restart it, or pass only on the holder.
fn refers_to_old_pair(text: &str, machine: &Machine<'_>) -> bool {
    let v4 = text.split(|it: char| !it.is_ascii_digit() && it != '.');
    let v6 = text.split(|it: char| !it.is_ascii_hexdigit() && it != ':');
    let mut ports = v4.clone().filter_map(|word| word.parse::<u16>().ok());
    let mut addresses = v4.chain(v6).filter_map(|word| word.parse::<IpAddr>().ok());
    machine.proxies.are_named_in(text)
        || ports.any(|port| machine.proxy_ports.contains(&port))
        || addresses.any(|address| machine.virtual_addresses.contains(&address))
}
