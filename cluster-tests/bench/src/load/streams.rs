//! Requests over HTTP/2, and calls of gRPC. Each stream is followed by the next one as soon as it has ended.

use std::pin::Pin;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use h2::client::SendRequest;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio_openssl::SslStream;

use super::{Budget, Done, Load, RESPONSE_TIMEOUT, Until, connect};
use crate::Workload;
use crate::http1::compare;
use crate::request::Request;
use crate::sandbox::FRONT;
use crate::site::features::Feature;
use crate::tls::Client;
use crate::workload::Handshake;

/// As large as a browser's, so that no response waits for its window.
const STREAM_WINDOW: u32 = 6 << 20;
const CONNECTION_WINDOW: u32 = 15 << 20;

pub(super) struct Streams {
    runtime: Runtime,
    /// One for each stream that is open at a time.
    senders: Vec<SendRequest<Bytes>>,
    call: Arc<Call>,
}

struct Call {
    head: http::Request<()>,
    /// The body of the response. With gRPC it is also that of the request.
    body: Bytes,
    is_grpc: bool,
}

impl Streams {
    pub(super) fn open(workload: Workload, request: &Request, streams: usize) -> Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let tls = Client::new(Handshake::Full13)?;
        let mut senders = Vec::new();
        for _ in 0..workload.together() {
            let sender =
                runtime.block_on(async { tokio::time::timeout(RESPONSE_TIMEOUT, open(&tls)).await })??;
            senders.extend(std::iter::repeat_n(sender, streams));
        }
        Ok(Self { runtime, senders, call: Arc::new(Call::new(workload, request)?) })
    }
}

async fn open(tls: &Client) -> Result<SendRequest<Bytes>> {
    let socket = connect(FRONT)?;
    socket.set_nonblocking(true)?;
    let mut stream = SslStream::new(tls.for_http2()?, tokio::net::TcpStream::from_std(socket)?)?;
    Pin::new(&mut stream).connect().await.context("TLS handshake")?;
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
    let (sender, connection) = builder.enable_push(false).handshake(stream).await?;
    // Its error also fails the streams.
    tokio::spawn(connection);
    Ok(sender)
}

impl Load for Streams {
    fn run(&mut self, until: Until) -> Result<Done> {
        let budget = Arc::new(Budget::new(until));
        let mut tasks = JoinSet::new();
        for sender in &self.senders {
            let repeat = Arc::clone(&self.call).repeat(sender.clone(), Arc::clone(&budget));
            tasks.spawn_on(repeat, self.runtime.handle());
        }
        let operations = self.runtime.block_on(tasks.join_all()).into_iter().sum::<Result<u64>>()?;
        Ok(budget.done(operations))
    }
}

impl Call {
    fn new(workload: Workload, request: &Request) -> Result<Self> {
        let is_grpc = workload.feature() == Some(Feature::Grpc);
        let mut head = http::Request::builder().uri(format!("https://{}{}", request.host, request.path));
        let mut body = workload.document().content();
        if is_grpc {
            head = head.method("POST").header("content-type", "application/grpc").header("te", "trailers");
            // The message is not compressed, and has this length.
            body = [&[0][..], &u32::try_from(body.len())?.to_be_bytes(), &body].concat();
        } else {
            head = request.fields().fold(head, |head, (name, value)| head.header(name, value));
        }
        Ok(Self { head: head.body(())?, body: body.into(), is_grpc })
    }

    async fn repeat(self: Arc<Self>, mut sender: SendRequest<Bytes>, budget: Arc<Budget>) -> Result<u64> {
        let mut operations = 0;
        while budget.take(1) {
            tokio::time::timeout(RESPONSE_TIMEOUT, self.run(&mut sender)).await.context("no response")??;
            operations += 1;
        }
        Ok(operations)
    }

    async fn run(&self, sender: &mut SendRequest<Bytes>) -> Result<()> {
        std::future::poll_fn(|context| sender.poll_ready(context)).await?;
        let (response, mut request) = sender.send_request(self.head.clone(), !self.is_grpc)?;
        if self.is_grpc {
            request.send_data(self.body.clone(), true)?;
        }
        let response = response.await?;
        ensure!(response.status() == 200, "status {}", response.status());
        let mut body = response.into_body();
        let mut expected = &self.body[..];
        while let Some(piece) = body.data().await.transpose()? {
            compare(&mut expected, &piece)?;
            body.flow_control().release_capacity(piece.len())?;
        }
        ensure!(expected.is_empty(), "the body lacks {} bytes", expected.len());
        if self.is_grpc {
            let trailers = body.trailers().await?.unwrap_or_default();
            ensure!(
                trailers.get("grpc-status").is_some_and(|status| status == "0"),
                "trailers: {trailers:?}"
            );
        }
        Ok(())
    }
}
