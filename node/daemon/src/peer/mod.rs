//! Requests between nodes: probes and moves of a drill, listing, counting and ending connections, and
//! the trial of health checks.
//!
//! They are JSON, and share a connection with the messages of the elections, which are protobuf: none of those begins
//! with a brace. A version that does not know a request ignores it, so each node reports its [`LEVEL`].

mod fragment;
pub(crate) mod message;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;

use crate::connections::types::{Connections, Gap, Row, SilentNode};
use crate::context::NodeContext;
use fragment::Reassembly;
use message::{Done, Errand, LEVEL, Word};

/// The first byte of such a message.
const FIRST: u8 = b'{';

/// The part of a response that is reserved for other fields than rows.
const ENVELOPE_BYTES: usize = 8 * 1024;

/// The most requests that a node handles at a time; a drill has at most three.
const AT_ONCE: usize = 16;

/// Another node's response.
pub(crate) struct Response<T> {
    pub(crate) node: String,
    /// Its [`LEVEL`] is 0.
    pub(crate) is_older: bool,
    pub(crate) body: T,
}

/// Sends requests to the other nodes, and receives theirs.
pub(crate) struct Peers {
    node: Arc<NodeContext>,
    /// The callers that wait for a response, by the id of their request.
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<Result<Done, String>>>>,
    /// Limits the requests that are being served.
    permits: Semaphore,
    /// Held while the fragments of a message are queued.
    sending: Mutex<()>,
    incoming: Mutex<BTreeMap<u64, Reassembly>>,
}

impl Peers {
    pub(crate) fn new(node: Arc<NodeContext>) -> Self {
        let (waiting, sending, incoming) = Default::default();
        Self { node, waiting, permits: Semaphore::new(AT_ONCE), sending, incoming }
    }

    /// Sends a request to another node, and waits for the answer.
    ///
    /// # Errors
    /// The other node's error, or that it did not answer.
    pub(crate) async fn ask(&self, to: u64, errand: Errand, patience: Duration) -> Result<Done, String> {
        let id = rand();
        let (sender, answer) = oneshot::channel();
        lock(&self.waiting).insert(id, sender);
        let said = self.say(to, &Word::Ask { id, errand });
        let answer = if said { tokio::time::timeout(patience, answer).await.ok() } else { None };
        lock(&self.waiting).remove(&id);
        match answer {
            Some(Ok(answer)) => answer,
            _ if !said => Err("it cannot be reached".to_owned()),
            _ => Err(format!("it did not respond within {} s", patience.as_secs())),
        }
    }

    /// Sends a request to all other nodes with traffic at once, or `only` to one. The results are in the order of their names.
    pub(crate) async fn broadcast<T: Send + 'static>(
        self: &Arc<Self>,
        only: Option<&str>,
        errand: Errand,
        timeout: Duration,
        body: fn(Done) -> Option<T>,
    ) -> Vec<Result<Response<T>, SilentNode>> {
        let mut members = self.node.log.status().members;
        members.retain(|member| !member.witness && member.name != self.node.config.name);
        members.retain(|member| only.is_none_or(|only| only == member.name));
        let mut requests = JoinSet::new();
        for member in members {
            let (peers, errand) = (Arc::clone(self), errand.clone());
            requests.spawn(async move {
                let silent =
                    |gap, why: &str| SilentNode { node: member.name.clone(), gap, why: why.to_owned() };
                // Nodes send ten messages a second. One that has been silent for longer than the timeout is not waited for.
                if !member.connected
                    || member.last_heard_ms.is_some_and(|ms| Duration::from_millis(ms) > timeout)
                {
                    return Err(silent(Gap::Disconnected, "it cannot be reached"));
                }
                let level = peers.level_of(member.id).unwrap_or(LEVEL);
                if level < errand.level() {
                    return Err(silent(Gap::Node, "it runs an older version"));
                }
                let done =
                    peers.ask(member.id, errand, timeout).await.map_err(|why| silent(Gap::Node, &why))?;
                let body =
                    body(done).ok_or_else(|| silent(Gap::Node, "its response does not fit the request"))?;
                Ok(Response { node: member.name, is_older: level == 0, body })
            });
        }
        let mut results = requests.join_all().await;
        results.sort_by_cached_key(|result| {
            result.as_ref().map_or_else(|silent| &silent.node, |ok| &ok.node).clone()
        });
        results
    }

    fn say(&self, to: u64, word: &Word) -> bool {
        let Some(frames) = serde_json::to_vec(word).ok().and_then(fragment::split) else { return false };
        let _together = lock(&self.sending);
        frames.iter().all(|frame| self.node.log.say(Some(to), frame))
    }

    /// Takes a message of another node if it is a request or a response, and returns whether it is. `handle` serves a request.
    pub(crate) fn receive<F>(
        self: &Arc<Self>,
        from: u64,
        bytes: &[u8],
        handle: impl FnOnce(Errand) -> F,
    ) -> bool
    where
        F: Future<Output = Result<Done, String>> + Send + 'static,
    {
        if bytes.first() != Some(&FIRST) {
            return false;
        }
        let Some(message) = lock(&self.incoming).entry(from).or_default().push(bytes) else { return true };
        match serde_json::from_slice(&message) {
            Ok(Word::Answer { id, answer }) => {
                // The caller may have timed out.
                let _ = lock(&self.waiting).remove(&id).map(|caller| caller.send(answer));
            }
            Ok(Word::Ask { id, errand }) => {
                let (peers, work) = (Arc::clone(self), handle(errand));
                tokio::spawn(async move {
                    let answer = match peers.permits.try_acquire() {
                        Ok(_permit) => work.await.map(|done| peers.fitting(from, done)),
                        Err(_) => Err("it is busy with other requests".to_owned()),
                    };
                    peers.say(from, &Word::Answer { id, answer });
                });
            }
            Err(error) => tracing::debug!(%error, from, "malformed message of another node"),
        }
        true
    }

    /// Cuts a list of connections to the rows that fit into a message. An older node takes no fragments.
    fn fitting(&self, to: u64, done: Done) -> Done {
        let Done::Connections(all) = done else { return done };
        let takes_fragments = self.level_of(to).is_some_and(|level| level > 0);
        let mut left =
            if takes_fragments { fragment::MESSAGE_MAX } else { fragment::PAYLOAD_MAX } - ENVELOPE_BYTES;
        let fits = |row: &Row| {
            let length = serde_json::to_vec(row).map_or(usize::MAX, |bytes| bytes.len() + 1);
            left.checked_sub(length).map(|rest| left = rest).is_some()
        };
        Done::Connections(Connections { rows: all.rows.iter().cloned().take_while(fits).collect(), ..all })
    }

    /// The [`LEVEL`] that a node has reported; `None`: it has sent no report yet.
    fn level_of(&self, id: u64) -> Option<u64> {
        self.node.report_of(id).map(|report| report.request_level)
    }
}

fn lock<T>(of: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A random id for a request.
pub(crate) fn rand() -> u64 {
    use std::hash::{BuildHasher, Hasher, RandomState};
    RandomState::new().build_hasher().finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drill::types::{Leg, Vantage};

    #[test]
    fn an_errand_survives_the_wire_and_is_no_word_of_the_elections() {
        let targets = vec!["[2001:db8::100]:80".parse().unwrap(), "192.0.2.100:80".parse().unwrap()];
        let errand = Errand::Look { drill: u64::MAX, leg: Leg::Back, vantage: Vantage::Outside, targets };
        let bytes = serde_json::to_vec(&Word::Ask { id: 7, errand }).unwrap();
        assert_eq!(bytes[0], FIRST);
        assert!(matches!(
            serde_json::from_slice(&bytes),
            Ok(Word::Ask { id: 7, errand: Errand::Look { .. } })
        ));
        assert_eq!(cygnet_ha::vip::peers::word::Word::decode(&bytes), None);
        let refused = Word::Answer { id: 7, answer: Err("no".to_owned()) };
        let bytes = serde_json::to_vec(&refused).unwrap();
        assert!(matches!(serde_json::from_slice(&bytes), Ok(Word::Answer { answer: Err(_), .. })));
    }
}
