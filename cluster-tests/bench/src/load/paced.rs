//! Requests at a fixed rate. Each latency counts from the time at which its request was due, so a stall shows in all
//! the requests that it has delayed, and not only in one for each connection.

use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use openssl::ssl::SslStream;

use super::connect;
use super::exchange::Exchange;
use crate::sandbox::FRONT;
use crate::tls::Client;
use crate::workload::Handshake;

/// Each has a thread.
const CONNECTIONS: u32 = 16;

/// HTTP/1.1 over TLS connections that stay open.
pub(in super::super) struct Paced {
    tls: Client,
    exchange: Exchange,
    streams: Vec<SslStream<TcpStream>>,
}

/// The result of one run.
#[derive(Default)]
pub(in super::super) struct Run {
    pub(in super::super) latencies: Latencies,
    /// The requests that found their connection closed, and were sent again on a new one, as browsers do.
    pub(in super::super) repeated: u64,
}

/// How long requests took, in microseconds.
#[derive(Default)]
pub(in super::super) struct Latencies(Vec<u32>);

impl Latencies {
    fn add(&mut self, since: Instant) {
        self.0.push(u32::try_from(since.elapsed().as_micros()).unwrap_or(u32::MAX));
    }

    /// The time within which so many of a thousand requests have ended.
    pub(in super::super) fn per_mille_us(&mut self, per_mille: usize) -> u64 {
        self.0.sort_unstable();
        let at = (self.0.len() * per_mille).div_ceil(1000).saturating_sub(1);
        self.0.get(at).copied().unwrap_or(0).into()
    }
}

impl Paced {
    pub(in super::super) fn open(exchange: Exchange) -> Result<Self> {
        let tls = Client::new(Handshake::Full13)?;
        let streams = (0..CONNECTIONS).map(|_| tls.connect(connect(FRONT)?)).collect::<Result<_>>()?;
        Ok(Self { tls, exchange, streams })
    }

    /// Sends `rate` requests a second for `time`, while `meanwhile` runs.
    pub(in super::super) fn run(
        &mut self,
        rate: u32,
        time: Duration,
        meanwhile: impl FnOnce() -> Result<()>,
    ) -> Result<Run> {
        let Self { tls, exchange, streams } = self;
        let (began, gap) = (Instant::now(), Duration::from_secs(1) / rate.max(1));
        let send_all = |stream: &mut SslStream<TcpStream>, first: u32| -> Result<Run> {
            let mut run = Run::default();
            let offsets = (first..).step_by(CONNECTIONS as usize).map(|number| gap * number);
            for due in offsets.take_while(|offset| *offset < time).map(|offset| began + offset) {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                if exchange.run(stream).is_err() {
                    run.repeated += 1;
                    *stream = tls.connect(connect(FRONT)?)?;
                    exchange.run(stream).context("a request has failed twice")?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p99_of_a_hundred_responses_is_the_99th() {
        assert_eq!(Latencies((1..=100).rev().collect()).per_mille_us(990), 99);
        assert_eq!(Latencies(vec![7]).per_mille_us(990), 7);
        assert_eq!(Latencies::default().per_mille_us(990), 0);
    }
}
