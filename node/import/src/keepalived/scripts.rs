//! Decides what becomes of tracked scripts and processes. Most watch the proxy, whose place Cygnet takes. Scripts are read, never run.

use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use regex::Regex;

use super::tree::{Statement, parsed, seconds};
use crate::shell::base_name;
use crate::{Context, Sources, Table, Value, Verdict};

const REPLACED: &str = "watches the proxy; a node that cannot serve gives its addresses up by itself";

/// Finds a request to this machine: a URL, `nc HOST PORT` or bash's `/dev/tcp`.
static PROBE: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let host = r"(?:localhost|127\.0\.0\.1)";
    let url = format!(
        r#"(?<scheme>https?)://{host}(?::(?<port>[0-9]+))?(?<path>/[^ \t\n"';|&)]*)?(?:$|[ \t\n"';|&)])"#
    );
    Regex::new(&format!(r"{url}|(?:nc(?:at)? [^\n]*{host} +|/dev/tcp/{host}/)(?<tcp>[0-9]+)")).ok()
});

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

    /// Whether one of them listens on the port, be it only for a status page.
    fn listen_on(&self, port: u16, cluster: &Table) -> bool {
        let port = port.to_string();
        let has_port = |address: &str| address.trim_end_matches(';').rsplit(':').next() == Some(&port);
        let lines = self.0.haproxy.iter().chain(&self.0.nginx).flat_map(|file| file.text.lines());
        let mut binds =
            lines.filter(|line| ["bind", "listen"].iter().any(|it| line.trim_start().starts_with(it)));
        let services = cluster.tables("service").iter().chain(cluster.tables("site"));
        binds.any(|line| line.split([' ', '\t', ',']).any(has_port))
            || services.filter_map(|service| service.get("listen")).any(|listen| {
                matches!(listen, Value::List(all) if all.iter().filter_map(Value::as_str).any(has_port))
            })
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
            ["/bin/", "/sbin/", "/usr/bin/", "/usr/sbin/", "/dev/"].iter().any(|it| word.starts_with(it))
        };
        for word in words.iter().take(3).filter(|word| word.starts_with('/') && !is_system(word)) {
            let path = context.files.resolve(word, Path::new(""));
            command.is_incomplete |= !path.exists();
            let Some(file) = context.files.read(&path).ok().filter(|file| file.text.starts_with("#!")) else {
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
    let probes: Vec<_> =
        PROBE.iter().flat_map(|probe| probe.captures_iter(&command.text)).filter_map(Probe::of).collect();
    let (of_proxy, others): (Vec<_>, Vec<_>) =
        probes.iter().partition(|probe| proxies.listen_on(probe.port, &context.draft.cluster));
    match others[..] {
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
    } else if of_proxy.is_empty() && !proxies.are_named_in(&command.text) {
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

/// A request that a script sends to its own machine.
struct Probe {
    kind: String,
    port: u16,
    path: Option<String>,
}

impl Probe {
    fn of(found: regex::Captures<'_>) -> Option<Self> {
        let text = |name| found.name(name).map(|it| it.as_str());
        let kind = text("scheme").unwrap_or("tcp");
        let port = text("port").or(text("tcp")).unwrap_or(if kind == "http" { "80" } else { "443" });
        Some(Self { kind: kind.to_owned(), port: parsed(port)?, path: text("path").map(str::to_owned) })
    }

    fn check(&self, script: &Statement) -> Table {
        let argument = |keyword| script.all(keyword).last().map(|it| it.word(1));
        let mut check = Table::new([script.directive]);
        check.set("type", &self.kind, None).set("address", format!("127.0.0.1:{}", self.port), None);
        if let Some(path) = &self.path {
            check.set("path", path, None);
        }
        let interval = argument("interval").and_then(seconds).unwrap_or(Duration::from_secs(1));
        let timeout = argument("timeout").and_then(seconds).unwrap_or(interval);
        check.set("interval", interval, None).set("timeout", timeout, None);
        for key in ["rise", "fall"] {
            check.set(key, argument(key).and_then(parsed::<u32>).unwrap_or(1), None);
        }
        check
    }
}
