//! Determines and records the outcome of a request.

use super::client::ClientFacts;
use super::route::Route;
use super::transaction::Transaction;
use crate::ending::By;
use crate::outcome::{ClientResult, Outcome};
use crate::proxy::reporting::outcomes;
use crate::proxy::worker_local::WorkerLocal;

/// Records the outcome for the service that the request has led to, unless that has been done.
pub(super) fn record(tx: &mut Transaction, client: &impl ClientFacts, local: &WorkerLocal) -> Outcome {
    if let Some(outcome) = tx.recorded {
        return outcome;
    }
    let outcome = tx.outcome.unwrap_or_else(|| of_end(tx));
    tx.recorded = Some(outcome);
    let Some(route) = &tx.route else {
        outcomes::record(outcome, client.service(), local.worker.index, local.now);
        return outcome;
    };
    outcomes::record(outcome, &route.service, local.worker.index, local.now);
    sample(outcome, tx, route, local);
    outcome
}

/// Adds the client's result to the service, and to the site whose rule has led there.
#[inline]
fn sample(outcome: Outcome, tx: &Transaction, route: &Route, local: &WorkerLocal) {
    let Some(mut result) = ClientResult::of(outcome, tx.responder.status) else { return };
    let client = route.origin.client.ip();
    if outcome == Outcome::Denied && local.bans.refuses(client) {
        result = outcomes::count_ban(&local.worker);
    }
    let server = tx.trace.server.map(|position| position as usize);
    route.service.sample(client, result, server, local.worker.index);
    // A service without a server has a condition of its own, which all its sites would only repeat.
    if route.has_other_service() && !matches!(outcome, Outcome::Connect | Outcome::NoServer) {
        route.site.sample(client, result, None, local.worker.index);
    }
}

/// The outcome of a request whose stage has named none.
fn of_end(tx: &Transaction) -> Outcome {
    let status = tx.responder.status;
    match tx.trace.end.map_or(By::Completion, |end| end.by) {
        By::Server | By::ServerDown => Outcome::NoResponse,
        By::ServerTimeout => Outcome::Timeout,
        _ if tx.trace.responded.is_some() => Outcome::of_status(status),
        By::Proxy if status == 503 => Outcome::Overloaded,
        By::Proxy if status == 429 => Outcome::Denied,
        by => Outcome::of_end(by),
    }
}
