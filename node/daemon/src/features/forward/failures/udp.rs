//! The driver of [`Outages`]. It runs in the task that installs the rules, because a flow may end only after its server has
//! lost its buckets.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use cygnet_config::model::Transport;
use cygnet_ha::events::Fault;
use cygnet_ha::time::Time;
use cygnet_netlink::netfilter::conntrack::{Connection, Table};
use cygnet_netlink::netfilter::forward::{Sample, Sampler, Sampling};
use cygnet_traffic::ending::By;
use cygnet_traffic::plan::{Plan, ServicePlan};

use super::Upstream;
use super::outages::{Outages, Stranded};
use crate::features::forward::rules::{self, Serving};
use crate::features::forward::state::Listen;
use crate::features::forward::{Handles, SUBJECT, held};
use crate::features::health::ForwardedFlows;

const NOT_MOVED: Fault = Fault::warning(
    SUBJECT,
    "UDP flows stay at a failed server until its checks find it",
    "it is retried; see docs/reference/kernel-forwarding.md, \"Kernel requirements\"",
)
.expiring(Duration::from_secs(5));

#[derive(Default)]
pub(crate) struct UdpFailures {
    /// `None` while the kernel translates no UDP service.
    sampler: Option<Sampler>,
    outages: Outages,
    /// The time up to which the samples are read. Flows time out by it, so that no unread response counts as silence.
    read_at: Time,
}

/// The services whose flows the kernel tracks.
fn services(plan: &Plan) -> impl Iterator<Item = &ServicePlan> {
    rules::forwarded(plan).filter(|it| it.settings.transport == Transport::Udp && !it.settings.direct_return)
}

impl UdpFailures {
    /// Waits for samples; `None` if there can be none.
    pub(crate) async fn arrived(&self) -> Option<()> {
        self.sampler.as_ref()?.arrived().await.ok()
    }

    /// Blacklists and readmits servers by the new samples.
    pub(crate) fn read(&mut self, handles: &Handles, plan: &Plan, listen: &Listen) {
        if services(plan).next().is_none() {
            *self = Self::default();
            return;
        }
        let now = handles.traffic.workers.now();
        let sampler = self.sampler.take().map_or_else(Sampler::open, Ok);
        match sampler.and_then(|sampler| self.sampler.insert(sampler).receive()) {
            Ok(samples) => {
                self.read_at = now;
                samples.into_iter().for_each(|sample| self.record(handles, plan, listen, sample));
            }
            Err(error) => handles.node.events.raise(&NOT_MOVED, error),
        }
    }

    fn record(
        &mut self,
        Handles { node, health, .. }: &Handles,
        plan: &Plan,
        listen: &Listen,
        sample: Sample,
    ) {
        let (Sample::Refusal { flow, .. } | Sample::Request(flow) | Sample::Response(flow)) = sample;
        let Some(upstream) = Upstream::of(plan, listen, &flow) else { return };
        let count = |flows| health.count_forwarded(&upstream.service.name, flow.server, flows);
        match sample {
            Sample::Refusal { had_response, .. } => {
                let is_new = upstream
                    .server
                    .state
                    .last_failure()
                    .is_none_or(|last| self.read_at.since(last) > upstream.service.settings.blacklist);
                if self.outages.refusal(self.read_at, upstream, had_response) {
                    count(ForwardedFlows { refusals: 1, ..ForwardedFlows::default() });
                    if is_new {
                        upstream.report(&node.events, self.read_at, "it refuses datagrams");
                    }
                }
            }
            Sample::Request(_) => self.outages.request(self.read_at, upstream, flow),
            Sample::Response(_) => {
                self.outages.response(upstream);
                count(ForwardedFlows { datagrams: 1, ..ForwardedFlows::default() });
            }
        }
    }

    /// Watches the servers that have refused or fallen silent, and have not responded since.
    pub(crate) fn sampling(&self, plan: &Plan) -> Option<Sampling> {
        let sampler = self.sampler.as_ref()?;
        let servers = services(plan).flat_map(ServicePlan::regular);
        let failed = servers.filter(|server| server.state.blacklisted_at().is_some());
        let mut watched: BTreeSet<_> = failed.filter_map(|server| server.address.inet()).collect();
        watched.extend(self.outages.servers());
        Some(sampler.watching(watched))
    }

    /// Ends the flows that are stranded at a failed server, so that their next datagrams reach another one.
    pub(in crate::features::forward) fn end_flows(
        &mut self,
        handles: &Handles,
        plan: &Plan,
        listen: &Listen,
        installed: Option<&Serving>,
    ) {
        let is_replaced =
            |service: &str, server| installed.is_some_and(|it| it.replaces(plan, service, server));
        let stranded = self.outages.take_stranded(self.read_at, plan, is_replaced);
        if stranded != Stranded::default()
            && let Err(error) = end(handles, listen, &stranded)
        {
            handles.node.events.raise(&NOT_MOVED, error);
        }
    }
}

fn end(Handles { node, state, .. }: &Handles, listen: &Listen, stranded: &Stranded) -> io::Result<()> {
    let table = Table::open()?;
    let mut flows = table.count(&stranded.flows)?;
    if !stranded.servers.is_empty() {
        let has_stopped = |flow: &Connection| {
            let Some(service) = listen.get(&(flow.transport, flow.service)) else { return false };
            stranded.servers.iter().any(|(name, server)| *server == flow.server && **name == **service)
        };
        flows.extend(table.counted(usize::MAX, has_stopped)?);
    }
    let held = held(node);
    flows.retain(|flow| held.contains(&flow.connection.service.ip()));
    state.record_ended(flows.iter().map(|flow| (*flow, By::ServerDown)));
    table.delete(&Vec::from_iter(flows.iter().map(|flow| flow.connection))).map(drop)
}
