//! Requests between nodes: switchovers, probes and moves of a drill, listing, counting and ending connections, and
//! the trial of health checks.
//!
//! Requests are JSON. They share a connection with the protobuf messages of the elections, which never begin with a
//! brace.

pub(crate) mod comparison;
mod fragment;
pub(crate) mod message;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;

use crate::base::task;
use crate::shared::context::NodeContext;
use crate::shared::view::Presence;
use crate::types::connections::{Connections, Gap, Row, SilentNode};
use fragment::Reassembly;
use message::{Envelope, PeerRequest, PeerResponse};

/// The first byte of a request or a response.
const FIRST_BYTE: u8 = b'{';

/// The part of a response that is reserved for other fields than rows.
const ENVELOPE_BYTES: usize = 8 * 1024;

/// Maximum number of requests that a node serves at once; a drill has at most three.
const CONCURRENT_MAX: usize = 16;

/// Another node's response.
pub(crate) struct Response<T> {
    pub(crate) node: String,
    pub(crate) body: T,
}

/// Sends requests to the other nodes, and receives theirs.
pub(crate) struct Peers {
    node: Arc<NodeContext>,
    /// The callers that wait for a response, by the id of their request.
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<Result<PeerResponse, String>>>>,
    /// Limits the requests that are being served.
    permits: Semaphore,
    /// Held while the fragments of a message are queued.
    sending: Mutex<()>,
    incoming: Mutex<BTreeMap<u64, Reassembly>>,
}

impl Peers {
    pub(crate) fn new(node: Arc<NodeContext>) -> Self {
        let (waiting, sending, incoming) = Default::default();
        Self { node, waiting, permits: Semaphore::new(CONCURRENT_MAX), sending, incoming }
    }

    /// Sends a request to another node, and waits for the response.
    ///
    /// # Errors
    /// The other node's error, or a timeout.
    pub(crate) async fn request(
        &self,
        to: u64,
        request: PeerRequest,
        limit: Duration,
    ) -> Result<PeerResponse, String> {
        let id = random_id();
        let (sender, result) = oneshot::channel();
        self.waiting.lock().insert(id, sender);
        let is_sent = self.send(to, &Envelope::Request { id, request });
        let result = if is_sent { tokio::time::timeout(limit, result).await.ok() } else { None };
        self.waiting.lock().remove(&id);
        match result {
            Some(Ok(result)) => result,
            _ if !is_sent => Err("it cannot be reached".to_owned()),
            _ => Err(format!("it did not respond within {} s", limit.as_secs())),
        }
    }

    /// Sends a request to all other nodes with traffic at once, or `only` to one. The results are in the order of
    /// their names.
    pub(crate) async fn broadcast<T: Send + 'static>(
        self: &Arc<Self>,
        only: Option<&str>,
        request: PeerRequest,
        timeout: Duration,
        body: fn(PeerResponse) -> Option<T>,
    ) -> Vec<Result<Response<T>, SilentNode>> {
        let view = self.node.view();
        let mut requests = JoinSet::new();
        for member in view.balancers().filter(|member| only.is_none_or(|only| only == member.name)).cloned() {
            let (peers, request) = (Arc::clone(self), request.clone());
            requests.spawn(async move {
                let silent =
                    |gap, why: &str| SilentNode { node: member.name.clone(), gap, why: why.to_owned() };
                if member.presence == Presence::Upgrading {
                    return Err(silent(Gap::Node, "it is upgrading"));
                }
                if !member.has_link {
                    return Err(silent(Gap::Disconnected, "it cannot be reached"));
                }
                let response = peers
                    .request(member.id, request, timeout)
                    .await
                    .map_err(|why| silent(Gap::Node, &why))?;
                let body = body(response)
                    .ok_or_else(|| silent(Gap::Node, "its response does not fit the request"))?;
                Ok(Response { node: member.name, body })
            });
        }
        let mut results = requests.join_all().await;
        results.sort_by_cached_key(|result| {
            result.as_ref().map_or_else(|silent| &silent.node, |ok| &ok.node).clone()
        });
        results
    }

    fn send(&self, to: u64, envelope: &Envelope) -> bool {
        let Some(frames) = serde_json::to_vec(envelope).ok().and_then(fragment::split) else { return false };
        let _together = self.sending.lock();
        frames.iter().all(|frame| self.node.log.send_election(Some(to), frame))
    }

    /// Takes a request or a response of another node. `handle` serves a request.
    pub(crate) fn receive<F>(self: &Arc<Self>, from: u64, bytes: &[u8], handle: impl FnOnce(PeerRequest) -> F)
    where
        F: Future<Output = Result<PeerResponse, String>> + Send + 'static,
    {
        let Some(message) = self.incoming.lock().entry(from).or_default().push(bytes) else { return };
        match serde_json::from_slice(&message) {
            Ok(Envelope::Response { id, result }) => {
                // The caller may have timed out.
                if let Some(caller) = self.waiting.lock().remove(&id) {
                    let _ = caller.send(result);
                }
            }
            Ok(Envelope::Request { id, request }) => {
                let (peers, work) = (Arc::clone(self), handle(request));
                task::spawn(async move {
                    let result = match peers.permits.try_acquire() {
                        Ok(_permit) => work.await.map(truncate),
                        Err(_) => Err("it is busy with other requests".to_owned()),
                    };
                    peers.send(from, &Envelope::Response { id, result });
                });
            }
            Err(error) => tracing::debug!(%error, from, "malformed message of another node"),
        }
    }
}

/// Whether a message of another node is for [`Peers::receive`], and not for the elections.
pub(crate) fn is_request_or_response(bytes: &[u8]) -> bool {
    bytes.first() == Some(&FIRST_BYTE)
}

/// Cuts a list of connections to the rows that fit into a message.
fn truncate(response: PeerResponse) -> PeerResponse {
    let PeerResponse::Connections(all) = response else { return response };
    let mut left = fragment::MESSAGE_MAX - ENVELOPE_BYTES;
    let fits = |row: &Row| {
        let length = serde_json::to_vec(row).map_or(usize::MAX, |bytes| bytes.len() + 1);
        left.checked_sub(length).map(|rest| left = rest).is_some()
    };
    PeerResponse::Connections(Connections {
        rows: all.rows.iter().cloned().take_while(fits).collect(),
        ..all
    })
}

/// A random id for a request.
pub(crate) fn random_id() -> u64 {
    rand::random()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Messages as they are on the wire.
    const MESSAGES: [&str; 5] = [
        r#"{"ask":{"id":7,"errand":{"look":{"drill":9,"leg":"back","vantage":"giver","targets":["192.0.2.100:80"]}}}}"#,
        r#"{"ask":{"id":7,"errand":{"enough":{"drill":9}}}}"#,
        r#"{"answer":{"id":7,"answer":{"Ok":{"seen":{"node":"lb2","leg":"there","vantage":"taker","attempts":2,"over_network":1,"failed":0,"gap_ms":20,"error":null}}}}}"#,
        r#"{"answer":{"id":7,"answer":{"Ok":"ended"}}}"#,
        r#"{"answer":{"id":7,"answer":{"Err":"no"}}}"#,
    ];

    #[test]
    fn the_wire_format_is_stable_and_elections_ignore_these_messages() {
        for text in MESSAGES {
            let envelope: Envelope = serde_json::from_str(text).unwrap();
            assert_eq!(serde_json::to_string(&envelope).unwrap(), text);
            assert_eq!(text.as_bytes()[0], FIRST_BYTE);
            assert_eq!(cygnet_ha::vip::peers::message::PeerMessage::decode(text.as_bytes()), None);
        }
    }
}
