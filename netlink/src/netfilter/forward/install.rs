//! Installs the rules of the services, and keeps them intact.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::counters::Counts;
use super::direct::{self, Wanted};
use super::endpoint::Endpoint;
use super::plan::{self, Host, Plan, plan};
use super::rate::new_clients;
use super::router::{Guarded, Router};
use super::rules::{write_all, write_rules};
use super::stale::StaleFlows;
use super::unreplied::Unreplied;
use super::untracked::{Proxied, has_firewall};
use super::{Change, Counters, OURS, Sampling, Service, Settings, TableCounters, trial, unknown};
use crate::netfilter::conntrack::Table;
use crate::netfilter::nft::audit::{Audit, Finding};
use crate::netfilter::nft::counter::new_counter;
use crate::netfilter::nft::objects::{delete_rules, delete_table, new_chain, new_table};
use crate::netfilter::nft::{Batch, Family, Kernel};
use crate::netfilter::steer::IS_FORWARDING;

const FAMILIES: [Family; 2] = [Family::Ip, Family::Ip6];

/// The rules of this process. Dropping the value leaves them in the kernel, so that connections go on while
/// the process is replaced. The next process replaces them with its first [`Forward::install`].
#[derive(Debug)]
pub struct Forward {
    kernel: Kernel,
    audit: Audit,
    settings: Settings,
    router: Router,
    /// The interfaces over which clients and servers reach this node. Some may not exist yet.
    interfaces: BTreeSet<String>,
    /// The sysctls that were changed since the last [`Forward::take_changes`].
    changes: Vec<Change>,
    /// `None`: nothing was installed yet, and the rules of an earlier process stay.
    services: Option<Vec<Service>>,
    /// The virtual addresses that this node holds; `None`: unknown.
    held: Option<BTreeSet<IpAddr>>,
    /// How long a connection without an entry waits for its copy.
    copy_timeout: Duration,
    has_labels: bool,
    sampling: Option<Sampling>,
    /// The former services, and the virtual addresses that their connections may use.
    former_services: BTreeSet<Endpoint>,
    former: BTreeSet<IpAddr>,
    /// The interfaces and guards that the present rules were made for; `None`: other inputs have changed since.
    made_for: Option<(BTreeSet<String>, [Guarded; 2])>,
    /// The plans of the tables that are in the kernel.
    installed: BTreeMap<Family, Plan>,
    /// The installed services with direct server return.
    direct: Wanted,
    counts: Counts,
    proxied: Proxied,
    /// Whether the present rules keep the proxy's traffic untracked.
    exempts: bool,
    /// The addresses at which the kernel may have translated connections.
    translated: BTreeSet<Endpoint>,
    stale: StaleFlows,
    unreplied: Unreplied,
}

impl Forward {
    /// Connects to the kernel, and checks without any effect that it supports all rules.
    ///
    /// # Errors
    /// A feature is missing; the error names the remedy.
    pub fn open(settings: Settings) -> io::Result<Self> {
        trial::run(&settings)?;
        let kernel = Kernel::connect(OURS)?;
        let router = Router::open(&kernel, settings.journal.as_deref())?;
        // An earlier process may have left connections of a service that the proxy has by now.
        let left = if kernel.marked()?.is_empty() { Vec::new() } else { Table::open()?.list(|_| true)? };
        Ok(Self {
            kernel,
            audit: Audit::default(),
            settings,
            router,
            interfaces: BTreeSet::new(),
            changes: Vec::new(),
            services: None,
            held: None,
            copy_timeout: Duration::ZERO,
            has_labels: trial::has_labels(),
            sampling: None,
            former_services: BTreeSet::new(),
            former: BTreeSet::new(),
            made_for: None,
            installed: BTreeMap::new(),
            direct: Wanted::default(),
            counts: Counts::default(),
            proxied: Proxied::default(),
            exempts: false,
            translated: left
                .iter()
                .map(|connection| (connection.transport, connection.service.into()))
                .collect(),
            stale: StaleFlows::default(),
            unreplied: Unreplied::default(),
        })
    }

    /// From the next [`Forward::install`] on, this traffic is not tracked, as long as the host has no firewall.
    pub fn exempt(&mut self, proxied: Proxied) {
        self.proxied = proxied;
    }

    /// Sets the virtual addresses that this node holds, from the next [`Forward::install`] or [`Forward::repair`] on. They
    /// matter only for clients on this node: a take-over does not wait for the rules.
    pub fn set_held(&mut self, held: BTreeSet<IpAddr>) {
        if self.held.as_ref() != Some(&held) {
            (self.held, self.made_for) = (Some(held), None);
        }
    }

    /// Sets how long the segments of a TCP connection without an entry are dropped, so that its copy can arrive from another
    /// node. Takes effect like [`Forward::set_held`].
    pub fn set_copy_timeout(&mut self, timeout: Duration) {
        if self.copy_timeout != timeout {
            (self.copy_timeout, self.made_for) = (timeout, None);
        }
    }

    /// Sets the packets that a [`super::Sampler`] gets. Takes effect like [`Forward::set_held`].
    pub fn set_sampling(&mut self, sampling: Option<Sampling>) {
        if self.sampling != sampling {
            (self.sampling, self.made_for) = (sampling, None);
        }
    }

    /// Keeps the connections of services that are no longer installed working, also on a node that has never had their
    /// rules. `services` are their endpoints, and `addresses` the virtual addresses that their clients and servers use.
    pub fn set_former(&mut self, services: impl IntoIterator<Item = Endpoint>, addresses: BTreeSet<IpAddr>) {
        let services: BTreeSet<Endpoint> = services.into_iter().collect();
        services.iter().for_each(|service| self.router.journal.add_service(*service));
        if (&self.former_services, &self.former) != (&services, &addresses) {
            (self.former_services, self.former, self.made_for) = (services, addresses, None);
        }
    }

    /// Enables forwarding on these interfaces, for the address families of the services. An interface that forwarded
    /// nothing before forwards only our services' packets. Returns [`Forward::take_changes`].
    ///
    /// # Errors
    /// The kernel's, with the setting's name.
    pub fn enable_forwarding(&mut self, interfaces: &[String]) -> io::Result<Vec<Change>> {
        self.interfaces = interfaces.iter().cloned().collect();
        self.apply(None)?;
        Ok(self.take_changes())
    }

    /// The sysctls that were changed since the last call. Any method may change some, because a family or an interface
    /// can appear later.
    pub fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    /// Replaces the services in one transaction. Open connections continue, also to servers without a bucket. Clients
    /// that still wait for such a server's first reply get another server when they retransmit. Without any service,
    /// empty chains remain, because the kernel would stop translating open connections; [`super::remove`] deletes
    /// them.
    ///
    /// # Errors
    /// The kernel's; `InvalidInput` if two services have the same address and port, if one listens on all
    /// addresses, or if a list of buckets has a wrong length. If a setting cannot be changed the rules are installed, and the error has its name.
    pub fn install(&mut self, services: &[Service]) -> io::Result<()> {
        let before = self.services.take();
        let applied = self.apply(Some(services));
        IS_FORWARDING.store(!services.is_empty(), Ordering::Relaxed);
        if self.services.is_none() {
            // The transaction has failed, and the previous rules remain.
            self.services = before;
        } else if let Err(error) = self.unreplied.release(before.as_deref(), services) {
            tracing::debug!(%error, "clients that wait for a server that is gone go on waiting");
        }
        applied.map(drop)
    }

    /// Repairs the rules and sysctls that another program has changed, such as a firewall that was reloaded. Returns
    /// whether there were any. Takes a tenth of a millisecond if not.
    ///
    /// # Errors
    /// The kernel's.
    pub fn repair(&mut self) -> io::Result<bool> {
        self.stale.sweep();
        self.apply(None)
    }

    /// The counters of each service, in the order of the last [`Forward::install`].
    ///
    /// # Errors
    /// The kernel's.
    pub fn counters(&mut self) -> io::Result<Vec<Counters>> {
        self.read_counters()?;
        let services = self.services.as_deref().unwrap_or_default();
        Ok(plan::names(services).iter().map(|name| self.counts.of(name)).collect())
    }

    /// The kernel's own counters of each service, as of the last [`Forward::counters`] and in its order.
    #[must_use]
    pub fn table_counters(&self) -> Vec<TableCounters> {
        let services = self.services.as_deref().unwrap_or_default();
        plan::names(services).iter().map(|name| self.counts.in_tables(name)).collect()
    }

    /// The number of connections that were translated but did not leave this host. If it keeps growing, another
    /// firewall drops them.
    ///
    /// # Errors
    /// The kernel's.
    pub fn dropped(&mut self) -> io::Result<u64> {
        self.read_counters()?;
        Ok(self.counts.dropped())
    }

    /// Changes whenever another program has changed the host's ruleset, as of the last [`Forward::repair`].
    #[must_use]
    pub fn foreign_generation(&self) -> u32 {
        self.audit.foreign_generation()
    }

    fn read_counters(&mut self) -> io::Result<()> {
        let direct = (!self.direct.is_empty()).then_some(&Family::Netdev);
        self.counts.read(&self.kernel, self.installed.keys().chain(direct))
    }

    /// Brings the rules and sysctls in line with the services. `None`: the services stay. Returns whether it had to
    /// repair anything.
    fn apply(&mut self, new: Option<&[Service]>) -> io::Result<bool> {
        let Some(services) = new.or(self.services.as_deref()) else { return Ok(false) };
        let translated = services.iter().filter(|service| service.direct.is_none());
        let addresses = translated.flat_map(|service| &service.listen);
        let families: BTreeSet<Family> =
            addresses.map(|range| range.ip()).chain(self.former.iter().copied()).map(Family::from).collect();
        let set_before: Vec<String> = self.router.journal.sysctls().map(str::to_owned).collect();
        // The guard must be there before the host forwards anything.
        let wanted =
            self.router.survey(&self.interfaces, families, services.iter().any(|service| service.logged));
        let finding = self.audit.check(&self.kernel)?;
        let is_intact = finding == Finding::Intact;
        let made_for = Some((self.interfaces.clone(), FAMILIES.map(|family| self.router.guarded(family))));
        let exempts = self.proxied != Proxied::default() && !has_firewall(&self.kernel)?;
        if let Some(services) = new {
            self.replace(services, exempts, finding)?;
            self.counts.keep(&plan::names(services));
            self.services = Some(services.to_vec());
        } else if !is_intact || made_for != self.made_for || exempts != self.exempts {
            let services = self.services.take().unwrap_or_default();
            let replaced = self.replace(&services, exempts, finding);
            self.services = Some(services);
            replaced?;
        }
        (self.made_for, self.exempts) = (made_for, exempts);
        let direct = self.apply_direct(finding);
        self.audit.record(&self.kernel)?;
        let repaired =
            finding == Finding::Changed || wanted.iter().any(|(path, _)| set_before.contains(path));
        self.router.change(wanted, &mut self.changes)?;
        direct.map(|()| repaired)
    }

    /// Replaces the table for direct server return, if it is outdated.
    fn apply_direct(&mut self, finding: Finding) -> io::Result<()> {
        let wanted = Wanted::of(self.services.as_deref().unwrap_or_default());
        if wanted == self.direct && finding == Finding::Intact {
            return Ok(());
        }
        let there = self.kernel.marked()?.contains(&Family::Netdev);
        if self.direct.is_empty() && !wanted.is_empty() {
            trial::run_direct()?;
        }
        if there {
            self.counts.read_final(&self.kernel, Family::Netdev, !self.direct.is_empty(), finding);
        }
        self.direct = Wanted::default();
        if there || !wanted.is_empty() {
            direct::install(&self.kernel, &wanted, there)?;
        }
        self.counts.restart(Family::Netdev);
        self.direct = wanted;
        Ok(())
    }

    /// Updates the tables of the translated services.
    fn replace(&mut self, services: &[Service], exempts: bool, finding: Finding) -> io::Result<()> {
        for service in services {
            for at in &service.listen {
                self.translated.insert((service.transport, *at));
                self.router.journal.add_service((service.transport, *at));
            }
        }
        let untracked = if exempts {
            self.proxied.excluding(services, &(&self.translated | &self.former_services))
        } else {
            Proxied::default()
        };
        match self.replace_once(services, &untracked, finding) {
            // Another program has deleted them at this very moment.
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => {
                self.replace_once(services, &untracked, Finding::Changed)
            }
            done => done,
        }
    }

    /// Updates the tables in one transaction. Tables that are not intact are written anew.
    fn replace_once(
        &mut self,
        services: &[Service],
        untracked: &Proxied,
        finding: Finding,
    ) -> io::Result<()> {
        let (there, is_intact) = (self.kernel.marked()?, finding == Finding::Intact);
        let mut plans = BTreeMap::new();
        for family in FAMILIES {
            let guarded = self.router.guarded(family);
            let host = Host {
                udp_ports: &self.settings.udp_ports,
                interfaces: &self.interfaces,
                guarded: &guarded,
                former: &self.former,
                held: self.held.as_ref(),
                copy_timeout: self.copy_timeout,
            };
            let mut plan = plan(services, family, &host)?;
            if !plan.chains.is_empty() {
                untracked.exempt(&mut plan, family, services);
                if let Some(sampling) = &self.sampling {
                    sampling.add_chains(&mut plan, family);
                }
            } else if there.contains(&family)
                || self.installed.contains_key(&family)
                || guarded != Guarded::Nowhere
            {
                plan = plan::empty(&guarded);
            }
            if self.has_labels && !plan.chains.is_empty() {
                plan.label_fins();
            }
            plans.insert(family, plan);
        }
        let mut gone: BTreeSet<Family> =
            self.installed.keys().copied().filter(|family| !there.contains(family)).collect();
        let mut batch = Batch::new(OURS);
        let before = batch.sequence();
        plans.retain(|family, plan| {
            let there = there.contains(family);
            match self.installed.get(family).filter(|installed| there && is_intact && covers(plan, installed))
            {
                Some(installed) => write_changes(&mut batch, *family, installed, plan),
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
            let batch = batch.finish();
            for family in gone.iter().filter(|family| there.contains(family)) {
                self.counts.read_final(&self.kernel, *family, self.installed.contains_key(family), finding);
            }
            self.kernel.apply(&batch)?;
        }
        gone.iter().for_each(|family| self.counts.restart(*family));
        self.stale.installed(services, !gone.is_empty());
        self.installed = plans;
        Ok(())
    }
}

/// Whether the new plan has all chains, counters and rate sets of the old one. Otherwise the table is replaced as a
/// whole, because older kernels refuse for a while to delete a chain that a rule has just referred to.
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
    if new.awaits_copies() && !old.awaits_copies() {
        unknown::new_sets(batch, family);
    }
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
