//! Changes addresses in the kernel, one at a time. The elections continue meanwhile: a program that holds the routing
//! lock (while it loads thousands of routes) must not delay adverts.

use std::collections::{BTreeSet, VecDeque};
use std::future::pending;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cygnet_base::events::{Fault, Severity};
use cygnet_netlink::network::routes;
use cygnet_netlink::network::virtual_mac::{self, Made};
use cygnet_netlink::process::privilege::Privilege;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::kernel;
use super::run::Driver;
use crate::vip::core::{Input, RouterId};
use crate::vip::holder::RETRY_MAX;

const NOT_REMOVED: Fault =
    Fault::alert("vip", "stays on this node, which should not hold it", "remove it with `ip address del`")
        .expiring(RETRY_MAX.saturating_mul(2));

/// Timeout of an address change. The kernel responds within microseconds, unless its routing lock is taken.
pub(super) const KERNEL_TIMEOUT: Duration = Duration::from_secs(1);

/// A change of an address.
#[derive(Debug)]
pub(super) enum Job {
    Add {
        router: RouterId,
        address: IpAddr,
    },
    Remove {
        router: RouterId,
        address: IpAddr,
    },
    /// Removes an address that an earlier process has left.
    Tidy {
        interface: u32,
        address: IpAddr,
        subject: String,
        what: String,
        why: &'static str,
    },
}

/// The result of a job.
pub(super) enum Done {
    Changed(io::Result<bool>),
    /// The link for a virtual MAC, on which the address goes next.
    Made(Result<Made, String>),
}

pub(super) type RunningJob = Pin<Box<dyn Future<Output = Done>>>;

/// The queue of changes: at most one for each address of a virtual router and each kernel snapshot.
#[derive(Default)]
pub(super) struct Addresses {
    waiting: VecDeque<Job>,
    doing: Option<(Job, RunningJob)>,
}

impl Addresses {
    pub(super) fn add(&mut self, router: RouterId, address: IpAddr) {
        self.waiting.push_back(Job::Add { router, address });
    }

    pub(super) fn remove(&mut self, router: RouterId, address: IpAddr) {
        self.waiting.push_back(Job::Remove { router, address });
    }

    pub(super) fn tidy(
        &mut self,
        interface: u32,
        address: IpAddr,
        subject: &str,
        what: String,
        why: &'static str,
    ) {
        let subject = subject.to_owned();
        self.waiting.push_back(Job::Tidy { interface, address, subject, what, why });
    }

    /// Whether a change is pending, so that a kernel snapshot may be stale.
    pub(super) fn is_busy(&self) -> bool {
        self.doing.is_some() || !self.waiting.is_empty()
    }

    /// Whether a change waits, and none is under way.
    pub(super) fn can_begin(&self) -> bool {
        self.doing.is_none() && !self.waiting.is_empty()
    }

    /// Waits for the result of the running change; for ever if there is none.
    pub(super) async fn next(&mut self) -> Done {
        match &mut self.doing {
            Some((_, doing)) => doing.await,
            None => pending().await,
        }
    }
}

impl Driver {
    /// Starts the next change. Returns the result at once if it cannot be started.
    pub(super) fn begin_change(&mut self) -> Option<Input> {
        let job = self.addresses.waiting.pop_front()?;
        let begun = match &job {
            Job::Add { router, address } => self.begin_to_add(*router, *address),
            Job::Remove { router, address } => self.begin_to_remove(*router, *address),
            Job::Tidy { interface, address, .. } => Ok(self.submit_removal(*interface, *address, false)),
        };
        match begun {
            Ok(doing) => {
                self.addresses.doing = Some((job, doing));
                None
            }
            Err(answer) => self.complete(job, answer),
        }
    }

    fn begin_to_add(
        &mut self,
        router: RouterId,
        address: IpAddr,
    ) -> Result<RunningJob, Result<bool, String>> {
        if let Some(addresses) = self.routed_addresses(router) {
            return Err(Ok(addresses.insert(address)));
        }
        let Some(interface) = self.home(router, address) else {
            return self.create_link(router, address).map_err(Err);
        };
        if self.home_link(router) == Some(interface) {
            self.register_link(router);
        }
        // The guard is notified first, so that a crash at any moment leaves nothing behind.
        self.guardian.hold(interface, address);
        let kernel = self.kernel.clone();
        let routes =
            if self.is_last_to_add(router, address) { self.routes_to_add(router) } else { Vec::new() };
        Ok(self.submit(async move {
            let added = kernel.add_address(interface, address).await?;
            routes::add(&routes);
            Ok(added)
        }))
    }

    /// The addresses that the election of a routed router has added. The kernel gets them through `spreading.rs`.
    pub(super) fn routed_addresses(&mut self, router: RouterId) -> Option<&mut BTreeSet<IpAddr>> {
        let settings = self.station.router(router)?.settings();
        settings.routed.then(|| &mut self.router_io.entry(router).or_default().routed)
    }

    fn is_last_to_add(&self, router: RouterId, address: IpAddr) -> bool {
        self.station.router(router).is_some_and(|router| router.holder().is_last_to_add(address))
    }

    fn begin_to_remove(
        &mut self,
        router: RouterId,
        address: IpAddr,
    ) -> Result<RunningJob, Result<bool, String>> {
        if let Some(addresses) = self.routed_addresses(router) {
            return Err(Ok(addresses.remove(&address)));
        }
        // The address has vanished with its interface.
        let interface = self.home(router, address).ok_or(Ok(false))?;
        let silences = self.should_bring_down(router, interface);
        Ok(self.submit_removal(interface, address, silences))
    }

    fn submit_removal(&self, interface: u32, address: IpAddr, silences: bool) -> RunningJob {
        let kernel = self.kernel.clone();
        self.submit(async move {
            if silences
                && let Ok(Err(error)) = spawn_blocking(move || virtual_mac::silence(interface)).await
            {
                tracing::warn!(%error, "a link with a virtual MAC cannot be switched off before its addresses go");
            }
            kernel.remove_address(interface, address).await
        })
    }

    /// Starts a change on the kernel thread at once.
    fn submit(&self, change: impl Future<Output = io::Result<bool>> + Send + 'static) -> RunningJob {
        let task = self.kernel_thread.spawn(change);
        Box::pin(async move {
            Done::Changed(match timeout(KERNEL_TIMEOUT, task).await {
                Ok(answer) => answer.unwrap_or_else(|error| Err(error.into())),
                Err(_) => Err(io::Error::other("the request to the kernel timed out")),
            })
        })
    }

    /// Handles the result of a change. Returns the input for the core.
    pub(super) fn address_changed(&mut self, done: Done) -> Option<Input> {
        let (job, _) = self.addresses.doing.take()?;
        // A snapshot that was begun earlier may lack the change.
        self.monitor_control.epoch.fetch_add(1, Ordering::AcqRel);
        let answer = match (done, &job) {
            (Done::Changed(answer), _) => self.finish_exchange(answer),
            (Done::Made(Ok(made)), Job::Add { router, .. }) => {
                self.on_link_created(*router, &made);
                self.addresses.waiting.push_front(job);
                return None;
            }
            (Done::Made(made), _) => made.map(|_| false),
        };
        self.complete(job, answer)
    }

    fn complete(&mut self, job: Job, answer: Result<bool, String>) -> Option<Input> {
        match job {
            Job::Add { router, address } => Some(Input::Added { router, address, answer }),
            Job::Remove { router, address } => {
                match &answer {
                    Ok(_) => self.events.resolve_for(&NOT_REMOVED, &address.to_string()),
                    Err(why) => self.events.raise_for(&NOT_REMOVED, &address.to_string(), why),
                }
                Some(Input::Removed { router, address, answer })
            }
            // The snapshot was older than this process's own removal.
            Job::Tidy { .. } if answer == Ok(false) => None,
            Job::Tidy { subject, what, why, .. } => {
                let why = answer.err().unwrap_or_else(|| why.to_owned());
                self.events.record(Severity::Warning, &subject, what, why);
                None
            }
        }
    }

    /// Completes an exchange with the kernel.
    pub(super) fn finish_exchange(&mut self, answer: io::Result<bool>) -> Result<bool, String> {
        answer.map_err(|error| {
            // The connection has failed, not the request: reconnect for the next try.
            if error.raw_os_error().is_none()
                && let Ok(kernel) = kernel::connect(&self.kernel_thread)
            {
                self.kernel = kernel;
            }
            Privilege::NetAdmin.explain(&error)
        })
    }
}

#[cfg(test)]
mod tests;
