//! The routes behind `cygnet status` and `cygnet vip`.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use axum::{Extension, Router};
use serde::Deserialize;

use super::collect::StatusCollector;
use super::{Status, Vips};
use crate::base::api::handler::error_response;
use crate::base::api::types::on_a_witness;
use crate::base::api::{Params, params, respond};
use crate::reporting::page::Public;
use crate::types::facts::FactSource as _;
use crate::types::findings::{Reason, note};

/// Further notes are summed up: many sites may share one file.
const NOTES_MAX: usize = 16;

pub(crate) fn routes(status: Arc<StatusCollector>) -> Router {
    Router::new().route("/v1/status", get(show)).route("/v1/vips", get(vips)).with_state(status)
}

#[derive(Deserialize)]
struct StatusQuery {
    /// With `false`, the response has only the facts about the nodes, and so no verdict.
    services: Option<bool>,
}

async fn show(
    State(collector): State<Arc<StatusCollector>>,
    public: Option<Extension<Public>>,
    query: Params<StatusQuery>,
) -> Response {
    match params(query) {
        Ok(StatusQuery { services: Some(false) }) => respond(async { Ok(collector.node_facts()) }).await,
        Ok(_) => whole(&collector, public).await,
        Err(error) => error_response(error),
    }
}

async fn whole(collector: &StatusCollector, public: Option<Extension<Public>>) -> Response {
    collector.cluster_file.refresh().await;
    respond(async {
        // This precedes the facts, so that a review that ends between the two has its flaws among them.
        let verified = collector.expiry.flaws.version();
        let mut status = Status::of(collector.facts_with_counts().await);
        if verified != Some(status.facts.config.running) {
            status.reasons.extend(unverified_note(collector, status.facts.config.running));
        }
        if public.is_none() {
            status.reasons.extend(private_notes(collector));
        } else {
            status.facts.hide_directories();
        }
        Ok(status)
    })
    .await
}

/// The note for a large configuration, whose certificates take seconds to verify.
fn unverified_note(collector: &StatusCollector, version: u64) -> Option<Reason> {
    let running = Arc::clone(&collector.node.running.borrow());
    let has_tls = running.cluster.services.iter().any(|service| service.tls.is_some());
    let what = format!("the certificates of v{version} are in use, but not verified yet");
    (has_tls && running.size().is_large()).then(|| note(what, "look again in a few seconds"))
}

/// The notes on guards, logins and TLS files. They are not among the facts, because a public page must not show how to get in.
fn private_notes(collector: &StatusCollector) -> Vec<Reason> {
    let guards = Arc::clone(&collector.node.running.borrow().mistakes);
    let mut notes: Vec<Reason> =
        guards.iter().map(|it| note(format!("{}: {}", it.key, it.what), &it.remedy)).collect();
    notes.extend(collector.health.open_logins());
    notes.extend(maintenance_notes(collector));
    notes.extend(collector.expiry.flaws.notes());
    if notes.len() > NOTES_MAX {
        let rest = note(format!("and {} more notes", notes.len() - NOTES_MAX), "cygnet config check FILE");
        notes.splice(NOTES_MAX.., [rest]);
    }
    notes
}

/// A rule for maintenance fails no check and no test, so nothing else would remind the operator of it.
fn maintenance_notes(collector: &StatusCollector) -> Vec<Reason> {
    let cluster = Arc::clone(&collector.node.running.borrow().cluster);
    let closed = cluster.services.iter().filter_map(|service| Some((service, service.maintenance_rule()?)));
    let notes = closed.map(|(service, position)| {
        let what =
            format!("{} {}: rule #{} gives visitors status 503", service.table(), service.name, position + 1);
        note(what, "remove the rule when the maintenance is over")
    });
    notes.collect()
}

async fn vips(State(status): State<Arc<StatusCollector>>) -> Response {
    respond(async {
        let vips = status.node.vips.as_ref().ok_or_else(on_a_witness)?;
        let views = Arc::clone(&vips.views().borrow());
        Ok(Vips { vips: views.to_vec() })
    })
    .await
}
