//! The port of `[page]`: the dashboard and a read-only part of the API, behind a password.
//!
//! The port is no service. It needs neither a worker nor a server, so it works when those do not, and it has no part in
//! readiness or elections. It has a thread of its own, so its clients cannot delay health checks or commands.
//!
//! `port` follows the configuration and accepts clients, `connections` bounds them, `gate` decides on each request, and
//! `logins` limits wrong passwords. `loopback` is the page of a standalone node whose file has no `[page]`.

mod connections;
mod gate;
mod logins;
pub(crate) mod loopback;
mod port;

use std::sync::Arc;

use axum::Router;
use cygnet_traffic::tls::KeptCertificates;
use tokio::sync::{oneshot, watch};

pub(crate) use gate::Public;
use port::Port;

use crate::shared::context::{NodeContext, Traffic};
use crate::shared::tasks::Tasks;
use crate::types::facts::CertificateFacts;
use crate::types::findings::PAGE_SUBJECT;

/// The state of the port, for the status and the statistics.
#[derive(Clone, Debug, Default)]
pub(crate) struct PortFacts {
    pub(crate) problem: Option<String>,
    pub(crate) certificate: Option<CertificateFacts>,
    /// The URLs of the page; `None` until the port has tried to listen.
    pub(crate) urls: Option<Vec<String>>,
}

pub(crate) struct Handles {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) kept: Arc<KeptCertificates>,
    /// All routes of the API.
    pub(crate) api: Router,
    pub(crate) facts: watch::Sender<PortFacts>,
}

pub(crate) fn start_tasks(tasks: &mut Tasks, handles: Handles) {
    tasks.spawn(serve(handles));
}

/// Serves the page from the first configuration that has one. Runs until it is dropped.
async fn serve(handles: Handles) {
    let (_running, stop) = oneshot::channel::<()>();
    let (mut running, facts) = (handles.node.running.clone(), handles.facts.clone());
    let is_standalone = handles.node.config.standalone;
    if running.wait_for(|it| it.cluster.page.is_some() || (is_standalone && it.version > 0)).await.is_ok() {
        let (report_end, end) = oneshot::channel();
        let thread = std::thread::Builder::new().name(PAGE_SUBJECT.to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let _ = report_end.send(runtime.map(|runtime| runtime.block_on(Port::new(handles).run(stop))));
        });
        let error = match thread {
            Ok(_) => end.await.ok().and_then(Result::err),
            Err(error) => Some(error),
        };
        let why = error.map_or_else(|| "internal error".to_owned(), |error| error.to_string());
        facts.send_modify(|facts| {
            facts.problem = Some(format!("its thread does not run ({why}) until a reload"));
        });
    }
    std::future::pending::<()>().await;
}
