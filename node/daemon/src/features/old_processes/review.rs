//! Ends the connections of an old process whose clients the running one would refuse. The old process has its former lists
//! and CAs, so the running one decides.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use cygnet_base::time::Time;
use cygnet_traffic::http::rules::Scratch;
use cygnet_traffic::plan::{AccessVersion, Admitted, Plan, Review};
use tokio::task::spawn_blocking;

use super::query::{Link, Request, Response};

/// The lists and CAs by which the clients of one old process were reviewed.
#[derive(Default)]
pub(super) struct Reviewed(AccessVersion);

impl Reviewed {
    /// Reviews the clients if `plan` or its files are new. Returns the number of connections that have ended.
    pub(super) async fn update(&mut self, link: &mut Link, plan: &Arc<Plan>, now: Time) -> io::Result<usize> {
        let version = plan.access_version();
        if version == self.0 || !plan.needs_reviews() {
            return Ok(0);
        }
        let clients = match link.call(&Request::Clients).await? {
            Response::Clients(Some(clients)) => clients,
            Response::Clients(None) => return Ok(0),
            _ => Vec::new(),
        };
        let plan = Arc::clone(plan);
        let (refused, is_complete) = spawn_blocking(move || review(&clients, &plan, now)).await?;
        if is_complete {
            self.0 = version;
        }
        if refused.is_empty() {
            return Ok(0);
        }
        match link.call(&Request::Disconnect(refused.into_iter().collect())).await? {
            Response::Ended(count) => Ok(count),
            _ => Ok(0),
        }
    }
}

/// Returns the ids of the refused clients, and whether all others are admitted.
fn review(clients: &[(u64, Admitted)], plan: &Plan, now: Time) -> (BTreeSet<u64>, bool) {
    let mut scratch = Scratch::default();
    let mut refused = BTreeSet::new();
    let mut is_complete = true;
    for (id, admitted) in clients {
        match admitted.review(plan, &mut scratch, now) {
            Review::Admitted => {}
            Review::Refused(_) => _ = refused.insert(*id),
            Review::Undecided => is_complete = false,
        }
    }
    (refused, is_complete)
}
