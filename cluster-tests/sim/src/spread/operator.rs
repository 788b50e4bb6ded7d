//! The commands and crashes of a run.

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::spread::SpreadHash;
use cygnet_ha::vip::core::{Input, MoveRequest, VirtualRouter};

use super::{Event, LAST_OPERATION, Outage, VIP, World};

/// The longest time from a new link to the arrival of a report.
const FIRST_REPORT: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug)]
enum Operation {
    DrainOrReady,
    Switchover,
    Upgrade,
    Stop,
    Kill,
    PowerCut,
    Toggle,
    StopLog,
    Silence,
}

impl World {
    /// Does something to a random node, and schedules the next operation.
    pub(super) fn operate(&mut self) {
        use Operation::{DrainOrReady, Kill, PowerCut, Silence, Stop, StopLog, Switchover, Toggle, Upgrade};
        if self.now >= LAST_OPERATION {
            return;
        }
        if let Some(outage) = self.planned {
            return self.begin_outage(outage, outage.longest_ms());
        }
        let most = if self.random.per_mille(500) { 500 } else { 4000 };
        self.within(50, most, Event::Operate);
        let operations: &[Operation] = match self.toggles {
            true => &[Toggle, Toggle, DrainOrReady, Switchover],
            false => &[
                DrainOrReady,
                DrainOrReady,
                DrainOrReady,
                Switchover,
                Upgrade,
                Stop,
                Kill,
                PowerCut,
                StopLog,
                Silence,
            ],
        };
        let (operation, node) =
            (self.random.pick(operations).copied(), self.random.between(1, self.nodes.len() as u64));
        let Some(operation) = operation.filter(|operation| self.is_allowed(*operation, node)) else { return };
        self.history.push(format!("{} ms: {operation:?} {node}", self.now.ms()));
        let upgrade_data = Input::Move { ticket: 0, request: MoveRequest::default() };
        match operation {
            DrainOrReady if self.holds(node) => self.input(node, [upgrade_data]),
            DrainOrReady => {
                self.node(node).is_drained ^= true;
                self.input(node, self.readiness(node));
            }
            Switchover => self.input(node, [upgrade_data]),
            Upgrade => {
                (self.node(node).is_busy, self.node(node).weight) =
                    (true, self.random.between(50, 200) as u16);
                self.input(node, [Input::Upgrading(true)]);
                self.within(20, 50, Event::CloseLinks { node });
                let time = self.delay(100, 3000);
                self.last_upgrade = Some(time);
                self.at(time, Event::Succeed { node });
            }
            Stop => {
                (self.node(node).is_busy, self.node(node).is_stopping) = (true, true);
                self.input(node, [Input::Stop]);
            }
            Kill => {
                let notice_hash = self.notice_hash(node);
                self.end_process(node);
                for to in self.ids() {
                    self.within(
                        1,
                        10,
                        Event::Input { node: to, life: 0, input: Input::DeathNotice(notice_hash) },
                    );
                }
            }
            PowerCut => self.end_process(node),
            Silence => {
                let other = node % self.nodes.len() as u64 + 1;
                let outages = [
                    Outage::Link(node, other),
                    Outage::AllLinks(node),
                    Outage::Process(node),
                    Outage::Machine(node),
                ];
                let outage = outages[self.random.below(outages.len() as u64) as usize];
                let ms = self.random.between(200, 8000);
                self.begin_outage(outage, ms);
            }
            StopLog => {
                self.node(node).has_stopped_log = true;
                for node in self.ids() {
                    self.input(node, self.readiness(node));
                }
            }
            Toggle => {
                self.hash = self.hash.xor(Some(SpreadHash::Source));
                self.ids().into_iter().for_each(|node| self.within(0, 300, Event::Configure { node }));
            }
        }
    }

    /// Whether the promises cover an operation: a ready node remains, and an upgrade or an outage meets only drains.
    fn is_allowed(&self, operation: Operation, node: u64) -> bool {
        let is_calm = self.nodes.values().all(|node| !node.is_busy);
        // For the others, an upgrade lasts until the new process has its links.
        let is_upgrading = self.nodes.values().any(|node| {
            node.core.is_some()
                && !node.is_stopping
                && (node.is_busy || node.links_from + FIRST_REPORT > self.now)
        });
        let has_other =
            self.nodes.iter().any(|(id, other)| *id != node && !other.is_busy && !other.is_drained);
        // A move of an address that is not spread keeps its connections, which the other simulation covers.
        let is_spread = self.nodes.values().filter_map(|node| node.core.as_ref()).all(|core| {
            core.spread_view(self.now, VIP).is_some_and(|view| !view.is_ending())
                && core.named(VIP).is_some_and(VirtualRouter::has_loopback)
        });
        let is_settled = |then: Option<Time>| then.is_none_or(|then| self.now.since(then).as_secs() >= 6);
        if self.outage.is_some() || !is_settled(self.last_outage) {
            let may_drain = has_other && self.frozen() != Some(node) && !self.holds(node);
            return may_drain && matches!(operation, Operation::DrainOrReady);
        }
        // A node that has only just started cannot take over yet.
        let has_successor = self
            .nodes
            .iter()
            .any(|(id, other)| *id != node && !other.is_drained && other.kernel.layout.is_some());
        if matches!(operation, Operation::Stop) && !has_successor {
            return false;
        }
        !self.nodes[&node].is_busy
            && match operation {
                Operation::Silence => {
                    has_other && is_calm && is_settled(self.last_loss) && is_settled(self.last_upgrade)
                }
                Operation::Toggle | Operation::StopLog => true,
                Operation::Upgrade => is_calm && is_settled(self.last_loss),
                Operation::DrainOrReady | Operation::Switchover => has_other && is_spread,
                Operation::Stop | Operation::Kill | Operation::PowerCut => has_other && !is_upgrading,
            }
    }
}
