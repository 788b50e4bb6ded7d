//! Connects the core to the log, the state directory, the authorities and the data path.

use std::io::ErrorKind;
use std::sync::Arc;

use cygnet_base::clock::unix_s;
use cygnet_base::events::Severity;
use cygnet_ha::state::AcmeRecords;
use cygnet_traffic::tls::KeptCertificates;
use futures_util::FutureExt;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::client::Client;
use super::core::{Action, Renewer};
use super::duty::Inputs;
use super::ledger::{FILE, Unshared};
use super::publish::Publisher;
use super::step::{Cause, StepError, StepResult, Task};
use super::{Acme, Request};
use crate::base::task;
use crate::shared::context::NodeContext;
use crate::types::acme::{AcmeCertificate, AcmeReport};

/// Maximum number of operators' requests that wait.
const REQUESTS_MAX: usize = 16;

pub(crate) struct Driver {
    node: Arc<NodeContext>,
    client: Client,
    publisher: Publisher,
    renewer: Renewer,
    records: watch::Receiver<Arc<AcmeRecords>>,
    steps: JoinSet<(String, Result<StepResult, StepError>)>,
    certificates: watch::Sender<Vec<AcmeCertificate>>,
    report: watch::Sender<AcmeReport>,
    requests: mpsc::Receiver<Request>,
}

impl Driver {
    /// Passes the known certificates to the data path at once, so that the first plan has them.
    pub(crate) fn new(node: Arc<NodeContext>, kept: Arc<KeptCertificates>) -> (Self, Acme) {
        let (sender, requests) = mpsc::channel(REQUESTS_MAX);
        let mut driver = Self {
            client: Client { node: Arc::clone(&node), kept: Arc::clone(&kept) },
            publisher: Publisher::new(Arc::clone(&node), kept),
            renewer: Renewer::default(),
            records: node.log.acme_records(),
            steps: JoinSet::new(),
            certificates: watch::Sender::default(),
            report: watch::Sender::default(),
            requests,
            node,
        };
        driver.follow_log();
        driver.restore();
        driver.publish();
        let acme = Acme {
            certificates: driver.certificates.subscribe(),
            report: driver.report.subscribe(),
            requests: sender,
        };
        (driver, acme)
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(mut self) {
        let (mut running, mut phase) = (self.node.running.clone(), self.node.phase.subscribe());
        loop {
            if self.turn().await {
                continue;
            }
            let interval = self.renewer.poll_interval();
            tokio::select! {
                Ok(()) = self.records.changed() => self.follow_log(),
                Ok(()) = running.changed() => {}
                Ok(()) = phase.changed() => {}
                Some(Ok((id, result))) = self.steps.join_next() => {
                    self.with_core(|renewer, inputs| renewer.finish(&id, result, inputs));
                }
                Some((name, reply)) = self.requests.recv() => {
                    // The caller may have gone.
                    let _ = reply.send(self.with_core(|renewer, inputs| renewer.request(&name, inputs)));
                }
                () = sleep(interval.unwrap_or_default()), if interval.is_some() => {}
                else => return std::future::pending().await,
            }
        }
    }

    fn with_core<T>(&mut self, call: impl FnOnce(&mut Renewer, Inputs<'_>) -> T) -> T {
        let node = &self.node;
        let (view, vips, running) = (node.view(), node.vip_views(), Arc::clone(&node.running.borrow()));
        let is_current = running.version == node.replicated.borrow().version();
        let inputs = Inputs {
            now: node.now(),
            unix: unix_s(),
            view: &view,
            vips: &vips,
            cluster: &running.configured,
            is_current,
            listens: node.vips.is_some() && !running.watches,
            events: &node.events,
        };
        call(&mut self.renewer, inputs)
    }

    /// Polls the core, and carries out its actions. Returns whether the next poll is due at once.
    async fn turn(&mut self) -> bool {
        let actions = self.with_core(Renewer::poll);
        self.publish();
        let is_due = actions.iter().any(|action| matches!(action, Action::Restore | Action::Propose(_)));
        for action in actions {
            match action {
                Action::Restore => self.restore(),
                Action::Save(unshared) => self.save(unshared).await,
                Action::Run(task) => self.start(*task),
                Action::Propose(put) => {
                    let result = self.node.log.put_acme(put.clone()).await;
                    self.follow_log();
                    let result = result.map(drop).map_err(|error| error.to_string());
                    self.renewer.on_proposed(&put, result, self.node.now());
                }
            }
        }
        is_due
    }

    fn start(&mut self, task: Task) {
        let (client, node) = (self.client.clone(), Arc::clone(&self.node.config));
        self.steps.spawn(async move {
            // Without a result, the renewal would wait for this step for ever.
            let result = std::panic::AssertUnwindSafe(client.run(&task)).catch_unwind().await;
            let result = result.unwrap_or_else(|_| Err(StepError::new(Cause::Refused, "internal error")));
            let result = result.map_err(|error| match error.cause {
                // Another node may report the failure.
                Cause::Unavailable => {
                    StepError { reason: format!("{} (from {})", error.reason, node.name), ..error }
                }
                _ => error,
            });
            (task.id, result)
        });
    }

    fn follow_log(&mut self) {
        let records = Arc::clone(&self.records.borrow_and_update());
        self.renewer.follow(&records);
    }

    /// Updates the data path, and then what the status and the other nodes see.
    fn publish(&mut self) {
        self.publisher.update(self.renewer.ledger());
        self.certificates.send_replace(self.renewer.certificates(self.node.now(), unix_s()));
        let report = self.renewer.report();
        self.report.send_if_modified(|known| std::mem::replace(known, report) != report);
    }

    fn restore(&mut self) {
        let saved = self.node.files.read(FILE).and_then(|text| Ok(serde_json::from_slice(&text)?));
        if let Some(error) = saved.as_ref().err().filter(|error| error.kind() != ErrorKind::NotFound) {
            let what = format!("{} cannot be read: {error}", self.node.files.path(FILE).display());
            self.node.events.record(Severity::Warning, "node", what, "its certificates are ordered again");
        }
        self.renewer.restore(saved.unwrap_or_default());
    }

    async fn save(&mut self, unshared: Unshared) {
        let files = Arc::clone(&self.node.files);
        let written = task::spawn_blocking(move || files.write_json(FILE, &unshared)).await;
        let error = written.unwrap_or_else(|error| Err(error.into())).err().map(|error| error.to_string());
        self.with_core(|renewer, inputs| renewer.on_saved(error, inputs));
    }
}
