//! `cygnet server drain` and `ready` for several servers or machines.
//!
//! All names are looked up before the first change, and one question and one wait cover them all.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_daemon::base::api::types::{Admin, ApiError};
use cygnet_daemon::features::servers::routes::known_server;
use cygnet_daemon::types::counts::CountsQuery;
use cygnet_daemon::types::machines::{MachineSet, SetMachine};
use cygnet_daemon::types::servers::{ServerList, ServerView, SetServer};
use serde::Serialize;

use super::counts::Drain;
use super::exit::{CommandResult, Exit};
use super::server::{SetArgs, refuse_machine_options};
use super::{Session, machine, server_address};

/// The result in JSON.
#[derive(Default, Serialize)]
struct GroupSet {
    changed: bool,
    machines: Vec<MachineSet>,
    /// The servers that were named on their own.
    servers: Vec<SetServer>,
}

impl GroupSet {
    /// The service and the name of each server on the machines.
    fn on_machines(&self) -> BTreeSet<(&str, &str)> {
        let there = self.machines.iter().flat_map(|machine| &machine.servers);
        there.map(|one| (&*one.service, &*one.server)).collect()
    }

    /// The same for all servers of the group.
    fn members(&self) -> BTreeSet<(&str, &str)> {
        let mut members = self.on_machines();
        members.extend(self.servers.iter().map(|one| (&*one.service, &*one.server)));
        members
    }

    /// No server is counted twice.
    fn queries(&self) -> Vec<CountsQuery> {
        let of_machine =
            |set: &MachineSet| CountsQuery { machine: Some(set.address), ..CountsQuery::default() };
        let on_machines = self.on_machines();
        let single = self.servers.iter().filter(|one| !on_machines.contains(&(&*one.service, &*one.server)));
        let single = single.map(|one| CountsQuery {
            service: Some(one.service.clone()),
            server: Some(one.server.clone()),
            machine: None,
        });
        self.machines.iter().map(of_machine).chain(single).collect()
    }
}

/// `each` has one entry for each word that names a server. `setting` is the request for a machine, without its name.
pub(super) fn set(
    each: &[SetArgs],
    setting: &SetMachine,
    wait: Option<Duration>,
    session: &mut Session<'_>,
) -> CommandResult {
    let ServerList { servers } = session.client.get("/v1/servers")?;
    let group = look_up(each, setting, &servers, session)?;
    let name = each.iter().map(|one| &*one.server).collect::<Vec<_>>().join(", ");
    let names = group.members();
    let (members, others): (Vec<_>, Vec<_>) =
        servers.into_iter().partition(|server| names.contains(&(&*server.service, &*server.name)));
    if !setting.dry_run {
        let lost = server_address::left_without_server(&members, &others);
        if setting.admin == Admin::Drain && !lost.is_empty() {
            let question = format!(
                "{name} are the last usable servers of {}: new clients may be refused. Drain them?",
                cygnet_base::names::listed(&lost)
            );
            session.confirm(each.iter().all(|one| one.yes), &question)?;
        }
        commit(&group, setting, session)?;
    }
    let word = if setting.admin == Admin::Drain { "drained" } else { "ready" };
    let state = match (group.changed, setting.dry_run) {
        (false, _) => format!("are {word} already"),
        (true, true) => format!("would be {word} (dry run)"),
        (true, false) => format!("are {word}"),
    };
    let listed: Vec<String> = members.iter().map(server_address::describe).collect();
    let line = format!("{name} {state}: {}", cygnet_base::names::listed(&listed));
    let name = format!("the group {name}");
    if setting.admin == Admin::Drain {
        let moves = setting.moves && !setting.dry_run;
        Drain { name: &name, queries: group.queries(), moves, wait }.report(&group, &line, session)?;
    } else {
        session.screen.json_or_line(&group, &line)?;
        if !setting.dry_run {
            let named: BTreeSet<_> = members.iter().map(|server| (&*server.service, &*server.name)).collect();
            machine::wait_for_ready(&name, &named, wait, session)?;
        }
    }
    Ok(if setting.dry_run && group.changed { Exit::Differs } else { Exit::Ok })
}

fn look_up(
    each: &[SetArgs],
    setting: &SetMachine,
    all: &[ServerView],
    session: &Session<'_>,
) -> Result<GroupSet, ApiError> {
    let mut group = GroupSet::default();
    let mut machines: BTreeSet<IpAddr> = BTreeSet::new();
    for one in each {
        let found = match &one.service {
            _ if one.names_address(session)? => {
                server_address::find(one.service.as_deref(), &one.server, &session.client)?.0
            }
            Some(service) => vec![known_server(all, service, &one.server)?.clone()],
            None => {
                let request = SetMachine { machine: one.server.clone(), dry_run: true, ..setting.clone() };
                let set: MachineSet = session.client.post("/v1/machines", &request)?;
                group.changed |= set.changed;
                if machines.insert(set.address) {
                    group.machines.push(set);
                }
                continue;
            }
        };
        refuse_machine_options(setting, &one.server)?;
        for server in found {
            // The drain of a whole machine hides the setting of the single server.
            group.changed |= server.admin != setting.admin || server.machine.is_some();
            let author = setting.author.clone();
            let change =
                SetServer { service: server.service, server: server.name, admin: setting.admin, author };
            if !group.servers.contains(&change) {
                group.servers.push(change);
            }
        }
    }
    Ok(group)
}

fn commit(group: &GroupSet, setting: &SetMachine, session: &Session<'_>) -> Result<(), ApiError> {
    let sent = group.machines.iter().try_for_each(|set| {
        let request = SetMachine { machine: set.address.to_string(), ..setting.clone() };
        session.client.post::<MachineSet>("/v1/machines", &request).map(drop)
    });
    sent.and_then(|()| server_address::commit(&group.servers, &session.client)).map_err(|mut error| {
        error.error += "; a part of the group may be set, and the command can be repeated";
        error
    })
}
