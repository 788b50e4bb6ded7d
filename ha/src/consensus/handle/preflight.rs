//! Whether the other nodes could run a configuration.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::Handle;
use crate::consensus::files;
use crate::consensus::frame::Frame;
use crate::consensus::limits::{PREFLIGHT_BYTES_PER_SECOND, PREFLIGHT_TIMEOUT, PREFLIGHT_TIMEOUT_MAX, TICK};
use crate::consensus::shared::{Peer, Shared};
use crate::state::StoredFile;
use crate::state::command::CONFIG_TEXT_MAX;

impl Handle {
    /// Queries the reachable peers whether a configuration would work there. Returns the results by node name; a
    /// timeout counts as a failure.
    pub async fn preflight(&self, text: &str, files: Vec<StoredFile>) -> Vec<(String, Result<(), String>)> {
        let files: Arc<[u8]> = files::encode(files).into();
        let (peers, mut asked) = (self.shared.peers(), JoinSet::new());
        for peer in peers.values().filter(|peer| self.shared.is_reachable(peer)) {
            let (shared, peer, text) = (Arc::clone(&self.shared), Arc::clone(peer), text.to_owned());
            let files = Arc::clone(&files);
            asked.spawn(async move {
                let id = shared.next_question.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                let answer = query_peer(&shared, &peer, id, &text, &files).await;
                shared.asked.lock().remove(&id);
                (peer.member.id, peer.member.name.clone(), answer)
            });
        }
        let mut answers = Vec::new();
        while let Some(answered) = asked.join_next().await {
            answers.extend(answered);
        }
        answers.sort_by_key(|(id, ..)| *id);
        answers.into_iter().map(|(_, name, answer)| (name, answer)).collect()
    }
}

/// Retries once if the connection was replaced meanwhile, because the request or the response may have been lost.
async fn query_peer(shared: &Shared, peer: &Peer, id: u64, text: &str, files: &[u8]) -> Result<(), String> {
    let (sender, mut answer) = oneshot::channel();
    shared.asked.lock().insert(id, sender);
    // A text above the limit never arrives.
    let size = text.len() + files.len();
    let extra = if size > CONFIG_TEXT_MAX { 0 } else { size / PREFLIGHT_BYTES_PER_SECOND };
    let limit = (PREFLIGHT_TIMEOUT + Duration::from_secs(extra as u64)).min(PREFLIGHT_TIMEOUT_MAX);
    let (began, mut asked_over) = (Instant::now(), None);
    // Only a peer that is still there gets the time for a long text.
    while began.elapsed() < if shared.is_reachable(peer) { limit } else { PREFLIGHT_TIMEOUT } {
        let connection = Some(peer.paths.connections());
        if asked_over != connection {
            let question = Frame::PreflightRequest { id, text: text.to_owned(), files: files.to_vec() };
            if shared.send(peer.member.id, question) {
                asked_over = connection;
            } else if peer.outbox.is_open() {
                return Err("the question could not be sent".to_owned());
            }
        }
        match timeout(TICK, &mut answer).await {
            Ok(Ok(None)) => return Ok(()),
            Ok(Ok(Some(problem))) => return Err(problem),
            Ok(Err(_)) => return Err("the question could not be sent".to_owned()),
            Err(_) => {}
        }
    }
    Err(format!("no answer within {} s", began.elapsed().as_secs()))
}
