//! The members of the cluster, and the tokens for joining it.
//!
//! A node comes in as a learner with a token that is used once, and becomes a voter when it has caught up. Raft's own
//! list of voters is changed by the same log entry as this one; the two always say the same.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::Refusal;
use super::command::{AddMember, CreateToken, MemberAddresses};

/// Most members, learners included: what one operator can look after, and far beyond a pair.
pub const MEMBERS_MAX: usize = 16;

/// Most voters: each commit waits for a majority of them.
pub const VOTERS_MAX: usize = 7;

/// Most tokens that are remembered, used ones included. The oldest used or expired one goes first.
pub const TOKENS_MAX: usize = 32;

/// Length of a hash (SHA-256), bytes.
pub const HASH_BYTES: usize = 32;

/// A member's voting status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, prost::Enumeration)]
#[serde(rename_all = "lowercase")]
#[repr(i32)]
pub enum Standing {
    /// Gets the log and does not vote; it becomes a voter when it has caught up.
    Joining = 0,
    /// Gets the log and does not vote until it is promoted by hand.
    Learner = 1,
    /// Votes.
    Voter = 2,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRecord {
    /// The node ID, from 1; never reused.
    pub id: u64,
    /// The node's name.
    pub name: String,
    /// The address on which the node listens for its peers.
    pub address: SocketAddr,
    /// The node's further addresses, on other links.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more: Vec<SocketAddr>,
    /// The node votes and stores the log, but carries no traffic.
    pub witness: bool,
    /// The member's voting status.
    pub standing: Standing,
    /// SHA-256 of its public key; empty where the link is not encrypted.
    pub key: Vec<u8>,
}

/// A member in a log entry or a snapshot.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WireMember {
    /// Number.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Address and port as text.
    #[prost(string, tag = "3")]
    pub address: String,
    /// Without traffic.
    #[prost(bool, tag = "4")]
    pub witness: bool,
    /// The member's voting status.
    #[prost(enumeration = "Standing", tag = "5")]
    pub standing: i32,
    /// SHA-256 of its public key.
    #[prost(bytes = "vec", tag = "6")]
    pub key: Vec<u8>,
    /// Further addresses, in the same form.
    #[prost(string, repeated, tag = "7")]
    pub more: Vec<String>,
}

/// A token that lets one node in, once.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Token {
    /// The token's random ID.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// SHA-256 of its secret.
    #[prost(bytes = "vec", tag = "2")]
    pub hash: Vec<u8>,
    /// For a witness.
    #[prost(bool, tag = "3")]
    pub witness: bool,
    /// For a node that stays a learner.
    #[prost(bool, tag = "4")]
    pub learner: bool,
    /// When the token expires, ms since 1970.
    #[prost(uint64, tag = "5")]
    pub expires_unix_ms: u64,
    /// The operator who created the token.
    #[prost(string, tag = "6")]
    pub author: String,
    /// The member that used the token; 0 if it is unused.
    #[prost(uint64, tag = "7")]
    pub used_by: u64,
}

/// Members and tokens. Empty in a cluster that was begun from a list in the nodes' files, until its leader adopts it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    members: BTreeMap<u64, MemberRecord>,
    /// The highest number that was ever given away.
    last_id: u64,
    tokens: Vec<Token>,
}

impl WireMember {
    /// The member, if its parts make sense.
    #[must_use]
    pub fn resolve(&self) -> Option<MemberRecord> {
        let record = MemberRecord {
            id: self.id,
            name: self.name.clone(),
            address: self.address.parse().ok()?,
            more: self.more.iter().map(|address| address.parse().ok()).collect::<Option<_>>()?,
            witness: self.witness,
            standing: Standing::from_i32(self.standing)?,
            key: self.key.clone(),
        };
        (self.id != 0 && !self.name.is_empty()).then_some(record)
    }
}

impl From<&MemberRecord> for WireMember {
    fn from(member: &MemberRecord) -> Self {
        Self {
            id: member.id,
            name: member.name.clone(),
            address: member.address.to_string(),
            witness: member.witness,
            standing: member.standing as i32,
            key: member.key.clone(),
            more: member.more.iter().map(ToString::to_string).collect(),
        }
    }
}

impl MemberRecord {
    /// All addresses of the node, the preferred one first.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        std::iter::once(self.address).chain(self.more.iter().copied())
    }
}

impl Members {
    /// The first members of a cluster.
    #[must_use]
    pub fn of(first: impl IntoIterator<Item = MemberRecord>) -> Self {
        let members: BTreeMap<u64, MemberRecord> =
            first.into_iter().map(|member| (member.id, member)).collect();
        let last_id = members.last_key_value().map_or(0, |(id, _)| *id);
        Self { members, last_id, tokens: Vec::new() }
    }

    /// Whether the list is still only in the nodes' files.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// All, by number.
    pub fn iter(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.values()
    }

    /// Looks a member up by ID.
    #[must_use]
    pub fn get(&self, id: u64) -> Option<&MemberRecord> {
        self.members.get(&id)
    }

    /// Looks a member up by name.
    #[must_use]
    pub fn by_name(&self, name: &str) -> Option<&MemberRecord> {
        self.members.values().find(|member| member.name == name)
    }

    /// Whether this ID belongs to a removed member.
    #[must_use]
    pub fn was_removed(&self, id: u64) -> bool {
        id != 0 && id <= self.last_id && !self.members.is_empty() && !self.members.contains_key(&id)
    }

    /// The number that the next member gets.
    #[must_use]
    pub fn next_id(&self) -> u64 {
        self.last_id + 1
    }

    /// The voters, by number.
    #[must_use]
    pub fn voters(&self) -> Vec<u64> {
        self.with(true)
    }

    /// The members that do not vote, by ID.
    #[must_use]
    pub fn learners(&self) -> Vec<u64> {
        self.with(false)
    }

    fn with(&self, voter: bool) -> Vec<u64> {
        let wanted = |member: &&MemberRecord| (member.standing == Standing::Voter) == voter;
        self.members.values().filter(wanted).map(|member| member.id).collect()
    }

    /// The tokens, used ones included.
    #[must_use]
    pub fn tokens(&self) -> &[Token] {
        &self.tokens
    }

    /// A token by its number.
    #[must_use]
    pub fn token(&self, id: u64) -> Option<&Token> {
        self.tokens.iter().find(|token| token.id == id)
    }

    /// Whether a token may be used at `unix_ms`.
    ///
    /// # Errors
    /// The token is unknown, used, or expired.
    pub fn usable(&self, id: u64, unix_ms: u64) -> Result<&Token, Refusal> {
        let token = self.token(id).ok_or(Refusal::UnknownToken)?;
        if token.used_by != 0 {
            let by =
                self.get(token.used_by).map_or_else(|| "a node that is gone".into(), |by| by.name.clone());
            return Err(Refusal::TokenUsed { by });
        }
        if token.expires_unix_ms <= unix_ms {
            return Err(Refusal::TokenEnded);
        }
        Ok(token)
    }

    pub(super) fn adopt(&mut self, first: &[WireMember]) -> Result<(), Refusal> {
        if !self.is_empty() {
            return Err(Refusal::MembersKnown);
        }
        let first: Option<Vec<MemberRecord>> = first.iter().map(WireMember::resolve).collect();
        let first = first.filter(|first| !first.is_empty()).ok_or(Refusal::BadMember)?;
        *self = Self { tokens: std::mem::take(&mut self.tokens), ..Self::of(first) };
        Ok(())
    }

    pub(super) fn create_token(&mut self, new: &CreateToken) -> Result<(), Refusal> {
        let Some(token) = new.token.as_ref().filter(|token| token.hash.len() == HASH_BYTES) else {
            return Err(Refusal::BadMember);
        };
        if self.tokens.len() >= TOKENS_MAX {
            let over = |token: &Token| token.used_by != 0 || token.expires_unix_ms <= new.unix_ms;
            let Some(at) = self.tokens.iter().position(over) else { return Err(Refusal::TooManyTokens) };
            self.tokens.remove(at);
        }
        self.tokens.push(Token { used_by: 0, ..token.clone() });
        Ok(())
    }

    pub(super) fn add(&mut self, add: &AddMember) -> Result<(), Refusal> {
        let member = add.member.as_ref().and_then(WireMember::resolve).ok_or(Refusal::BadMember)?;
        let token = self.usable(add.token, add.unix_ms)?;
        let standing = if token.learner { Standing::Learner } else { Standing::Joining };
        if token.witness != member.witness {
            return Err(Refusal::WitnessMismatch { witness: token.witness });
        }
        if let Some(known) = self.by_name(&member.name) {
            return Err(Refusal::NameTaken { name: known.name.clone() });
        }
        self.is_free(member.addresses(), 0)?;
        if self.members.len() >= MEMBERS_MAX {
            return Err(Refusal::TooManyMembers);
        }
        // Two members that admitted nodes at the same moment chose the same ID; the later one tries again.
        if member.id != self.next_id() {
            return Err(Refusal::IdTaken { next: self.next_id() });
        }
        if let Some(token) = self.tokens.iter_mut().find(|token| token.id == add.token) {
            token.used_by = member.id;
        }
        self.last_id = member.id;
        self.members.insert(member.id, MemberRecord { standing, ..member });
        Ok(())
    }

    /// Checks that no member other than `id` has one of these addresses.
    fn is_free(&self, mut addresses: impl Iterator<Item = SocketAddr>, id: u64) -> Result<(), Refusal> {
        let owner = |address| {
            let has =
                |other: &&MemberRecord| other.id != id && other.addresses().any(|known| known == address);
            let name = self.members.values().find(has)?.name.clone();
            Some(Refusal::AddressTaken { address, name })
        };
        addresses.find_map(owner).map_or(Ok(()), Err)
    }

    /// A member listens on these addresses from now on.
    pub(crate) fn set_addresses(&mut self, set: &MemberAddresses) -> Result<(), Refusal> {
        let addresses = set.addresses.iter().map(|address| address.parse().ok());
        let addresses: Vec<SocketAddr> = addresses.collect::<Option<_>>().ok_or(Refusal::BadMember)?;
        let (first, more) = addresses.split_first().ok_or(Refusal::BadMember)?;
        self.is_free(addresses.iter().copied(), set.id)?;
        let member = self.members.get_mut(&set.id).ok_or(Refusal::UnknownMember { id: set.id })?;
        (member.address, member.more) = (*first, more.to_vec());
        Ok(())
    }

    pub(super) fn remove(&mut self, id: u64) -> Result<MemberRecord, Refusal> {
        let member = self.get(id).ok_or(Refusal::UnknownMember { id })?;
        if member.standing == Standing::Voter && self.voters().len() == 1 {
            return Err(Refusal::LastVoter);
        }
        let carries = |member: &&MemberRecord| !member.witness && member.standing == Standing::Voter;
        if self.members.values().filter(carries).all(|other| other.id == id) {
            return Err(Refusal::OnlyWitnessesLeft);
        }
        self.members.remove(&id).ok_or(Refusal::UnknownMember { id })
    }

    pub(super) fn promote(&mut self, id: u64) -> Result<(), Refusal> {
        let voters = self.voters().len();
        let member = self.members.get_mut(&id).ok_or(Refusal::UnknownMember { id })?;
        if member.standing == Standing::Voter {
            return Err(Refusal::VoterAlready { name: member.name.clone() });
        }
        if voters >= VOTERS_MAX {
            return Err(Refusal::TooManyVoters);
        }
        member.standing = Standing::Voter;
        Ok(())
    }

    /// Makes `id` the only voter; the others come back as learners and are promoted when they have caught up.
    pub(super) fn recover(&mut self, id: u64) {
        for member in self.members.values_mut() {
            if member.id == id {
                member.standing = Standing::Voter;
            } else if member.standing == Standing::Voter {
                member.standing = Standing::Joining;
            }
        }
    }

    pub(super) fn forget_tokens(&mut self) {
        self.tokens.clear();
    }

    /// Makes `first` the only member, and returns the former ones.
    pub(super) fn replace_all(&mut self, first: MemberRecord) -> Vec<MemberRecord> {
        assert_eq!(first.id, self.next_id(), "a number is never reused");
        std::mem::replace(self, Self::of([first])).members.into_values().collect()
    }

    pub(super) fn last_id(&self) -> u64 {
        self.last_id
    }

    pub(super) fn restore(members: &[WireMember], last_id: u64, tokens: Vec<Token>) -> Option<Self> {
        let all: Vec<MemberRecord> = members.iter().map(WireMember::resolve).collect::<Option<_>>()?;
        let fits = all.len() <= MEMBERS_MAX && tokens.len() <= TOKENS_MAX;
        let mut restored = Self { tokens, ..Self::of(all) };
        let sound = fits && restored.members.len() == members.len() && restored.last_id <= last_id;
        restored.last_id = last_id;
        sound.then_some(restored)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::state::{Command, Kind, State};

    pub(in crate::state) fn record(id: u64) -> MemberRecord {
        MemberRecord {
            id,
            name: format!("lb{id}"),
            address: ([10, 0, 0, u8::try_from(id).unwrap()], 7300).into(),
            more: Vec::new(),
            witness: false,
            standing: Standing::Voter,
            key: Vec::new(),
        }
    }

    fn set(id: u64, addresses: &[&str]) -> MemberAddresses {
        MemberAddresses {
            id,
            addresses: addresses.iter().map(|address| (*address).to_owned()).collect(),
            profile: None,
        }
    }

    #[test]
    fn member_can_change_addresses_unless_another_member_has_them() {
        let mut members = Members::of([record(1), record(2)]);
        members.set_addresses(&set(2, &["10.5.0.2:7300", "192.0.2.2:7300"])).unwrap();
        let now: Vec<String> = members.members[&2].addresses().map(|address| address.to_string()).collect();
        assert_eq!(now, ["10.5.0.2:7300", "192.0.2.2:7300"]);
        for taken in [["10.6.0.1:7300", "192.0.2.2:7300"], ["10.5.0.2:7300", "10.6.0.1:7300"]] {
            let refused = members.set_addresses(&set(1, &taken)).unwrap_err();
            assert!(matches!(&refused, Refusal::AddressTaken { name, .. } if name == "lb2"), "{refused}");
        }
        assert_eq!(members.set_addresses(&set(1, &[])), Err(Refusal::BadMember));
        assert_eq!(members.set_addresses(&set(1, &["lb1:7300"])), Err(Refusal::BadMember));
        assert_eq!(members.set_addresses(&set(3, &["10.0.0.3:7300"])), Err(Refusal::UnknownMember { id: 3 }));
        assert_eq!(members.members[&1], record(1), "nothing of it was taken");
    }

    #[test]
    fn further_addresses_are_stored_in_a_fixed_form() {
        let mut state = State::begin([record(1), record(2)], &[]).unwrap();
        let command = Command::new(Kind::SetAddresses(set(2, &["10.0.0.2:7300", "192.0.2.2:7300"])));
        let command = Command { release: 9, ..command };
        // These bytes are fixed: a later version must read them as this one does.
        let stored = b"\x08\x09\xd2\x01\x21\x08\x02\x12\x0d10.0.0.2:7300\x12\x0e192.0.2.2:7300";
        assert_eq!(command.encode(), stored);
        state.apply_bytes(1, &command.encode()).unwrap();
        let bytes = state.snapshot();
        assert_eq!(State::restore(&bytes).unwrap(), state);
        assert_eq!(crate::state::snapshot::is_too_new(&bytes), None);
        let newer = [&bytes[..4], &[99, 0, 0, 0], &bytes[8..]].concat();
        assert!(crate::state::snapshot::is_too_new(&newer).is_some());
        assert_eq!(crate::state::snapshot::is_too_new(b"CYG"), None);
    }
}
