//! Finds the requests that a tracked script sends to its own machine, and turns one into a `[vip.check]`.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::LazyLock;
use std::time::Duration;

use regex::{Captures, Regex};

use super::tree::{Statement, parsed, seconds};
use crate::Table;

/// A URL, which curl and wget also take without a scheme, `nc HOST PORT`, or bash's `/dev/tcp`.
static REQUEST: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let host = r"(?:localhost|127\.0\.0\.1)";
    let start = r#"(?:(?<scheme>https?)://|(?:curl|wget) (?:[^|;&]* )?["']?)"#;
    let url = format!(r#"{start}{host}(?::(?<port>[0-9]+))?(?<path>/[^ \t"';|&)`]*)?(?:$|[ \t"';|&)`])"#);
    Regex::new(&format!(r"{url}|(?:nc(?:at)? .*{host} +|/dev/tcp/{host}/)(?<tcp>[0-9]+)")).ok()
});
static VARIABLE: LazyLock<Option<Regex>> =
    LazyLock::new(|| Regex::new(r"\$(?:\{([0-9A-Z_a-z]+)\}|([0-9A-Z_a-z]+))").ok());
static ADDRESS: LazyLock<Option<Regex>> = LazyLock::new(|| Regex::new(r"[0-9]+(?:\.[0-9]+){3}").ok());
/// A longer value of a variable is no part of a URL.
const VALUE_BYTES_MAX: usize = 256;

pub(super) struct Probe {
    kind: String,
    pub(super) port: u16,
    path: Option<String>,
    /// Whether every HTTP status counts as a success.
    ignores_status: bool,
}

impl Probe {
    /// The first request to each port of this machine or, if the caller names them, of the virtual addresses.
    pub(super) fn find_all(script: &str, virtual_addresses: &[IpAddr]) -> Vec<Self> {
        let (Some(request), Some(variable), Some(address)) = (&*REQUEST, &*VARIABLE, &*ADDRESS) else {
            return Vec::new();
        };
        let (mut probes, mut values) = (Vec::<Self>::new(), HashMap::<String, String>::new());
        for line in script.lines() {
            let line = variable.replace_all(line, |found: &Captures<'_>| {
                let name = found.get(1).or(found.get(2)).map_or("", |name| name.as_str());
                values.get(name).cloned().unwrap_or_else(|| found[0].to_owned())
            });
            if let Some((name, value)) = assignment(&line) {
                values.insert(name.to_owned(), value.to_owned());
                continue;
            }
            let line = address.replace_all(&line, |found: &Captures<'_>| {
                let is_virtual = parsed(&found[0]).is_some_and(|ip| virtual_addresses.contains(&ip));
                if is_virtual { "localhost".to_owned() } else { found[0].to_owned() }
            });
            for probe in request.captures_iter(&line).filter_map(|found| Self::of(&found, &line)) {
                if probes.iter().all(|known| known.port != probe.port) {
                    probes.push(probe);
                }
            }
        }
        probes
    }

    fn of(found: &Captures<'_>, line: &str) -> Option<Self> {
        let text = |name| found.name(name).map(|it| it.as_str());
        let kind = if text("tcp").is_some() { "tcp" } else { text("scheme").unwrap_or("http") };
        let port = text("port").or(text("tcp")).unwrap_or(if kind == "http" { "80" } else { "443" });
        let fails_on_error = |word: &str| match word.strip_prefix("--") {
            Some(long) => long.starts_with("fail"),
            None => word.starts_with('-') && word.contains('f'),
        };
        let is_output_used = line.replace("||", "").contains(['|', '`']) || line.contains("$(");
        let ignores_status = kind != "tcp"
            && line.contains("curl")
            && !is_output_used
            && !line.split_whitespace().any(fails_on_error);
        let path = text("path").map(str::to_owned);
        Some(Self { kind: kind.to_owned(), port: parsed(port)?, path, ignores_status })
    }

    /// The check with the timing of a `vrrp_script`.
    pub(super) fn check(&self, script: &Statement) -> Table {
        let argument = |keyword| script.all(keyword).last().map(|it| it.word(1));
        let mut check = Table::new([script.directive]);
        check.set("type", &self.kind, None).set("address", format!("127.0.0.1:{}", self.port), None);
        if let Some(path) = &self.path {
            check.set("path", path, None);
        }
        if self.ignores_status {
            check.set("expect", "200-599", None);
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

/// Splits a line that sets a variable to one constant word.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let line = line.split(" #").next()?.trim();
    let (name, value) = line.trim_start_matches("export ").trim_start_matches("readonly ").split_once('=')?;
    let is_constant = value.len() <= VALUE_BYTES_MAX && !value.contains([' ', '$', '`']);
    (is_constant && !name.contains(' ')).then(|| (name, value.trim_matches(['"', '\'', ';'])))
}
