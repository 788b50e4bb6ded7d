//! Requests between nodes: probes and moves of a drill, listing, counting and ending connections, and
//! the trial of health checks.
//!
//! They are JSON, and share a connection with the messages of the elections, which are protobuf: none of those begins
//! with a brace. A version that does not know a request ignores it, so each node reports its [`LEVEL`].

mod fragment;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::api::NodeApi;
use crate::api::types::{SwitchOver, SwitchedOver};
use crate::connections;
use crate::connections::counts::{Counts, CountsQuery};
use crate::connections::routes::{
    Connections, ConnectionsEnded, ConnectionsQuery, EndConnections, Gap, Row, SilentNode,
};
use crate::drill::probe;
use crate::drill::types::{Leg, ProbeResult, Vantage};
use crate::drill::verdict::summarize;
use crate::health::trial::findings::Trial;
use crate::run::api::Api;
use crate::run::node::Node;
use crate::status::NodeReport;
use fragment::Reassembly;

/// The requests that this version knows; see [`Errand::level`].
pub(crate) const LEVEL: u64 = 1;

/// The first byte of such a message.
const FIRST: u8 = b'{';

/// The part of a response that is reserved for other fields than rows.
const ENVELOPE_BYTES: usize = 8 * 1024;

/// The most requests that a node handles at a time; a drill has at most three.
const AT_ONCE: usize = 16;

/// A request.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Errand {
    /// Probe these listeners until [`Errand::Enough`].
    Look { drill: u64, leg: Leg, vantage: Vantage, targets: Vec<SocketAddr> },
    /// End the probes of this drill.
    Enough { drill: u64 },
    /// Move addresses to another node.
    SwitchOver(SwitchOver),
    /// List the connections through that node.
    Connections(ConnectionsQuery),
    /// Count them.
    Counts(CountsQuery),
    /// End them.
    EndConnections(EndConnections),
    /// Try the new and changed checks of this configuration.
    TryChecks(String),
}

impl Errand {
    /// The lowest [`LEVEL`] that knows it.
    fn level(&self) -> u64 {
        match self {
            Self::Look { .. } | Self::Enough { .. } | Self::SwitchOver(_) | Self::Connections(_) => 0,
            Self::Counts(_) | Self::EndConnections(_) | Self::TryChecks(_) => 1,
        }
    }
}

/// The result of a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Done {
    Seen(ProbeResult),
    Ended,
    SwitchedOver(SwitchedOver),
    Connections(Connections),
    Counts(Counts),
    ConnectionsEnded(ConnectionsEnded),
    Trial(Trial),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Word {
    Ask { id: u64, errand: Errand },
    Answer { id: u64, answer: Result<Done, String> },
}

/// The requests that wait for an answer, and the running probes.
#[derive(Debug, Default)]
pub(crate) struct Errands {
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<Result<Done, String>>>>,
    looking: Mutex<BTreeMap<u64, oneshot::Sender<()>>>,
    busy: AtomicUsize,
    /// Held while the fragments of a message are queued.
    sending: Mutex<()>,
    incoming: Mutex<BTreeMap<u64, Reassembly>>,
    /// Locked during a drill, so that there is one at a time.
    pub(crate) drill: tokio::sync::Mutex<()>,
}

fn lock<T>(of: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Sends a request to another node, and waits for the answer.
///
/// # Errors
/// The other node's error, or that it did not answer.
pub(crate) async fn ask(node: &Node, to: u64, errand: Errand, patience: Duration) -> Result<Done, String> {
    let id = rand();
    let (sender, answer) = oneshot::channel();
    lock(&node.errands.waiting).insert(id, sender);
    let said = say(node, to, &Word::Ask { id, errand });
    let answer = if said { tokio::time::timeout(patience, answer).await.ok() } else { None };
    lock(&node.errands.waiting).remove(&id);
    match answer {
        Some(Ok(answer)) => answer,
        _ if !said => Err("it cannot be reached".to_owned()),
        _ => Err(format!("it did not respond within {} s", patience.as_secs())),
    }
}

/// The [`LEVEL`] that a node has reported; `None`: it has sent no report yet.
fn level_of(node: &Node, id: u64) -> Option<u64> {
    let (_, report, _) = node.log.reports().into_iter().find(|(of, ..)| *of == id)?;
    NodeReport::decode(&report).map(|report| report.request_level)
}

/// Another node's response.
pub(crate) struct Response<T> {
    pub(crate) node: String,
    /// Its [`LEVEL`] is 0.
    pub(crate) is_older: bool,
    pub(crate) body: T,
}

/// Sends a request to all other nodes with traffic at once, or `only` to one. The results are in the order of their names.
pub(crate) async fn broadcast<T: Send + 'static>(
    node: &Arc<Node>,
    only: Option<&str>,
    errand: Errand,
    timeout: Duration,
    body: fn(Done) -> Option<T>,
) -> Vec<Result<Response<T>, SilentNode>> {
    let mut members = node.log.status().members;
    members.retain(|member| !member.witness && member.name != node.config.name);
    members.retain(|member| only.is_none_or(|only| only == member.name));
    let mut requests = JoinSet::new();
    for member in members {
        let (node, errand) = (Arc::clone(node), errand.clone());
        requests.spawn(async move {
            let silent = |gap, why: &str| SilentNode { node: member.name.clone(), gap, why: why.to_owned() };
            // Nodes send ten messages a second. One that has been silent for longer than the timeout is not waited for.
            if !member.connected || member.last_heard_ms.is_some_and(|ms| Duration::from_millis(ms) > timeout)
            {
                return Err(silent(Gap::Disconnected, "it cannot be reached"));
            }
            let level = level_of(&node, member.id).unwrap_or(LEVEL);
            if level < errand.level() {
                return Err(silent(Gap::Node, "it runs an older version"));
            }
            let done = ask(&node, member.id, errand, timeout).await.map_err(|why| silent(Gap::Node, &why))?;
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

fn say(node: &Node, to: u64, word: &Word) -> bool {
    let Some(frames) = serde_json::to_vec(word).ok().and_then(fragment::split) else { return false };
    let _together = lock(&node.errands.sending);
    frames.iter().all(|frame| node.log.say(Some(to), frame))
}

/// A random id for a request.
pub(crate) fn rand() -> u64 {
    use std::hash::{BuildHasher, Hasher, RandomState};
    RandomState::new().build_hasher().finish()
}

/// Handles a message of another node if it is a request or a response; returns whether it is.
pub(crate) fn hear(node: &Arc<Node>, from: u64, bytes: &[u8]) -> bool {
    if bytes.first() != Some(&FIRST) {
        return false;
    }
    let Some(message) = lock(&node.errands.incoming).entry(from).or_default().push(bytes) else {
        return true;
    };
    match serde_json::from_slice(&message) {
        Ok(Word::Answer { id, answer }) => {
            let waits = lock(&node.errands.waiting).remove(&id);
            // The caller may have given up.
            let _ = waits.map(|waits| waits.send(answer));
        }
        Ok(Word::Ask { id, errand }) => {
            let node = Arc::clone(node);
            tokio::spawn(async move {
                let answer = one_of_few(&node, errand).await.map(|done| fitting(&node, from, done));
                say(&node, from, &Word::Answer { id, answer });
            });
        }
        Err(error) => tracing::debug!(%error, from, "a word that makes no sense"),
    }
    true
}

async fn one_of_few(node: &Arc<Node>, errand: Errand) -> Result<Done, String> {
    let busy = &node.errands.busy;
    let done = match busy.fetch_add(1, Ordering::Relaxed) {
        ..AT_ONCE => run(node, errand).await,
        _ => Err("it is busy with other requests".to_owned()),
    };
    busy.fetch_sub(1, Ordering::Relaxed);
    done
}

/// Handles a request on this node.
///
/// # Errors
/// Why it failed.
pub(crate) async fn run(node: &Arc<Node>, errand: Errand) -> Result<Done, String> {
    match errand {
        Errand::Look { drill, leg, vantage, targets } => {
            let (end, ended) = oneshot::channel();
            lock(&node.errands.looking).insert(drill, end);
            let attempts = probe::look(&targets, async { drop(ended.await) }).await;
            lock(&node.errands.looking).remove(&drill);
            Ok(Done::Seen(summarize(&node.config.name, leg, vantage, attempts)))
        }
        Errand::Enough { drill } => {
            lock(&node.errands.looking).remove(&drill);
            Ok(Done::Ended)
        }
        Errand::Connections(query) => {
            let connections = connections::routes::here(&Api(Arc::clone(node)), &query).await;
            connections.map(Done::Connections).map_err(|error| error.to_string())
        }
        Errand::Counts(query) => Ok(Done::Counts(connections::count_here(node, &query).await)),
        Errand::EndConnections(wish) => {
            let ended = connections::routes::end_here(&Api(Arc::clone(node)), &wish).await;
            ended.map(Done::ConnectionsEnded).map_err(|error| error.to_string())
        }
        Errand::TryChecks(text) => crate::health::trial::here(node, text).await.map(Done::Trial),
        Errand::SwitchOver(wish) => {
            let done = Api(Arc::clone(node)).switch_over(wish).await;
            done.map(Done::SwitchedOver).map_err(|error| error.to_string())
        }
    }
}

/// Cuts a list of connections to the rows that fit into a message. An older node takes no fragments.
fn fitting(node: &Node, to: u64, done: Done) -> Done {
    let Done::Connections(all) = done else { return done };
    let takes_fragments = level_of(node, to).is_some_and(|level| level > 0);
    let mut left =
        if takes_fragments { fragment::MESSAGE_MAX } else { fragment::PAYLOAD_MAX } - ENVELOPE_BYTES;
    let fits = |row: &Row| {
        let length = serde_json::to_vec(row).map_or(usize::MAX, |bytes| bytes.len() + 1);
        left.checked_sub(length).map(|rest| left = rest).is_some()
    };
    Done::Connections(Connections { rows: all.rows.iter().cloned().take_while(fits).collect(), ..all })
}

#[cfg(test)]
mod tests {
    use super::*;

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
