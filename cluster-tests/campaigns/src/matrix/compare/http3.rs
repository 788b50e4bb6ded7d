//! The connection of a client of HTTP/3. Its session is a download, because HTTP/3 has no upgrades.

use std::net::IpAddr;

use anyhow::{Context, Result};
use cygnet_http3_client::{Connection, Connector, Request, StreamId};
use cygnet_lab::identity::NAME;
use openssl::x509::X509;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::services::Service;
use super::wire::{DOWNLOAD, Response, UPGRADE};

pub(super) struct Http3 {
    /// `None` once the task of the download runs it.
    connection: Option<Connection>,
    task: JoinSet<()>,
    /// The server of the download, and its bytes so far. The sender is dropped when it ends.
    download: Option<(String, watch::Receiver<usize>)>,
}

impl Http3 {
    /// Also returns the balancer's certificate.
    pub(super) async fn connect(
        connector: &Connector,
        service: Service,
        source: IpAddr,
    ) -> Result<(Self, X509)> {
        let mut connection = connector.start(source, service.listen(), NAME)?;
        connection.until(Connection::established).await?;
        let certificate = X509::from_der(&connection.certificate().context("no certificate")?)?;
        Ok((Self { connection: Some(connection), task: JoinSet::new(), download: None }, certificate))
    }

    /// Within a session, waits for more of the download instead.
    pub(super) async fn exchange(&mut self, request: &str, headers: &str) -> Result<Response> {
        if let Some((machine, received)) = &mut self.download {
            received.mark_unchanged();
            received.changed().await.context("the download has ended")?;
            return Ok(Response { machine: machine.clone(), cookie: None, source: None });
        }
        let mut connection = self.connection.take().context("an earlier request has failed")?;
        let path = if request == UPGRADE { DOWNLOAD } else { request }.trim_start_matches("GET").trim();
        let headers = headers.lines().filter_map(|line| line.split_once(": ")).collect();
        let id = connection.send(Request { headers, ..Request::get(NAME, path) }.encode())?;
        let head = connection.until(|connection| connection.head(id)).await?;
        let machine = head
            .header("machine")
            .with_context(|| format!("HTTP/3 {} without a machine", head.status()))?
            .to_owned();
        if request == UPGRADE {
            let (sender, received) = watch::channel(0);
            self.task.spawn(download(connection, id, sender));
            self.download = Some((machine.clone(), received));
        } else {
            self.connection = Some(connection);
        }
        Ok(Response { machine, cookie: None, source: None })
    }
}

async fn download(mut connection: Connection, id: StreamId, received: watch::Sender<usize>) {
    let report = |connection: &mut Connection| {
        received.send_if_modified(|known| std::mem::replace(known, connection.received(id)) != *known);
        connection.response(id)
    };
    // Any end breaks the session.
    let _ = connection.until(report).await;
}
