//! Servers that a command names by their address: `10.0.0.11:8080`, `db3.example.org:5432`, or the path of a socket.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cygnet_base::names::{self, FirstNames};
use cygnet_config::shortened;
use cygnet_daemon::base::api::types::{Admin, ApiError, ErrorCode};
use cygnet_daemon::types::counts::CountsQuery;
use cygnet_daemon::types::servers::{ServerView, SetServer, SetServers};
use serde::Serialize;

use super::client::Client;
use super::counts::Drain;
use super::exit::{CommandResult, Exit};
use super::server::{SetArgs, servers_if_any, would_get_writers};
use super::{Session, compat, server_wait};

/// Whether a word means the address of a server. A server's name takes precedence, and may look like an IP address.
pub(super) fn is_address(service: Option<&str>, word: &str, client: &Client) -> Result<bool, ApiError> {
    let is_ip = word.parse::<IpAddr>().is_ok();
    if !is_ip && !word.contains([':', '/']) {
        return Ok(false);
    }
    let servers = servers_if_any(service, client)?;
    let is_name = servers.iter().any(|server| server.name == word);
    Ok(!is_name && (!is_ip || servers.iter().any(|server| has_address(server, word))))
}

fn has_address(server: &ServerView, address: &str) -> bool {
    let Ok(own) = server.address.parse::<SocketAddr>() else { return server.address == address };
    if server.same_port && address == server.shown_address() {
        return true;
    }
    let is_ip = |ip: IpAddr| ip.to_canonical() == own.ip().to_canonical();
    if let Ok(ip) = address.parse() {
        return is_ip(ip);
    }
    if let Ok(at) = address.parse::<SocketAddr>() {
        return is_ip(at.ip()) && at.port() == own.port();
    }
    address.rsplit_once(':').is_some_and(|(host, port)| {
        let is_host = server.host.as_ref().is_some_and(|own| own.eq_ignore_ascii_case(host));
        (is_host || server.is_target(host)) && port.parse() == Ok(own.port())
    })
}

/// The servers of one service or of all: those that have the address, of which there is at least one, and the others.
pub(super) fn find(
    service: Option<&str>,
    address: &str,
    client: &Client,
) -> Result<(Vec<ServerView>, Vec<ServerView>), ApiError> {
    let servers = client.servers(service)?;
    let (found, others): (Vec<_>, Vec<_>) =
        servers.into_iter().partition(|server| has_address(server, address));
    if found.is_empty() {
        let of = service.map(|service| format!(" of service {service}")).unwrap_or_default();
        let error = format!("no server{of} has the address {}", shortened(address));
        return Err(ApiError::new(ErrorCode::NotFound, error, "see `cygnet server list`"));
    }
    Ok((found, others))
}

pub(super) fn describe(server: &ServerView) -> String {
    format!("{} {}", server.service, server.name)
}

/// The service, if one is needed, and the name of a server that select exactly the servers with this address.
pub(super) fn to_filter(
    service: Option<&str>,
    address: &str,
    client: &Client,
) -> Result<(Option<String>, String), ApiError> {
    let (found, others) = find(service, address, client)?;
    match &found[..] {
        [one] => Ok((Some(one.service.clone()), one.name.clone())),
        [first, rest @ ..]
            if rest.iter().all(|server| server.name == first.name)
                && others.iter().all(|server| server.name != first.name) =>
        {
            Ok((service.map(str::to_owned), first.name.clone()))
        }
        several => {
            let names: Vec<String> = several.iter().map(describe).collect();
            let error = format!("{address} is the address of several servers: {}", FirstNames(&names));
            Err(ApiError::new(ErrorCode::Usage, error, "name one of them with --service and --server"))
        }
    }
}

/// The result of [`set`] in JSON.
#[derive(Serialize)]
struct AddressSet<'a> {
    address: &'a str,
    changed: bool,
    servers: &'a [SetServer],
}

/// `cygnet server drain` and `ready`: sets each server that has the address.
pub(super) fn set(
    args: &SetArgs,
    admin: Admin,
    wait: Option<Duration>,
    session: &mut Session<'_>,
) -> CommandResult {
    let address = args.server.as_str();
    let (found, others) = find(args.service.as_deref(), address, &session.client)?;
    let change = |server: &ServerView| SetServer {
        service: server.service.clone(),
        server: server.name.clone(),
        admin,
        author: session.author.to_owned(),
    };
    let changes: Vec<SetServer> = found.iter().map(change).collect();
    let reinstates = admin == Admin::Ready && found.iter().any(|server| would_get_writers(server, &others));
    // The drain of a whole machine hides the setting of the single server.
    let changed = reinstates || found.iter().any(|server| server.admin != admin || server.machine.is_some());
    if !args.dry_run {
        let lost = left_without_server(&found, &others);
        if admin == Admin::Drain && !lost.is_empty() {
            let question = format!(
                "{address} is the last usable server of {}: new clients may be refused. Drain it?",
                names::listed(&lost)
            );
            session.confirm(args.yes, &question)?;
        }
        commit(&changes, &session.client)?;
    }
    let word = match admin {
        Admin::Drain => "drained",
        Admin::Ready if reinstates => "ready, and no longer deposed",
        Admin::Ready => "ready",
    };
    let state = match (changed, args.dry_run) {
        (false, _) => format!("is {word} already"),
        (true, true) => format!("would be {word} (dry run)"),
        (true, false) => format!("is {word}"),
    };
    let line = format!("{address} {state}: {}", names::listed(&Vec::from_iter(found.iter().map(describe))));
    let body = AddressSet { address, changed, servers: &changes };
    if admin == Admin::Drain {
        let query = |server: ServerView| CountsQuery {
            service: Some(server.service),
            server: Some(server.name),
            machine: None,
        };
        let queries = found.into_iter().map(query).collect();
        Drain { name: address, queries, moves: false, wait }.report(&body, &line, session)?;
    } else {
        session.screen.json_or_line(&body, &line)?;
        let servers: Vec<_> = found.iter().map(|server| (&*server.service, &*server.name)).collect();
        server_wait::until_up(address, &servers, wait, session)?;
    }
    Ok(if args.dry_run && changed { Exit::Differs } else { Exit::Ok })
}

/// The services whose usable servers are all among `drained`.
pub(super) fn left_without_server<'s>(drained: &'s [ServerView], others: &[ServerView]) -> Vec<&'s str> {
    let served: BTreeSet<&str> =
        others.iter().filter(|other| other.is_usable()).map(|other| &*other.service).collect();
    let services = drained
        .iter()
        .filter(|server| server.is_usable() && !server.idle)
        .map(|server| server.service.as_str());
    services.filter(|service| !served.contains(service)).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Sends every change, also one that looks needless: the list may be outdated, and only the node can find that out.
/// They all have the same setting and author.
pub(super) fn commit(changes: &[SetServer], client: &Client) -> Result<(), ApiError> {
    let Some(SetServer { admin, author, .. }) = changes.first() else { return Ok(()) };
    let servers = changes.iter().map(SetServer::name).collect();
    let request = SetServers { servers, admin: *admin, author: author.clone() };
    match client.post::<SetServers>("/v1/servers/batch", &request) {
        Ok(_) => Ok(()),
        Err(error) => compat::set_one_by_one(error, changes, client),
    }
}
