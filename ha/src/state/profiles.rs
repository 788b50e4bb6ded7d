//! The profiles of present and former members: the facts that the cluster needs while a node is away.
//!
//! The outcome of no entry depends on them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use prost::Message;

use super::command::{CommandError, NAME_MAX, within};
use super::members::{MEMBERS_MAX, MemberRecord, WireMember};

/// Most host addresses in a profile.
pub const HOST_ADDRESSES_MAX: usize = 32;

/// Most former members that are remembered. The one that was removed first is forgotten first.
pub const FORMER_MAX: usize = MEMBERS_MAX;

/// The facts that a member has last announced about itself.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Profile {
    /// The release of its program.
    #[prost(uint32, tag = "1")]
    pub release: u32,
    /// The real addresses of its machine as text. Its advertisements come from one of them.
    #[prost(string, repeated, tag = "2")]
    pub host_addresses: Vec<String>,
}

impl Profile {
    pub(super) fn check(&self) -> Result<(), CommandError> {
        within("the list of host addresses", self.host_addresses.len(), HOST_ADDRESSES_MAX)?;
        self.host_addresses.iter().try_for_each(|address| within("a host address", address.len(), NAME_MAX))
    }
}

/// The profiles by node ID, and the former members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Profiles {
    by_id: BTreeMap<u64, Profile>,
    /// In the order of their removal.
    former: Vec<MemberRecord>,
    /// Members as they were before their last move to other addresses. After a restore, that machine may still exist.
    moved: BTreeMap<u64, (MemberRecord, Profile)>,
}

/// The profiles in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(super) struct WireProfiles {
    #[prost(btree_map = "uint64, message", tag = "1")]
    by_id: BTreeMap<u64, Profile>,
    #[prost(message, repeated, tag = "2")]
    former: Vec<WireMember>,
    #[prost(message, repeated, tag = "3")]
    moved: Vec<WireMoved>,
}

#[derive(Clone, PartialEq, Message)]
struct WireMoved {
    #[prost(message, optional, tag = "1")]
    member: Option<WireMember>,
    #[prost(message, optional, tag = "2")]
    profile: Option<Profile>,
}

fn has_address(member: &MemberRecord, profile: Option<&Profile>, address: IpAddr) -> bool {
    member.addresses().any(|own| own.ip() == address)
        || profile.is_some_and(|it| it.host_addresses.contains(&address.to_string()))
}

impl Profiles {
    /// The profile of a present or former member.
    #[must_use]
    pub fn get(&self, id: u64) -> Option<&Profile> {
        self.by_id.get(&id)
    }

    /// The former or moved member whose machine had `address`, unless one of `members` has it now.
    pub fn former_at<'m>(
        &self,
        address: IpAddr,
        mut members: impl Iterator<Item = &'m MemberRecord>,
    ) -> Option<&MemberRecord> {
        let removed = self.former.iter().rev().map(|former| (former, self.get(former.id)));
        let moved = self.moved.values().map(|(member, profile)| (member, Some(profile)));
        let (former, _) =
            removed.chain(moved).find(|(member, profile)| has_address(member, *profile, address))?;
        (!members.any(|member| has_address(member, self.get(member.id), address))).then_some(former)
    }

    pub(super) fn set(&mut self, id: u64, profile: Profile) {
        self.by_id.insert(id, profile);
    }

    pub(super) fn add_former(&mut self, member: MemberRecord) {
        if self.former.len() >= FORMER_MAX {
            let oldest = self.former.remove(0);
            self.by_id.remove(&oldest.id);
            self.moved.remove(&oldest.id);
        }
        self.former.push(member);
    }

    /// Remembers the machine of a member that has kept none of its addresses.
    pub(super) fn follow_move(&mut self, before: MemberRecord, after: &MemberRecord) {
        if before.addresses().all(|old| after.addresses().all(|new| new.ip() != old.ip())) {
            let profile = self.get(before.id).cloned().unwrap_or_default();
            self.moved.insert(before.id, (before, profile));
        }
    }

    pub(super) fn to_wire(&self) -> Option<WireProfiles> {
        let moved = self.moved.values().map(|(member, profile)| WireMoved {
            member: Some(member.into()),
            profile: Some(profile.clone()),
        });
        (*self != Self::default()).then(|| WireProfiles {
            by_id: self.by_id.clone(),
            former: self.former.iter().map(WireMember::from).collect(),
            moved: moved.collect(),
        })
    }

    pub(super) fn from_wire(wire: WireProfiles) -> Option<Self> {
        let former: Vec<MemberRecord> = wire.former.iter().map(WireMember::resolve).collect::<Option<_>>()?;
        let mut moved = BTreeMap::new();
        for WireMoved { member, profile } in wire.moved {
            let member = member?.resolve()?;
            moved.insert(member.id, (member, profile.filter(|profile| profile.check().is_ok())?));
        }
        let fits = former.len() <= FORMER_MAX
            && moved.len() <= MEMBERS_MAX + FORMER_MAX
            && wire.by_id.len() <= MEMBERS_MAX + FORMER_MAX
            && wire.by_id.values().all(|profile| profile.check().is_ok());
        fits.then_some(Self { by_id: wire.by_id, former, moved })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::members::tests::record;
    use crate::state::{Command, Kind, MemberAddresses, MemberId, State};

    fn describe(id: u64, host: &str) -> Kind {
        let profile = Some(Profile { release: 17, host_addresses: vec![host.to_owned()] });
        Kind::SetAddresses(MemberAddresses { id, addresses: vec![record(id).address.to_string()], profile })
    }

    fn apply(state: &mut State, kind: Kind) {
        state.apply_bytes(state.index() + 1, &Command::new(kind).encode()).unwrap();
    }

    fn former_at(state: &State, address: &str) -> Option<u64> {
        state.profiles().former_at(address.parse().unwrap(), state.members().iter()).map(|former| former.id)
    }

    #[test]
    fn a_former_member_is_recognised_until_a_member_has_its_address() {
        let mut state = State::begin([1, 2].map(record), &[]).unwrap();
        apply(&mut state, describe(1, "fe80::1"));
        assert_eq!(former_at(&state, "fe80::1"), None);
        apply(&mut state, Kind::RemoveMember(MemberId { id: 1 }));
        let mut state = State::restore(&state.snapshot()).unwrap();
        assert_eq!(former_at(&state, "fe80::1"), Some(1));
        assert_eq!(former_at(&state, "10.0.0.1"), Some(1));
        assert_eq!(former_at(&state, "fe80::9"), None);
        apply(&mut state, describe(2, "fe80::1"));
        assert_eq!(former_at(&state, "fe80::1"), None);
    }

    #[test]
    fn the_machine_that_a_member_has_left_is_recognised() {
        let mut state = State::begin([1, 2].map(record), &[]).unwrap();
        apply(&mut state, describe(1, "fe80::1"));
        let addresses = vec!["10.9.0.1:7300".to_owned()];
        apply(
            &mut state,
            Kind::SetAddresses(MemberAddresses { id: 1, addresses, profile: Some(Profile::default()) }),
        );
        let state = State::restore(&state.snapshot()).unwrap();
        let found = ["fe80::1", "10.0.0.1", "10.9.0.1"].map(|address| former_at(&state, address));
        assert_eq!(found, [Some(1), Some(1), None]);
    }

    #[test]
    fn only_the_last_former_members_are_kept() {
        let mut profiles = Profiles::default();
        for id in 1..=100 {
            profiles.set(id, Profile::default());
            profiles.add_former(record(id));
        }
        assert_eq!((profiles.by_id.len(), profiles.former.len()), (FORMER_MAX, FORMER_MAX));
        assert!(profiles.get(100).is_some());
    }
}
