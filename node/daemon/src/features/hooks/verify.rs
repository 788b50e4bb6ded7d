//! Runs a hook's `verify`, which prints the node to which the cloud has assigned an address.

use std::time::Duration;

use cygnet_base::clock::unix_ms;
use cygnet_base::events::{Event, Severity};
use cygnet_config::model::Hook;
use futures_util::{StreamExt, stream};

use super::core::{short_reason, subject_of};
use super::message::{Message, Origin};
use super::{Hooks, command, public_error};
use crate::types::hooks::NO_NODE;

/// Maximum number of queries at once before a move.
const CONCURRENT_MAX: usize = 16;
/// The time limit of a query before a move. The move must fit into the same API request.
pub(crate) const BEFORE_MOVE_TIMEOUT: Duration = Duration::from_secs(20);

impl Hooks {
    /// Returns the name of a node, or [`NO_NODE`].
    pub(super) async fn query(&self, hook: &Hook, vip: &str, limit: Duration) -> Result<String, String> {
        let node = &self.node;
        let event = Event {
            sequence: 0,
            unix_ms: unix_ms(),
            severity: Severity::Info,
            subject: subject_of(vip),
            kind: "verify".to_owned(),
            what: "the assignment is verified".to_owned(),
            why: String::new(),
        };
        let origin = Origin {
            hook: hook.name.clone(),
            cluster: node.config.cluster.clone(),
            node: node.config.name.clone(),
            id: format!("verify-{}", event.unix_ms),
            attempt: 1,
        };
        let message = Message::new(origin, &event, &node.running.borrow().cluster);
        let finished = command::run(&hook.verify, message.environment(), &message.json(), limit).await;
        let members = node.log.status().members;
        let is_known = |name: &str| name == NO_NODE || members.iter().any(|member| member.name == name);
        let why = match (public_error(node, hook, &finished), finished.result) {
            (None, Some(name)) if is_known(&name) => return Ok(name),
            (None, _) => format!("its last line of output is neither the name of a node nor \"{NO_NODE}\""),
            (Some(why), _) => why,
        };
        Err(format!("`verify` of hook {} fails: {}", hook.name, short_reason(&why)))
    }

    /// Runs the queries of addresses that are about to move here, and returns the first error.
    pub(crate) async fn verify_before_move(&self, vips: &[String]) -> Option<String> {
        let configured = self.node.running.borrow().configured.clone();
        let mut queries = Vec::new();
        for hook in configured.hooks.iter().filter(|hook| !hook.verify.is_empty()) {
            for vip in vips.iter().filter(|vip| hook.follows_holder(&subject_of(vip))) {
                queries.push(self.query(hook, vip, hook.timeout.min(BEFORE_MOVE_TIMEOUT)));
            }
        }
        let results: Vec<_> = stream::iter(queries).buffered(CONCURRENT_MAX).collect().await;
        let error = results.into_iter().find_map(Result::err);
        let report = self.report().unwrap_or_default();
        let was_failing =
            vips.iter().filter_map(|vip| report.assignment(vip)).any(|it| it.query_error.is_some());
        if error.is_some() != was_failing
            && let Some(core) = self.core.lock().as_mut()
        {
            core.expedite_queries();
        }
        error
    }
}
