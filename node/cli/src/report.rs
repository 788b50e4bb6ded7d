//! `cygnet report`: collects the data for a bug report in one file, without passwords and keys.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::Command;

use clap::Args;
use cygnet_config::diff::diff;
use cygnet_config::model::ClusterConfig;
use cygnet_config::{CLUSTER_FILE, parse_cluster};
use serde::Serialize;
use serde_json::Value;

use super::Session;
use super::exit::{CommandResult, Exit};
use super::output::{moment, printable_json, write_private};
use super::when::now;
use cygnet_daemon::base::api::types::ApiError;
use cygnet_daemon::types::configuration::ConfigVersion;

/// The API routes whose responses go into the report.
const ROUTES: [&str; 8] = [
    "/v1/status",
    "/v1/vips",
    "/v1/servers",
    "/v1/connections?by=service",
    "/v1/config/history",
    "/v1/why",
    "/v1/events",
    "/v1/cluster/events",
];
/// How many lines of the journal.
const JOURNAL_LINES: &str = "2000";

/// `cygnet report`.
#[derive(Debug, Args)]
#[command(after_help = "Example: cygnet report --file report.txt\n\n\
                        The file has the state of the node, its events, its log and its configuration, so it names addresses of clients \
                        and servers. It has no passwords and no keys. Read it before you send it.")]
pub(super) struct ReportArgs {
    /// The file to write; it must not exist [default: cygnet-report-TIME.txt]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

#[derive(Serialize)]
struct Written {
    file: String,
    /// The parts that could not be collected.
    missing: Vec<String>,
}

/// The text of a report, and the parts that could not be collected.
struct Report {
    text: String,
    missing: Vec<String>,
}

impl Report {
    fn add(&mut self, title: &str, content: Result<String, String>) {
        let text = content.unwrap_or_else(|error| {
            self.missing.push(format!("{title}: {error}"));
            format!("not available: {error}")
        });
        // Writing to a text cannot fail.
        let _ = write!(self.text, "=== {title}\n{}\n\n", text.trim_end());
    }
}

pub(super) fn run(args: &ReportArgs, session: &mut Session<'_>) -> CommandResult {
    let time = moment(now());
    let mut report = Report { text: String::new(), missing: Vec::new() };
    report.add("report", Ok(format!("cygnet {}, {time}", cygnet_daemon::base::version::get())));
    for path in ROUTES {
        let response: Result<Value, ApiError> = session.client.get(path);
        let pretty = |value| {
            serde_json::to_string_pretty(&value)
                .map(|json| printable_json(&json))
                .map_err(|error| error.to_string())
        };
        report.add(path, response.map_err(|error| error.error).and_then(pretty));
    }
    let version: Result<ConfigVersion, ApiError> = session.client.get("/v1/config");
    report.add(
        "configuration",
        version.map_err(|error| error.error).map(|version| without_secrets(&version.text)),
    );
    // These files are from this machine, even if the node is a remote one.
    for file in ["/proc/version", "/etc/os-release", "/proc/meminfo", "/proc/net/dev"] {
        report.add(file, std::fs::read_to_string(file).map_err(|error| error.to_string()));
    }
    for (program, arguments) in [
        ("ip", &["-details", "address"][..]),
        ("journalctl", &["--unit=cygnet", "--no-pager", "--output=short-iso", "--lines", JOURNAL_LINES]),
    ] {
        report.add(&format!("{program} {}", arguments.join(" ")), run_program(program, arguments));
    }
    let file = args
        .file
        .clone()
        .unwrap_or_else(|| PathBuf::from(format!("cygnet-report-{}.txt", time.replace([':', '-'], ""))));
    write_private(&file, report.text.as_bytes())?;
    let (shown, missing) = (file.display().to_string(), report.missing);
    if session.screen.write_if_json(&Written { file: shown.clone(), missing: missing.clone() })? {
        return Ok(Exit::Ok);
    }
    for missing in &missing {
        session.screen.line(&format!("missing: {missing}"))?;
    }
    session.screen.line(&format!(
        "{shown} has names and addresses, but no passwords and keys; read it before you send it"
    ))?;
    Ok(Exit::Ok)
}

/// The objects of a configuration as `cygnet config diff` shows them, without secrets.
fn without_secrets(text: &str) -> String {
    match parse_cluster(text, CLUSTER_FILE) {
        Ok(config) => {
            diff(&ClusterConfig::default(), &config).iter().map(|object| format!("{object}\n")).collect()
        }
        Err(problems) => format!("it has {} problems by the rules of this program", problems.len()),
    }
}

fn run_program(program: &str, arguments: &[&str]) -> Result<String, String> {
    let done = Command::new(program)
        .args(arguments)
        .env("LC_ALL", "C")
        .output()
        .map_err(|error| error.to_string())?;
    match done.status.success() {
        true => Ok(String::from_utf8_lossy(&done.stdout).into_owned()),
        false => Err(String::from_utf8_lossy(&done.stderr).trim().to_owned()),
    }
}
