//! The commands in log entries. Protobuf by hand-written structs, so that all releases read each other.
//!
//! Tags are for ever: a removed field's tag is never used again. A new kind of command gets a new tag, and is proposed
//! only once no member is older (`Handle::older_members`). A node that meets an entry which it does not understand stops
//! applying with an error: skipping it would let the states drift apart.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use cygnet_base::limits::MEMBER_ADDRESSES_MAX;
use cygnet_base::release::{PREVIOUS, RELEASE};
use prost::Message;
use serde::{Deserialize, Serialize};

use super::acme::PutAcme;
use super::bans::SetBans;
use super::certificates::{CERTIFICATES_MAX, ENCRYPTED_CERTIFICATE_MAX};
use super::chronicle::{BATCH_EVENTS_MAX, TEXT_MAX, WireEvent};
use super::clients::{ClientExpiry, ClientRecord};
use super::configuration::CONFIRM_WITHIN_MAX_MS;
use super::drain_order::{DrainChange, SetDrain};
use super::files::{self, StoredFile};
use super::keys::ENCRYPTED_KEY_MAX;
use super::machines::SetMachine;
use super::members::{HASH_BYTES, MEMBERS_MAX, Token, WireMember};
use super::names::{self, SetNames};
use super::profiles::Profile;
use super::servers::Admin;

/// The longest cluster configuration with its files, bytes. An entry has to travel within one raft message.
pub const CONFIG_TEXT_MAX: usize = 8 * 1024 * 1024;

/// The longest name or comment in a command, bytes.
pub const NAME_MAX: usize = 1024;

/// The most client records in one entry. At some 20 bytes each an entry stays near 64 KiB, which a slow link carries
/// within a heartbeat.
pub const BATCH_RECORDS_MAX: usize = 3072;

/// One log entry.
#[derive(Clone, PartialEq, Message)]
pub struct Command {
    /// A node below this release must not apply the entry.
    #[prost(uint32, tag = "1")]
    pub release: u32,
    /// The proposer. An entry that arrives twice with the same origin is applied once.
    #[prost(message, optional, tag = "2")]
    pub origin: Option<Origin>,
    /// The command itself.
    #[prost(
        oneof = "Kind",
        tags = "10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 38, 39"
    )]
    pub kind: Option<Kind>,
}

/// The proposer of a command and its number there; unique for the life of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct Origin {
    /// The node.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// Starts at a random value in each process, and grows with each proposal.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
}

/// The kinds of command.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Kind {
    /// A new cluster configuration.
    #[prost(message, tag = "10")]
    PutConfig(PutConfig),
    /// A server is drained or made ready, without a stamp. Stored by 0.5.0 and earlier.
    #[prost(message, tag = "11")]
    SetServer(SetServer),
    /// Sticky clients, many at once.
    #[prost(message, tag = "12")]
    Clients(ClientBatch),
    /// The list of members moves from the nodes' files into the log.
    #[prost(message, tag = "13")]
    AdoptMembers(AdoptMembers),
    /// A token that lets one node in.
    #[prost(message, tag = "14")]
    CreateToken(CreateToken),
    /// A node is let in, as a learner.
    #[prost(message, tag = "15")]
    AddMember(AddMember),
    /// A node leaves for good.
    #[prost(message, tag = "16")]
    RemoveMember(MemberId),
    /// A learner becomes a voter.
    #[prost(message, tag = "17")]
    PromoteMember(MemberId),
    /// A configuration on trial is confirmed.
    #[prost(message, tag = "18")]
    ConfirmConfig(ConfirmConfig),
    /// A configuration on trial is rolled back.
    #[prost(message, tag = "19")]
    ReturnConfig(ReturnConfig),
    /// A new key for session tickets, which decrypts from now on.
    #[prost(message, tag = "20")]
    AnnounceTicketKey(AnnounceTicketKey),
    /// The announced key encrypts from now on.
    #[prost(message, tag = "21")]
    UseTicketKey(UseTicketKey),
    /// A batch of the proposer's events.
    #[prost(message, tag = "22")]
    Events(EventBatch),
    /// A certificate with its key is stored, or replaced.
    #[prost(message, tag = "23")]
    PutCertificate(PutCertificate),
    /// A stored certificate is removed.
    #[prost(message, tag = "24")]
    RemoveCertificate(RemoveCertificate),
    /// The limit of sticky clients is raised.
    #[prost(message, tag = "25")]
    MoreClients(ClientLimit),
    /// A member listens on other addresses than before, or has another profile.
    #[prost(message, tag = "26")]
    SetAddresses(MemberAddresses),
    /// Host names of servers have these addresses.
    #[prost(message, tag = "27")]
    SetNames(SetNames),
    /// A machine is drained in all services, or made ready, without a stamp. Stored by 0.5.0 and earlier.
    #[prost(message, tag = "28")]
    SetMachine(SetMachine),
    /// Drains a server or a machine, or makes it ready, unless a newer write has come first.
    #[prost(message, tag = "38")]
    SetDrain(SetDrain),
    /// [`Kind::PutAcme`] within smaller limits. Stored by 0.5.0 and earlier.
    #[prost(message, tag = "29")]
    PutSmallAcme(PutAcme),
    /// A record of ACME is written or deleted.
    #[prost(message, tag = "30")]
    PutAcme(PutAcme),
    /// Networks are banned, or their bans removed.
    #[prost(message, tag = "39")]
    SetBans(SetBans),
}

/// A member's listening addresses, and its profile.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct MemberAddresses {
    /// The member's node ID.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Addresses with their ports as text, the first one first.
    #[prost(string, repeated, tag = "2")]
    pub addresses: Vec<String>,
    /// `None` keeps the stored profile.
    #[prost(message, optional, tag = "3")]
    pub profile: Option<Profile>,
}

/// A new limit of sticky clients.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ClientLimit {
    /// The limit; a lower one than before has no effect.
    #[prost(uint64, tag = "1")]
    pub limit: u64,
}

/// Events of the proposing node, oldest first.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct EventBatch {
    /// A random ID of the node's process, whose events are counted from 1.
    #[prost(fixed64, tag = "1")]
    pub life: u64,
    /// The events.
    #[prost(message, repeated, tag = "2")]
    pub events: Vec<WireEvent>,
}

/// The first members, as the nodes' files list them.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AdoptMembers {
    /// The members, all of them voters.
    #[prost(message, repeated, tag = "1")]
    pub members: Vec<WireMember>,
}

/// A new token.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CreateToken {
    /// The token, without its secret.
    #[prost(message, optional, tag = "1")]
    pub token: Option<Token>,
    /// The proposer's time, ms since 1970. Tokens that expired before may be evicted.
    #[prost(uint64, tag = "2")]
    pub unix_ms: u64,
}

/// A node is let in.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AddMember {
    /// The new member; the token decides its voting status.
    #[prost(message, optional, tag = "1")]
    pub member: Option<WireMember>,
    /// The token that the node has presented.
    #[prost(fixed64, tag = "2")]
    pub token: u64,
    /// The proposer's time, ms since 1970.
    #[prost(uint64, tag = "3")]
    pub unix_ms: u64,
}

/// A member by its number.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct MemberId {
    /// The number.
    #[prost(uint64, tag = "1")]
    pub id: u64,
}

/// A new cluster configuration.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
pub struct PutConfig {
    /// The TOML text, as the operator wrote it.
    #[prost(string, tag = "1")]
    pub text: String,
    /// The operator who applied the configuration.
    #[prost(string, tag = "2")]
    pub author: String,
    /// The proposer's time, ms since 1970. Information only.
    #[prost(uint64, tag = "3")]
    pub unix_ms: u64,
    /// The operator's comment.
    #[prost(string, tag = "4")]
    pub comment: String,
    /// Refuse unless this is the current version.
    #[prost(uint64, optional, tag = "5")]
    pub if_version: Option<u64>,
    /// The previous version is restored unless this one is confirmed within this many milliseconds.
    #[prost(uint64, optional, tag = "6")]
    pub confirm_within_ms: Option<u64>,
    /// The cluster's certificates that the text uses. Refused if one of them is not stored.
    #[prost(string, repeated, tag = "7")]
    pub certificates: Vec<String>,
    /// The host names of servers that the text has.
    #[prost(string, repeated, tag = "8")]
    pub names: Vec<String>,
    /// The files that travel with the text.
    #[prost(message, repeated, tag = "9")]
    #[serde(default)]
    pub files: Vec<StoredFile>,
}

/// Confirms the version on trial.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ConfirmConfig {
    /// The version to confirm; refused unless it is on trial.
    #[prost(uint64, tag = "1")]
    pub version: u64,
    /// The operator who confirms it.
    #[prost(string, tag = "2")]
    pub author: String,
}

/// Rolls back the version on trial. Proposed by an operator, or by the leader when the time is up; a second such
/// command has no effect.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReturnConfig {
    /// The version to roll back; refused unless it is on trial.
    #[prost(uint64, tag = "1")]
    pub version: u64,
    /// The operator, for the history; empty if the confirmation timed out.
    #[prost(string, tag = "2")]
    pub author: String,
    /// When, by the clock of the node that proposes it; milliseconds since 1970. Information only.
    #[prost(uint64, tag = "3")]
    pub unix_ms: u64,
    /// The reason, for the history.
    #[prost(string, tag = "4")]
    pub comment: String,
}

/// A new key for session tickets. Refused if another one was made meanwhile: two nodes may think that it is time.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AnnounceTicketKey {
    /// The number of the key that was the newest.
    #[prost(uint64, tag = "1")]
    pub after: u64,
    /// When, by the clock of the node that made it; ms since 1970.
    #[prost(uint64, tag = "2")]
    pub unix_ms: u64,
    /// The key, encrypted for the nodes of the cluster.
    #[prost(bytes = "vec", tag = "3")]
    pub encrypted: Vec<u8>,
    /// Use the key as soon as every node can have it. If one is announced already, that one is used.
    #[prost(bool, tag = "4")]
    pub hurry: bool,
    /// The operator who requested the rotation; empty for a scheduled one.
    #[prost(string, tag = "5")]
    pub author: String,
}

/// Starts encrypting with the announced key.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct UseTicketKey {
    /// The key's number; refused unless it is the announced one.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// When, by the clock of the node that proposes it; ms since 1970.
    #[prost(uint64, tag = "2")]
    pub unix_ms: u64,
}

/// A certificate with its chain and its key.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PutCertificate {
    /// The certificate's name in the cluster.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The PEM text, encrypted for the nodes of the cluster.
    #[prost(bytes = "vec", tag = "2")]
    pub encrypted: Vec<u8>,
    /// Replace the certificate of this name, which must exist. Otherwise it must not exist.
    #[prost(bool, tag = "3")]
    pub replace: bool,
    /// The operator who stores it.
    #[prost(string, tag = "4")]
    pub author: String,
    /// The proposer's time, ms since 1970. Information only.
    #[prost(uint64, tag = "5")]
    pub unix_ms: u64,
}

/// Removes a stored certificate; refused while the configuration uses it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RemoveCertificate {
    /// The certificate's name.
    #[prost(string, tag = "1")]
    pub name: String,
}

/// A server is drained or made ready.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
pub struct SetServer {
    /// Name of the service.
    #[prost(string, tag = "1")]
    pub service: String,
    /// Name of the server.
    #[prost(string, tag = "2")]
    pub server: String,
    /// The server's new administrative state.
    #[prost(enumeration = "Admin", tag = "3")]
    pub state: i32,
}

/// Client records, with the names given once per batch.
#[derive(Clone, PartialEq, Message)]
pub struct ClientBatch {
    /// Names of services and servers, referred to by position.
    #[prost(string, repeated, tag = "1")]
    pub names: Vec<String>,
    /// The records, in the order in which they are applied.
    #[prost(message, repeated, tag = "2")]
    pub records: Vec<WireClientRecord>,
    /// Instead of records: the clients to remove.
    #[prost(message, optional, tag = "3")]
    pub expiry: Option<ClientExpiry>,
}

/// One client record on the wire. Exactly one of `v4` and `v6` is set.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WireClientRecord {
    /// Position of the service in `names`.
    #[prost(uint32, tag = "1")]
    pub service: u32,
    /// Position of the server in `names`.
    #[prost(uint32, tag = "2")]
    pub server: u32,
    /// IPv4 address of the client.
    #[prost(fixed32, optional, tag = "3")]
    pub v4: Option<u32>,
    /// IPv6 address of the client, 16 bytes.
    #[prost(bytes = "vec", tag = "4")]
    pub v6: Vec<u8>,
    /// Last seen, seconds since 1970.
    #[prost(fixed32, tag = "5")]
    pub seen: u32,
}

/// Why bytes are not a command that can be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// Not protobuf, or not this message.
    #[error("the entry cannot be decoded: {0}")]
    Garbled(String),
    /// A newer release wrote it.
    #[error("the entry was written by a newer release of Cygnet; upgrade this node")]
    TooNew,
    /// A kind that this version does not know.
    #[error("the entry holds a command that this version does not know; update this node")]
    Unknown,
    /// The command exceeds a limit.
    #[error("{what} is {size} bytes or items long, the limit is {limit}")]
    TooLong {
        /// The part that is too long.
        what: &'static str,
        /// The size of that part.
        size: usize,
        /// The limit.
        limit: usize,
    },
}

impl Command {
    /// A command without an origin.
    #[must_use]
    pub fn new(kind: Kind) -> Self {
        Self { release: PREVIOUS, origin: None, kind: Some(kind) }
    }

    /// The bytes of the log entry.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// Reads a log entry.
    ///
    /// # Errors
    /// Garbled bytes, a newer release, or an unknown kind. Never panics.
    pub fn decode(bytes: &[u8]) -> Result<Self, CommandError> {
        let command =
            <Self as Message>::decode(bytes).map_err(|error| CommandError::Garbled(error.to_string()))?;
        if command.release > RELEASE {
            return Err(CommandError::TooNew);
        }
        if command.kind.is_none() {
            return Err(CommandError::Unknown);
        }
        Ok(command)
    }

    /// Checks the limits; a leader proposes nothing that does not pass.
    ///
    /// # Errors
    /// Names the part that is too long.
    pub fn check(&self) -> Result<(), CommandError> {
        match &self.kind {
            None => Err(CommandError::Unknown),
            Some(Kind::PutConfig(put)) => {
                within("the configuration", put.text.len() + files::size(&put.files), CONFIG_TEXT_MAX)?;
                within("the author", put.author.len(), NAME_MAX)?;
                within("the comment", put.comment.len(), NAME_MAX)?;
                within("the list of certificates", put.certificates.len(), CERTIFICATES_MAX)?;
                let longest = put.certificates.iter().map(String::len).max().unwrap_or(0);
                within("the name of a certificate", longest, NAME_MAX)?;
                names::check(&put.names)?;
                let size = |ms: u64| usize::try_from(ms).unwrap_or(usize::MAX);
                let ms = put.confirm_within_ms.unwrap_or(0);
                within("the time to confirm, in ms,", size(ms), size(CONFIRM_WITHIN_MAX_MS))
            }
            Some(Kind::ConfirmConfig(confirm)) => within("the author", confirm.author.len(), NAME_MAX),
            Some(Kind::ReturnConfig(back)) => {
                within("the author", back.author.len(), NAME_MAX)?;
                within("the comment", back.comment.len(), NAME_MAX)
            }
            Some(Kind::SetServer(set)) => {
                within("the service name", set.service.len(), NAME_MAX)?;
                within("the server name", set.server.len(), NAME_MAX)
            }
            Some(Kind::Clients(batch)) => {
                within("the batch of clients", batch.records.len(), BATCH_RECORDS_MAX)?;
                within("the dictionary of names", batch.names.len(), 2 * BATCH_RECORDS_MAX)?;
                let longest = batch.names.iter().map(String::len).max().unwrap_or(0);
                within("a name", longest, NAME_MAX)
            }
            Some(Kind::AdoptMembers(adopt)) => {
                within("the list of members", adopt.members.len(), MEMBERS_MAX)?;
                adopt.members.iter().try_for_each(check_member)
            }
            Some(Kind::CreateToken(create)) => {
                let token = create.token.as_ref();
                within("the hash of the token", token.map_or(0, |token| token.hash.len()), HASH_BYTES)?;
                within("the author", token.map_or(0, |token| token.author.len()), NAME_MAX)
            }
            Some(Kind::AddMember(add)) => add.member.as_ref().map_or(Ok(()), check_member),
            Some(Kind::AnnounceTicketKey(announce)) => {
                within("the sealed key", announce.encrypted.len(), ENCRYPTED_KEY_MAX)?;
                within("the author", announce.author.len(), NAME_MAX)
            }
            Some(Kind::PutCertificate(put)) => {
                within("the sealed certificate", put.encrypted.len(), ENCRYPTED_CERTIFICATE_MAX)?;
                within("the name of a certificate", put.name.len(), NAME_MAX)?;
                within("the author", put.author.len(), NAME_MAX)
            }
            Some(Kind::RemoveCertificate(remove)) => {
                within("the name of a certificate", remove.name.len(), NAME_MAX)
            }
            Some(Kind::Events(batch)) => {
                within("the batch of events", batch.events.len(), BATCH_EVENTS_MAX)?;
                let longest = batch.events.iter().map(WireEvent::longest).max().unwrap_or(0);
                within("the text of an event", longest, TEXT_MAX)
            }
            Some(Kind::SetAddresses(set)) => check_addresses(&set.addresses),
            Some(Kind::SetNames(set)) => set.check(),
            Some(Kind::SetDrain(set)) => set.change.as_ref().map_or(Ok(()), DrainChange::check),
            Some(Kind::SetBans(set)) => set.check(),
            Some(Kind::SetMachine(set)) => set.check(),
            Some(Kind::PutAcme(put) | Kind::PutSmallAcme(put)) => put.check(),
            Some(
                Kind::RemoveMember(_) | Kind::PromoteMember(_) | Kind::UseTicketKey(_) | Kind::MoreClients(_),
            ) => Ok(()),
        }
    }

    /// Whether this is soft state: its loss only sends a client to another server, or drops an event from the shared
    /// history.
    #[must_use]
    pub fn is_soft(&self) -> bool {
        matches!(self.kind, Some(Kind::Clients(_) | Kind::Events(_)))
    }
}

impl From<DrainChange> for Kind {
    fn from(change: DrainChange) -> Self {
        match change {
            DrainChange::Server(set) => Self::SetServer(set),
            DrainChange::Machine(set) => Self::SetMachine(set),
        }
    }
}

fn check_member(member: &WireMember) -> Result<(), CommandError> {
    within("the name of a member", member.name.len(), NAME_MAX)?;
    within("the address of a member", member.address.len(), NAME_MAX)?;
    check_addresses(&member.more)?;
    within("the hash of a key", member.key.len(), HASH_BYTES)
}

fn check_addresses(addresses: &[String]) -> Result<(), CommandError> {
    within("the list of addresses", addresses.len(), MEMBER_ADDRESSES_MAX)?;
    let longest = addresses.iter().map(String::len).max().unwrap_or(0);
    within("the address of a member", longest, NAME_MAX)
}

pub(super) fn within(what: &'static str, size: usize, limit: usize) -> Result<(), CommandError> {
    if size > limit { Err(CommandError::TooLong { what, size, limit }) } else { Ok(()) }
}

/// Gathers names, each once, while a batch or a snapshot is written.
#[derive(Default)]
pub(super) struct Dictionary {
    positions: HashMap<Arc<str>, u32>,
    pub(super) names: Vec<String>,
}

impl Dictionary {
    pub(super) fn position(&mut self, name: &Arc<str>) -> u32 {
        if let Some(&position) = self.positions.get(name) {
            return position;
        }
        let position = u32::try_from(self.names.len()).unwrap_or(u32::MAX);
        self.names.push(name.to_string());
        self.positions.insert(Arc::clone(name), position);
        position
    }

    pub(super) fn client_record(&mut self, record: &ClientRecord) -> WireClientRecord {
        let (v4, v6) = match record.client {
            IpAddr::V4(address) => (Some(u32::from(address)), Vec::new()),
            IpAddr::V6(address) => (None, address.octets().to_vec()),
        };
        WireClientRecord {
            service: self.position(&record.service),
            server: self.position(&record.server),
            v4,
            v6,
            seen: record.seen,
        }
    }
}

impl ClientBatch {
    /// Packs records; the caller keeps to [`BATCH_RECORDS_MAX`].
    #[must_use]
    pub fn pack(records: &[ClientRecord]) -> Self {
        let mut dictionary = Dictionary::default();
        let records = records.iter().map(|record| dictionary.client_record(record)).collect();
        Self { names: dictionary.names, records, expiry: None }
    }

    /// Unpacks the valid records. One with a bad position or address is skipped, on every node alike. `name` interns
    /// the names.
    pub(super) fn unpack_with(&self, name: impl FnMut(&str) -> Arc<str>) -> Vec<ClientRecord> {
        let names: Vec<Arc<str>> = self.names.iter().map(String::as_str).map(name).collect();
        self.records.iter().filter_map(|record| record.resolve(&names)).collect()
    }
}

impl WireClientRecord {
    pub(super) fn resolve(&self, names: &[Arc<str>]) -> Option<ClientRecord> {
        let name = |position: u32| names.get(usize::try_from(position).ok()?).cloned();
        let client = match (self.v4, self.v6.len()) {
            (Some(v4), 0) => IpAddr::V4(Ipv4Addr::from(v4)),
            (None, 16) => IpAddr::V6(Ipv6Addr::from(<[u8; 16]>::try_from(self.v6.as_slice()).ok()?)),
            _ => return None,
        };
        Some(ClientRecord {
            service: name(self.service)?,
            client,
            server: name(self.server)?,
            seen: self.seen,
        })
    }
}
