//! Decides what becomes of tracked scripts and processes. Most watch the proxy, whose place Cygnet takes. Scripts are read, never run.

use std::path::Path;

use super::probe::Probe;
use super::tree::Statement;
use crate::shell::base_name;
use crate::{Context, File, Sources, Table, Verdict};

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

/// The command line, followed by the text of the scripts that it names, without their comments.
pub(super) struct Command {
    pub(super) text: String,
    /// Whether the command line names a script that is not on this machine.
    is_incomplete: bool,
}

impl Command {
    pub(super) fn read(words: &[String], context: &mut Context) -> Self {
        let mut command = Self { text: words.join(" "), is_incomplete: false };
        let is_system = |word: &str| {
            let directories = ["/bin/", "/sbin/", "/usr/bin/", "/usr/sbin/", "/dev/"];
            directories.iter().any(|it| word.starts_with(it)) && !word.ends_with(".sh")
        };
        for word in words.iter().take(3).filter(|word| word.starts_with('/') && !is_system(word)) {
            let path = context.files.resolve(word, Path::new(""));
            command.is_incomplete |= !path.exists();
            let is_script = |file: &File| file.text.starts_with("#!") || word.ends_with(".sh");
            let Some(file) = context.files.read(&path).ok().filter(is_script) else {
                continue;
            };
            for line in file.text.lines().filter(|line| !line.trim_start().starts_with('#')) {
                command.text.extend(["\n", line]);
            }
        }
        command
    }
}

/// Judges the scripts and processes of a node that `owner`, an instance or a sync group, tracks. Returns a `[vip.check]` if one of
/// them probes a local program.
pub(super) fn translate(
    owner: &Statement,
    root: &Statement,
    proxies: &Proxies<'_>,
    context: &mut Context,
) -> Option<Table> {
    let mut check = None;
    for (list, kind) in [("track_script", "vrrp_script"), ("track_process", "vrrp_track_process")] {
        for entry in owner.entries(list, &mut context.notes) {
            let Some(script) = root.all(kind).find(|script| script.word(1) == entry.keyword()) else {
                context.notes.not_needed(entry.directive, "keepalived ignores a name that is not defined");
                continue;
            };
            let (verdict, message) = judge(script, proxies, &mut check, context);
            context.notes.remark(script.directive, verdict, message);
            // One note for the script is enough in a report of what is lost.
            let why = if verdict == Verdict::NotNeeded {
                message
            } else {
                "belongs to a script that no longer runs"
            };
            script
                .block
                .iter()
                .chain([entry])
                .for_each(|inner| inner.judge(Verdict::NotNeeded, why, &mut context.notes));
        }
    }
    check
}

fn judge(
    script: &Statement,
    proxies: &Proxies<'_>,
    check: &mut Option<Table>,
    context: &mut Context,
) -> (Verdict, &'static str) {
    let lost = "the address no longer follows this; [vip.check] can probe a local port, and `cygnet node drain` takes a node out";
    if let Some(process) = script.all("process").last() {
        return if proxies.are_named_in(process.word(1)) {
            (Verdict::NotNeeded, REPLACED)
        } else {
            (Verdict::Lost, lost)
        };
    }
    let words = script.all("script").last().map(Statement::command).unwrap_or_default();
    let Some(program) = words.first() else {
        return (Verdict::NotNeeded, "keepalived ignores a script without a command");
    };
    let command = Command::read(&words, context);
    let is_of_proxy = |probe: &Probe| context.proxy_ports.contains(&probe.port);
    let probes_proxy = Probe::find_all(&command.text, &context.virtual_addresses).iter().any(is_of_proxy);
    let mut others = Probe::find_all(&command.text, &[]);
    others.retain(|probe| !is_of_proxy(probe));
    match &others[..] {
        [probe] if check.is_none() => {
            *check = Some(probe.check(script));
            let how = "[vip.check] probes the same port in place of the script; a node on which it fails gives up all \
                       its addresses, whatever the weight";
            return (Verdict::Different, how);
        }
        [] => {}
        _ => return (Verdict::Lost, lost),
    }
    let names = format!("{} {}", script.word(1), base_name(program));
    // kubeadm's guide has the script `check_apiserver`, which sends a request through the local proxy.
    let suggests_proxy = proxies.are_named_in(&format!("{names} {}", command.text))
        || (["proxy", "apiserver"].iter().any(|it| names.contains(it))
            && proxies.are_named_in("haproxy nginx"));
    if command.is_incomplete && suggests_proxy {
        let how = "the script is not on this machine, and no longer runs; by its name it watches the proxy, which needs no script now";
        (Verdict::Different, how)
    } else if !probes_proxy && !proxies.are_named_in(&command.text) {
        if proxies.are_named_in(&names) {
            return (
                Verdict::Different,
                "no longer runs; by its name it watches the proxy, which needs no script now",
            );
        }
        let is_about_proxy =
            ["haproxy", "nginx"].iter().any(|it| names.contains(it) || command.text.contains(it));
        (
            Verdict::Lost,
            if is_about_proxy {
                "seems to watch a proxy whose files are not part of this import"
            } else if command.is_incomplete {
                "the script is not on this machine, and no longer runs; import on a node, or with --root, to learn what it watches"
            } else {
                lost
            },
        )
    } else if command.text.contains(['\n', '&', ';']) {
        (
            Verdict::Different,
            "no longer runs, because the proxy needs no script now; check whether it watches anything else",
        )
    } else {
        (Verdict::NotNeeded, REPLACED)
    }
}
