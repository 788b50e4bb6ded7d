//! Keeps the rules in the kernel as the services want them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::Ordering;

use super::counters::Counts;
use super::direct::{self, Wanted};
use super::plan::{self, Endpoint, Plan, plan};
use super::rate::new_clients;
use super::router::{Guarded, Router, change};
use super::rules::{new_counter, write_all, write_rules};
use super::stale::StaleFlows;
use super::untracked::{Proxied, has_firewall};
use super::{Change, Counters, OURS, Service, Settings, reset, trial, unanswered};
use crate::conntrack::Table;
use crate::nft::objects::{delete_rules, delete_table, new_chain, new_table};
use crate::nft::{Batch, Family, Kernel};

const FAMILIES: [Family; 2] = [Family::Ip, Family::Ip6];
const ALL_TABLES: [crate::nft::Table; 3] = [OURS, reset::RESETS, super::close::CLOSING];

/// The rules of this process. Dropping the value leaves them in the kernel, so that connections go on while
/// the process is replaced. The next process replaces them with its first [`Forward::lay`].
#[derive(Debug)]
pub struct Forward {
    kernel: Kernel,
    settings: Settings,
    router: Router,
    /// Settings that were changed since [`Forward::enable_forwarding`] last told of them.
    changes: Vec<Change>,
    /// `None`: nothing was laid yet, and the rules of an earlier process stay.
    services: Option<Vec<Service>>,
    /// What the present rules guard.
    guards: [Guarded; 2],
    /// What is in the kernel.
    laid: BTreeMap<Family, Plan>,
    /// ... for the services whose servers answer clients themselves.
    direct: Wanted,
    counts: Counts,
    proxied: Proxied,
    /// Whether the present rules hide it from connection tracking.
    exempts: bool,
    /// The addresses at which the kernel may have translated connections.
    led: BTreeSet<Endpoint>,
    stale: StaleFlows,
}

impl Forward {
    /// Connects to the kernel, and has it check everything that the rules need, without any effect.
    ///
    /// # Errors
    /// What the kernel lacks, with the remedy.
    pub fn open(settings: Settings) -> io::Result<Self> {
        trial::run(&settings)?;
        let kernel = Kernel::connect(OURS)?;
        let router = Router::open(&kernel)?;
        // An earlier process may have left connections of a service that the proxy has by now.
        let left = if kernel.marked()?.is_empty() { Vec::new() } else { Table::open()?.list(|_| true)? };
        Ok(Self {
            kernel,
            settings,
            router,
            changes: Vec::new(),
            services: None,
            guards: Default::default(),
            laid: BTreeMap::new(),
            direct: Wanted::default(),
            counts: Counts::default(),
            proxied: Proxied::default(),
            exempts: false,
            led: left.iter().map(|connection| (connection.transport, connection.service)).collect(),
            stale: StaleFlows::default(),
        })
    }

    /// From the next [`Forward::lay`] on, this traffic is not tracked, as long as the host has no firewall.
    pub fn exempt(&mut self, proxied: Proxied) {
        self.proxied = proxied;
    }

    /// Has the kernel forward packets that arrive on these interfaces, in the address families of the
    /// services. An interface from which nothing was forwarded before forwards nothing but the packets of our
    /// services. Returns the settings that have been changed since the last call, also by the other methods:
    /// [`Forward::lay`] may bring another family, and an interface may appear later.
    ///
    /// # Errors
    /// The kernel's, with the setting's name.
    pub fn enable_forwarding(&mut self, interfaces: &[String]) -> io::Result<Vec<Change>> {
        self.router.interfaces = interfaces.to_vec();
        self.apply(None)?;
        Ok(self.take_changes())
    }

    /// The settings that have been changed since they were last asked for.
    pub fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    /// Replaces the services, all or nothing. Connections that stand go on, also those with servers that are
    /// in no place any more; clients that wait for such a server's first answer get another one at their next
    /// try. Without any service, empty chains remain, as the kernel would otherwise stop to translate
    /// connections; [`Forward::clear`] deletes them.
    ///
    /// # Errors
    /// The kernel's; `InvalidInput` if two services have the same address and port, if one listens on all
    /// addresses, or if a list of places has a wrong length. If a setting cannot be changed the rules are laid, and the error has its name.
    pub fn lay(&mut self, services: &[Service]) -> io::Result<()> {
        let before = self.services.take();
        let applied = self.apply(Some(services));
        super::LEADS.store(!services.is_empty(), Ordering::Relaxed);
        if self.services.is_none() {
            // What was laid is still there.
            self.services = before;
        } else if let Err(error) = unanswered::release(&before.unwrap_or_default(), services) {
            tracing::debug!(%error, "clients that wait for a server that is gone go on waiting");
        }
        applied.map(drop)
    }

    /// Restores what another program has deleted, such as a firewall that was loaded again. Returns whether
    /// there was anything. Takes a tenth of a millisecond if not.
    ///
    /// # Errors
    /// The kernel's.
    pub fn upkeep(&mut self) -> io::Result<bool> {
        self.stale.sweep();
        self.apply(None)
    }

    /// What each service has done, in the order in which they were laid.
    ///
    /// # Errors
    /// The kernel's.
    pub fn counters(&mut self) -> io::Result<Vec<Counters>> {
        self.read_counters()?;
        let services = self.services.as_deref().unwrap_or_default();
        Ok(plan::names(services).iter().map(|name| self.counts.of(name)).collect())
    }

    /// The connections that were led to a server, and that this host then has not forwarded: if they become
    /// more and more, another firewall on it drops them. A few may just be on their way.
    ///
    /// # Errors
    /// The kernel's.
    pub fn dropped(&mut self) -> io::Result<u64> {
        self.read_counters()?;
        Ok(self.counts.dropped())
    }

    /// Whether the kernel has rules of ours, such as those of an earlier process.
    #[must_use]
    pub fn is_there() -> bool {
        let has =
            |table| Kernel::connect(table).and_then(|kernel| kernel.marked()).is_ok_and(|of| !of.is_empty());
        ALL_TABLES.into_iter().any(has)
    }

    /// Deletes our rules, also those of an earlier process. The kernel then stops to translate connections
    /// that stand. A host that was no router before is none afterwards; returns the settings that were changed for that.
    ///
    /// # Errors
    /// The kernel's. It is no error if there are none.
    pub fn clear() -> io::Result<Vec<Change>> {
        // First, as the guard goes with the rules.
        let mut changes = Vec::new();
        change(Router::open(&Kernel::connect(OURS)?)?.to_switch_off(), &mut changes)?;
        for table in ALL_TABLES {
            let kernel = Kernel::connect(table)?;
            kernel.delete(kernel.marked()?)?;
        }
        Ok(changes)
    }

    fn read_counters(&mut self) -> io::Result<()> {
        let direct = (!self.direct.is_empty()).then_some(&Family::Netdev);
        self.counts.read(&self.kernel, self.laid.keys().chain(direct))
    }

    /// Makes everything what the services need, and returns whether anything had to be changed. `None`: the
    /// services stay.
    fn apply(&mut self, new: Option<&[Service]>) -> io::Result<bool> {
        let Some(services) = new.or(self.services.as_deref()) else { return Ok(false) };
        let translated = services.iter().filter(|service| service.direct.is_none());
        let addresses = translated.flat_map(|service| &service.listen);
        let families: BTreeSet<Family> = addresses.map(|address| address.ip().into()).collect();
        // The guard must be there before the host forwards anything.
        let wanted = self.router.survey(families, services.iter().any(|service| service.logged));
        let there = self.kernel.marked()?;
        let guards = FAMILIES.map(|family| self.router.guarded(family).clone());
        let complete = self.laid.keys().all(|family| there.contains(family)) && guards == self.guards;
        let exempts = self.proxied != Proxied::default() && !has_firewall(&self.kernel)?;
        if let Some(services) = new {
            self.replace(services, exempts)?;
            self.counts.keep(&plan::names(services));
            self.services = Some(services.to_vec());
        } else if !complete || exempts != self.exempts {
            let services = self.services.take().unwrap_or_default();
            let replaced = self.replace(&services, exempts);
            self.services = Some(services);
            replaced?;
        }
        (self.guards, self.exempts) = (guards, exempts);
        let direct = self.follow_directly(there.contains(&Family::Netdev))?;
        let changed = direct || !wanted.is_empty();
        change(wanted, &mut self.changes)?;
        Ok(changed || !complete)
    }

    /// Does so for the services whose servers answer clients themselves.
    fn follow_directly(&mut self, there: bool) -> io::Result<bool> {
        let wanted = Wanted::of(self.services.as_deref().unwrap_or_default());
        if wanted == self.direct && there != wanted.is_empty() {
            return Ok(false);
        }
        if self.direct.is_empty() && !wanted.is_empty() {
            trial::run_direct()?;
        }
        if there {
            // Best effort, as the counters go with their table.
            let _ = self.counts.read(&self.kernel, [&Family::Netdev].into_iter());
        }
        direct::lay(&self.kernel, &wanted, there)?;
        self.counts.begin_anew(Family::Netdev);
        self.direct = wanted;
        Ok(true)
    }

    /// Makes the kernel's tables what the services need.
    fn replace(&mut self, services: &[Service], exempts: bool) -> io::Result<()> {
        for service in services {
            self.led.extend(service.listen.iter().map(|at| (service.transport, *at)));
        }
        let untracked =
            if exempts { self.proxied.apart_from(services, &self.led) } else { Proxied::default() };
        match self.replace_once(services, &untracked) {
            // Another program has deleted them at this very moment.
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => {
                self.replace_once(services, &untracked)
            }
            done => done,
        }
    }

    /// Does so in one transaction.
    fn replace_once(&mut self, services: &[Service], untracked: &Proxied) -> io::Result<()> {
        let there = self.kernel.marked()?;
        let mut plans = BTreeMap::new();
        for family in FAMILIES {
            let mut plan = plan(services, family, &self.settings, self.router.guarded(family))?;
            if !plan.chains.is_empty() {
                untracked.exempt(&mut plan, family);
            } else if there.contains(&family) || self.laid.contains_key(&family) {
                plan = plan::empty(self.router.guarded(family));
            }
            plans.insert(family, plan);
        }
        let mut gone: BTreeSet<Family> =
            self.laid.keys().copied().filter(|family| !there.contains(family)).collect();
        let mut batch = Batch::new(OURS);
        let before = batch.sequence();
        plans.retain(|family, plan| {
            let there = there.contains(family);
            match self.laid.get(family).filter(|laid| there && covers(plan, laid)) {
                Some(laid) => write_changes(&mut batch, *family, laid, plan),
                None if plan.chains.is_empty() => return false,
                None => {
                    if there {
                        gone.insert(*family);
                        delete_table(&mut batch, *family);
                    }
                    new_table(&mut batch, *family);
                    write_all(&mut batch, *family, plan);
                }
            }
            true
        });
        if batch.sequence() > before {
            // Best effort: counters of tables that are replaced.
            let _ = self.counts.read(&self.kernel, gone.iter().filter(|family| there.contains(family)));
            self.kernel.apply(&batch.finish())?;
        }
        gone.iter().for_each(|family| self.counts.begin_anew(*family));
        self.stale.laid(services, !gone.is_empty());
        self.laid = plans;
        Ok(())
    }
}

/// Whether the new plan has all chains, counters and rates of the old one, in the same places. Chains are not deleted
/// one by one: older kernels take some time until they know that no rule leads there any more.
fn covers(new: &Plan, old: &Plan) -> bool {
    let same =
        |one: &plan::Chain| new.chains.iter().any(|other| (&other.name, other.hook) == (&one.name, one.hook));
    let has_rate = |(name, rate): (&String, _)| new.rates.get(name) == Some(rate);
    old.counters.is_subset(&new.counters) && old.rates.iter().all(has_rate) && old.chains.iter().all(same)
}

/// Adds what is new, and replaces the rules of chains that differ.
fn write_changes(batch: &mut Batch, family: Family, old: &Plan, new: &Plan) {
    new.counters.difference(&old.counters).for_each(|name| new_counter(batch, family, name));
    let rates = new.rates.iter().filter(|(name, _)| !old.rates.contains_key(*name));
    rates.for_each(|(name, rate)| new_clients(batch, family, name, *rate));
    let old: BTreeMap<&str, &plan::Chain> =
        old.chains.iter().map(|chain| (chain.name.as_str(), chain)).collect();
    for chain in &new.chains {
        match old.get(chain.name.as_str()) {
            Some(same) if *same == chain => continue,
            Some(_) => delete_rules(batch, family, &chain.name),
            None => new_chain(batch, family, &chain.name, chain.hook),
        }
        write_rules(batch, family, chain);
    }
}
