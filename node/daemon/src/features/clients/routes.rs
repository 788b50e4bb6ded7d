//! Lists the sticky clients.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use cygnet_base::clock::unix_ms;
use cygnet_traffic::clients::{ClientEntry, ClientTable};

use crate::base::api::types::on_a_witness;
use crate::base::api::{Params, params, respond};
use crate::types::clients::{CLIENTS_PAGE_MAX, ClientView, Clients, ClientsQuery};

pub(crate) fn routes(clients: Option<Arc<ClientTable>>) -> Router {
    Router::new().route("/v1/clients", get(list)).with_state(clients)
}

async fn list(State(clients): State<Option<Arc<ClientTable>>>, query: Params<ClientsQuery>) -> Response {
    respond(async {
        let (query, clients) = (params(query)?, clients.ok_or_else(on_a_witness)?);
        let limit = query.limit.unwrap_or(CLIENTS_PAGE_MAX).clamp(1, CLIENTS_PAGE_MAX);
        let mut page = Page::new(limit, query.after);
        clients.for_each(|entry| {
            if query.service.as_deref().is_none_or(|service| *service == *entry.service) {
                page.offer(entry);
            }
        });
        Ok(page.finish())
    })
    .await
}

/// The smallest `limit` clients after the cursor, collected in one pass over the table in bounded memory.
struct Page {
    limit: usize,
    after: Option<String>,
    kept: BTreeMap<String, ClientView>,
    more: bool,
    total: u64,
    now: u64,
}

impl Page {
    fn new(limit: usize, after: Option<String>) -> Self {
        Self { limit, after, kept: BTreeMap::new(), more: false, total: 0, now: unix_ms() }
    }

    fn offer(&mut self, entry: ClientEntry) {
        self.total += 1;
        let mark = format!("{}/{}", entry.service, entry.client);
        let beyond = || self.kept.last_key_value().is_some_and(|(last, _)| mark > *last);
        if self.after.as_ref().is_some_and(|after| mark <= *after) {
            return;
        }
        if self.kept.len() == self.limit {
            self.more = true;
            if beyond() {
                return;
            }
            self.kept.pop_last();
        }
        let view = ClientView {
            client: entry.client,
            service: entry.service.to_string(),
            server: entry.server.to_string(),
            age_ms: self.now.saturating_sub(u64::from(entry.seen) * 1000),
        };
        self.kept.insert(mark, view);
    }

    fn finish(self) -> Clients {
        let next = self.more.then(|| self.kept.last_key_value().map(|(mark, _)| mark.clone())).flatten();
        Clients { clients: self.kept.into_values().collect(), next, total: self.total }
    }
}
