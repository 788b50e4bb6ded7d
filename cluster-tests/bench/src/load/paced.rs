//! Requests at a fixed rate. Each latency counts from the time at which its request was due, so a stall shows in all
//! the requests that it has delayed, and not only in one for each connection.

use std::io::Write;
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use openssl::ssl::SslStream;

use super::kept::read_response;
use super::{Latencies, connect};
use crate::request::Request;
use crate::sandbox::FRONT;
use crate::tls::Client;
use crate::workload::Handshake;

/// Each has a thread.
const CONNECTIONS: u32 = 16;
const READ_BYTES: usize = 16 << 10;

/// HTTP/1.1 over TLS connections that stay open.
pub(in super::super) struct Paced {
    tls: Client,
    request: String,
    streams: Vec<SslStream<TcpStream>>,
}

/// The result of one run.
#[derive(Default)]
pub(in super::super) struct Run {
    pub(in super::super) latencies: Latencies,
    /// The requests that found their connection closed, and were sent again on a new one, as browsers do.
    pub(in super::super) repeated: u64,
}

impl Paced {
    pub(in super::super) fn open(request: &Request) -> Result<Self> {
        let tls = Client::new(Handshake::Full13)?;
        let streams = (0..CONNECTIONS).map(|_| tls.connect(connect(FRONT)?)).collect::<Result<_>>()?;
        Ok(Self { tls, request: request.text(), streams })
    }

    /// Sends `rate` requests a second for `time`, while `meanwhile` runs.
    pub(in super::super) fn run(
        &mut self,
        rate: u32,
        time: Duration,
        meanwhile: impl FnOnce() -> Result<()>,
    ) -> Result<Run> {
        let Self { tls, request, streams } = self;
        let (began, gap) = (Instant::now(), Duration::from_secs(1) / rate.max(1));
        let send_all = |stream: &mut SslStream<TcpStream>, first: u32| -> Result<Run> {
            let (mut run, mut buffer) = (Run::default(), vec![0; READ_BYTES]);
            let mut send = |stream: &mut SslStream<TcpStream>| {
                stream.write_all(request.as_bytes()).context("cannot send a request")?;
                read_response(stream, &mut buffer)
            };
            let offsets = (first..).step_by(CONNECTIONS as usize).map(|number| gap * number);
            for due in offsets.take_while(|offset| *offset < time).map(|offset| began + offset) {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                if send(stream).is_err() {
                    run.repeated += 1;
                    *stream = tls.connect(connect(FRONT)?)?;
                    send(stream).context("a request has failed twice")?;
                }
                run.latencies.add(due);
            }
            Ok(run)
        };
        thread::scope(|scope| {
            let spawn = |(stream, first)| scope.spawn(move || send_all(stream, first));
            let threads: Vec<_> = streams.iter_mut().zip(0..).map(spawn).collect();
            let (outcome, mut all) = (meanwhile(), Run::default());
            for thread in threads {
                let run = thread.join().map_err(|_| anyhow!("a thread of the load has panicked"))??;
                all.latencies.0.extend(run.latencies.0);
                all.repeated += run.repeated;
            }
            outcome.map(|()| all)
        })
    }
}
