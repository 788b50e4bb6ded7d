//! Connects the state machine to the log, the state directory, the authorities and the data path.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::ClusterConfig;
use cygnet_config::shortened;
use cygnet_ha::clock::unix_s;
use cygnet_ha::consensus::Status;
use cygnet_ha::events::Severity;
use cygnet_ha::state::AcmeRecords;
use cygnet_ha::time::Time;
use cygnet_ha::vip::Role;
use cygnet_traffic::tls::KeptCertificates;
use futures_util::FutureExt;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;

use super::client::Client;
use super::core::{Action, Notice, Renewer, View};
use super::job::Context;
use super::ledger::Unshared;
use super::publish::Publisher;
use super::step::{Cause, Outcome, StepError, Task};
use super::wanted::{Demand, Duty, Wanted};
use super::{Acme, Request};
use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::state_file;
use crate::features::dns;
use crate::shared::context::NodeContext;
use crate::types::acme::{AcmeCertificate, AcmeReport};
use crate::types::report::{NodeReport, Phase};

/// The file with the writes that the log lacks, in the state directory.
const FILE: &str = "acme.json";
/// The interval between polls of the state machine while an order is in progress, and otherwise.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum age of another node's report, ms. An older one may be from before the nodes were separated.
const REPORT_AGE_MAX_MS: u64 = 2000;
/// Maximum number of operators' requests that wait.
const REQUESTS_MAX: usize = 16;

pub(crate) struct Driver {
    node: Arc<NodeContext>,
    client: Client,
    publisher: Publisher,
    renewer: Renewer,
    records: watch::Receiver<Arc<AcmeRecords>>,
    /// The configuration from which `demand` was made.
    cluster: Arc<ClusterConfig>,
    demand: Demand,
    /// The content of the file.
    saved: Unshared,
    steps: JoinSet<(String, Result<Outcome, StepError>)>,
    certificates: watch::Sender<Vec<AcmeCertificate>>,
    report: watch::Sender<AcmeReport>,
    requests: mpsc::Receiver<Request>,
}

impl Driver {
    /// Passes the known certificates to the data path at once, so that the first plan has them.
    pub(crate) fn new(node: Arc<NodeContext>, kept: Arc<KeptCertificates>) -> (Self, Acme) {
        let (sender, requests) = mpsc::channel(REQUESTS_MAX);
        let mut driver = Self {
            client: Client { log: node.log.clone(), kept: Arc::clone(&kept) },
            publisher: Publisher::new(Arc::clone(&node), kept),
            renewer: Renewer::default(),
            records: node.log.acme_records(),
            cluster: Arc::default(),
            demand: Demand::default(),
            saved: Unshared::new(),
            steps: JoinSet::new(),
            certificates: watch::Sender::default(),
            report: watch::Sender::default(),
            requests,
            node,
        };
        driver.follow_log();
        driver.load();
        driver.publish();
        let acme = Acme {
            certificates: driver.certificates.subscribe(),
            report: driver.report.subscribe(),
            requests: sender,
        };
        (driver, acme)
    }

    /// Runs until it is dropped. While an earlier process of this node is in charge, it only publishes.
    pub(crate) async fn run(mut self, mut caught_up: watch::Receiver<bool>) {
        let mut phase = self.node.phase.subscribe();
        let (mut running, mut owns_file) = (self.node.running.clone(), false);
        loop {
            let cluster = Arc::clone(&running.borrow_and_update().configured);
            if !Arc::ptr_eq(&cluster, &self.cluster) {
                (self.demand, self.cluster) = (Demand::of(&cluster), cluster);
            }
            if !owns_file && *phase.borrow_and_update() != Phase::Starting {
                owns_file = true;
                self.load();
            }
            let is_ready = owns_file && *caught_up.borrow_and_update() && self.node.vips.is_some();
            if self.turn(is_ready).await {
                continue;
            }
            let is_used = !self.demand.certificates.is_empty() || !self.renewer.report().is_empty();
            let interval = if self.renewer.is_busy() { BUSY_INTERVAL } else { IDLE_INTERVAL };
            tokio::select! {
                Ok(()) = self.records.changed() => self.follow_log(),
                Ok(()) = running.changed() => {}
                Ok(()) = phase.changed(), if !owns_file => {}
                Some(Ok((id, result))) = self.steps.join_next() => self.finish(&id, result),
                Some((name, reply)) = self.requests.recv() => {
                    // The caller may have gone.
                    let _ = reply.send(self.request(&name, is_ready));
                }
                () = sleep(interval), if is_used => {}
                else => return std::future::pending().await,
            }
        }
    }

    /// Polls the state machine, and carries out its actions. Returns whether it has proposed something.
    async fn turn(&mut self, is_ready: bool) -> bool {
        let unix = context(&self.node, &self.demand).unix;
        self.demand.update_fallbacks(&self.renewer.ledger, unix);
        let status = self.node.log.status();
        let (duty, peers) = self.survey(&status, is_ready);
        let context = context(&self.node, &self.demand);
        let view = View { context, duty: &duty, has_quorum: has_quorum(&status), peers: peers.as_deref() };
        let actions = self.renewer.poll(&view);
        self.publish();
        if is_ready {
            self.save().await;
        }
        let mut has_proposed = false;
        for action in actions {
            match action {
                Action::Run(task) => self.start(*task),
                Action::Propose(put) => {
                    let result = self.node.log.put_acme(put.clone()).await;
                    self.follow_log();
                    let now = uptime(&self.node);
                    self.renewer.on_proposed(&put, result.map(drop).map_err(|error| error.to_string()), now);
                    has_proposed = true;
                }
            }
        }
        has_proposed
    }

    /// This node's position in the cluster, and the reports of the connected nodes.
    fn survey(&self, status: &Status, is_ready: bool) -> (Duty, Option<Vec<AcmeReport>>) {
        let others = || status.members.iter().filter(|member| !member.witness && member.id != status.id);
        let received = self.node.log.reports();
        let report = |id: u64| {
            let (_, bytes, _) =
                received.iter().find(|(of, _, age_ms)| *of == id && *age_ms <= REPORT_AGE_MAX_MS)?;
            NodeReport::decode(bytes)
        };
        let reports: Option<Vec<NodeReport>> =
            others().filter(|it| it.connected).map(|it| report(it.id)).collect();
        let held_by = |reports: &Vec<NodeReport>| -> BTreeSet<String> {
            let roles = reports.iter().flat_map(|report| &report.roles);
            roles.filter(|(_, role)| **role == Role::Active).map(|(vip, _)| vip.clone()).collect()
        };
        let views = self.node.vip_views();
        let duty = Duty {
            // No challenge would reach a node that does not listen.
            is_ready: is_ready && !status.removed && !self.node.running.borrow().watches,
            held: views
                .iter()
                .filter(|view| view.role == Role::Active)
                .map(|view| view.name.clone())
                .collect(),
            held_elsewhere: reports.as_ref().filter(|_| others().all(|it| it.connected)).map(held_by),
            is_first: dns::is_resolver(status),
            is_current: self.is_current(),
        };
        (duty, reports.map(|reports| reports.iter().map(|report| report.acme).collect()))
    }

    fn is_current(&self) -> bool {
        let running = self.node.running.borrow();
        Arc::ptr_eq(&running.configured, &self.cluster)
            && running.version == self.node.replicated.borrow().version()
    }

    fn start(&mut self, task: Task) {
        let client = self.client.clone();
        self.steps.spawn(async move {
            // Without a result, the renewal would wait for this step for ever.
            let result = std::panic::AssertUnwindSafe(client.run(&task)).catch_unwind().await;
            let result = result.unwrap_or_else(|_| Err(StepError::new(Cause::Refused, "internal error")));
            (task.id, result)
        });
    }

    fn finish(&mut self, id: &str, result: Result<Outcome, StepError>) {
        let result = result.map_err(|error| match error.cause {
            // Another node may report the failure.
            Cause::Unavailable => {
                StepError { reason: format!("{} (from {})", error.reason, self.node.config.name), ..error }
            }
            _ => error,
        });
        let notice = self.renewer.finish(id, result, context(&self.node, &self.demand));
        if let Some(Notice { severity, subject, what, why }) = notice {
            self.node.events.record(severity, &subject, what, why);
        }
    }

    fn request(&mut self, name: &str, is_ready: bool) -> ApiResult<Vec<AcmeCertificate>> {
        let is_meant = |wanted: &&Wanted| {
            wanted.services.iter().chain(&wanted.names).any(|it| it.eq_ignore_ascii_case(name))
        };
        let meant: Vec<&Wanted> = self.demand.certificates.iter().filter(is_meant).collect();
        let is_local = |(names, users): (Vec<String>, Vec<&str>)| {
            names.iter().map(String::as_str).chain(users).any(|it| it.eq_ignore_ascii_case(name))
        };
        if meant.is_empty() && self.cluster.local_certificates().into_iter().any(is_local) {
            let error =
                format!("{} has a local certificate, which each node renews by itself", shortened(name));
            return Err(ApiError::new(ErrorCode::NotFound, error, "see `cygnet certificate list`"));
        }
        if meant.is_empty() {
            let error = format!("no ACME certificate belongs to \"{}\"", shortened(name));
            return Err(ApiError::new(ErrorCode::NotFound, error, "see `cygnet certificate list`"));
        }
        let status = self.node.log.status();
        let (duty, _) = self.survey(&status, is_ready);
        if !duty.is_ready || !(has_quorum(&status) || meant.iter().all(|wanted| duty.renews(wanted))) {
            let error = "this node neither renews the certificate, nor can pass the request on";
            return Err(ApiError::new(
                ErrorCode::Refused,
                error,
                "run the command on the holder of its address",
            ));
        }
        meant.iter().for_each(|wanted| self.renewer.request(wanted));
        Ok(meant
            .iter()
            .map(|wanted| self.renewer.describe(wanted, context(&self.node, &self.demand)))
            .collect())
    }

    fn follow_log(&mut self) {
        let records = Arc::clone(&self.records.borrow_and_update());
        self.renewer.ledger.follow(&records);
    }

    /// Updates the data path, and then what the status and the other nodes see.
    fn publish(&mut self) {
        self.publisher.update(&self.renewer.ledger);
        let context = context(&self.node, &self.demand);
        let described = self.demand.certificates.iter().map(|wanted| self.renewer.describe(wanted, context));
        self.certificates.send_replace(described.collect());
        let report = self.renewer.report();
        self.report.send_if_modified(|known| std::mem::replace(known, report) != report);
    }

    fn file(&self) -> PathBuf {
        self.node.config.state_dir.join(FILE)
    }

    fn load(&mut self) {
        let file = self.file();
        match std::fs::read(&file).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Ok(unshared) => self.saved = unshared,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => self.warn(
                format!("{} cannot be read: {error}", file.display()),
                "its certificates are ordered again",
            ),
        }
        self.renewer.ledger.restore(self.saved.clone());
    }

    async fn save(&mut self) {
        if *self.renewer.ledger.unshared() == self.saved {
            return;
        }
        self.saved = self.renewer.ledger.unshared().clone();
        let (file, unshared) = (self.file(), self.saved.clone());
        let written = spawn_blocking(move || state_file::write(&file, &serde_json::to_vec(&unshared)?)).await;
        if let Ok(Err(error)) = written {
            let so = "a certificate that was renewed without a quorum is lost at a restart";
            self.warn(format!("{} cannot be written: {error}", self.file().display()), so);
        }
    }

    fn warn(&self, what: String, so: &str) {
        self.node.events.record(Severity::Warning, "node", what, so);
    }
}

fn has_quorum(status: &Status) -> bool {
    status.quorum && status.reachable >= status.needed
}

fn uptime(node: &NodeContext) -> Time {
    Time::ZERO + node.started.elapsed()
}

fn context<'d>(node: &NodeContext, demand: &'d Demand) -> Context<'d> {
    Context { now: uptime(node), unix: unix_s(), demand }
}
