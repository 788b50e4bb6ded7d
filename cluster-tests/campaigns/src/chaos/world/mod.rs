//! Everything that runs in the lab. Each part locks itself, because the steps of a round run in parallel.

pub(super) mod browsers;
pub(super) mod clients;
mod datagrams;
pub(super) mod disks;
pub(super) mod hooks;
pub(super) mod host;
pub(super) mod https;
pub(super) mod network;
pub(super) mod nodes;
pub(super) mod servers;
mod transit;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use cygnet_lab::enter;
use cygnet_lab::nameserver::NameServer;
use cygnet_lab::pair::BALANCERS;
use cygnet_lab::pebble::Pebble;

use self::browsers::Browsers;
use self::clients::Clients;
use self::https::Connector;
use self::network::Network;
use self::nodes::Nodes;
use self::servers::Servers;
use self::transit::Transit;
use super::config;
use super::excuses::Tally;
use super::history::{Fact, History};
use super::run::Programs;
use super::topology::{
    CERTIFICATE_LIFETIME, DATABASES, Mode, NAME_SERVER, Name, POOL, PUBLIC, SPARE, VIPS, Vip, WEB_SERVERS,
    address,
};

/// The interval at which the kernels are queried for the virtual addresses.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct World {
    /// The first fields, so that the clients stop before the rest does.
    pub clients: Clients,
    pub browsers: Browsers,
    pub transit: Transit,
    pub history: Arc<History>,
    pub network: Network,
    pub nodes: Nodes,
    pub servers: Servers,
    pub name_server: Mutex<NameServer>,
    /// The authority of the site.
    pub authority: Pebble,
    pub mode: Mode,
    /// The resources that running steps have reserved.
    pub claims: Mutex<BTreeSet<(Name, Name)>>,
    /// The promises about single commands that actions found broken.
    pub wrong_results: Mutex<Vec<String>>,
    /// The connections that were left open by the stop of their node.
    pub abandoned: Mutex<Vec<String>>,
    /// The evidence, if the setting at the end of the run has broken its promise.
    pub setting_breach: Mutex<Option<String>>,
    /// The steps that were left out, with the reasons.
    pub skipped: Mutex<Vec<String>>,
    /// The excuses that actions have used.
    pub excuses: Mutex<Tally>,
    is_over: AtomicBool,
}

impl World {
    /// Builds the lab, starts everything, and applies the configuration.
    pub(super) fn start(
        witness: bool,
        mode: Mode,
        programs: &Programs,
        history: Arc<History>,
    ) -> Result<Self> {
        let network = Network::build(witness, mode)?;
        history.set(Fact::Spread, mode != Mode::Plain);
        let transit = Transit::start(&mut network.lab(), &history)?;
        let servers = Servers::start_all()?;
        history.set(Fact::Primary(DATABASES[0]), true);
        history.set(Fact::Unlisted(SPARE), true);
        history.set(Fact::Older(BALANCERS[0]), programs.older.is_some());
        let name_server = NameServer::start(NAME_SERVER, &address(NAME_SERVER).to_string(), &zone(&history))?;
        hooks::install()?;
        let authority = Pebble::start(CERTIFICATE_LIFETIME, false)?;
        let connector = Connector::new(authority.root())?;
        let nodes = Nodes::start_all(witness, programs, mode, Arc::clone(&history))?;
        // Two versions, so that the first rollback has one to return to.
        for variant in ["timeouts", "plain"] {
            nodes.apply_until_committed(&config::text(variant, mode, &authority))?;
        }
        history.set(Fact::Committed("plain"), true);
        Ok(Self {
            clients: Clients::start(Arc::clone(&history), connector.clone())?,
            browsers: Browsers::new(Arc::clone(&history), connector)?,
            name_server: Mutex::new(name_server),
            claims: Mutex::default(),
            wrong_results: Mutex::default(),
            abandoned: Mutex::default(),
            setting_breach: Mutex::default(),
            skipped: Mutex::default(),
            excuses: Mutex::default(),
            is_over: AtomicBool::new(false),
            transit,
            history,
            network,
            nodes,
            servers,
            authority,
            mode,
        })
    }

    /// Ends the start-up: only what happens from now on is judged.
    pub(super) fn begin(&self) -> Result<()> {
        hooks::reset(self.holder().context("no node holds the address")?)?;
        self.browsers.begin();
        self.clients.begin();
        Ok(())
    }

    /// The addresses that only their holder has on a link. All belong to one sync group.
    pub(super) fn held_addresses(&self) -> impl Iterator<Item = &'static Vip> {
        VIPS.iter().filter(|vip| self.mode != Mode::Routed || vip.name != PUBLIC.name)
    }

    /// The first node that holds the public address.
    pub(super) fn holder(&self) -> Option<Name> {
        let address = self.held_addresses().next()?.address;
        BALANCERS.into_iter().find(|node| self.network.has(node, address))
    }

    /// Records the holders until [`World::finish`].
    pub(super) fn watch(&self) {
        while !self.is_over.load(Ordering::Relaxed) {
            for node in BALANCERS {
                self.history.set(
                    Fact::Holds(node),
                    self.held_addresses().any(|vip| self.network.has(node, vip.address)),
                );
            }
            std::thread::sleep(SAMPLE_INTERVAL);
        }
    }

    /// Stops all nodes for good.
    pub(super) fn stop_nodes(&self) -> Result<()> {
        self.nodes.members.iter().try_for_each(|node| {
            self.history.set(Fact::NodeDown(node), true);
            self.nodes.stop(node)
        })
    }

    pub(super) fn finish(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

/// The records of the web servers that are listed now.
pub(super) fn zone(history: &History) -> String {
    let timeline = history.timeline();
    let listed = WEB_SERVERS.into_iter().filter(|machine| !timeline.is(Fact::Unlisted(machine)));
    listed.map(|machine| format!("{POOL} A {}\n", address(machine))).collect()
}

/// Locks `mutex`, also after a panic: that is reported when its thread is joined.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A path in the lab's own file system.
pub(super) fn file(name: &str) -> PathBuf {
    Path::new(enter::FILES).join(name)
}
