//! Checks that each datagram arrives unchanged, and at the right client: flows with scripts of their own pass a
//! proxy, and are compared byte by byte on both sides.
//!
//! A client sends a few requests in turn, and repeats each until it gets a response: datagrams may be lost. The
//! invariants: a datagram that arrives is whole and right, a response reaches the client that sent the request and no
//! other, and in the end each client has all its responses. Servers send some responses late, when the proxy may have
//! ended the flow and reused its slot, and some twice; and they may die.

mod client;
mod exchange;
mod server;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use self::client::{Done, Finished};
pub use self::server::Servers;

/// How many failures are listed.
const SHOWN: usize = 10;

/// The settings of a run.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Flows in all, each of an address of its own.
    pub flows: u64,
    /// Concurrent flows.
    pub at_once: usize,
    /// Makes the scripts.
    pub seed: u64,
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct DatagramTotals {
    /// Flows that got all their responses.
    pub whole: u64,
    /// Responses that clients compared, duplicates included.
    pub responses: u64,
    /// Requests that servers compared, repetitions included.
    pub questions: u64,
    /// Bytes that were compared.
    pub bytes: u64,
    /// How often a flow came from a port that another flow had used.
    pub ports_shared: u64,
    /// The longest wait for a response.
    pub longest: Duration,
    /// The violations.
    pub failures: Vec<String>,
}

impl DatagramTotals {
    /// Describes the result.
    #[must_use]
    pub fn text(&self) -> String {
        let Self { whole, responses, questions, bytes, ports_shared, longest, failures } = self;
        format!(
            "{whole} flows whole, {ports_shared} on ports of earlier ones, {questions} questions, {responses} answers, {} MiB compared, longest wait {} ms, {} failures",
            bytes >> 20,
            longest.as_millis(),
            failures.len()
        )
    }

    /// Fails if anything was wrong.
    ///
    /// # Errors
    /// The first failures.
    pub fn check(&self, settings: &Settings) -> Result<()> {
        let first: Vec<_> = self.failures.iter().take(SHOWN).collect();
        ensure!(first.is_empty(), "{} (seed {}): {first:#?}", self.text(), settings.seed);
        ensure!(self.whole == settings.flows, "{} of {} flows", self.text(), settings.flows);
        Ok(())
    }
}

/// Sends all flows through `front`, and compares what both sides saw.
///
/// # Errors
/// If a socket cannot be made, or a task fails; what went wrong with datagrams is in the outcome.
pub async fn run(settings: Settings, front: SocketAddr, servers: &Servers) -> Result<DatagramTotals> {
    let places = Arc::new(Semaphore::new(settings.at_once));
    let (mut tasks, mut outcome) = (JoinSet::new(), DatagramTotals::default());
    // Finished clients keep listening for a while: no other client's datagram may reach them.
    let mut finished = Finished::default();
    for flow in 0..settings.flows {
        let place = Arc::clone(&places).acquire_owned().await?;
        tasks.spawn(async move {
            let done = client::play(settings, flow, front).await;
            drop(place);
            done
        });
        while let Some(done) = tasks.try_join_next() {
            add(&mut outcome, &mut finished, done??);
        }
    }
    while let Some(done) = tasks.join_next().await {
        add(&mut outcome, &mut finished, done??);
    }
    outcome.failures.extend(finished.all());
    servers.add_to(&mut outcome);
    Ok(outcome)
}

fn add(outcome: &mut DatagramTotals, finished: &mut Finished, done: Done) {
    outcome.responses += done.responses;
    outcome.bytes += done.bytes;
    outcome.longest = outcome.longest.max(done.longest);
    outcome.whole += u64::from(done.failure.is_none());
    outcome.failures.extend(done.failure.clone());
    outcome.failures.extend(finished.push(done));
}
