//! The kernel of a machine, as its virtual addresses see it: addresses, rules and connections. It may refuse, and take its time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::vip::core::{Input, Listed, MoveRules, NewConnections, Order, RouterId, RuleChange};
use cygnet_ha::vip::holder::Presence;
use cygnet_netlink::guard::NoticeHash;
use cygnet_netlink::sockets::flows::Flow;

use crate::mutation::Mutation;
use crate::plan::ADDRESSES;
use crate::takeover::Setup;

/// The driver's timeout for a request to the kernel.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Connections of an address when it is listed for a move, and how long they last: they end at different times.
const CONNECTIONS: u16 = 4;
const LASTS: Duration = Duration::from_millis(1500);

/// The kernel's state of one address.
#[derive(Clone, Debug, Default)]
struct Held {
    here: bool,
    /// Connections that end here, and when.
    flows: BTreeMap<Flow, Time>,
    next_port: u16,
    rules: MoveRules,
    /// Connections of another node whose packets are sent there.
    forwards: BTreeSet<Flow>,
}

/// The addresses as they were last reported to a process; `None`: not yet.
pub type Seen = Option<[bool; ADDRESSES.len()]>;

/// The kernel's state and its faults. It outlives the process.
#[derive(Clone, Debug, Default)]
pub struct Kernel {
    held: [Held; ADDRESSES.len()],
    /// The state last reported to the process.
    pub seen: Seen,
    pub setup: Setup,
    pub refuses_to_add: bool,
    pub refuses_to_remove: bool,
    /// The latency of each change.
    pub takes: Duration,
    /// A removal was refused, and has not been made good yet.
    pub stuck: bool,
    /// The hash of the guard's death notice.
    pub death_notice: NoticeHash,
    /// Packets of clients.
    pub received: u64,
}

impl Kernel {
    fn here(&self) -> [bool; ADDRESSES.len()] {
        [self.held[0].here, self.held[1].here]
    }

    pub fn has(&self, which: usize) -> bool {
        self.held.get(which).is_some_and(|held| held.here)
    }

    /// Removes the addresses, and all rules if the process has ended.
    pub fn clear(&mut self, ended: bool) {
        for held in &mut self.held {
            held.here = false;
            if ended {
                *held = Held { next_port: held.next_port, ..Held::default() };
            }
        }
    }

    /// Handles the start of another process. It has seen nothing yet, and deletes the rules of the one before, whose
    /// connections ended with it.
    pub fn meets_another(&mut self, death_notice: NoticeHash) {
        (self.seen, self.death_notice) = (None, death_notice);
        for held in &mut self.held {
            *held = Held { here: held.here, next_port: held.next_port, ..Held::default() };
        }
    }

    /// Whether the state has changed since it was last reported.
    pub fn is_news(&self) -> bool {
        self.seen != Some(self.here())
    }

    pub fn presence(&mut self) -> [Presence; ADDRESSES.len()] {
        self.seen = Some(self.here());
        self.here().map(|here| Presence { exact: here, marked: here, shorter: None })
    }

    fn set(&mut self, address: IpAddr, here: bool) -> bool {
        let which = which(address);
        let was = std::mem::replace(&mut self.held[which].here, here);
        if let Some(seen) = &mut self.seen {
            seen[which] = here;
        }
        was
    }

    /// The connections that end here, and those that are forwarded.
    pub fn connections(&self, which: usize, local: Time) -> impl Iterator<Item = &Flow> {
        self.held[which].flows.iter().filter(move |(_, ends)| **ends > local).map(|(flow, _)| flow)
    }

    pub fn forwards(&self, which: usize, flow: &Flow) -> bool {
        self.held[which].forwards.contains(flow)
    }

    /// The connections of an address. Clients connect while it is here, and no other node gets them.
    fn list(&mut self, which: usize, local: Time, mutation: Option<Mutation>) -> Vec<Flow> {
        let held = &mut self.held[which];
        if mutation != Some(Mutation::KeepFlows) {
            held.flows.retain(|_, ends| *ends > local);
        }
        while held.here
            && held.rules.new_connections == NewConnections::Served
            && held.flows.len() < usize::from(CONNECTIONS)
        {
            held.next_port = held.next_port.wrapping_add(1);
            let client = SocketAddr::from(([198, 51, 100, 7], held.next_port));
            let flow = Flow::connection(client, SocketAddr::from((ADDRESSES[which], 80)));
            held.flows.insert(flow, local + LASTS * u32::from(1 + held.next_port % CONNECTIONS));
        }
        held.flows.keys().copied().collect()
    }

    fn change(&mut self, which: usize, change: &RuleChange, mutation: Option<Mutation>) {
        let held = &mut self.held[which];
        match change {
            RuleChange::Update(rules) => {
                if rules.wanted.forward != rules.before.forward {
                    held.forwards.clear();
                }
                held.rules = rules.wanted;
            }
            RuleChange::Flows { add, remove, .. } if mutation != Some(Mutation::ForgetFlows) => {
                held.forwards.extend(add);
                remove.iter().for_each(|flow| _ = held.forwards.remove(flow));
            }
            RuleChange::Flows { .. }
            | RuleChange::Activity
            | RuleChange::ReleaseUdp
            | RuleChange::Resets { .. } => {}
        }
    }

    /// Makes a change, and returns the result.
    fn make(&mut self, order: &Order, which: usize, mutation: Option<Mutation>) -> Option<Input> {
        match *order {
            Order::AddAddress { router, address } => {
                let result = match self.refuses_to_add {
                    true => Err("no room".to_owned()),
                    false => Ok(!self.set(address, true)),
                };
                Some(Input::Added { router, address, result })
            }
            Order::RemoveAddress { router, address } => {
                self.stuck = self.refuses_to_remove;
                let result = match self.refuses_to_remove {
                    true => Err("busy".to_owned()),
                    false if mutation == Some(Mutation::KeepAddress) => Ok(true),
                    false => Ok(self.set(address, false)),
                };
                Some(Input::Removed { router, address, result })
            }
            Order::Rules { router, ref change } => {
                self.change(which, change, mutation);
                Some(Input::RulesChanged { router, added: Ok(Vec::new()), removed: Ok(()) })
            }
            _ => None,
        }
    }
}

fn which(address: IpAddr) -> usize {
    ADDRESSES.iter().position(|known| IpAddr::from(*known) == address).unwrap_or(0)
}

/// A requested change.
#[derive(Debug)]
struct PendingChange {
    order: Order,
    /// The address concerned.
    which: usize,
    /// When the change completes. The driver may time out before.
    made: Time,
    reported: Time,
}

/// The queue of one process's kernel requests, for addresses or for rules.
#[derive(Debug, Default)]
pub struct Lane {
    pending: VecDeque<PendingChange>,
    /// Given up, and still to be made.
    late: VecDeque<PendingChange>,
}

impl Lane {
    /// Whether no request is pending.
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// When something is to happen next.
    pub fn due(&self) -> Option<Time> {
        let reported = self.pending.front().map(|pending| pending.reported);
        reported.into_iter().chain(self.late.front().map(|late| late.made)).min()
    }

    pub fn ask(
        &mut self,
        local: Time,
        order: Order,
        which: usize,
        kernel: &Kernel,
        mutation: Option<Mutation>,
    ) {
        let begins = self.pending.back().map_or(local, |before| before.reported.max(local));
        let time_limit = match order {
            Order::AddAddress { .. } if mutation == Some(Mutation::AnswerEarly) => Duration::ZERO,
            // A change of rules is always waited for.
            Order::Rules { .. } => kernel.takes,
            _ => REQUEST_TIMEOUT,
        };
        let (made, reported) = (begins + kernel.takes, begins + kernel.takes.min(time_limit));
        self.pending.push_back(PendingChange { order, which, made, reported });
    }

    /// The results that are ready by now.
    pub fn results(&mut self, local: Time, kernel: &mut Kernel, mutation: Option<Mutation>) -> Vec<Input> {
        let mut results = Vec::new();
        // The end of a fault also ends its backlog.
        let is_quick = kernel.takes.is_zero();
        while let Some(late) = self.late.pop_front_if(|late| late.made <= local || is_quick) {
            let _ = kernel.make(&late.order, late.which, mutation);
            // No result is delivered: the next snapshot shows the change.
            kernel.seen = None;
        }
        while let Some(pending) = self.pending.pop_front_if(|pending| pending.reported <= local || is_quick) {
            if pending.made <= pending.reported || is_quick {
                results.extend(kernel.make(&pending.order, pending.which, mutation));
                continue;
            }
            let early = mutation == Some(Mutation::AnswerEarly);
            let result = if early { Ok(true) } else { Err("the request to the kernel timed out".to_owned()) };
            results.extend(match pending.order {
                Order::AddAddress { router, address } => Some(Input::Added { router, address, result }),
                Order::RemoveAddress { router, address } => Some(Input::Removed { router, address, result }),
                _ => None,
            });
            self.late.push_back(pending);
        }
        results
    }
}

/// The result of [`Order::List`]. Lists are made concurrently with all changes.
pub fn list(
    kernel: &mut Kernel,
    (router, which): (RouterId, usize),
    (move_id, closes): (Option<u64>, bool),
    local: Time,
    mutation: Option<Mutation>,
) -> Input {
    let closed = closes.then(|| Ok(std::mem::take(&mut kernel.held[which].flows).len()));
    let list = Ok((kernel.list(which, local, mutation), 0));
    Input::Listed { router, move_id, listed: Listed { closed, ..Listed::of(list) } }
}
