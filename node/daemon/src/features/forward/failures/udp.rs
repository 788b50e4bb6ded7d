//! Reports the samples of UDP flows, and ends the stranded ones. It runs in the task that installs the rules, because a flow
//! may end only after its server has lost its buckets.

use std::io;
use std::time::Duration;

use cygnet_base::events::Fault;
use cygnet_base::time::Time;
use cygnet_config::model::Transport;
use cygnet_netlink::netfilter::conntrack::{Connection, Table};
use cygnet_netlink::netfilter::forward::{Sample, Sampler, Sampling, find_endpoint};
use cygnet_traffic::availability::Evidence;
use cygnet_traffic::ending::By;
use cygnet_traffic::plan::{Plan, ServicePlan};

use super::Upstream;
use super::stranded::{Stranded, WatchedFlows};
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
    flows: WatchedFlows,
    /// The time up to which the samples are read. Flows time out by it, so that no unread response counts as silence.
    read_at: Time,
}

/// The services whose flows the kernel tracks.
fn services(plan: &Plan) -> impl Iterator<Item = &ServicePlan> {
    rules::forwarded(plan).filter(|it| it.settings.transport == Transport::Udp && !it.settings.direct_return)
}

/// The servers that have refused or fallen silent, and have not responded since.
fn failed(plan: &Plan) -> impl Iterator<Item = Upstream<'_>> {
    services(plan).flat_map(|service| {
        let failed =
            service.regular().iter().filter(|server| server.state.outage(&service.settings).is_some());
        failed.filter_map(move |server| Some(Upstream { service, server, address: server.address.inet()? }))
    })
}

impl UdpFailures {
    /// Waits for samples; `None` if there can be none.
    pub(crate) async fn arrived(&self) -> Option<()> {
        self.sampler.as_ref()?.arrived().await.ok()
    }

    /// Reports the new samples.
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
        let (Sample::Refusal(flow) | Sample::Request(flow) | Sample::Response(flow)) = sample;
        let Some(upstream) = Upstream::of(plan, listen, &flow) else { return };
        let count = |flows| health.count_forwarded(&upstream.service.name, flow.server, flows, self.read_at);
        match sample {
            // A server that sees its clients' addresses may refuse only this one, as with fail2ban.
            Sample::Refusal(_) if upstream.service.settings.transparent => {}
            Sample::Refusal(_) => {
                upstream.report_refusal(&node.events, self.read_at);
                count(ForwardedFlows { refusals: 1, ..ForwardedFlows::default() });
            }
            Sample::Request(_) => self.flows.request(self.read_at, upstream, flow),
            Sample::Response(_) => {
                self.flows.response(upstream);
                upstream.report(Evidence::Works, self.read_at);
                count(ForwardedFlows { datagrams: 1, ..ForwardedFlows::default() });
            }
        }
    }

    /// Watches the datagrams of the failed servers.
    pub(crate) fn sampling(&self, plan: &Plan) -> Option<Sampling> {
        let sampler = self.sampler.as_ref()?;
        Some(sampler.watching(failed(plan).map(|upstream| upstream.address).collect()))
    }

    /// Ends the flows that are stranded at a failed server, so that their next datagrams reach another one.
    pub(in crate::features::forward) fn end_flows(
        &mut self,
        handles: &Handles,
        plan: &Plan,
        listen: &Listen,
        installed: Option<&Serving>,
    ) {
        let replaced = failed(plan).filter(|upstream| {
            installed.is_some_and(|it| it.replaces(plan, &upstream.service.name, upstream.address))
        });
        let stranded = self.flows.take_stranded(self.read_at, replaced);
        if stranded != Stranded::default()
            && let Err(error) = end(handles, plan, listen, &stranded)
        {
            handles.node.events.raise(&NOT_MOVED, error);
        }
    }
}

fn end(
    Handles { node, state, .. }: &Handles,
    plan: &Plan,
    listen: &Listen,
    stranded: &Stranded,
) -> io::Result<()> {
    let table = Table::open()?;
    let mut flows = table.count(&stranded.flows)?;
    if !stranded.servers.is_empty() {
        let has_stopped = |flow: &Connection| {
            let Some((_, service)) = find_endpoint(listen, flow.transport, flow.service) else {
                return false;
            };
            let address = rules::server_address(plan, service, flow.service, flow.server);
            stranded.servers.iter().any(|(name, server)| *server == address && **name == **service)
        };
        flows.extend(table.counted(usize::MAX, has_stopped)?);
    }
    let held = held(node);
    flows.retain(|flow| held.contains(&flow.connection.service.ip()));
    state.record_ended(flows.iter().map(|flow| (*flow, By::ServerDown)));
    table.delete(&Vec::from_iter(flows.iter().map(|flow| flow.connection))).map(drop)
}
