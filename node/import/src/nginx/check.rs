//! Translates active health checks: `health_check` of NGINX Plus, and `check` of Tengine and its module for nginx.

use std::time::Duration;

use super::tree::Statement;
use super::upstream::Destination;
use super::values;
use crate::draft::Table;
use crate::report::Notes;

fn number(statement: &Statement, parameter: &str, default: u32) -> u32 {
    statement.parameter(parameter).and_then(|it| it.parse().ok()).unwrap_or(default)
}

/// Translates `health_check`.
pub(super) fn of_location(statement: &Statement, to: &Destination<'_>, notes: &mut Notes) -> Option<Table> {
    if statement.has("udp") {
        notes.lost(
            statement.directive,
            "a check over UDP needs a datagram to send (docs/services/health-checks.md)",
        );
        return None;
    }
    statement.args.ignore(&["jitter", "keepalive_time", "mandatory", "persistent", "type"]);
    let mut check = Table::new([statement.directive]);
    if to.module() == "grpc" {
        check.set("type", "grpc", None);
    } else if to.is_http {
        check.set("type", "http", None).set("path", statement.parameter("uri").unwrap_or("/"), None);
        check.set("host", to.host(), None);
    }
    let interval =
        statement.parameter("interval").and_then(values::duration).unwrap_or(Duration::from_secs(5));
    check.set("interval", interval, None).set("timeout", interval, None);
    check.set("rise", number(statement, "passes", 1), None).set("fall", number(statement, "fails", 1), None);
    notes.different(statement.directive, "a check fails if it takes longer than its interval");
    Some(check)
}

/// Translates the `check` in an `upstream`.
pub(super) fn of_upstream(statement: &Statement, upstream: &Statement, notes: &mut Notes) -> Table {
    let mut check = Table::new([statement.directive]);
    statement.args.ignore(&["default_down"]);
    match statement.parameter("type").unwrap_or("tcp") {
        "http" => add_request(upstream, &mut check, notes),
        "ssl_hello" => _ = check.set("type", "tls", None),
        "tcp" => _ = check.set("type", "tcp", None),
        _ => notes.lost(statement.directive, "only the port is checked, not this protocol"),
    }
    for (key, default) in [("interval", 30_000), ("timeout", 1000)] {
        check.set(key, Duration::from_millis(number(statement, key, default).into()), None);
    }
    check.set("rise", number(statement, "rise", 2), None).set("fall", number(statement, "fall", 5), None);
    notes.different(statement.directive, "a server gets clients until its first check has failed");
    check
}

fn add_request(upstream: &Statement, check: &mut Table, notes: &mut Notes) {
    check.set("type", "http", None);
    if let Some(send) = upstream.block.get("check_http_send") {
        let mut words = send.arg(0).split_whitespace();
        if let Some(method @ ("HEAD" | "OPTIONS")) = words.next() {
            check.set("method", method, None);
        }
        check.set("path", words.next().unwrap_or("/"), [send.directive]);
        if let Some(host) = words.skip_while(|word| !word.eq_ignore_ascii_case("host:")).nth(1) {
            check.set("host", host, None);
        }
        let how = "the check uses HTTP/1.1, and of these headers only `Host`";
        let mut names = send.arg(0).lines().skip(1).filter_map(|line| line.split_once(':'));
        if names.all(|(name, _)| name.eq_ignore_ascii_case("host") || name.eq_ignore_ascii_case("connection"))
            && check.get("host").is_some()
        {
            notes.different(send.directive, how);
        } else {
            notes.lost(
                send.directive,
                format!("{how}, which by default is the site's name or the server's address"),
            );
        }
    }
    if upstream.block.get("check_http_send").is_none() {
        check.set("http_version", "1.0", None).set("default_headers", false, None);
    }
    if let Some(expect) = upstream.block.get("check_http_expect_alive") {
        let classes = (2..=5).filter(|class| expect.has(&format!("http_{class}xx")));
        let ranges: Vec<_> = classes.map(|class| format!("{class}00-{class}99")).collect();
        check.set("expect", ranges.join(","), [expect.directive]);
    }
}
