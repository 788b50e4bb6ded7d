//! The node's copy of the replicated state, updated by the log.

use std::sync::{Arc, Weak};

use cygnet_base::secrets::{CertificateSet, TicketSet};
use cygnet_ha::consensus::Applied;
use cygnet_ha::state::{
    Admin, Bans, ClientExpiry, ClientRecord, Configuration, DrainChange, DrainStamps, Machines, Names,
    Servers, State,
};
use cygnet_traffic::clients::ClientTable;
use cygnet_traffic::plan;
use cygnet_traffic::tls::{KeptCertificates, Tickets};
use tokio::sync::watch;

use crate::types::servers::DrainSetting;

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
    /// The settings that wait for a quorum. `servers` and `machines` include those that are newer than the log.
    pub(crate) pending: Vec<DrainSetting>,
    /// Those two without them.
    committed: Arc<(Servers, Machines)>,
    /// The stamps of the committed settings.
    pub(crate) stamps: Arc<DrainStamps>,
}

impl Replicated {
    fn with_pending(mut self, pending: Vec<DrainSetting>) -> Arc<Self> {
        (self.servers, self.machines) = (*self.committed).clone();
        for setting in &pending {
            match setting.change() {
                change if self.stamps.covers(&change, setting.stamp()) => continue,
                DrainChange::Server(set) => self.servers.set(&set.service, &set.server, set.state()),
                DrainChange::Machine(set) => self.machines.set(&set),
            };
        }
        Arc::new(Self { pending, ..self })
    }

    pub(crate) fn has(&self, setting: &DrainSetting) -> bool {
        match setting {
            DrainSetting::Server { service, server, admin, .. } => {
                self.servers.get(service, server) == *admin
            }
            DrainSetting::Machine { address, drain, .. } => self.machines.get(*address) == drain.as_ref(),
        }
    }

    /// The highest stamp for the same server or machine, committed or pending.
    pub(crate) fn last_stamp(&self, setting: &DrainSetting) -> u64 {
        let pending = self.pending.iter().filter(|known| setting.replaces(known)).map(DrainSetting::stamp);
        pending.chain(self.stamps.last(&setting.change())).max().unwrap_or(0)
    }

    /// Whether a newer setting contradicts this one.
    pub(crate) fn overrides(&self, setting: &DrainSetting) -> bool {
        self.last_stamp(setting) > setting.stamp() && !self.has(setting)
    }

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

/// Sets [`Replicated::pending`]. It is weak, because receivers learn of the log's end by that of its sender.
pub(crate) struct Overlay(Weak<watch::Sender<Arc<Replicated>>>);

impl Overlay {
    pub(crate) fn set(&self, pending: Vec<DrainSetting>) {
        if let Some(published) = self.0.upgrade().filter(|it| it.borrow().pending != pending) {
            published.send_modify(|state| *state = Replicated::clone(state).with_pending(pending));
        }
    }
}

/// Receives applied entries on the log's own thread: it only swaps a pointer or fills slots, and never waits.
pub(crate) struct Replica {
    published: Arc<watch::Sender<Arc<Replicated>>>,
    /// Apart from `published`, so that a ban does not wake the reconciler.
    bans: watch::Sender<Arc<Bans>>,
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
        (
            Self { published: Arc::new(published), bans: watch::Sender::default(), clients, tickets, kept },
            replicated,
        )
    }

    pub(crate) fn overlay(&self) -> Overlay {
        Overlay(Arc::downgrade(&self.published))
    }

    pub(crate) fn committed_bans(&self) -> watch::Receiver<Arc<Bans>> {
        self.bans.subscribe()
    }

    fn publish(&self, state: &State) {
        let replicated = Replicated {
            configuration: state.configuration().clone(),
            committed: Arc::new((state.servers().clone(), state.machines().clone())),
            stamps: Arc::new(state.drain_stamps().clone()),
            names: Arc::clone(state.names()),
            ..Replicated::default()
        };
        self.published.send_modify(|before| *before = replicated.with_pending(before.pending.clone()));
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

    fn bans(&mut self, state: &State) {
        self.bans.send_replace(Arc::clone(state.bans()));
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
        // The start waits for the configuration, and must find the bans then.
        self.bans(state);
        self.publish(state);
        for entry in state.clients().iter() {
            self.insert_clients(std::iter::once(&entry));
        }
    }
}
