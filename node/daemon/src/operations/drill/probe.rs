//! Connects to the listeners of an address again and again, while it moves.
//!
//! A probe only checks whether the kernel replies to a SYN, and does not complete the connect: a complete connection
//! would be passed to a server, and some databases lock a balancer out after a hundred connections without a login.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_netlink::sockets::stream::Origin;
use cygnet_traffic::health::probe::syn_probe;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::verdict::{Attempt, End};

/// The time between two attempts at one listener, and so the precision of a measured gap.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// A connection that is not accepted within this time has failed; a lost SYN is sent again after one second.
const TIMEOUT: Duration = Duration::from_millis(2_500);

/// Maximum number of attempts in progress: enough that all within [`TIMEOUT`] at [`LISTENERS_MAX`] listeners can run
/// at once.
const IN_FLIGHT_MAX: usize = 1024;

/// Maximum number of probed listeners; more would show nothing new.
pub(super) const LISTENERS_MAX: usize = 8;

/// A probe ends by itself after this time.
pub(super) const PROBE_TIME_MAX: Duration = Duration::from_secs(40);

/// Connects until `end` is ready, and waits for the attempts in progress.
pub(crate) async fn run(targets: &[SocketAddr], end: impl Future<Output = ()>) -> Vec<Attempt> {
    let began = Instant::now();
    let mut tick = interval(PROBE_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let permits = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    let (mut tasks, mut attempts) = (JoinSet::new(), Vec::new());
    let mut end = std::pin::pin!(timeout(PROBE_TIME_MAX, end));
    loop {
        tokio::select! {
            _ = &mut end => break,
            Some(done) = tasks.join_next() => attempts.extend(done),
            _ = tick.tick() => for target in targets.iter().take(LISTENERS_MAX).copied() {
                let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else { break };
                let now = move || u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
                tasks.spawn(async move {
                    let began_ms = now();
                    let end = connect(target).await;
                    drop(permit);
                    Attempt { target, began_ms, ended_ms: now(), end }
                });
            },
        }
    }
    while let Some(done) = tasks.join_next().await {
        attempts.extend(done);
    }
    attempts
}

async fn connect(target: SocketAddr) -> End {
    match timeout(TIMEOUT, syn_probe(target, Origin::Kernel)).await {
        Err(_) => End::Failed(format!("not accepted within {} ms", TIMEOUT.as_millis())),
        Ok(Err(error)) => End::Failed(error.to_string()),
        // A connection to an address of this machine has that address at both ends.
        Ok(Ok(stream)) => match stream.local_addr() {
            Ok(own) if own.ip() == target.ip() => End::Here,
            _ => End::There,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_listener_is_tried_until_the_end_and_failures_have_their_reason() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let open = listener.local_addr().unwrap();
        // Bound, so that no other program gets the port, but not listening.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let gone = closed.local_addr().unwrap();
        let attempts = run(&[open, gone], tokio::time::sleep(Duration::from_millis(1_500))).await;
        let of = |target| attempts.iter().filter(move |attempt| attempt.target == target);
        assert!(of(open).count() >= 2 && of(open).all(|attempt| attempt.end == End::Here), "{attempts:?}");
        // After a stall of 200 ms, the kernel's delayed ACK completes the handshake.
        let stalled = of(open).filter(|attempt| attempt.ended_ms - attempt.began_ms > 100).count();
        let accepted = listener.incoming().map_while(Result::ok).count();
        assert!(accepted <= stalled, "the server got {accepted} connections");
        assert!(of(gone).count() >= 2, "{attempts:?}");
        assert!(of(gone).all(|attempt| matches!(&attempt.end, End::Failed(why) if why.contains("refused"))));
    }
}
