//! The node's copy of the replicated state, updated by the log.

use std::sync::Arc;

use cygnet_ha::consensus::{Applied, CertificateSet, TicketSet};
use cygnet_ha::state::{Admin, ClientExpiry, ClientRecord, Configuration, Machines, Names, Servers, State};
use cygnet_traffic::clients::ClientTable;
use cygnet_traffic::plan;
use cygnet_traffic::tls::{KeptCertificates, Tickets};
use tokio::sync::watch;

/// The replicated state at one moment. Cheap to share, replaced as a whole.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replicated {
    /// Configuration and history.
    pub(crate) configuration: Configuration,
    /// Which servers the operator has drained.
    pub(crate) servers: Servers,
    /// Which machines the operator has drained in all services.
    pub(crate) machines: Machines,
    /// The addresses of servers' host names.
    pub(crate) names: Arc<Names>,
}

impl Replicated {
    /// The version that was committed last; 0 before the first.
    pub(crate) fn version(&self) -> u64 {
        self.configuration.version()
    }

    /// The text of that version; empty before the first.
    pub(crate) fn text(&self) -> Arc<str> {
        self.configuration.current().map_or_else(|| Arc::from(""), |current| Arc::clone(&current.text))
    }

    /// Whether the operator has drained a server, as the data path expects it.
    pub(crate) fn admin(&self, service: &str, server: &str) -> plan::Admin {
        match self.servers.get(service, server) {
            Admin::Ready => plan::Admin::Ready,
            Admin::Drain => plan::Admin::Drain,
        }
    }
}

/// Receives applied entries on the log's own thread: it only swaps a pointer or fills slots, and never waits.
pub(crate) struct Replica {
    published: watch::Sender<Arc<Replicated>>,
    clients: Option<Arc<ClientTable>>,
    tickets: Option<Arc<Tickets>>,
    kept: Arc<KeptCertificates>,
}

impl Replica {
    /// The client table and the ticket keys are the data path's, and `None` on a witness; `kept` gets the
    /// certificates that the cluster stores.
    pub(crate) fn new(
        clients: Option<Arc<ClientTable>>,
        tickets: Option<Arc<Tickets>>,
        kept: Arc<KeptCertificates>,
    ) -> (Self, watch::Receiver<Arc<Replicated>>) {
        let (published, replicated) = watch::channel(Arc::default());
        (Self { published, clients, tickets, kept }, replicated)
    }

    fn publish(&self, state: &State) {
        let replicated = Replicated {
            configuration: state.configuration().clone(),
            servers: state.servers().clone(),
            machines: state.machines().clone(),
            names: Arc::clone(state.names()),
        };
        self.published.send_replace(Arc::new(replicated));
    }

    fn insert_clients<'f>(&self, facts: impl Iterator<Item = &'f ClientRecord>) {
        if let Some(table) = &self.clients {
            table.insert_remote(
                facts.map(|entry| (&*entry.service, entry.client, &*entry.server, entry.seen)),
            );
        }
    }
}

impl Applied for Replica {
    fn config(&mut self, state: &State) {
        self.publish(state);
    }

    fn servers(&mut self, state: &State) {
        self.publish(state);
    }

    fn names(&mut self, state: &State) {
        self.publish(state);
    }

    fn clients(&mut self, facts: &[ClientRecord]) {
        self.insert_clients(facts.iter());
    }

    fn clients_expired(&mut self, expiry: &ClientExpiry) {
        if let Some(table) = &self.clients {
            table.expire(|service, seen| expiry.covers(service, seen));
        }
    }

    fn tickets(&mut self, keys: &TicketSet) {
        if let Some(tickets) = &self.tickets {
            tickets.share(keys);
        }
    }

    fn certificates(&mut self, certificates: CertificateSet) {
        self.kept.replace(certificates);
    }

    fn restored(&mut self, state: &State) {
        self.publish(state);
        for entry in state.clients().iter() {
            self.insert_clients(std::iter::once(&entry));
        }
    }
}
