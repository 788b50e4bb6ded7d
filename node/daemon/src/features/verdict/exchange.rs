//! Fetches the votes of the other nodes. So every node shows the same evidence, and knows the regulars after a move.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::{Time, milliseconds};
use futures_util::future::join_all;

use super::{RecentClients, Verdicts, evidence, sampler};
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::shared::peer::{Peers, random_id};
use crate::types::verdict::{ServiceVotes, VotesQuery};

const INTERVAL: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = sampler::INTERVAL.saturating_mul(3);
/// Maximum number of services in a response, where each takes up to 2.5 kB.
const SERVICES_MAX: usize = 256;

/// Runs until it is dropped.
pub(super) async fn run(verdicts: &Verdicts, peers: &Arc<Peers>) {
    // When the last request that each node has responded to was sent.
    let mut fetched: HashMap<String, Time> = HashMap::new();
    loop {
        let now = verdicts.now();
        let view = verdicts.node.view();
        fetched.retain(|node, _| view.balancers().any(|peer| peer.name == *node));
        let fetch_news = async |node: &str| {
            // The margin covers the request's way there.
            let within = fetched.get(node).map_or(Duration::MAX, |last| now.since(*last) + TIMEOUT);
            let query = VotesQuery { within_ms: milliseconds(within), is_complete: false };
            Some((node.to_owned(), fetch(peers, node, query).await?))
        };
        let responses = join_all(view.balancers().map(|peer| fetch_news(&peer.name))).await;
        for (node, all) in responses.into_iter().flatten() {
            let mut records = verdicts.records.lock();
            all.into_iter().for_each(|votes| records.receive(&node, votes, verdicts.now()));
            fetched.insert(node, now);
        }
        verdicts.node.beat.sleep(INTERVAL).await;
    }
}

/// `None` if the node does not respond.
async fn fetch(peers: &Arc<Peers>, node: &str, query: VotesQuery) -> Option<Vec<ServiceVotes>> {
    let body = |response| if let PeerResponse::Votes(votes) = response { Some(votes) } else { None };
    let response = peers.broadcast(Some(node), PeerRequest::Votes(query), TIMEOUT, body).await.pop()?;
    response.ok().map(|response| response.body)
}

/// This node's own votes, for another node.
pub(crate) async fn serve(verdicts: &Verdicts, query: VotesQuery) -> Vec<ServiceVotes> {
    let (plan, now) = (verdicts.plan(), verdicts.now());
    let since = now - Duration::from_millis(query.within_ms);
    if query.is_complete {
        let _ = tokio::time::timeout(TIMEOUT, verdicts.sampled.subscribe().changed()).await;
    }
    let records = verdicts.records.lock();
    let mut changed: Vec<_> = records.iter().filter(|(_, record)| record.changed >= since).collect();
    // Of too many, each response has another part.
    let first = random_id() as usize % changed.len().max(1);
    changed.rotate_left(first);
    let votes =
        changed.into_iter().filter_map(|(name, it)| Some(it.votes(plan.service(name)?, verdicts.now())));
    votes.take(SERVICES_MAX).collect()
}

/// Describes the services whose clients have failed on `node` within the `last` time, but not `before` it.
pub(crate) async fn failed_on(
    peers: &Arc<Peers>,
    node: &str,
    last: Duration,
    before: &RecentClients,
) -> Vec<String> {
    let query = VotesQuery { within_ms: milliseconds(last), is_complete: true };
    let within_ms = milliseconds(last + sampler::INTERVAL);
    let losses = |votes: ServiceVotes| {
        let before = before.0.get(&votes.service).map_or(&[][..], Vec::as_slice);
        evidence::drill_losses(node, &votes, within_ms, before)
    };
    fetch(peers, node, query).await.into_iter().flatten().filter_map(losses).collect()
}
