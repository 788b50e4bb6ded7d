//! The route that drains a machine: finds the machine that the operator means, and predicts the effect on the services.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::post;
use cygnet_base::names::FirstNames;
use cygnet_config::shortened;

use crate::base::api::types::{Admin, ApiError, ErrorCode};
use crate::base::api::{ApiResult, AuditEntry, Body, Command, command};
use crate::features::connections::routes::ConnectionsApi;
use crate::features::servers::routes::ServersApi;
use crate::types::counts::CountsQuery;
use crate::types::machines::{MachineFacts, MachineServer, MachineSet, SetMachine};
use crate::types::servers::ServerView;

pub fn routes<A: ServersApi, C: ConnectionsApi>(api: Arc<A>, connections: Arc<C>) -> Router {
    Router::new().route("/v1/machines", post(set_machine::<A, C>)).with_state((api, connections))
}

async fn set_machine<A: ServersApi, C: ConnectionsApi>(
    State((api, connections)): State<(Arc<A>, Arc<C>)>,
    request: Body<SetMachine>,
) -> Response {
    command(request, async |request: SetMachine| {
        if !request.dry_run {
            api.refresh().await?;
        }
        let (servers, drained) = (api.servers()?, api.drained_machines());
        let address = match (find_machine(&servers, &drained, &request), request.machine.parse::<IpAddr>()) {
            // A machine that has left the configuration or DNS may still have connections.
            (Err(unknown), Ok(address)) => {
                let query = CountsQuery { machine: Some(address), ..CountsQuery::default() };
                (connections.counts(query).await.total() > 0)
                    .then(|| address.to_canonical())
                    .ok_or(unknown)?
            }
            (found, _) => found?,
        };
        let set = predict(&servers, &drained, &request, address);
        if (set.changed || api.may_lack_settings()) && !request.dry_run {
            api.set_machine(set.address, SetMachine { machine: set.machine.clone(), ..request }).await?;
        }
        Ok(set)
    })
    .await
}

impl Command for SetMachine {
    fn audit(&self) -> AuditEntry<'_> {
        let moves = if self.moves { " --move" } else { "" };
        let command_line = format!("server {} {}{moves}", self.admin.word(), shortened(&self.machine));
        AuditEntry {
            command_line: (!self.dry_run).then_some(command_line),
            author: &self.author,
            comment: &self.comment,
        }
    }
}

/// Predicts the effect of a change. `drained` has the machines that are drained now.
fn predict(
    servers: &[ServerView],
    drained: &[MachineFacts],
    request: &SetMachine,
    address: IpAddr,
) -> MachineSet {
    let known = drained.iter().find(|machine| machine.address == address);
    let there = || servers.iter().filter(|server| machine_of(server) == Some(address));
    let changed = match (request.admin, known) {
        (Admin::Ready, known) => known.is_some(),
        (Admin::Drain, None) => true,
        (Admin::Drain, Some(known)) => {
            (known.drain.moves, &known.drain.comment) != (request.moves, &request.comment)
        }
    };
    let usable = |server: &&ServerView| server.is_usable() && machine_of(server) != Some(address);
    let others: BTreeSet<&str> =
        servers.iter().filter(usable).map(|server| server.service.as_str()).collect();
    let mut lost: Vec<&str> = there()
        .filter(|server| server.is_usable() && !server.idle)
        .map(|server| server.service.as_str())
        .collect();
    lost.retain(|service| !others.contains(service));
    lost.dedup();
    MachineSet {
        machine: known.map_or_else(|| shared_name(there(), address), |known| known.drain.machine.clone()),
        address,
        admin: request.admin,
        changed,
        servers: there().map(machine_server).collect(),
        without_server: if request.admin == Admin::Drain {
            lost.into_iter().map(str::to_owned).collect()
        } else {
            Vec::new()
        },
    }
}

/// The address of the machine on which a server runs; `None`: it has a Unix socket, or no address yet.
fn machine_of(server: &ServerView) -> Option<IpAddr> {
    server.address.parse().ok().map(|at: SocketAddr| at.ip().to_canonical())
}

fn machine_server(server: &ServerView) -> MachineServer {
    let ServerView { service, name, connections, .. } = server;
    MachineServer { service: service.clone(), server: name.clone(), connections: *connections }
}

/// The name that all servers of the machine share, or else its address.
fn shared_name<'s>(servers: impl Iterator<Item = &'s ServerView>, address: IpAddr) -> String {
    let names: BTreeSet<&str> = servers.map(|server| server.name.as_str()).collect();
    match (names.len(), names.first()) {
        (1, Some(name)) => (*name).to_owned(),
        _ => address.to_string(),
    }
}

/// The address of the machine that an operator means.
fn find_machine(servers: &[ServerView], drained: &[MachineFacts], request: &SetMachine) -> ApiResult<IpAddr> {
    let name = request.machine.as_str();
    let mut found: BTreeMap<IpAddr, Vec<&str>> = BTreeMap::new();
    let wanted: Option<IpAddr> = name.parse().ok().map(|address: IpAddr| address.to_canonical());
    for server in servers {
        let Some(address) = machine_of(server) else { continue };
        let is_named = server.name == name || server.host.as_deref() == Some(name) || server.is_target(name);
        if wanted.map_or(is_named, |wanted| wanted == address) {
            found.entry(address).or_default().push(&server.service);
        }
    }
    // A machine that no service uses any more can still be set to ready.
    for machine in drained.iter().filter(|machine| machine.has_name(name)) {
        found.entry(machine.address).or_default();
    }
    // The host name may point to another machine by now; the drained one takes precedence.
    let is_drained = |address: &IpAddr| drained.iter().any(|machine| machine.address == *address);
    if request.admin == Admin::Ready && found.keys().any(is_drained) {
        found.retain(|address, _| is_drained(address));
    }
    match (found.len(), found.first_key_value()) {
        (1, Some((address, _))) => Ok(*address),
        (0, _) if servers.iter().any(|server| server.service == name) => {
            let what = format!("{name} is a service, not a server");
            Err(ApiError::new(ErrorCode::Usage, what, format!("name one of its servers too: {name} SERVER")))
        }
        (0, _) => {
            let what = format!("no server has the name, the host name or the address {}", shortened(name));
            Err(ApiError::new(ErrorCode::NotFound, what, "see `cygnet server list`"))
        }
        _ => {
            let candidates: Vec<String> = found
                .iter()
                .map(|(address, services)| match services.first() {
                    Some(service) => format!("{address} (service {service})"),
                    None => address.to_string(),
                })
                .collect();
            let what =
                format!("{} is the name of several machines: {}", shortened(name), FirstNames(&candidates));
            Err(ApiError::new(ErrorCode::Usage, what, "name the one that you mean by its address"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fake::server;
    use crate::types::machines::MachineDrain;

    fn predict_effect(
        servers: &[ServerView],
        drained: &[MachineFacts],
        request: &SetMachine,
    ) -> ApiResult<MachineSet> {
        Ok(predict(servers, drained, request, find_machine(servers, drained, request)?))
    }

    fn servers() -> Vec<ServerView> {
        let at = |service: &str, name: &str, last: u8| ServerView {
            service: service.into(),
            ..server(name, last)
        };
        let mut all = vec![
            at("db", "db1", 11),
            at("db", "db3", 13),
            at("mail", "s1", 11),
            at("mail", "s2", 13),
            at("ldap", "db3", 13),
        ];
        all[1].host = Some("db3.example.org".into());
        all
    }

    fn request(machine: &str) -> SetMachine {
        SetMachine {
            machine: machine.into(),
            admin: Admin::Drain,
            moves: false,
            comment: "new disk".into(),
            dry_run: false,
            author: "anna".into(),
        }
    }

    fn drained(machine: &str, last: u8) -> MachineFacts {
        let (author, comment) = ("anna".into(), "new disk".into());
        let drain =
            MachineDrain { machine: machine.into(), author, comment, for_ms: 7_200_000, moves: false };
        MachineFacts {
            address: IpAddr::from([10, 1, 0, last]),
            drain,
            services: vec!["db".into()],
            connections: 3,
            silent: Vec::new(),
        }
    }

    #[test]
    fn a_machine_is_found_by_the_name_or_address_of_any_of_its_servers() {
        for name in ["db3", "db3.example.org", "10.1.0.13", "::ffff:10.1.0.13"] {
            let set = predict_effect(&servers(), &[], &request(name)).unwrap();
            let there: Vec<_> =
                set.servers.iter().map(|one| (one.service.as_str(), one.server.as_str())).collect();
            assert_eq!(there, [("db", "db3"), ("mail", "s2"), ("ldap", "db3")], "{name}");
            assert_eq!((set.changed, set.without_server), (true, vec!["ldap".to_owned()]));
        }
    }

    #[test]
    fn a_drained_machine_is_found_by_name_after_its_address_has_changed() {
        let ready = SetMachine { admin: Admin::Ready, ..request("db3") };
        let set = predict_effect(&servers(), &[drained("db3", 14)], &ready).unwrap();
        assert_eq!((set.address, set.changed), (IpAddr::from([10, 1, 0, 14]), true));
    }

    #[test]
    fn an_unknown_or_ambiguous_name_is_refused_with_the_known_machines() {
        let mut all = servers();
        all[0].name = "s2".into();
        let refused = |name: &str| predict_effect(&all, &[], &request(name)).unwrap_err().to_string();
        let several = refused("s2");
        assert!(
            several.contains("10.1.0.11 (service db)") && several.contains("10.1.0.13 (service mail)"),
            "{several}"
        );
        assert!(refused("mail").contains("is a service"));
        assert!(refused("db9").contains("cygnet server list"));
    }

    #[test]
    fn a_drained_machine_is_known_by_its_name_when_no_service_has_it_any_more() {
        let gone = [drained("old", 99), drained("db3", 13)];
        let ready = |name: &str| SetMachine { admin: Admin::Ready, ..request(name) };
        let set = predict_effect(&servers(), &gone, &ready("old")).unwrap();
        assert_eq!((set.changed, set.servers.len(), set.machine.as_str()), (true, 0, "old"));
        assert!(!predict_effect(&servers(), &gone, &ready("db1")).unwrap().changed);
        assert!(!predict_effect(&servers(), &gone, &request("db3")).unwrap().changed, "the same wish again");
        let more = SetMachine { moves: true, ..request("db3") };
        assert!(predict_effect(&servers(), &gone, &more).unwrap().changed, "its clients are to go, too");
        let reported = gone[1].describe();
        assert_eq!(
            reported,
            "db3 (10.1.0.13) is drained by anna for 2h0m: new disk (1 service, 3 connections)"
        );
    }
}
