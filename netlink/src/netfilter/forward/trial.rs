//! Checks that the kernel supports all rules, in a transaction that is made to fail. A missing module is then named at
//! the start, not when it is needed.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::time::Duration;

use super::plan::{Host, Plan, RuleSpec, plan};
use super::rate::new_clients;
use super::router::Guarded;
use super::rules::{write_all, write_rule};
use super::{Access, BUCKETS, Buckets, Network, Proxied, Rate, Service, Settings, direct, tap, unknown};
use crate::netfilter::conntrack::Transport;
use crate::netfilter::nft::counter::new_counter;
use crate::netfilter::nft::objects::{delete_table, new_chain, new_table};
use crate::netfilter::nft::{Batch, Family, Kernel, Table};

/// The table of the trial, which is never committed.
const TRIAL: Table = Table { name: "cygnet_trial", mark: "" };
/// The trial ends by deleting the table of this family, which does not exist.
const MISSING: Family = Family::Arp;

/// Services that use every kind of rule.
fn services() -> [Service; 2] {
    let (v4, v6) = (Ipv4Addr::LOCALHOST, Ipv6Addr::LOCALHOST);
    [Transport::Tcp, Transport::Udp].map(|transport| Service {
        name: String::new(),
        transport,
        listen: vec![SocketAddr::from((v4, 0)).into(), SocketAddr::from((v6, 0)).into()],
        with_port: true,
        buckets: Buckets {
            v4: vec![SocketAddrV4::new(v4, 0); BUCKETS],
            v6: vec![SocketAddrV6::new(v6, 0, 0, 0); BUCKETS],
        },
        servers: Vec::<SocketAddr>::new(),
        same_port: BTreeSet::new(),
        local_servers: vec![(v4, 0).into(), (v6, 0).into()],
        sources: Vec::<IpAddr>::new(),
        clients: Some(Access {
            entries: vec![(true, Network { address: v4.into(), prefix: 8 })],
            otherwise: false,
        }),
        rate: Some(Rate { connections: 1, within: Duration::from_secs(1) }),
        transparent: (transport == Transport::Tcp).then(|| [String::from("lo")].into()),
        direct: None,
        trials: Vec::new(),
        is_pending: false,
        logged: false,
    })
}

/// # Errors
/// A feature is missing; the error names the remedy.
pub(super) fn run(settings: &Settings) -> io::Result<()> {
    let services = services();
    let interfaces = BTreeSet::from([String::from("lo")]);
    let guarded = Guarded::From(interfaces.clone());
    let host = Host {
        udp_ports: &settings.udp_ports,
        interfaces: &interfaces,
        guarded: &guarded,
        former: &BTreeSet::new(),
        held: Some(&BTreeSet::new()),
        copy_timeout: Duration::from_secs(1),
    };
    let ends: BTreeSet<_> = services[0].listen.iter().map(|at| (Transport::Tcp, *at)).collect();
    let sources = ends.iter().map(|(_, at)| at.ip()).collect();
    let proxied = Proxied { listen: ends.clone(), servers: ends, sources };
    let mut batch = Batch::new(TRIAL);
    // The sequence number after each part, and what the part needs.
    let mut parts = Vec::new();
    for family in [Family::Ip, Family::Ip6] {
        new_table(&mut batch, family);
        parts.push((batch.sequence(), "nf_tables"));
        let mut plan = plan(&services, family, &host)?;
        proxied.exempt(&mut plan, family, &services);
        tap::add_chains(&mut plan, RuleSpec::CaptureProbeReplies(0));
        plan.counters.iter().for_each(|name| new_counter(&mut batch, family, name));
        plan.rates.iter().for_each(|(name, rate)| new_clients(&mut batch, family, name, *rate));
        unknown::new_sets(&mut batch, family);
        for chain in &plan.chains {
            new_chain(&mut batch, family, &chain.name, chain.hook);
            let is_nat = chain.hook.is_some_and(|hook| hook.kind == "nat");
            parts.push((batch.sequence(), if is_nat { "nft_chain_nat" } else { "nf_tables" }));
            for spec in &chain.rules {
                write_rule(&mut batch, family, &chain.name, spec);
                parts.push((batch.sequence(), module(spec)));
            }
        }
    }
    finish(batch, &parts)
}

/// Whether the kernel has conntrack labels, which a kernel can be built without.
pub(super) fn has_labels() -> bool {
    let (mut batch, mut plan) = (Batch::new(TRIAL), Plan::default());
    plan.label_fins();
    new_table(&mut batch, Family::Ip);
    write_all(&mut batch, Family::Ip, &plan);
    finish(batch, &[]).is_ok()
}

/// Checks without any effect that the kernel supports direct server return.
///
/// # Errors
/// A feature is missing; the error names the remedy.
pub fn run_direct() -> io::Result<()> {
    let services = services().map(|service| Service { direct: Some(BTreeSet::new()), ..service });
    let mut batch = Batch::new(TRIAL);
    direct::write(&mut batch, &direct::Wanted::trial(&services))?;
    let parts = [(batch.sequence(), "nft_fwd_netdev")];
    finish(batch, &parts)
}

/// `parts`: the sequence number after each part, and what the part needs.
fn finish(mut batch: Batch, parts: &[(u32, &str)]) -> io::Result<()> {
    delete_table(&mut batch, MISSING);
    let last = batch.sequence();
    let answer = Kernel::connect(TRIAL)?.exchange(&batch.finish())?;
    match answer.refused {
        Some((sequence, libc::ENOENT)) if sequence == last => Ok(()),
        Some((_, libc::EPERM | libc::EACCES)) => {
            let what = "the process may not change nf_tables: it needs CAP_NET_ADMIN";
            Err(io::Error::new(io::ErrorKind::PermissionDenied, what))
        }
        Some((sequence, code)) => {
            let module =
                parts.iter().find(|(until, _)| sequence <= *until).map_or("nf_tables", |(_, module)| module);
            let error = io::Error::from_raw_os_error(code);
            let what = format!(
                "the kernel cannot forward connections by itself: it refuses what its module {module} does \
                 ({error}). Try `modprobe {module}`; it may be in a package of additional modules"
            );
            Err(io::Error::new(io::ErrorKind::Unsupported, what))
        }
        None => Err(io::Error::other("no response from nf_tables")),
    }
}

/// The module that a rule needs first.
fn module(spec: &RuleSpec) -> &'static str {
    match spec {
        RuleSpec::Dnat { .. } => "nft_hash",
        RuleSpec::Source { .. } => "nft_nat",
        RuleSpec::Limit(..) => "nft_limit",
        RuleSpec::AcceptOwnSockets => "nft_socket",
        RuleSpec::Report(_)
        | RuleSpec::AcceptKnown
        | RuleSpec::AcceptKnownOrUntracked
        | RuleSpec::AcceptMasqueraded
        | RuleSpec::AcceptTranslated => "nft_ct",
        RuleSpec::Untrack(..) | RuleSpec::UntrackBetween(..) => "nft_ct",
        RuleSpec::AcceptPeerZone | RuleSpec::ZoneFromPeer(_) => "nft_ct",
        RuleSpec::ZoneToPeer(_) => "nft_fib",
        RuleSpec::CaptureProbeReplies(_) => "nft_log",
        RuleSpec::MasqueradeOwn(_) => "nft_masq",
        RuleSpec::Refuse => "nft_reject",
        _ => "nf_tables",
    }
}
