//! Machines that the operator has taken out of all services. A machine is known by its address, whatever its servers are called.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use prost::Message;
use serde::{Deserialize, Serialize};

use super::command::{CommandError, NAME_MAX, within};

/// How many machines can be drained at the same time.
pub const MACHINES_DRAINED_MAX: usize = 1024;

/// An operator's drain of a machine, with its reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainedMachine {
    /// The machine's name.
    pub name: String,
    /// The operator who drained it.
    pub author: String,
    /// The operator's comment.
    pub comment: String,
    /// When it was drained, by the proposer's clock; ms since 1970. Information only.
    pub unix_ms: u64,
    /// The machine's clients go elsewhere at once, also connected and sticky ones.
    pub moves: bool,
}

/// A machine is drained, or made ready. An entry of the log, and a part of snapshots.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetMachine {
    /// The two halves of its address, where IPv4 is mapped into IPv6: all values are addresses.
    #[prost(fixed64, tag = "1")]
    high: u64,
    #[prost(fixed64, tag = "2")]
    low: u64,
    /// `None` if the machine is ready.
    #[prost(message, optional, tag = "3")]
    drained: Option<WireDrain>,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct WireDrain {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    author: String,
    #[prost(string, tag = "3")]
    comment: String,
    #[prost(uint64, tag = "4")]
    unix_ms: u64,
    #[prost(bool, tag = "5")]
    moves: bool,
}

impl SetMachine {
    /// Drains the machine with this address.
    #[must_use]
    pub fn drain(address: IpAddr, wish: DrainedMachine) -> Self {
        let DrainedMachine { name, author, comment, unix_ms, moves } = wish;
        Self { drained: Some(WireDrain { name, author, comment, unix_ms, moves }), ..Self::ready(address) }
    }

    /// Makes the machine with this address ready again.
    #[must_use]
    pub fn ready(address: IpAddr) -> Self {
        let bits = match address {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        }
        .to_bits();
        let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or(u64::MAX);
        Self { high: half(bits >> 64), low: half(bits), drained: None }
    }

    /// Checks the limits of the log.
    ///
    /// # Errors
    /// A text is too long.
    pub fn check(&self) -> Result<(), CommandError> {
        let Some(WireDrain { name, author, comment, .. }) = &self.drained else { return Ok(()) };
        within("the name of the machine", name.len(), NAME_MAX)?;
        within("the author", author.len(), NAME_MAX)?;
        within("the comment", comment.len(), NAME_MAX)
    }

    pub(super) fn address(&self) -> IpAddr {
        IpAddr::V6(Ipv6Addr::from_bits(u128::from(self.high) << 64 | u128::from(self.low))).to_canonical()
    }
}

/// The machines that are drained.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machines {
    drained: BTreeMap<IpAddr, DrainedMachine>,
}

impl Machines {
    /// Whether no machine is drained.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.drained.is_empty()
    }

    /// The drain of the machine with this address; `None` if it is ready.
    #[must_use]
    pub fn get(&self, address: IpAddr) -> Option<&DrainedMachine> {
        self.drained.get(&address.to_canonical())
    }

    /// All drained machines, by address.
    pub fn iter(&self) -> impl Iterator<Item = (IpAddr, &DrainedMachine)> {
        self.drained.iter().map(|(address, wish)| (*address, wish))
    }

    /// Applies the command. False if too many machines are drained.
    pub fn set(&mut self, set: &SetMachine) -> bool {
        let address = set.address();
        let Some(WireDrain { name, author, comment, unix_ms, moves }) = set.drained.clone() else {
            self.drained.remove(&address);
            return true;
        };
        if self.drained.len() >= MACHINES_DRAINED_MAX && !self.drained.contains_key(&address) {
            return false;
        }
        self.drained.insert(address, DrainedMachine { name, author, comment, unix_ms, moves });
        true
    }

    pub(super) fn to_wire(&self) -> Vec<SetMachine> {
        self.drained.iter().map(|(address, wish)| SetMachine::drain(*address, wish.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Command, EntryEffect, Kind, Refusal, State};

    fn wish(comment: &str) -> DrainedMachine {
        let (name, author) = ("db3".to_owned(), "anna".to_owned());
        DrainedMachine { name, author, comment: comment.to_owned(), unix_ms: 1 << 41, moves: true }
    }

    fn apply(state: &mut State, set: SetMachine) -> EntryEffect {
        state.apply(state.index() + 1, &Command::new(Kind::SetMachine(set))).unwrap()
    }

    #[test]
    fn drained_machine_survives_a_snapshot_in_the_newer_format() {
        let mut state = State::default();
        let [v4, v6]: [IpAddr; 2] = ["10.0.0.13", "fd00::13"].map(|address| address.parse().unwrap());
        for address in [v4, v6] {
            apply(&mut state, SetMachine::drain(address, wish("new disk")));
        }
        let restored = State::restore(&state.snapshot()).unwrap();
        assert_eq!(restored, state);
        assert_eq!(restored.machines().get(v6), Some(&wish("new disk")));
        assert_eq!(restored.machines().get("::ffff:10.0.0.13".parse().unwrap()), Some(&wish("new disk")));
        for address in [v4, v6] {
            apply(&mut state, SetMachine::ready(address));
        }
        assert!(state.machines().is_empty());
    }

    #[test]
    fn drained_machines_and_their_comments_are_bounded() {
        let mut state = State::default();
        let address = |last: usize| IpAddr::from(u32::try_from(last).unwrap().to_be_bytes());
        for last in 0..MACHINES_DRAINED_MAX {
            apply(&mut state, SetMachine::drain(address(last), wish("")));
        }
        let more = SetMachine::drain(address(MACHINES_DRAINED_MAX), wish(""));
        assert_eq!(apply(&mut state, more), EntryEffect::Refused(Refusal::TooManyMachines));
        let again = apply(&mut state, SetMachine::drain(address(0), wish("again")));
        assert_eq!(again, EntryEffect::Server { version: 0 }, "a known one can be changed");
        let long = apply(&mut state, SetMachine::drain(address(0), wish(&"x".repeat(NAME_MAX + 1))));
        assert!(matches!(long, EntryEffect::Refused(Refusal::TooLong(_))));
        assert_eq!(state.machines().get(address(0)), Some(&wish("again")));
    }
}
