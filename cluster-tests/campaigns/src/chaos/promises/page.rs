//! The promises about the page's port, and about the statistics that it serves.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, ensure};
use cygnet_lab::page_port::{self, LOGIN, named};
use cygnet_lab::pair::{BALANCERS, CLIENT, front_address};
use serde_json::Value;

use super::service::{has_outage, has_server, is_served};
use super::{Class, Promise, Scene};
use crate::chaos::excuses::Excuse;
use crate::chaos::history::{At, Fact, Time};
use crate::chaos::topology::{API, Name, PUBLIC, SLACK, listening_services};
use crate::chaos::world::clients::{ARRIVAL, SESSION_ARRIVAL, Sender};

pub(super) const PORT: Promise = Promise {
    name: "page-port",
    text: "Each living node serves the page with the password, and refuses without.",
    class: Class::Liveness,
    check: |scene| {
        let at_holder =
            (!scene.skips_views()).then_some((CLIENT, SocketAddr::new(PUBLIC.address, page_port::PORT)));
        let paths = scene.running().map(|node| path_to(scene, node)).chain(at_holder);
        for (from, to) in paths {
            for (login, expected) in [(Some(LOGIN), 200), (Some("anna:wrong"), 401), (None, 401)] {
                let (status, _) = page_port::request(from, to, "GET /", login)
                    .with_context(|| format!("{to} from {from}"))?;
                ensure!(status == expected, "{to} gives {from} status {status} for {login:?}");
            }
        }
        Ok(())
    },
};

pub(super) const STATES: Promise = Promise {
    name: "page-states",
    text: "The page shows the holder, and a service as down if, and only if, its clients are not served.",
    class: Class::Liveness,
    check: |scene| {
        scene.running().filter(|_| !scene.skips_views()).try_for_each(|node| {
            let (stats, status) = (fetch(scene, node, "/v1/stats")?, fetch(scene, node, "/v1/status")?);
            let holders = &named(&stats["addresses"], PUBLIC.name)["holders"];
            ensure!(*holders == Value::from_iter(scene.world.holder()), "{node} shows the holders {holders}");
            if scene.skips_state_of(node) {
                return Ok(());
            }
            let names = scene.names_on(node);
            for service in listening_services() {
                let name = names.of(service);
                let state = &named(&stats["services"], name)["state"];
                ensure!(
                    state != "down" || !has_server(scene, service),
                    "{node} shows {name} as down, which has a server"
                );
                let is_shown_down = state == "down" && status["verdict"] == "DOWN";
                ensure!(
                    is_shown_down || !has_outage(scene, service),
                    "{node} shows {name} as {state}, which has no server"
                );
                if state == "up" && status["verdict"] == "OK" {
                    is_served(scene, service).with_context(|| format!("{node} shows {name} as up"))?;
                }
            }
            Ok(())
        })
    },
};

pub(super) const FIGURES: Promise = Promise {
    name: "page-figures",
    text: "Each node counts the clients of all nodes, invents none, and marks exactly the dead nodes as stale.",
    class: Class::Liveness,
    check: |scene| {
        scene.running().filter(|_| !scene.skips_views()).try_for_each(|node| {
            let stats = fetch(scene, node, "/v1/stats")?;
            for other in BALANCERS {
                let stale = &named(&stats["nodes"], other)["stale"];
                ensure!(
                    *stale == scene.timeline.is(Fact::NodeDown(other)),
                    "{node} has stale = {stale} for {other}"
                );
            }
            let total =
                named(&stats["services"], API.name)["figures"]["total"].as_u64().context("no total")?;
            let since = last_loss(scene);
            let (least, most) = (served_clients(scene, since), possible_clients(scene.world.history.now()));
            scene.excuses(Excuse::TotalsLost.when(total < served_clients(scene, scene.traffic.since)));
            ensure!(
                total >= least,
                "{node} counts {total} clients of {}, but {least} were served since {}",
                API.name,
                At(since)
            );
            ensure!(
                total <= most,
                "{node} counts {total} clients of {}, but at most {most} have connected",
                API.name
            );
            Ok(())
        })
    },
};

/// A client that can reach a node's page, and the address.
fn path_to(scene: &Scene<'_>, node: Name) -> (Name, SocketAddr) {
    match scene.is_partitioned() {
        true => (node, (Ipv4Addr::LOCALHOST, page_port::PORT).into()),
        false => (CLIENT, (front_address(node), page_port::PORT).into()),
    }
}

fn fetch(scene: &Scene<'_>, node: Name, path: &str) -> Result<Value> {
    let (from, to) = path_to(scene, node);
    page_port::json(from, to, path)
}

/// The start of the time whose counts no node can have lost.
fn last_loss(scene: &Scene<'_>) -> Time {
    let losses = scene.timeline.spans.iter().filter(|span| matches!(span.fact, Fact::NodeDown(_)));
    losses.map(|span| span.from.saturating_add(SLACK)).max().unwrap_or(scene.traffic.since)
}

/// The new clients of [`API`] that were served after `since`.
fn served_clients(scene: &Scene<'_>, since: Time) -> u64 {
    let served = scene.traffic.requests.iter().filter(|request| {
        let is_counted =
            request.sent >= since && request.finished.saturating_add(SLACK) <= scene.timeline.now;
        *request.service == API && request.sender == Sender::New && request.outcome.is_ok() && is_counted
    });
    served.count() as u64
}

/// The most connections that clients can have made to a service, by their pace. The first sessions begin together.
fn possible_clients(now: Time) -> u64 {
    (now.div_duration_f64(ARRIVAL) + now.div_duration_f64(SESSION_ARRIVAL)) as u64 + 5
}
