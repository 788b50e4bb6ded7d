//! Keeps a node that returns from a network outage from resetting the connections of the others.
//!
//! Such a node has taken all others off its walk, and gets the clients' packets a moment before it hears the nodes again.
//! It differs from the last survivor of a cluster in that no client has reached it meanwhile.

use std::time::Duration;

use cygnet_base::time::Time;

/// A node that is alone, and has had no packet for this long, may be cut off.
const IDLE_TIME: Duration = Duration::from_secs(1);

/// The time in which the nodes reconnect and complete their walks, once the network is back.
const REJOIN_TIME: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Connected,
    CutOff,
    /// Packets or nodes have arrived again since then.
    Returning(Time),
    /// Clients reach this node, and the others are really gone.
    Survivor,
}

#[derive(Clone, Debug)]
pub(super) struct Isolation {
    state: State,
    /// When a client's packet last arrived, or none was expected.
    last_packet: Time,
}

impl Isolation {
    pub(super) fn new(now: Time) -> Self {
        Self { state: State::Connected, last_packet: now }
    }

    /// Records that packets have arrived from the network.
    pub(super) fn on_packets(&mut self, now: Time) {
        self.last_packet = now;
    }

    /// `is_alone`: the cluster has other nodes, but none is on the walk. `expects_packets`: the network is meant to send
    /// clients here.
    pub(super) fn update(&mut self, now: Time, is_alone: bool, expects_packets: bool) {
        if !expects_packets {
            self.last_packet = now;
        }
        let seems_cut_off = is_alone && now.since(self.last_packet) >= IDLE_TIME;
        self.state = match self.state {
            State::Connected if seems_cut_off => State::CutOff,
            State::CutOff if !seems_cut_off => State::Returning(now),
            State::Returning(since) if now.since(since) >= REJOIN_TIME => State::Survivor,
            State::Survivor if !is_alone => State::Connected,
            state => state,
        };
    }

    /// Records that this node knows that it is cut off. Others may be too, and rejoin later than it does.
    pub(super) fn on_link_fault(&mut self) {
        self.state = State::CutOff;
    }

    /// Whether the walk may lack nodes that have connections.
    pub(super) fn doubts_walk(&self) -> bool {
        matches!(self.state, State::CutOff | State::Returning(_))
    }
}
