//! Opens the replicated log, the data path and the elections, in this order.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use cygnet_base::events::EventLog;
use cygnet_base::release::{self, RELEASE};
use cygnet_config::model::{Member, NodeConfig, Source};
use cygnet_config::virtual_source;
use cygnet_ha::consensus;
use cygnet_ha::state::Bans;
use cygnet_ha::vip::driver::{Connections, DriverSettings, SendMessage, VipHandle};
use cygnet_netlink::guard::Guard;
use cygnet_netlink::process::alarm::Alarm;
use cygnet_netlink::process::{atomic_file, descriptors};
use cygnet_traffic::clients::ClientTable;
use cygnet_traffic::plan::Registry;
use cygnet_traffic::proxy::{self, InheritedSockets, QuicSettings, Workers};
use cygnet_traffic::tls::{KeptCertificates, Tickets};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::base::beat::Beat;
use crate::base::process::open_files;
use crate::features::certificates::lifecycle::CertificatesInUse;
use crate::features::cluster::identity;
use crate::features::health::Monitor;
use crate::features::http3;
use crate::features::local_files::lifecycle::RuleFilesInUse;
use crate::operations::configuration::preflight::peer_handler;
use crate::operations::upgrade::Inheritance;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::meter::Meter;
use crate::shared::observer::Observer;
use crate::shared::replica::{Overlay, Replica, Replicated};
use crate::shared::running::Running;
use crate::shared::state_files::StateFiles;
use crate::types::report::Phase;

/// How long reading the stored state may take: a full client table takes about a second.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(10);

/// The parts on which the features are built.
pub(super) struct Parts {
    pub(super) node: NodeContext,
    pub(super) traffic: Option<Arc<Traffic>>,
    pub(super) security: Option<Arc<consensus::Security>>,
    pub(super) kept: Arc<KeptCertificates>,
    pub(super) health: Monitor,
    pub(super) overlay: Overlay,
    pub(super) bans: watch::Receiver<Arc<Bans>>,
    pub(super) sockets: InheritedSockets,
    /// The connections that a move keeps.
    pub(super) moved: Connections,
}

/// Opens the log, the data path and the elections. If one fails, those that were opened are closed again.
pub(super) async fn open(
    config: &Arc<NodeConfig>,
    events: EventLog,
    running: watch::Receiver<Arc<Running>>,
    inheritance: Inheritance,
) -> anyhow::Result<Parts> {
    let Some(own) = config.members.iter().find(|member| member.name == config.name) else {
        bail!("{} is not among the members of the cluster", config.name);
    };
    let alarm = Alarm::new().context("cannot create a timer")?;
    let clients = (!own.witness).then(|| Arc::new(ClientTable::default()));
    let tickets = (!own.witness).then(|| Tickets::random().map(Arc::new)).transpose()?;
    let kept: Arc<KeptCertificates> = Arc::default();
    let (replica, mut replicated) = Replica::new(clients.clone(), tickets.clone(), Arc::clone(&kept));
    let overlay = replica.overlay();
    let bans = replica.committed_bans();
    let Inheritance { sockets, peers, state: inherited, sticky, release: old_release, udp_flows } =
        inheritance;
    kept.inherited.store(Arc::new(inherited.of::<CertificatesInUse>().unwrap_or_default()));
    if !inherited.is_upgrade()
        && let Err(error) = atomic_file::remove_drafts(&config.state_dir)
    {
        tracing::debug!(%error, "cannot remove the drafts in the state directory");
    }
    let security = identity::security(config)?;
    let quic =
        http3::settings::of(config, own, security.as_deref()).context("cannot derive the secret of QUIC")?;
    let moved = Connections::default();
    let parts = (replica, peer_handler(config, running.clone(), &kept), security.clone());
    let log = open_log(config, own, &events, parts, (peers, old_release))?;
    // After a timeout or a failure of the log's thread, no state has been delivered yet; the reconciler checks again.
    let _ = timeout(RESTORE_TIMEOUT, replicated.changed()).await;
    if let Some((clients, file)) = clients.as_ref().zip(sticky)
        && let Err(error) =
            tokio::task::block_in_place(|| crate::operations::upgrade::sticky::import(clients, file))
    {
        tracing::warn!(%error, "cannot take the sticky clients over");
    }
    let mut checked = refuse_a_virtual_source(config, &replicated.borrow());
    if inherited.is_upgrade() {
        checked = checked.and_then(|()| refuse_distant_members(&log));
    }
    let parts = checked.and_then(|()| {
        clients
            .zip(tickets)
            .map(|(clients, tickets)| {
                let shared = (clients, tickets, Arc::clone(&kept));
                let traffic = open_traffic(config, &events, shared, sockets.clone(), quic)?;
                if let Some(flows) = udp_flows {
                    traffic.workers.udp().await_flows();
                    // Datagrams wait while the flows' sockets arrive. Twice their number leaves room for the others.
                    descriptors::grow_table(2 * flows);
                }
                let vips = open_elections(config, &events, &log, inherited.held.clone(), moved.clone())?;
                Ok((traffic, vips))
            })
            .transpose()
    });
    let parts = match parts {
        Ok(parts) => parts,
        Err(error) => {
            log.stop().await;
            return Err(error);
        }
    };
    let (traffic, vips) = parts.unzip();
    if let (Some(traffic), Some(contents)) = (&traffic, inherited.of::<RuleFilesInUse>()) {
        traffic.registry.inherit_rule_files(contents.0);
    }
    // Nodes with plain links share no secret, and keep the default key.
    let authority = security.as_ref().and_then(|security| security.credentials().signer);
    if let (Some(traffic), Some(Ok(key))) = (&traffic, authority.map(|authority| authority.cookie_key())) {
        traffic.registry.use_cookie_key(key);
    }
    let started = Instant::now();
    let files =
        Arc::new(StateFiles::new(&config.state_dir, inherited.of::<StateFiles>().unwrap_or_default()));
    let health = Monitor::restore(config, started, &files, &inherited);
    let node = NodeContext {
        beat: Beat::new(started, alarm),
        config: Arc::clone(config),
        started,
        events,
        files,
        log,
        replicated,
        running,
        vips,
        phase: watch::Sender::new(Phase::Starting),
        observer: Observer::new(inherited.of::<NodeContext>().unwrap_or_default()).into(),
        inherited,
    };
    Ok(Parts { node, traffic: traffic.map(Arc::new), security, kept, health, overlay, bans, sockets, moved })
}

/// Refuses an upgrade after which this node would have no link with a member.
fn refuse_distant_members(log: &consensus::Handle) -> anyhow::Result<()> {
    for (name, theirs) in log.member_releases() {
        if let Err(too_far) = release::check(theirs) {
            anyhow::bail!(
                "{name} is {too_far}; bring it to the release that this node runs now, and then try again"
            );
        }
    }
    Ok(())
}

fn open_log(
    config: &Arc<NodeConfig>,
    own: &Member,
    events: &EventLog,
    (replica, preflight, security): (Replica, consensus::Preflight, Option<Arc<consensus::Security>>),
    (listening, old_release): (Vec<TcpListener>, Option<u32>),
) -> anyhow::Result<consensus::Handle> {
    let settings = consensus::Settings {
        cluster: config.cluster.clone(),
        id: own.id,
        members: config.members.iter().map(to_consensus_member).collect(),
        learners: config.members.iter().filter(|member| !member.voter).map(|member| member.id).collect(),
        begin: identity::start_mode(config)?,
        security,
        // The old process of an upgrade may still have to continue with this log.
        release: old_release.unwrap_or(RELEASE),
        state_dir: config.state_dir.clone(),
        limits: config.storage,
        events: events.clone(),
    };
    // The links have their own thread: busy control threads would cost the quorum. It runs until the process ends.
    let links = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("links")
        .enable_all()
        .build();
    let _entered = Box::leak(Box::new(links.context("cannot start the thread for the links")?)).enter();
    let log = consensus::Handle::start_on(settings, Box::new(replica), preflight, listening)
        .map_err(|error| identity::explain_denied(config, error.into()))?;
    identity::remember(config, own)?;
    Ok(log)
}

fn to_consensus_member(member: &Member) -> consensus::Member {
    consensus::Member {
        id: member.id,
        name: member.name.clone(),
        address: member.address,
        more: member.more.clone(),
        witness: member.witness,
    }
}

/// Refuses a source address that is virtual. This is the one mistake in the node's file that only shows
/// together with the cluster's configuration. Such a node would break every session with a server when the
/// address moves, so it does not start.
fn refuse_a_virtual_source(config: &NodeConfig, replicated: &Replicated) -> anyhow::Result<()> {
    // If this program cannot parse the text, the reconciler reports it. The node starts, so that the text can
    // be replaced.
    let Ok(cluster) = crate::shared::parsed::cluster(&replicated.text(), "cluster.toml") else {
        return Ok(());
    };
    virtual_source(config, &cluster).map_or(Ok(()), |problem| Err(anyhow!("{problem}")))
}

fn open_traffic(
    config: &NodeConfig,
    events: &EventLog,
    (clients, tickets, kept): (Arc<ClientTable>, Arc<Tickets>, Arc<KeptCertificates>),
    sockets: InheritedSockets,
    quic: QuicSettings,
) -> anyhow::Result<Traffic> {
    open_files::raise(events);
    let settings = proxy::Settings {
        workers: config.workers,
        events: events.clone(),
        inherited: sockets,
        state_dir: Some(config.state_dir.clone()),
        quic,
        ..proxy::Settings::default()
    };
    let workers = Workers::start(settings, &clients).context("cannot start the workers")?;
    let registry = Registry::new(config.workers).sealing_with(tickets).with_certificates(kept);
    Ok(Traffic { registry, clients, workers, meter: Meter::default() })
}

fn open_elections(
    config: &NodeConfig,
    events: &EventLog,
    log: &consensus::Handle,
    succeeds: Option<BTreeSet<String>>,
    connections: Connections,
) -> anyhow::Result<VipHandle> {
    let own_fixed = match &config.source {
        Source::Auto => Vec::new(),
        Source::Fixed(addresses) => addresses.clone(),
    };
    // The guard runs the very same file, even if a package upgrade has replaced it under its name. A node
    // without an interface for virtual addresses never holds one, and needs no guard.
    let holds = config.interface.is_some() || config.per_vip.values().any(|vip| vip.interface.is_some());
    let guard = holds
        .then(|| Guard::spawn(Path::new("/proc/self/exe"), &["guard"]).context("cannot start the guard"))
        .transpose()?;
    let sender = log.clone();
    let send_message: SendMessage = Box::new(move |to, message| sender.send_election(to, message));
    let settings = DriverSettings {
        guard,
        events: events.clone(),
        own_fixed,
        send_message: Some(send_message),
        succeeds,
        connections,
    };
    VipHandle::start(settings).context("cannot start the elections; they need CAP_NET_ADMIN and CAP_NET_RAW")
}
