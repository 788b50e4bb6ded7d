//! Translates `access_log`.

use std::net::{IpAddr, SocketAddr};

use super::scope::Scope;
use super::tree::Statement;
use crate::draft::Table;
use crate::report::Notes;

const SYSLOG_PORT: u16 = 514;

/// Sets `log` and `log_format` of a service.
pub(super) fn apply(service: &mut Table, scope: &Scope<'_>, is_http: bool, notes: &mut Notes) {
    let logs = scope.all(&["access_log"]);
    let Some((log, further)) = logs.split_first() else { return };
    for log in further {
        notes.lost(log.directive, "a service has one access log");
    }
    let Some(destination) = destination(log, notes) else {
        log.args.ignore_all();
        return notes.translated(log.directive);
    };
    log.args.ignore_word(1);
    log.args.ignore(&["buffer", "flush"]);
    service.set("log", destination, [log.directive]);
    if is_http {
        service.set("log_format", "combined", None);
    }
    if !is_http {
        notes.different(log.directive, "the log has Cygnet's JSON format");
    } else if !matches!(log.arg(1), "" | "combined") && !log.arg(1).contains('=') {
        notes.different(log.directive, "the log has the combined format");
    }
    if log.parameter("if").is_some() {
        notes.different(log.directive, "the log has a line for every request or connection");
    }
}

fn destination(log: &Statement, notes: &mut Notes) -> Option<String> {
    if let Some(options) = log.arg(0).strip_prefix("syslog:") {
        let server = options.split(',').find_map(|option| option.strip_prefix("server=")).unwrap_or_default();
        let with_port = server.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, SYSLOG_PORT));
        let remote = with_port.or_else(|_| server.parse()).ok();
        notes.minor(log.directive, "the log goes to syslog with Cygnet's own tag and facility");
        if remote.is_none() && !server.starts_with("unix:") {
            notes.different(log.directive, "the log goes to the local syslog daemon");
        }
        return Some(remote.map_or_else(|| "syslog".to_owned(), |address| format!("syslog:{address}")));
    }
    match log.arg(0) {
        "off" | "/dev/null" => None,
        "/dev/stdout" | "/dev/stderr" => Some("stdout".to_owned()),
        path => {
            notes.minor(log.directive, "the log is written below /var/log/cygnet");
            let name = path.rsplit('/').next().filter(|name| !name.contains('$')).unwrap_or("access");
            Some(format!("/var/log/cygnet/{}.log", name.trim_end_matches(".log")))
        }
    }
}
