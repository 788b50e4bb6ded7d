//! The operator's view of one election: who holds the address, according to the adverts sent and received.

use std::net::{IpAddr, Ipv4Addr};

use cygnet_base::time::{Time, milliseconds};
use cygnet_base::vip::{Mode, Protocol, VipSettings};

use crate::vip::election::carp::advskew_of;
use crate::vip::holder::Holder;
use crate::vip::ranking::RankingView;
use crate::vip::role::Role;
use crate::vip::takeover::TakeoverView;
use crate::vip::view::{MovedView, PeerTerms, VipView};
use crate::vip::watch::Watcher;
use crate::vip::watch::view::WireView;

/// The state of a virtual router according to the received adverts.
#[derive(Clone, Debug, Default)]
pub struct WireState {
    /// The source and priority of the active router.
    holder: Option<(IpAddr, u8)>,
    /// When its last advert arrived.
    heard: Option<Time>,
    /// Others that claim the address at this moment.
    rivals: Vec<IpAddr>,
    valid: u64,
    discarded: Vec<(String, u64)>,
    more: WireView,
}

impl WireState {
    /// The watcher's state of the virtual router with this index.
    #[must_use]
    pub fn of(now: Time, watcher: &Watcher, router: usize) -> Self {
        let Some(view) = watcher.get(router) else { return Self::default() };
        let discarded = view.discarded.iter().map(|(reason, count)| ((*reason).to_owned(), *count));
        Self {
            holder: view.holder.as_ref().map(|holder| (holder.source, holder.priority)),
            heard: view.holder.as_ref().map(|holder| holder.heard),
            rivals: view.rivals.clone(),
            valid: view.valid,
            discarded: discarded.collect(),
            more: WireView::of(now, view, watcher.anomalies()),
        }
    }
}

/// The adverts that this node has sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sent {
    /// Their number.
    pub count: u64,
    /// When the last one was sent.
    pub last: Option<Time>,
    /// The source of our adverts.
    pub source: Option<IpAddr>,
    /// The IPv6 source, if adverts go over both families.
    pub second_source: Option<IpAddr>,
}

/// The part of the view that concerns the election.
pub(super) fn view(now: Time, holder: &Holder, wire: WireState, sent: Sent, moved: MovedView) -> VipView {
    let settings = holder.settings();
    let shown = shown(now, holder, &wire, sent);
    VipView {
        name: settings.name.clone(),
        address: settings.addresses.first().copied().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
        addresses: settings.all_addresses().collect(),
        interface: settings.interface.clone(),
        interfaces: settings.addresses_elsewhere(),
        routes: Vec::new(),
        protocol: settings.protocol,
        mode: settings.mode,
        id: settings.id,
        virtual_mac: settings.mac().map(|mac| mac.to_string()),
        sync_group: settings.sync_group.clone(),
        role: holder.role(),
        reason: holder.reason().to_owned(),
        role_age_ms: milliseconds(now.since(holder.since())),
        priority: settings.priority,
        holder: shown.holder,
        holder_priority: shown.priority,
        holder_heard_ms: shown.heard.map(|heard| milliseconds(now.since(heard))),
        rivals: shown.rivals,
        address_present: holder.is_present(),
        adverts_heard: wire.valid,
        adverts_sent: sent.count,
        discarded: wire.discarded,
        wire: wire.more,
        moved,
        strays: holder.strays(),
        takeover: TakeoverView::default(),
        spread: None,
        ranking: RankingView::default(),
        is_moving: false,
        peer_terms: PeerTerms::default(),
        split_ends: 0,
    }
}

/// Our own priority as it is advertised: the advskew with CARP.
fn advertised(settings: &VipSettings) -> u8 {
    match settings.protocol {
        Protocol::Carp => advskew_of(settings.priority),
        Protocol::Vrrp2 | Protocol::Vrrp3 => settings.priority,
    }
}

/// The holder of the address, as seen from this node.
#[derive(Debug, Default)]
struct Shown {
    holder: Option<IpAddr>,
    priority: Option<u8>,
    heard: Option<Time>,
    rivals: Vec<IpAddr>,
}

fn shown(now: Time, holder: &Holder, wire: &WireState, sent: Sent) -> Shown {
    let settings = holder.settings();
    let heard = wire.heard.filter(|_| wire.holder.is_some());
    match (settings.mode, holder.role()) {
        (Mode::Hold, Role::Active) => Shown {
            holder: sent.source,
            priority: sent.source.map(|_| advertised(settings)),
            heard: sent.last,
            rivals: active_rivals(now, holder, wire, sent.source),
        },
        // The adverts of a daemon on this node are not captured; the address on our interface shows that it holds. An
        // earlier sender has lost the address, and a later one is a rival.
        (Mode::Watch, Role::Active) if heard.is_none_or(|heard| heard <= holder.since()) => {
            Shown { holder: holder.source(), ..Shown::default() }
        }
        (mode, role) => {
            let mut rivals = wire.rivals.clone();
            let claimed_twice = heard.is_some_and(|heard| heard > holder.since() + settings.interval);
            if mode == Mode::Watch && role == Role::Active && claimed_twice && rivals.is_empty() {
                rivals = holder.source().into_iter().chain(wire.holder.map(|(source, _)| source)).collect();
            }
            Shown {
                holder: wire.holder.map(|(source, _)| source),
                priority: wire.holder.map(|(_, priority)| priority),
                heard,
                rivals,
            }
        }
    }
}

/// The routers that have advertised since we became Active, until they are silent for two intervals. An earlier
/// sender is the previous holder.
fn active_rivals(now: Time, holder: &Holder, wire: &WireState, own: Option<IpAddr>) -> Vec<IpAddr> {
    let fresh = |heard: Time| {
        heard > holder.since() + holder.settings().interval
            && now.since(heard) <= holder.settings().interval * 2
    };
    if !wire.heard.is_some_and(fresh) {
        return Vec::new();
    }
    let others = wire.holder.map(|(source, _)| source).into_iter().chain(wire.rivals.iter().copied());
    own.into_iter().chain(others).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vip::holder::{AdvertInterface, Link, Presence};

    const OWN: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
    const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 100));
    const PEER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));

    fn ms(count: u64) -> Time {
        Time(count * 1_000_000)
    }

    fn settings(mode: Mode) -> VipSettings {
        VipSettings { mode, priority: 255, ..VipSettings::new("www", "eth0", Protocol::Vrrp3, 51, vec![VIP]) }
    }

    /// Active since the start: the owner is at once.
    fn active() -> Holder {
        let mut holder = Holder::new(Time::ZERO, settings(Mode::Hold), 7);
        let source = Some(OWN);
        holder.ready(Time::ZERO, true, "");
        holder.set_interface(Time::ZERO, AdvertInterface { link: Link::Up, source, socket_error: None });
        holder.added(Time::ZERO, VIP, Ok(true));
        assert_eq!(holder.role(), Role::Active);
        holder
    }

    fn heard(at: u64) -> WireState {
        WireState { holder: Some((PEER, 100)), heard: Some(ms(at)), valid: 7, ..WireState::default() }
    }

    #[test]
    fn an_active_node_is_the_holder_with_the_age_of_its_own_advert() {
        let sent = Sent { count: 3, last: Some(ms(9_600)), source: Some(OWN), ..Sent::default() };
        let view = view(ms(10_000), &active(), heard(0), sent, MovedView::default());
        assert_eq!((view.holder, view.holder_priority), (Some(OWN), Some(255)));
        assert_eq!((view.holder_heard_ms, view.role_age_ms), (Some(400), 10_000));
        assert_eq!((view.adverts_sent, view.adverts_heard), (3, 7));
        assert!(view.rivals.is_empty(), "whom it followed before is no rival");
    }

    #[test]
    fn claimant_of_an_active_address_is_a_rival_for_two_intervals() {
        let sent = Sent { count: 3, source: Some(OWN), ..Sent::default() };
        let rivals = |now: u64| view(ms(now), &active(), heard(5_000), sent, MovedView::default()).rivals;
        assert_eq!(rivals(5_000), [OWN, PEER]);
        assert_eq!(rivals(7_000), [OWN, PEER]);
        assert!(rivals(7_001).is_empty());
    }

    /// The daemon beside us has had the address since 1 s.
    fn watching() -> Holder {
        let mut holder = Holder::new(Time::ZERO, settings(Mode::Watch), 7);
        let source = Some(OWN);
        holder.set_interface(Time::ZERO, AdvertInterface { link: Link::Up, source, socket_error: None });
        holder.presence_seen(ms(1_000), &[Presence { shorter: Some(24), ..Presence::default() }]);
        holder
    }

    #[test]
    fn watch_mode_shows_the_advertising_holder() {
        let mut holder = watching();
        holder.presence_seen(ms(2_000), &[Presence::default()]);
        let wire = WireState { rivals: vec![OWN], ..heard(2_500) };
        let view = view(ms(3_000), &holder, wire, Sent::default(), MovedView::default());
        assert_eq!((view.holder, view.holder_heard_ms), (Some(PEER), Some(500)));
        assert_eq!((view.role, view.address_present), (Role::Standby, false));
        assert_eq!(view.rivals, [OWN]);
    }

    #[test]
    fn watch_mode_shows_this_node_when_the_local_daemon_holds_the_address() {
        let view = view(ms(1_100), &watching(), heard(900), Sent::default(), MovedView::default());
        assert_eq!((view.holder, view.holder_heard_ms), (Some(OWN), None));
        assert_eq!((view.role, view.address_present), (Role::Active, true));
        assert!(view.rivals.is_empty());
    }

    #[test]
    fn watch_mode_shows_both_nodes_when_a_rival_claims_the_local_address() {
        let view = view(ms(2_600), &watching(), heard(2_500), Sent::default(), MovedView::default());
        assert_eq!(view.holder, Some(PEER));
        assert_eq!(view.rivals, [OWN, PEER]);
    }
}
