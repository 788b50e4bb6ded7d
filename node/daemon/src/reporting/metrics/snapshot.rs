//! The metrics by name. `make manual` lists them in docs/reference/metrics.md.

use std::fmt;
use std::time::Duration;

use cygnet_base::events::{ConditionKind, Severity};
use cygnet_ha::spread::{BUCKETS, SpreadView};
use cygnet_ha::vip::{Role, VipView};
use cygnet_traffic::plan::{BOUNDS, Distribution};
use cygnet_traffic::proxy::ServiceTimings;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, MetricEncoder, NoLabelSet,
};
use prometheus_client::metrics::MetricType;

use super::Wanted;
use crate::base::api::types::Admin;
use crate::reporting::status::Status;
use crate::types::facts::{Facts, ServiceFacts, SoftFacts};
use crate::types::findings::{Condition, Verdict};
use crate::types::forward::ForwardFacts;
use crate::types::hooks::HookView;
use crate::types::responses::{CLASSES, ResponseCount};
use crate::types::servers::ServerView;

/// The data for one response.
#[derive(Debug)]
pub(super) struct Snapshot {
    pub(super) status: Status,
    pub(super) servers: Vec<ServerView>,
    pub(super) all_timings: Vec<ServiceTimings>,
    pub(super) hooks: Vec<HookView>,
    pub(super) responses: Vec<ResponseCount>,
    pub(super) wanted: Wanted,
}

impl Collector for Snapshot {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (out, facts) = (&mut MetricWriter(encoder), &self.status.facts);
        write_node(out, &self.status)?;
        write_conditions(out, &self.status.conditions)?;
        write_consensus(out, facts)?;
        write_vips(out, &facts.vips)?;
        write_spread(out, &facts.vips)?;
        write_services(out, &facts.services)?;
        write_ends(out, &self.all_timings)?;
        write_outcomes(out, &self.all_timings)?;
        write_tls_failures(out, &self.all_timings)?;
        if self.wanted.histograms {
            write_timings(out, &self.all_timings)?;
        }
        if self.wanted.servers {
            write_servers(out, &self.servers)?;
        }
        write_responses(out, &self.responses, self.wanted)?;
        out.counters(
            "requests_without_site",
            "Requests that were refused before a site was chosen: for an unknown host, or malformed",
            [facts.faults.requests_without_site.map_or(0, u64::from)],
            |count| ([], count),
        )?;
        write_host_names(out, facts)?;
        write_hooks(out, &self.hooks, facts)?;
        write_clients(out, &facts.soft)?;
        facts.forward.as_ref().map_or(Ok(()), |facts| write_forwarding(out, facts, &self.status.facts))
    }
}

fn write_node(out: &mut MetricWriter<'_>, status: &Status) -> fmt::Result {
    let facts = &status.facts;
    let verdict: u64 = match status.verdict {
        Verdict::Ok => 0,
        Verdict::Degraded => 1,
        Verdict::Down => 2,
    };
    let build = [("cluster", &*facts.cluster), ("node", &*facts.node), ("version", &*facts.program)];
    out.gauges("build_info", "The cluster, name and version of this node", [()], |()| (build, 1_u64))?;
    out.gauge("verdict", "The verdict of `cygnet status`: 0 OK, 1 DEGRADED, 2 DOWN", verdict)?;
    out.gauge("uptime_seconds", "For how long this process has been running", facts.uptime_ms / 1000)?;
    out.gauge("ready", "1: this node may hold virtual addresses", u64::from(facts.ready))
}

fn write_conditions(out: &mut MetricWriter<'_>, conditions: &[Condition]) -> fmt::Result {
    out.gauges("condition", "1 while the condition lasts; absent otherwise", conditions, |condition| {
        let severity = match ConditionKind::from_word(&condition.kind).and_then(ConditionKind::severity) {
            Some(Severity::Alert) => "alert",
            Some(Severity::Warning) => "warning",
            Some(Severity::Info) | None => "none",
        };
        ([("kind", &*condition.kind), ("subject", &*condition.subject), ("severity", severity)], 1_u64)
    })
}

fn write_consensus(out: &mut MetricWriter<'_>, facts: &Facts) -> fmt::Result {
    let (config, quorum) = (&facts.config, &facts.quorum);
    out.gauge(
        "config_running_version",
        "The version of the configuration that this node runs",
        config.running,
    )?;
    out.gauge(
        "config_committed_version",
        "The newest committed version of the configuration",
        config.committed,
    )?;
    out.gauge(
        "quorum_reached",
        "1: the cluster has a quorum, and can commit changes",
        u64::from(quorum.reached),
    )?;
    out.gauge("voters", "Voters of the cluster", quorum.voters as u64)?;
    out.gauge("voters_connected", "Reachable voters, this node included", quorum.connected as u64)?;
    out.gauge("term", "The Raft term of the cluster database; it grows when a leader is lost", quorum.term)?;
    out.gauges("member_connected", "1: this member can be reached from here", &facts.members, |member| {
        ([("member", &*member.name)], u64::from(member.connected))
    })
}

fn write_vips(out: &mut MetricWriter<'_>, vips: &[VipView]) -> fmt::Result {
    let each = &mut ItemWriter { out, items: vips, labels: |vip| [("vip", &vip.name)] };
    each.gauge("vip_active", "1: this node holds the virtual address", |vip| {
        u64::from(vip.role == Role::Active)
    })?;
    each.gauge("vip_role_seconds", "For how long this node has had its role", |vip| vip.role_age_ms / 1000)?;
    each.gauge("vip_priority", "This node's priority in the election", |vip| u64::from(vip.priority))?;
    each.gauge("vip_rivals", "Other routers that claim the address at this moment", |vip| {
        vip.rivals.len() as u64
    })?;
    each.gauge(
        "vip_moved_connections",
        "Connections that still run on the former active node after a move",
        |vip| vip.moved.connections().unwrap_or_default() as u64,
    )?;
    each.counter("vip_adverts_heard", "Valid advertisements received", |vip| vip.adverts_heard)?;
    each.counter("vip_adverts_sent", "Advertisements sent", |vip| vip.adverts_sent)?;
    let discarded =
        vips.iter().flat_map(|vip| vip.discarded.iter().map(move |(why, count)| (vip, why, count)));
    out.counters(
        "vip_adverts_discarded",
        "Discarded advertisements, by reason",
        discarded,
        |(vip, why, count)| ([("vip", &*vip.name), ("reason", &**why)], *count),
    )?;
    let anomalies = vips.iter().flat_map(|vip| vip.wire.anomalies.iter().map(move |anomaly| (vip, anomaly)));
    out.counters("vip_anomalies", "Anomalies in the advertisements, by kind", anomalies, |(vip, anomaly)| {
        ([("vip", &*vip.name), ("kind", &*anomaly.name)], anomaly.count)
    })
}

fn write_spread(out: &mut MetricWriter<'_>, vips: &[VipView]) -> fmt::Result {
    let spreads: Vec<(&str, &SpreadView)> =
        vips.iter().filter_map(|vip| Some((&*vip.name, vip.spread.as_ref()?))).collect();
    if spreads.is_empty() {
        return Ok(());
    }
    let each = &mut ItemWriter { out, items: &spreads, labels: |(vip, _)| [("vip", *vip)] };
    each.gauge(
        "vip_serving_nodes",
        "Nodes that get new clients of a spread or routed address",
        |(_, spread)| spread.serving().count() as u64,
    )?;
    each.gauge("vip_share_ratio", "This node's share of a spread address, 0 to 1", |(_, spread)| {
        spread.here().map_or(0.0, |here| here.buckets as f64 / BUCKETS as f64)
    })?;
    each.gauge(
        "vip_route_offered",
        "1: this node offers the address to its routing daemon",
        |(_, spread)| u64::from(spread.here().is_some_and(|here| here.route)),
    )?;
    each.counter("vip_packets_received", "Packets from the network for the proxied ports", |(_, it)| {
        it.packets.received
    })?;
    each.counter("vip_packets_forwarded", "Received packets that were sent to another node", |(_, it)| {
        it.packets.forwarded
    })?;
    each.counter(
        "vip_packets_walked",
        "Packets that belong to no connection here, and were passed to the next node",
        |(_, it)| it.packets.walked,
    )?;
    each.counter("vip_packets_unknown", "Packets without a socket on any node", |(_, it)| it.packets.unknown)
}

fn write_services(out: &mut MetricWriter<'_>, services: &[ServiceFacts]) -> fmt::Result {
    let each = &mut ItemWriter { out, items: services, labels: |service| [("service", &service.name)] };
    each.gauge(
        "service_connections",
        "Open client connections, or the requests now at servers if the service balances by request",
        |service| service.connections,
    )?;
    each.counter("service_accepted", "Connections of clients since the start", |service| service.total)?;
    each.gauge("service_waiting", "Clients in the queue", |service| service.waiting)?;
    each.counter("service_failed", "Client connections that no server accepted", |service| service.failed)?;
    each.counter("service_log_lines_lost", "Access log lines that could not be written", |service| {
        service.unlogged
    })?;
    each.gauge("service_listen_problems", "Addresses that cannot be listened on", |service| {
        service.listen_problems.len() as u64
    })?;
    each.gauge("service_servers_usable", "Servers to which a new client may be sent", |service| {
        service.servers_usable as u64
    })?;
    each.gauge(
        "service_servers_enough",
        "How many usable servers are enough: `min_usable`, or all",
        |service| service.servers_enough as u64,
    )?;
    each.gauge("service_able", "1: clients that come to this node are served", |service| {
        u64::from(service.unable.is_none())
    })?;
    let certificates = services.iter().flat_map(|it| it.certificates.iter().map(move |shown| (it, shown)));
    out.gauges(
        "certificate_expiry_timestamp_seconds",
        "When a certificate in use expires, or one of its chain",
        certificates,
        |(service, certificate)| {
            ([("service", &*service.name), ("file", &*certificate.file)], certificate.not_after)
        },
    )
}

fn write_ends(out: &mut MetricWriter<'_>, all_timings: &[ServiceTimings]) -> fmt::Result {
    let ends = all_timings.iter().flat_map(|timing| timing.ends.iter().map(move |end| (timing, end)));
    out.counters(
        "service_ended",
        "Connections that have ended, by the `end` of the access log",
        ends,
        |(timing, (word, count))| ([("service", &*timing.service), ("end", *word)], *count),
    )
}

fn write_outcomes(out: &mut MetricWriter<'_>, all: &[ServiceTimings]) -> fmt::Result {
    let outcomes = all.iter().flat_map(|of| of.outcomes.iter().map(move |outcome| (&*of.service, outcome)));
    out.counters(
        "service_outcomes",
        "Results for clients: one for each HTTP request, and one for each connection without requests",
        outcomes,
        |(service, (outcome, count))| {
            (
                [("service", service), ("outcome", outcome.class().as_str()), ("cause", outcome.cause())],
                *count,
            )
        },
    )?;
    let with_own: Vec<_> = all.iter().filter(|of| of.local_to_client > 0).collect();
    let each = &mut ItemWriter { out, items: &with_own, labels: |of| [("service", &of.service)] };
    each.counter("service_local_request_bytes", "Bytes of the requests that went to no server", |of| {
        of.local_from_client
    })?;
    each.counter(
        "service_local_response_bytes",
        "Bytes of static files and of Cygnet's own responses",
        |of| of.local_to_client,
    )
}

fn write_tls_failures(out: &mut MetricWriter<'_>, all: &[ServiceTimings]) -> fmt::Result {
    let failures =
        all.iter().flat_map(|of| of.tls_failures.iter().map(move |failure| (&of.service, failure)));
    out.counters(
        "service_tls_failures",
        "TLS handshakes of clients that have failed",
        failures,
        |(service, (cause, count))| ([("service", service.as_str()), ("cause", *cause)], *count),
    )
}

fn write_timings(out: &mut MetricWriter<'_>, all_timings: &[ServiceTimings]) -> fmt::Result {
    let mut histogram = |name: &str, help: &str, of: fn(&ServiceTimings) -> &Distribution| {
        out.histograms(name, help, all_timings, |timing| ([("service", &*timing.service)], of(timing)))
    };
    histogram("service_connect_seconds", "Time to connect to a server", |timing| &timing.connect)?;
    histogram(
        "service_first_byte_seconds",
        "Time from the connect, or from each HTTP request, to the server's first byte",
        |timing| &timing.first_byte,
    )?;
    histogram("service_duration_seconds", "How long connections lasted", |timing| &timing.duration)
}

fn write_servers(out: &mut MetricWriter<'_>, servers: &[ServerView]) -> fmt::Result {
    let each = &mut ItemWriter {
        out,
        items: servers,
        labels: |server| [("service", &server.service), ("server", &server.name)],
    };
    each.gauge("server_usable", "1: the server may get new clients", |server| u64::from(server.is_usable()))?;
    each.gauge("server_drained", "1: the server is drained", |server| {
        u64::from(server.admin == Admin::Drain)
    })?;
    each.gauge("server_ejected", "1: a passive check has taken the server out of the rotation", |server| {
        u64::from(server.ejected.is_some())
    })?;
    each.gauge("server_connections", "Open connections to the server", |server| server.connections)?;
    each.counter("server_connected", "Connections made to the server", |server| server.total)?;
    each.counter("server_failed", "Failed attempts to connect to the server", |server| server.failed)?;
    each.counter("server_sent_bytes", "Bytes from clients to the server", |server| server.to_server)?;
    each.counter("server_received_bytes", "Bytes from the server to clients", |server| server.to_client)?;
    out.gauges(
        "server_state",
        "1 for the current state of a server; the others are absent",
        servers,
        |server| {
            (
                [("service", &*server.service), ("server", &*server.name), ("state", server.health.word())],
                1_u64,
            )
        },
    )
}

fn write_responses(out: &mut MetricWriter<'_>, counts: &[ResponseCount], wanted: Wanted) -> fmt::Result {
    let classes = counts.iter().filter(|count| wanted.servers || count.server.is_none()).flat_map(|count| {
        let of_class = move |(class, number)| (&*count.service, count.server.as_deref(), class, number);
        CLASSES.into_iter().zip(count.by_class).map(of_class)
    });
    out.counters(
        "service_responses",
        "HTTP responses to clients by status class, including Cygnet's own",
        classes.clone().filter(|(_, server, ..)| server.is_none()),
        |(service, _, class, number)| ([("service", service), ("class", class)], number),
    )?;
    out.counters(
        "server_responses",
        "The server's HTTP responses by status class, and the 502 and 504 for requests that it has failed",
        classes.filter_map(|(service, server, class, number)| Some((service, server?, class, number))),
        |(service, server, class, number)| {
            ([("service", service), ("server", server), ("class", class)], number)
        },
    )
}

fn write_host_names(out: &mut MetricWriter<'_>, facts: &Facts) -> fmt::Result {
    out.gauge("names_failing", "Host names of servers that do not resolve", facts.names.len() as u64)?;
    out.gauges("name_failing_seconds", "For how long a host name has not resolved", &facts.names, |failing| {
        ([("name", &*failing.name)], failing.for_ms / 1000)
    })
}

fn write_hooks(out: &mut MetricWriter<'_>, hooks: &[HookView], facts: &Facts) -> fmt::Result {
    let each = &mut ItemWriter { out, items: hooks, labels: |hook| [("hook", &hook.name)] };
    each.gauge("hook_waiting", "Events for which the hook has yet to run", |hook| hook.waiting as u64)?;
    each.gauge("hook_failing", "1: the hook's last run on this node has failed", |hook| {
        u64::from(facts.failing_hooks.iter().any(|failing| failing.name == hook.name))
    })
}

fn write_clients(out: &mut MetricWriter<'_>, soft: &SoftFacts) -> fmt::Result {
    out.gauge("clients_remembered", "Entries in the table of sticky clients", soft.clients)?;
    out.gauge("clients_remembered_max", "Capacity of the table of sticky clients", soft.clients_max)?;
    out.counters(
        "clients_evicted",
        "Sticky clients that were evicted from the full table",
        [soft],
        |soft| ([], soft.evicted),
    )?;
    out.counters(
        "clients_unshared",
        "Sticky clients that were not replicated: too many at once",
        [soft],
        |soft| ([], soft.dropped),
    )
}

/// Writes metric families with a value for each of the same items.
struct ItemWriter<'o, 'e, 'i, T, const N: usize> {
    out: &'o mut MetricWriter<'e>,
    items: &'i [T],
    labels: fn(&'i T) -> [(&'static str, &'i str); N],
}

impl<'i, T, const N: usize> ItemWriter<'_, '_, 'i, T, N> {
    fn gauge<V: EncodeGaugeValue>(&mut self, name: &str, help: &str, of: impl Fn(&T) -> V) -> fmt::Result {
        self.out.gauges(name, help, self.items, |item: &'i T| ((self.labels)(item), of(item)))
    }

    fn counter<V: EncodeCounterValue>(
        &mut self,
        name: &str,
        help: &str,
        of: impl Fn(&T) -> V,
    ) -> fmt::Result {
        self.out.counters(name, help, self.items, |item: &'i T| ((self.labels)(item), of(item)))
    }
}

/// The metrics of services that the kernel forwards.
fn write_forwarding(out: &mut MetricWriter<'_>, forward: &ForwardFacts, facts: &Facts) -> fmt::Result {
    let connections = &forward.connections;
    out.gauge("kernel_connections", "Connections that this node's kernel forwards now", connections.own)?;
    out.gauge(
        "kernel_table_entries",
        "Connections in the host's table, of all programs",
        forward.table_entries,
    )?;
    out.gauge(
        "kernel_table_max",
        "Capacity of the host's table; when it is full, new connections fail",
        forward.table_max,
    )?;
    let nodes = connections
        .nodes
        .iter()
        .filter_map(|node| Some((facts.members.iter().find(|member| member.id == node.node)?, node)));
    let nodes: Vec<_> = nodes.collect();
    out.gauges(
        "kernel_connections_known",
        "Forwarded connections of which the member has a copy",
        &nodes,
        |(member, node)| ([("member", &*member.name)], node.knows),
    )?;
    out.gauges(
        "kernel_behind_seconds",
        "Age of the oldest connection of which the member has no copy",
        &nodes,
        |(member, node)| ([("member", &*member.name)], Duration::from_millis(node.behind_ms).as_secs_f64()),
    )?;
    // Prometheus prefers seconds, but existing dashboards use this metric.
    out.gauges(
        "kernel_behind_milliseconds",
        "`cygnet_kernel_behind_seconds` in milliseconds, for older dashboards",
        &nodes,
        |(member, node)| ([("member", &*member.name)], node.behind_ms),
    )
}

/// Writes metric families.
struct MetricWriter<'e>(DescriptorEncoder<'e>);

type Labelled<'l, const N: usize, V> = ([(&'static str, &'l str); N], V);

impl MetricWriter<'_> {
    fn gauge(&mut self, name: &str, help: &str, value: impl EncodeGaugeValue + Copy) -> fmt::Result {
        self.gauges(name, help, [()], |()| ([], value))
    }

    /// Writes a gauge with a value for each item.
    fn gauges<'l, T, V: EncodeGaugeValue, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        items: impl IntoIterator<Item = T>,
        value: impl Fn(T) -> Labelled<'l, N, V>,
    ) -> fmt::Result {
        let values = items.into_iter().map(value);
        self.family(name, help, MetricType::Gauge, values, |mut metric, value| metric.encode_gauge(&value))
    }

    /// Writes a counter with a value for each item. Counters only grow since the node's start; `_total` is
    /// appended to the name.
    fn counters<'l, T, V: EncodeCounterValue, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        items: impl IntoIterator<Item = T>,
        value: impl Fn(T) -> Labelled<'l, N, V>,
    ) -> fmt::Result {
        let values = items.into_iter().map(value);
        self.family(name, help, MetricType::Counter, values, |mut metric, value| {
            metric.encode_counter::<NoLabelSet, V, f64>(&value, None)
        })
    }

    /// Writes a histogram for each item.
    fn histograms<'l, T, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        items: impl IntoIterator<Item = T>,
        value: impl Fn(T) -> Labelled<'l, N, &'l Distribution>,
    ) -> fmt::Result {
        let values = items.into_iter().map(value);
        self.family(name, help, MetricType::Histogram, values, |mut metric, spread| {
            let bounds = BOUNDS.iter().map(Duration::as_secs_f64).chain([f64::INFINITY]);
            let buckets: Vec<(f64, u64)> = bounds.zip(spread.counts).collect();
            let count = spread.counts.iter().sum();
            metric.encode_histogram::<NoLabelSet>(spread.total.as_secs_f64(), count, &buckets, None)
        })
    }

    fn family<'l, V, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        values: impl Iterator<Item = Labelled<'l, N, V>>,
        write: impl Fn(MetricEncoder<'_>, V) -> fmt::Result,
    ) -> fmt::Result {
        let mut values = values.peekable();
        if values.peek().is_none() {
            return Ok(());
        }
        let mut metric = self.0.encode_descriptor(name, help, None, kind)?;
        values.try_for_each(|(labels, value)| write(metric.encode_family(&labels)?, value))
    }
}
