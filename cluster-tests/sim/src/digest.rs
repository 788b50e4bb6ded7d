//! A digest of all that the nodes of a run send, change in the kernel and report.
//!
//! A change of the code that must change no behaviour leaves the digest of every seed as it was. So the text that is
//! hashed names no type or field of the program.

use std::cell::Cell;
use std::fmt::{self, Arguments, Write};

use cygnet_base::time::Time;
use cygnet_ha::vip::VipView;
use cygnet_ha::vip::core::{MoveRules, Neighbour, Order, OwnFlows, RuleChange, RulesUpdate};
use serde::Serialize;

thread_local! {
    /// `None` outside of [`record`].
    static STATE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// FNV-1a.
struct Hasher(u64);

impl Hasher {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;

    fn add(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(Self::PRIME);
        }
    }
}

impl Write for Hasher {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.add(text.as_bytes());
        Ok(())
    }
}

/// Runs `work`, and returns its result with the digest of what it has added on this thread.
pub fn record<T>(work: impl FnOnce() -> T) -> (T, u64) {
    STATE.set(Some(Hasher::OFFSET_BASIS));
    let result = work();
    (result, STATE.take().unwrap_or_default())
}

/// Formatting costs more than the rest of a run, so most runs have no digest.
pub fn is_recording() -> bool {
    STATE.get().is_some()
}

fn update(change: impl FnOnce(&mut Hasher)) {
    if let Some(state) = STATE.get() {
        let mut hasher = Hasher(state);
        change(&mut hasher);
        STATE.set(Some(hasher.0));
    }
}

pub fn add(text: Arguments<'_>) {
    update(|hasher| hasher.write_fmt(text).expect("hashing cannot fail"));
}

pub fn add_json(value: &impl Serialize) {
    update(|hasher| hasher.add(&serde_json::to_vec(value).expect("reports are valid JSON")));
}

pub fn add_views(views: &[VipView]) {
    for view in views {
        add_json(view);
        add(format_args!("{} {} {}", view.peer_terms.ended, view.peer_terms.is_current, view.split_ends));
    }
}

pub fn add_order(now: Time, order: &Order) {
    if !is_recording() {
        return;
    }
    add(format_args!("{}", now.0));
    match order {
        Order::AddAddress { router, address } => add(format_args!("add {router} {address}")),
        Order::RemoveAddress { router, address } => add(format_args!("remove {router} {address}")),
        Order::Release(address) => add(format_args!("release {address}")),
        Order::Announce(router) => add(format_args!("announce {router}")),
        Order::ProbeAddress { router, address, finds_proxies } => {
            add(format_args!("probe {router} {address} {finds_proxies}"));
        }
        Order::SendAdvert { router, advert, claims } => {
            add(format_args!("advert {router} {advert:?} {claims}"));
        }
        Order::RequestSnapshot => add(format_args!("snapshot")),
        Order::Reopen(router) => add(format_args!("reopen {router}")),
        Order::RegisterResignation(router) => add(format_args!("resignation {router}")),
        Order::Event { severity, subject, kind, what, why } => {
            add(format_args!("event {severity:?} {subject} {kind} {what} {why}"));
        }
        Order::SendMessage { to, message } => {
            add(format_args!("message {to:?}"));
            update(|hasher| hasher.add(&message.encode()));
        }
        Order::Reply { ticket, reply } => add_json(&(ticket, reply)),
        Order::Rules { router, change } => {
            add(format_args!("rules {router}"));
            add_change(change);
        }
        Order::List { router, move_id, close } => {
            add(format_args!("list {router} {} {close:?}", move_id.unwrap_or(0)));
        }
        Order::Close(flows) => add(format_args!("close {flows:?}")),
        Order::ResetConnections => add(format_args!("reset")),
        Order::Spread(layouts) => {
            for it in layouts {
                let flags = [it.with_port, it.syn_walk, it.drops_unknown, it.holds, it.offers_route];
                add_json(&(&it.settings.name, it.node, &it.walk, &it.owners, it.holder, flags));
                add(format_args!("{:?} {:?}", it.ports, it.peers.keys()));
            }
        }
        Order::SendHeartbeat(heartbeat) => {
            add(format_args!("heartbeat {} {:?} {:?}", heartbeat.link, heartbeat.from, heartbeat.to));
            update(|hasher| hasher.add(&heartbeat.report.to_bytes()));
        }
        Order::ListSpread { vip, addresses, close } => {
            add(format_args!("list {vip} {addresses:?} {close:?}"));
        }
    }
}

fn add_change(change: &RuleChange) {
    match change {
        RuleChange::Update(RulesUpdate {
            before,
            is_unsure,
            wanted,
            own,
            old_holder,
            new_holder,
            staying,
        }) => {
            for rules in [before, wanted] {
                let MoveRules { loopback, new_connections, forward, forward_new_udp, redirect_local_clients } =
                    rules;
                add(format_args!("{loopback} {} {forward}", *new_connections as u8));
                add(format_args!("{forward_new_udp} {redirect_local_clients}"));
            }
            add(format_args!("{is_unsure} {own:?} {staying:?}"));
            add_neighbour(old_holder.as_ref());
            add_neighbour(new_holder.as_ref());
        }
        RuleChange::Flows { add: added, remove, own } => {
            let may_be_unlisted = (*own != OwnFlows::Unchecked).then_some(*own == OwnFlows::ExcludedIfListed);
            add(format_args!("{added:?} {remove:?} {may_be_unlisted:?}"));
        }
        RuleChange::Activity => add(format_args!("activity")),
        RuleChange::ReleaseUdp => add(format_args!("release udp")),
        RuleChange::Resets { withhold } => add(format_args!("resets {withhold}")),
    }
}

fn add_neighbour(neighbour: Option<&Neighbour>) {
    let Some(Neighbour { id, is_tunnelled, address, second, mac, hops, lacks_addresses }) = neighbour else {
        return add(format_args!("none"));
    };
    add(format_args!("{id} {is_tunnelled} {address} {second:?} {mac} {} {lacks_addresses}", hops.len()));
}
