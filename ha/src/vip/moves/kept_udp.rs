//! The old holder of a move keeps its UDP flows, or releases them to the new holder.
//!
//! A UDP client never reconnects: its next datagram has the same ports, and begins a flow on whichever node it reaches. So
//! a flow that is to end here first leaves the list, which makes the new holder serve its client, and is closed afterwards.

use cygnet_netlink::sockets::flows::Flow;

#[derive(Clone, Debug, Default)]
pub(super) struct KeptUdp {
    fate: Fate,
    /// The flows that have left the list, and that are closed at the next poll.
    released: Vec<Flow>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Fate {
    /// They are listed like connections.
    #[default]
    Kept,
    /// They are served by whichever node has the address. `count`: their number in the last list.
    Unlisted { count: usize },
}

impl KeptUdp {
    pub(super) fn new(is_kept: bool) -> Self {
        Self { fate: if is_kept { Fate::Kept } else { Fate::Unlisted { count: 0 } }, released: Vec::new() }
    }

    pub(super) fn is_kept(&self) -> bool {
        self.fate == Fate::Kept
    }

    pub(super) fn stop_listing(&mut self) {
        self.fate = Fate::Unlisted { count: 0 };
    }

    /// The number of flows that [`KeptUdp::filter`] has last taken out.
    pub(super) fn unlisted(&self) -> usize {
        match self.fate {
            Fate::Kept => 0,
            Fate::Unlisted { count } => count,
        }
    }

    /// Takes the UDP flows out of a list, unless they are kept.
    pub(super) fn filter(&mut self, list: &mut Vec<Flow>) {
        if let Fate::Unlisted { count } = &mut self.fate {
            *count = list.extract_if(.., |flow| flow.is_udp()).count();
        }
    }

    /// Records the flows that have just left the list.
    pub(super) fn release(&mut self, ended: &[Flow]) {
        self.released.extend(ended.iter().filter(|flow| flow.is_udp()));
    }

    pub(super) fn take_released(&mut self) -> Vec<Flow> {
        std::mem::take(&mut self.released)
    }

    pub(super) fn has_released(&self) -> bool {
        !self.released.is_empty()
    }
}
