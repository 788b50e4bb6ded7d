//! Sends datagrams at a steady rate during events, and counts those without a response.

use std::io::{ErrorKind, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use cygnet_lab::figures::figure;

use super::SETTLING;
use super::echo::Flow;

/// Requests a second over all channels, unless the machine is too busy.
const RATE: u32 = 1000;
/// How long the last requests wait for their responses.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The fate of the requests during one event.
pub(super) struct Loss {
    event: String,
    sent: usize,
    lost: usize,
    lasted: Duration,
}

impl Loss {
    /// Checks that at most 1 % of one second's requests were lost, however long the event took.
    pub(super) fn ensure_small(&self) -> Result<()> {
        let Self { event, sent, lost, lasted } = self;
        let rate = *sent as f64 / lasted.as_secs_f64();
        let summary = format!("{lost} of {sent} datagrams lost, at {rate:.0} a second");
        figure(event, &summary);
        ensure!(*lost as f64 <= rate / 100.0, "{event}: {summary}");
        Ok(())
    }
}

/// Runs `event` while each channel sends, and goes on until it has settled. A channel must not block, and must carry
/// one datagram in each call.
pub(super) fn during<T>(
    channels: &mut [impl Read + Write + Send],
    name: &str,
    event: impl FnOnce() -> Result<T>,
) -> Result<(T, Loss)> {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let sender = scope.spawn(|| send(channels, name, &is_over));
        let result = event();
        sleep(SETTLING);
        is_over.store(true, Ordering::Relaxed);
        let loss = sender.join().map_err(|_| anyhow!("the sender has panicked"))?;
        Ok((result?, loss.with_context(|| name.to_owned())?))
    })
}

/// As [`during`], for flows of the echo server.
pub(super) fn in_flows<T>(
    flows: &[Flow],
    name: &str,
    event: impl FnOnce() -> Result<T>,
) -> Result<(T, Loss)> {
    let mut channels = flows.iter().map(Flow::try_clone).collect::<Result<Vec<_>>>()?;
    flows.iter().try_for_each(|flow| flow.set_nonblocking(true))?;
    let result = during(&mut channels, name, event);
    flows.iter().try_for_each(|flow| flow.set_nonblocking(false))?;
    result
}

fn send(channels: &mut [impl Read + Write], event: &str, is_over: &AtomicBool) -> Result<Loss> {
    let interval = Duration::from_secs(1) * u32::try_from(channels.len())? / RATE;
    let began = Instant::now();
    let mut has_response = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        for channel in &mut *channels {
            channel.write_all(&has_response.len().to_be_bytes())?;
            has_response.push(false);
        }
        sleep(interval);
        receive(channels, &mut has_response)?;
    }
    let lasted = began.elapsed();
    while has_response.contains(&false) && began.elapsed() < lasted + RESPONSE_TIMEOUT {
        sleep(interval);
        receive(channels, &mut has_response)?;
    }
    let lost = has_response.iter().filter(|has_response| !**has_response).count();
    Ok(Loss { event: event.to_owned(), sent: has_response.len(), lost, lasted })
}

/// Reads all waiting responses. An ICMP error is a failure, because it ends the session of many clients.
fn receive(channels: &mut [impl Read], has_response: &mut [bool]) -> Result<()> {
    for channel in channels {
        let mut number = [0; size_of::<usize>()];
        loop {
            match channel.read(&mut number) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                length => ensure!(length? == number.len(), "a response is too short"),
            }
            *has_response.get_mut(usize::from_be_bytes(number)).context("a response without a request")? =
                true;
        }
    }
    Ok(())
}
