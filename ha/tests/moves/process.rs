//! One process: the production core, with the inputs that its driver gives it at the start.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use cygnet_base::time::Time;
use cygnet_base::vip::{PeerNode, Protocol, VipSettings};
use cygnet_ha::vip::core::{Input, InterfaceState, Readiness, RouterId, Sent, VipCore, WireState};
use cygnet_ha::vip::holder::{AdvertInterface, Holder, Link, Presence};
use cygnet_ha::vip::{Role, VipView};
use cygnet_netlink::guard::NoticeHash;
use cygnet_netlink::wire::Mac;

use crate::schedule::{NEW, Operation, Scenario, Target};

pub(crate) const NAME: &str = "www";
pub(crate) const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 100));

pub(crate) fn id_of(node: usize) -> u64 {
    node as u64 + 1
}

pub(crate) fn source_of(node: usize) -> IpAddr {
    IpAddr::from([192, 0, 2, node as u8 + 1])
}

pub(crate) fn mac_of(node: usize) -> Mac {
    Mac([2, 0, 0, 0, 0, node as u8 + 1])
}

pub(crate) fn readiness(ready: bool) -> Input {
    Input::Ready(Readiness { ready, ..Readiness::default() })
}

pub(crate) struct Process {
    /// Differs between all processes of a run.
    pub(crate) life: u8,
    pub(crate) node: usize,
    pub(crate) core: VipCore,
}

impl Process {
    /// `predecessor`: the process that this one replaces.
    pub(crate) fn new(
        now: Time,
        node: usize,
        life: u8,
        scenario: Scenario,
        predecessor: Option<&Self>,
    ) -> Self {
        let held = predecessor.map(|old| BTreeSet::from_iter(old.is_active().then(|| NAME.to_owned())));
        let mut settings = VipSettings::new(NAME, "eth0", scenario.protocol, 51, vec![ADDRESS]);
        let is_better = (node == NEW) == (scenario.target == Target::Better);
        settings.priority = if is_better { 150 } else { 100 };
        // Otherwise a better target would not wait for the operator.
        settings.preempt = scenario.target == Target::Worse || scenario.operation == Operation::Preemption;
        settings.password = (scenario.protocol == Protocol::Carp).then(|| "secret".to_owned());
        settings.drain_policy.has_udp_service = true;
        let mut core = VipCore::new(true, held, life.into());
        core.input(now, Input::Configure(vec![settings]));
        Self { life, node, core }
    }

    /// The state of the machine.
    pub(crate) fn survey(&self, now: Time, has_address: bool) -> [Input; 3] {
        let adverts =
            AdvertInterface { link: Link::Up, source: Some(source_of(self.node)), socket_error: None };
        let interface = InterfaceState { adverts, mac: mac_of(self.node), ..InterfaceState::default() };
        [
            Input::OwnMacs(vec![mac_of(self.node)]),
            Input::Interface { router: self.router(), interface },
            self.snapshot(now, has_address),
        ]
    }

    pub(crate) fn snapshot(&self, now: Time, has_address: bool) -> Input {
        let presences = vec![Presence { exact: has_address, marked: has_address, shorter: None }];
        Input::Addresses { router: self.router(), presences, found: Vec::new(), packets: now.0 }
    }

    /// The inputs with which a process begins to represent its node.
    pub(crate) fn introduction(&self) -> [Input; 2] {
        let peer = id_of(1 - self.node);
        [
            Input::NoticeHash(self.notice_hash().to_vec()),
            Input::Cluster(vec![PeerNode { id: peer, name: format!("lb{peer}") }]),
        ]
    }

    pub(crate) fn notice_hash(&self) -> NoticeHash {
        let mut hash = NoticeHash::default();
        hash[0] = self.life;
        hash
    }

    pub(crate) fn router(&self) -> RouterId {
        self.core.routers()[0].id()
    }

    pub(crate) fn holder(&self) -> &Holder {
        self.core.routers()[0].holder()
    }

    pub(crate) fn is_active(&self) -> bool {
        self.holder().role() == Role::Active
    }

    pub(crate) fn view(&self, now: Time) -> VipView {
        self.core.view(now, &self.core.routers()[0], WireState::default(), Sent::default(), Vec::new())
    }
}
