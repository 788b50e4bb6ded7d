//! Keeps the kernel's rules in line with [`crate::vip::core::VipCore::mirrored_addresses`].

use std::collections::BTreeMap;

use cygnet_netlink::netfilter::steer::Neighbour;
use cygnet_netlink::netfilter::tunnel::{MOVES, Member};

use super::{Job, RULE_CHECK_INTERVAL, Rules};
use crate::vip::driver::run::Driver;

impl Driver {
    pub(in crate::vip::driver) fn mirror_responses(&mut self) {
        let now = self.now();
        let Rules::Here(steer) = &self.steering.rules else { return };
        let mut wanted = BTreeMap::new();
        for (address, peer) in self.station.mirrored_addresses() {
            if let Some(link) = self.snapshot.as_ref().and_then(|(_, snapshot)| snapshot.link(MOVES.name)) {
                wanted.insert(address, Neighbour::in_tunnel(Member::number_of(peer), address, link.index));
            }
        }
        if wanted != *steer.mirrored() && now >= self.steering.next_mirror {
            self.steering.next_mirror = now + RULE_CHECK_INTERVAL;
            self.steering.waiting.push_back(Job::Mirror(wanted));
            self.begin_rules();
        }
    }
}
