//! A pair with its client and servers, and the CPU time of one round of its load.

use std::fs::File;
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cygnet_lab::cpu::{self, Sample};
use cygnet_lab::net::Lab;
use cygnet_lab::pair::{BALANCERS, CLIENT};
use cygnet_lab::{enter, inside};

use super::network::{self, CLIENT_ADDRESS, SERVER_HOST};
use super::nodes::{self, Nodes};
use super::wakeups::Wakeups;
use super::{PairArgs, Usage, shared_core};
use crate::load::{self, Load, Nobody, Until};
use crate::peers::Setup;
use crate::process::Running;
use crate::request::Request;
use crate::sandbox::SERVERS;
use crate::workload::USED_PORTS;
use crate::{Workload, access_log, origin};

/// The work of the start must not count as work at rest.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// keepalived announces the address again after 5 s, which costs as much as a minute of its rest.
const PEER_SETTLE_TIME: Duration = Duration::from_millis(5_500);
/// How long a port stays in TIME_WAIT.
const TIME_WAIT: Duration = Duration::from_secs(60);
/// Long enough to fill the pools.
const WARM_UP: Duration = Duration::from_millis(300);
/// Cygnet reuses a connection for a POST only once its server has left one open for 3 s.
const UPLOAD_WARM_UP: Duration = Duration::from_secs(4);

pub(super) struct Deployment {
    workload: Workload,
    request: Request,
    /// [`Nobody`] until the warm-up.
    load: Box<dyn Load>,
    nodes: Nodes,
    /// The servers that are not our own threads.
    servers: Vec<Running>,
    access_log: Option<File>,
    /// When the first ports were used up, in the loads that do so.
    prepared: Instant,
    lab: Lab,
    _open_connections: Vec<TcpStream>,
    _folder: tempfile::TempDir,
}

impl Deployment {
    /// Builds the hosts and starts all programs. From then on, the calling thread is the client.
    pub(super) fn start(args: PairArgs) -> Result<Self> {
        let PairArgs { contender, workload } = args;
        enter::prepare()?;
        let lab = network::build(workload)?;
        let folder = tempfile::tempdir().context("cannot make a folder")?;
        let setup = Setup { workers: 1, client: CLIENT_ADDRESS, ..Setup::prepare(workload, folder.path())? };
        let servers = inside::call(SERVER_HOST, || origin::start(&setup))?;
        inside::enter(CLIENT)?;
        let nodes = Nodes::start(&lab, contender, &setup)?;

        let request = setup.request()?;
        let prepared = Instant::now();
        let mut open_connections = Vec::new();
        match workload {
            Workload::ConnectionOpenPorts => open_connections = occupy_ports()?,
            Workload::ConnectionTimeWait => {
                load::open(workload, &request)?.run(Until::Operations(USED_PORTS as u64))?;
            }
            _ => {}
        }
        let access_log = setup.access_log().map(File::open).transpose().context("no access log")?;
        thread::sleep(if contender.is_peer() { PEER_SETTLE_TIME } else { SETTLE_TIME });
        Ok(Self {
            workload,
            request,
            load: Box::new(Nobody),
            nodes,
            servers,
            access_log,
            prepared,
            lab,
            _open_connections: open_connections,
            _folder: folder,
        })
    }

    /// Moves all programs to the core that the pairs share, and measures them there before any client has come.
    pub(super) fn rest(&mut self, time: Duration) -> Result<Usage> {
        shared_core::confine(std::process::id())?;
        self.measure(time)
    }

    pub(super) fn warm_up(&mut self) -> Result<()> {
        self.load = load::open(self.workload, &self.request)?;
        let time = match self.workload {
            // A burst is meant to find no connection in TIME_WAIT, and each takes as long as a round.
            Workload::Burst => return Ok(()),
            Workload::SiteUpload => UPLOAD_WARM_UP,
            _ => WARM_UP,
        };
        self.load.run(Until::Time(time))?;
        Ok(())
    }

    pub(super) fn round(&mut self, time: Duration) -> Result<Usage> {
        if let Some(log) = &mut self.access_log {
            access_log::skip(log)?;
        }
        let usage = self.measure(time)?;
        ensure!(
            self.workload != Workload::ConnectionTimeWait || self.prepared.elapsed() < TIME_WAIT,
            "the ports have begun to leave TIME_WAIT: run fewer contenders or rounds, or use an idle machine"
        );
        ensure!(usage.done.operations > 0 || self.workload == Workload::Rest, "no operation has succeeded");
        if let Some(log) = &mut self.access_log {
            access_log::expect_lines(log, usage.done.operations)?;
        }
        Ok(usage)
    }

    pub(super) fn check_holder(&self) -> Result<()> {
        ensure!(nodes::is_first_active(&self.lab)?, "the virtual address has moved");
        Ok(())
    }

    fn measure(&mut self, time: Duration) -> Result<Usage> {
        let node_pids = self.nodes.pids();
        let server_pids: Vec<u32> = self.servers.iter().map(Running::pid).collect();
        let wakeups = Wakeups::read(&node_pids)?;
        let servers = samples(&server_pids)?;
        let began = Instant::now();
        let nodes = samples(&node_pids)?;
        let own_ns = cpu::own();

        let done = self.load.run(Until::Time(time))?;

        let own_ns = cpu::own() - own_ns;
        let elapsed = began.elapsed();
        Ok(Usage {
            done,
            elapsed,
            nodes_ns: spent_since(&node_pids, &nodes)?,
            ends_ns: own_ns + spent_since(&server_pids, &servers)?,
            wakeups: Wakeups::read(&node_pids)?.since(&wakeups),
        })
    }
}

fn samples(pids: &[u32]) -> Result<Vec<Sample>> {
    pids.iter().copied().map(Sample::take).collect()
}

fn spent_since(pids: &[u32], earlier: &[Sample]) -> Result<u64> {
    Ok(samples(pids)?.iter().zip(earlier).map(|(now, earlier)| now.since(earlier)).sum())
}

/// Opens connections from the active node to the first server. They bypass the proxy, which would need 30,000
/// descriptors for them, more than the usual limit.
fn occupy_ports() -> Result<Vec<TcpStream>> {
    inside::call(BALANCERS[0], || (0..USED_PORTS).map(|_| load::connect(SERVERS[0])).collect())
}
