//! System calls per operation, counted by strace: the same on a busy machine and on an idle one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::cpu;
use serde::{Deserialize, Serialize};

use super::limits::{self, Measure};
use super::load::{self, Done, Until};
use super::measure::Stage;
use super::peers::Setup;
use super::process::{Running, find, wait_for};
use super::workload::{Clients, Protocol};
use super::{CallsArgs, Contender, Workload, report, sandbox};

/// Operations before the counted ones.
const WARM_UP: u64 = 256;
/// New flows before the counted ones: more than the limit of flows and idle sockets, so that each replaces another.
const WARM_UP_FLOWS: u64 = 25_000;

/// The system calls of each kind that has a limit of its own.
const KINDS: [(Measure, &[&str]); 3] = [
    (Measure::Reads, &["read", "readv", "recvfrom", "recvmsg"]),
    (Measure::Writes, &["write", "writev", "sendto", "sendmsg"]),
    (Measure::EpollCtl, &["epoll_ctl"]),
];

/// How long strace may take to attach, and to write its table.
const STRACE_DEADLINE: Duration = Duration::from_secs(20);
/// The load's time under strace, generously: some 10,000 calls a second.
const LOAD_TIME: Duration = Duration::from_secs(120);

/// System call counts by name, and the operations that caused them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Table {
    pub(super) operations: u64,
    pub(super) calls: BTreeMap<String, u64>,
}

impl Table {
    /// The count of one system call per operation.
    pub(super) fn per_operation(&self, name: &str) -> f64 {
        self.calls.get(name).copied().unwrap_or(0) as f64 / self.operations as f64
    }

    /// The count of all system calls per operation.
    pub(super) fn total(&self) -> f64 {
        self.calls.values().sum::<u64>() as f64 / self.operations as f64
    }
}

/// The loads whose calls have a limit.
pub(super) fn loads() -> Vec<Workload> {
    Workload::all().into_iter().filter(|workload| limits::of(*workload, Measure::Calls).is_some()).collect()
}

/// `calls`: all contenders, the tables, the limits.
pub(super) fn run(args: &CallsArgs) -> Result<ExitCode> {
    find("strace")?;
    find("nginx")?;
    find("curl")?;
    for contender in &args.contenders {
        contender.check_installed()?;
        contender.print_version()?;
    }
    let mut failures = Vec::new();
    for &workload in &args.workloads {
        let mut counted = Vec::new();
        for &contender in args.contenders.iter().filter(|contender| contender.serves(workload)) {
            let arguments =
                ["--contender", &contender.name(), "--what", "calls", "--workload", &workload.name()];
            match sandbox::measure::<Table>(&arguments.map(str::to_owned), LOAD_TIME) {
                Ok(table) => {
                    if contender == Contender::Cygnet {
                        failures.extend(over_limits(workload, &table));
                    }
                    counted.push((contender, table));
                }
                Err(error) => {
                    failures.push(format!("{} {}: {error:#}", workload.name(), contender.title()));
                }
            }
        }
        print!("{}", report::calls(workload, limits::of(workload, Measure::Calls), &counted, args.all));
    }
    Ok(report::verdict(&failures))
}

fn over_limits(workload: Workload, table: &Table) -> Vec<String> {
    let kinds = KINDS.map(|(kind, names)| (kind, names.iter().map(|name| table.per_operation(name)).sum()));
    let figures = [(Measure::Calls, table.total())].into_iter().chain(kinds);
    figures.filter_map(|(measure, calls)| limits::exceeded(workload, measure, calls)).collect()
}

/// Inside the namespaces: the calls of one contender under one load.
pub(super) fn count(contender: Contender, workload: Workload) -> Result<Table> {
    // With one worker, the number of requests that share a wait is the same on every machine.
    let (stage, ()) = Stage::set_with(workload, |setup| {
        Ok((contender.start(&Setup { workers: 1, ..setup.clone() })?, ()))
    })?;
    let mut load = load::open(workload, &stage.request)?;
    let operations = match (workload.clients(), workload.protocol()) {
        (_, Protocol::Udp) => 10_000,
        (Clients::Kept, _) => 100 * workload.together() as u64,
        _ => 1_000,
    };
    load.run(Until::Operations(if workload == Workload::UdpFlow { WARM_UP_FLOWS } else { WARM_UP }))?;
    traced(&stage.proxy, stage.folder(), || load.run(Until::Operations(operations)))
}

/// Attaches strace to all threads of the proxy, runs the load, and reads what strace has counted.
fn traced(proxy: &Running, folder: &Path, load: impl FnOnce() -> Result<Done>) -> Result<Table> {
    let out = folder.join("calls.txt");
    let mut command = Command::new(find("strace")?);
    command.args(["-f", "-c", "-U", "calls,name", "-o"]).arg(&out);
    for pid in cpu::tree(proxy.pid())? {
        command.args(["-p", &pid.to_string()]);
    }
    let mut strace = Running::start(&mut command, &folder.join("strace.log"))?;
    wait_for("strace to attach", STRACE_DEADLINE, || {
        strace.check().with_context(|| fs::read_to_string(folder.join("strace.log")).unwrap_or_default())?;
        Ok(cpu::threads(proxy.pid())?.into_iter().all(is_traced).then_some(()))
    })?;
    let operations = load()?.operations;
    strace.interrupt(STRACE_DEADLINE)?;
    let text = fs::read_to_string(&out).context("strace wrote no table")?;
    let calls = parse_table(&text);
    ensure!(operations > 0 && !calls.is_empty(), "strace counted nothing: {text}");
    Ok(Table { operations, calls })
}

fn is_traced(thread: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{thread}/status")).unwrap_or_default();
    // A thread that has ended meanwhile is no obstacle.
    status.lines().find_map(|line| line.strip_prefix("TracerPid:")).is_none_or(|tracer| tracer.trim() != "0")
}

/// The lines `calls name` of strace's table, without its total.
fn parse_table(text: &str) -> BTreeMap<String, u64> {
    text.lines()
        .filter_map(|line| {
            let (calls, name) = line.trim().split_once(char::is_whitespace)?;
            Some((name.trim().to_owned(), calls.parse().ok()?))
        })
        .filter(|(name, _)| name != "total")
        .collect()
}

/// The names of all calls in `tables`, the most frequent first.
pub(super) fn names(tables: &[&Table]) -> Vec<String> {
    let all: BTreeSet<&String> = tables.iter().flat_map(|table| table.calls.keys()).collect();
    let mut names: Vec<String> = all.into_iter().cloned().collect();
    let weight = |name: &String| tables.iter().map(|table| table.per_operation(name)).fold(0.0, f64::max);
    names.sort_by(|a, b| weight(b).total_cmp(&weight(a)));
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "    calls syscall
--------- ----------------
    12800 recvfrom
    12800 sendto
      600 epoll_wait
--------- ----------------
    26200 total
";

    fn table() -> Table {
        Table { operations: 6400, calls: parse_table(TEXT) }
    }

    #[test]
    fn the_table_of_strace_is_read_without_its_total() {
        let table = table();
        assert_eq!(table.calls.len(), 3);
        assert!((table.total() - 26_200.0 / 6_400.0).abs() < 1e-9);
        assert!((table.per_operation("sendto") - 2.0).abs() < 1e-9);
        assert!(table.per_operation("splice").abs() < 1e-9);
    }

    #[test]
    fn one_more_call_per_request_breaks_the_limit() {
        let mut table = table();
        assert_eq!(over_limits(Workload::KeepAlive, &table), Vec::<String>::new());
        table.calls.insert("recvfrom".to_owned(), 12_800 + 6_400);
        let failure = over_limits(Workload::KeepAlive, &table).remove(0);
        assert!(failure.starts_with("keep-alive: Cygnet needs 5.09 system calls"), "{failure}");
    }

    #[test]
    fn a_site_breaks_the_limit_of_one_kind_of_call_within_the_total() {
        assert_eq!(over_limits(Workload::SiteKeepAlive, &table()), Vec::<String>::new());
        for (name, expected) in
            [("read", "2.25 reads"), ("writev", "2.25 writes"), ("epoll_ctl", "0.25 calls")]
        {
            let mut table = table();
            table.calls.insert(name.to_owned(), 1_600);
            let failures = over_limits(Workload::SiteKeepAlive, &table);
            assert!(failures.len() == 1 && failures[0].contains(expected), "{failures:?}");
        }
    }

    #[test]
    fn the_most_frequent_call_comes_first() {
        assert_eq!(names(&[&table()]).last().map(String::as_str), Some("epoll_wait"));
    }
}
