//! `cygnet server drain` and `ready` for a whole machine, which may have servers of many services.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cygnet_base::names::listed;

use super::counts::Drain;
use super::exit::{CommandResult, Exit, Stop};
use super::server::SetArgs;
use super::{Session, server_wait};
use cygnet_daemon::base::api::types::Admin;
use cygnet_daemon::types::counts::CountsQuery;
use cygnet_daemon::types::machines::{MachineSet, SetMachine};
use cygnet_daemon::types::servers::{ServerList, ServerView};

pub(super) fn drain(
    which: &SetArgs,
    moves: bool,
    comment: &str,
    wait: Option<Duration>,
    session: &mut Session<'_>,
) -> CommandResult {
    let request =
        SetMachine { moves, comment: comment.to_owned(), ..build_request(which, Admin::Drain, session) };
    let first: MachineSet =
        session.client.post("/v1/machines", &SetMachine { dry_run: true, ..request.clone() })?;
    if which.dry_run {
        return print_result(&first, &request, wait, session);
    }
    if !first.without_server.is_empty() {
        let question = format!(
            "{} has the last usable server of {}: new clients may be refused. Drain it?",
            first.machine,
            listed(&first.without_server)
        );
        session.confirm(which.yes, &question)?;
    }
    let set: MachineSet = session.client.post("/v1/machines", &request)?;
    print_result(&set, &request, wait, session)
}

pub(super) fn ready(which: &SetArgs, wait: Option<Duration>, session: &mut Session<'_>) -> CommandResult {
    let request = build_request(which, Admin::Ready, session);
    let set: MachineSet = session.client.post("/v1/machines", &request)?;
    let exit = print_result(&set, &request, None, session)?;
    if request.dry_run {
        return Ok(exit);
    }
    let wanted = set.servers.iter().map(|one| (&*one.service, &*one.server)).collect();
    wait_for_ready(&set.machine, &wanted, wait, session)?;
    Ok(exit)
}

/// Names the `wanted` servers that are still drained on their own, and waits for the others.
pub(super) fn wait_for_ready(
    name: &str,
    wanted: &BTreeSet<(&str, &str)>,
    wait: Option<Duration>,
    session: &mut Session<'_>,
) -> Result<(), Stop> {
    let ServerList { servers } = session.client.get("/v1/servers")?;
    let is_there = |server: &&ServerView| wanted.contains(&(&*server.service, &*server.name));
    let (left, ready): (Vec<_>, Vec<_>) = servers
        .iter()
        .filter(is_there)
        .partition(|server| server.admin == Admin::Drain && server.machine.is_none());
    let is_json = session.screen.is_json();
    for ServerView { service, name, .. } in left.into_iter().filter(|_| !is_json) {
        let what = format!("server {name} of service {service} was drained on its own, and still is");
        session.screen.print_advice("", 2, &what, &format!("cygnet server ready {service} {name}"))?;
    }
    let ready: Vec<_> = ready.iter().map(|server| (&*server.service, &*server.name)).collect();
    server_wait::until_up(name, &ready, wait, session)
}

pub(super) fn build_request(which: &SetArgs, admin: Admin, session: &Session<'_>) -> SetMachine {
    SetMachine {
        machine: which.server.clone(),
        admin,
        moves: false,
        comment: String::new(),
        dry_run: which.dry_run,
        author: session.author.to_owned(),
    }
}

fn print_result(
    set: &MachineSet,
    request: &SetMachine,
    wait: Option<Duration>,
    session: &mut Session<'_>,
) -> CommandResult {
    let exit = if request.dry_run && set.changed { Exit::Differs } else { Exit::Ok };
    let MachineSet { machine, address, servers, .. } = set;
    let word = if set.admin == Admin::Drain { "drained" } else { "ready" };
    let state = match (set.changed, request.dry_run) {
        (false, _) => format!("is {word} already"),
        (true, true) => format!("would be {word} (dry run)"),
        (true, false) => format!("is {word}"),
    };
    let name =
        if *machine == address.to_string() { machine.clone() } else { format!("{machine} ({address})") };
    let there: Vec<String> = servers.iter().map(|one| format!("{} {}", one.service, one.server)).collect();
    let there = if there.is_empty() { "no service has a server there".to_owned() } else { listed(&there) };
    let line = format!("{name} {state}: {there}");
    let query = CountsQuery { machine: Some(*address), ..CountsQuery::default() };
    match set.admin {
        Admin::Drain => {
            Drain { name: &name, queries: vec![query], moves: request.moves && !request.dry_run, wait }
                .report(set, &line, session)?;
        }
        Admin::Ready => session.screen.json_or_line(set, &line)?,
    }
    Ok(exit)
}

/// The machines that are drained, each in one line with its remedy.
pub(super) fn drained(servers: &[ServerView]) -> Vec<(String, String)> {
    let mut machines: BTreeMap<&str, (usize, String)> = BTreeMap::new();
    for drain in servers.iter().filter_map(|server| server.machine.as_ref()) {
        machines.entry(&drain.machine).or_insert_with(|| (0, drain.describe())).0 += 1;
    }
    let line = |(machine, (count, why)): (&str, (usize, String))| {
        let servers = if count == 1 { "1 server".to_owned() } else { format!("{count} servers") };
        (format!("{machine}, {servers}: {why}"), format!("cygnet server ready {machine}"))
    };
    machines.into_iter().map(line).collect()
}
