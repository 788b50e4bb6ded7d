//! The address, the rules and the sockets of one machine. The rules act as those of `cygnet_netlink::netfilter::steer` do.

use std::collections::BTreeSet;

use cygnet_ha::vip::core::{MoveRules, NewConnections, OwnFlows, RuleChange};
use cygnet_netlink::sockets::flows::Flow;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Packet {
    Syn,
    /// A segment of an established connection, or a datagram.
    Data,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    Client,
    Peer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Served,
    Forwarded,
    Dropped,
    Reset,
}

#[derive(Debug, Default)]
pub(crate) struct Kernel {
    /// The address is on the link.
    pub(crate) has_address: bool,
    /// The connections and UDP flows that end here.
    pub(crate) sockets: BTreeSet<Flow>,
    rules: MoveRules,
    withholds_resets: bool,
    /// The sets of the rules.
    kept: BTreeSet<Flow>,
    handed: BTreeSet<Flow>,
    own_udp: BTreeSet<Flow>,
}

impl Kernel {
    pub(crate) fn has_rules(&self) -> bool {
        self.rules != MoveRules::default() || self.withholds_resets
    }

    /// A new process deletes the rules, unless it inherits their move.
    pub(crate) fn open_rules(&mut self, inherits: bool) {
        self.withholds_resets = false;
        if !inherits {
            *self = Self {
                has_address: self.has_address,
                sockets: std::mem::take(&mut self.sockets),
                ..Self::default()
            };
        }
    }

    /// Makes a change, and returns the flows that it queries.
    pub(crate) fn change(&mut self, change: RuleChange) -> Vec<Flow> {
        match change {
            RuleChange::Update(update) => {
                let (before, wanted) = (update.before, update.wanted);
                if !wanted.forward || !before.forward {
                    self.kept.clear();
                }
                if wanted.new_connections == NewConnections::Served {
                    self.handed.clear();
                }
                if !wanted.forward_new_udp {
                    self.own_udp.clear();
                } else if !before.forward_new_udp || update.is_unsure {
                    self.own_udp.extend(update.staying);
                }
                self.rules = wanted;
            }
            RuleChange::Flows { add, remove, own } => {
                self.kept.extend(add);
                self.kept.retain(|flow| !remove.contains(flow));
                if own != OwnFlows::Unchecked {
                    self.kept.retain(|flow| flow.is_udp() || !self.sockets.contains(flow));
                }
            }
            RuleChange::Resets { withhold } => self.withholds_resets = withhold,
            RuleChange::ReleaseUdp => self.kept.retain(|flow| !flow.is_udp()),
            // The clients of all flows keep sending.
            RuleChange::Activity => return self.kept.iter().copied().filter(Flow::is_udp).collect(),
        }
        Vec::new()
    }

    pub(crate) fn receive(&mut self, flow: Flow, packet: Packet, sender: Sender) -> Fate {
        if sender == Sender::Client && self.forwards(flow, packet) {
            return Fate::Forwarded;
        }
        if !self.has_address && !self.rules.loopback {
            return Fate::Dropped;
        }
        if packet == Packet::Syn && self.rules.new_connections == NewConnections::ForwardedWithoutSynAck {
            return Fate::Dropped;
        }
        if packet == Packet::Syn || flow.is_udp() {
            self.sockets.insert(flow);
        }
        match (self.sockets.contains(&flow), self.withholds_resets) {
            (true, _) => Fate::Served,
            (false, true) => Fate::Dropped,
            (false, false) => Fate::Reset,
        }
    }

    fn forwards(&mut self, flow: Flow, packet: Packet) -> bool {
        if self.rules.forward && self.kept.contains(&flow) {
            return true;
        }
        if flow.is_udp() {
            return self.rules.forward_new_udp && !self.own_udp.contains(&flow);
        }
        let takes_new = matches!(
            self.rules.new_connections,
            NewConnections::Forwarded | NewConnections::ForwardedWithoutSynAck
        );
        if packet == Packet::Syn && takes_new {
            self.handed.insert(flow);
        }
        self.handed.contains(&flow)
    }
}
