//! Passes the UDP flows to the new process, after it has taken over. Nothing can undo the upgrade then.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use cygnet_traffic::proxy::{FlowState, PassedFlow};
use tokio::time::timeout;

use crate::shared::context::Traffic;
use crate::shared::upgrade_protocol::channel::{Channel, Received};
use crate::shared::upgrade_protocol::message::{Message, SOCKETS_PER_MESSAGE};
use crate::types::upgrade::UdpFlows;

/// How long the old process waits for the count: longer than the new one waits for its workers.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends all flows of the old process, and returns how many there were.
pub(super) async fn send(traffic: Option<&Arc<Traffic>>, channel: &Channel) -> io::Result<u64> {
    let pass_on = |traffic: &Traffic| {
        let passed = traffic.workers.udp().pass_on();
        // A worker that hangs still has its flows.
        (traffic.workers.udp().count(), passed)
    };
    let (stuck, passed) = Traffic::blocking(traffic, pass_on).await.unwrap_or_default();
    for batch in passed.chunks(SOCKETS_PER_MESSAGE) {
        let (flows, sockets): (Vec<FlowState>, Vec<_>) =
            batch.iter().map(|flow| (flow.state.clone(), flow.socket.as_fd())).unzip();
        channel.send(&Message::Flows { flows, is_last: false }, &sockets).await?;
    }
    channel.send(&Message::Flows { flows: Vec::new(), is_last: true }, &[]).await?;
    Ok((stuck + passed.len()) as u64)
}

/// Waits for the new process's count of the `total` flows that were sent; `None` if it sends none.
pub(super) async fn receive_count(channel: &mut Channel, total: u64) -> Option<UdpFlows> {
    match timeout(ADOPTION_TIMEOUT, channel.receive()).await {
        Ok(Ok(Some(Received { message: Message::Adopted { flows }, .. }))) => {
            Some(UdpFlows { kept: flows, broken: total.saturating_sub(flows) })
        }
        _ => None,
    }
}

/// The flows that the new process has received so far.
pub(super) struct Arriving(Option<Vec<PassedFlow>>);

impl Arriving {
    pub(super) fn new() -> Self {
        Self(Some(Vec::new()))
    }

    pub(super) fn add(&mut self, flows: Vec<FlowState>, sockets: Vec<OwnedFd>) {
        if let Some(arrived) = &mut self.0 {
            arrived
                .extend(flows.into_iter().zip(sockets).map(|(state, socket)| PassedFlow { state, socket }));
        }
    }

    /// Gives the flows to the workers, which then begin to read datagrams. Returns how many go on. Only the first call counts.
    pub(super) async fn adopt(&mut self, traffic: Option<&Arc<Traffic>>) -> u64 {
        let Some(flows) = self.0.take() else { return 0 };
        Traffic::blocking(traffic, |traffic| traffic.workers.udp().adopt(flows) as u64).await.unwrap_or(0)
    }
}
