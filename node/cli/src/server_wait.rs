//! `cygnet server ready --wait`: waits until servers are up, so that a rolling restart can go on to the next one.
//!
//! Only a check that began after the command counts. An earlier one may have reached the server before its restart.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use cygnet_base::names::FirstNames;
use cygnet_traffic::health::Health;

use super::Session;
use super::counts::{OUTAGE_MAX, POLL_INTERVAL};
use super::exit::Stop;
use super::server::servers_if_any;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::types::servers::ServerView;

/// Polls until all `servers`, each given by its service and name, are up. Without a `timeout` it does not wait.
///
/// # Errors
/// [`ErrorCode::TimedOut`], with the state of those that are not.
pub(super) fn until_up(
    name: &str,
    servers: &[(&str, &str)],
    timeout: Option<Duration>,
    session: &mut Session<'_>,
) -> Result<(), Stop> {
    let Some(timeout) = timeout.filter(|_| !servers.is_empty()) else { return Ok(()) };
    session.screen.out.flush()?;
    let only_service = servers.first().map(|(service, _)| *service);
    let only_service = only_service.filter(|first| servers.iter().all(|(service, _)| service == first));
    let started = Instant::now();
    let mut responded = started;
    loop {
        let age_max = session.began.elapsed();
        match servers_if_any(only_service, &session.client) {
            Ok(list) => {
                responded = Instant::now();
                let obstacles = obstacles(&list, servers, age_max);
                if obstacles.is_empty() {
                    break;
                }
                if started.elapsed() >= timeout {
                    let time = humantime::format_duration(timeout);
                    let error = format!("{name} is not up after {time}: {}", FirstNames(&obstacles));
                    let remedy = "it stays ready, and gets clients as soon as it is up";
                    return Err(ApiError::new(ErrorCode::TimedOut, error, remedy).into());
                }
            }
            Err(_) if responded.elapsed() < OUTAGE_MAX && started.elapsed() < timeout => {}
            Err(error) => return Err(error.into()),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    if !session.screen.is_json() {
        session.screen.line(&format!("{name} is up"))?;
    }
    Ok(())
}

/// One line for each wanted server that is not up.
fn obstacles(listed: &[ServerView], wanted: &[(&str, &str)], age_max: Duration) -> Vec<String> {
    let listed: HashMap<(&str, &str), &ServerView> =
        listed.iter().map(|server| ((&*server.service, &*server.name), server)).collect();
    let obstacle = |&(service, name): &(&str, &str)| {
        let why = match listed.get(&(service, name)) {
            Some(server) => why_not_up(server).or_else(|| why_unconfirmed(server, age_max))?,
            None => "no longer configured".to_owned(),
        };
        Some(format!("{service} {name} is {why}"))
    };
    wanted.iter().filter_map(obstacle).collect()
}

fn why_unconfirmed(server: &ServerView, age_max: Duration) -> Option<String> {
    let last = server.last_result?;
    if Duration::from_millis(last.age_ms) >= age_max {
        return Some("not checked since the command began".to_owned());
    }
    (!last.passed).then(|| "failing its check".to_owned())
}

fn why_not_up(server: &ServerView) -> Option<String> {
    match (server.health, &server.check) {
        // A replica is well, although a service for writers sends it no clients.
        (Health::OtherRole, _) => None,
        // A server that was just restarted may count as up until enough checks have failed.
        (Health::Up | Health::Down, Some(check))
            if check.is_down() || check.is_down_elsewhere() || check.failed_row > 0 =>
        {
            Some(check.describe())
        }
        // Only traffic can show that a UDP server without a check is up, and this node may get none.
        (Health::Up, _) | (Health::Unchecked, None) => {
            server.blacklisted_ms.map(|_| "blacklisted".to_owned())
        }
        (health, _) => Some(health.word().to_owned()),
    }
}
