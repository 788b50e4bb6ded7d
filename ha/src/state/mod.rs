//! The replicated state, and the commands that change it.
//!
//! [`State::apply`] is deterministic: no clock, no I/O, no randomness. Two nodes that applied the same entries have
//! equal states.

pub mod acme;
mod backup;
pub mod bans;
pub mod certificates;
pub mod chronicle;
pub mod clients;
pub mod command;
pub mod configuration;
pub mod drain_order;
pub mod files;
pub mod keys;
pub mod machines;
pub mod members;
pub mod names;
pub mod profiles;
pub mod servers;
pub mod snapshot;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;

use cygnet_base::release::RELEASE;
use serde::{Deserialize, Serialize};

pub use acme::{AcmeRecord, AcmeRecords, PutAcme};
pub use bans::{BANS_MAX, Ban, BanWrite, Bans, SetBans};
pub use certificates::{Certificates, EncryptedCertificate};
pub use chronicle::{Chronicle, Remembered, WireEvent};
pub use clients::{ClientExpiry, ClientRecord, Clients};
pub use command::{
    AddMember, AdoptMembers, AnnounceTicketKey, ClientBatch, ClientLimit, Command, CommandError,
    ConfirmConfig, CreateToken, EventBatch, Kind, MemberAddresses, MemberId, Origin, PutCertificate,
    PutConfig, RemoveCertificate, ReturnConfig, SetServer, UseTicketKey,
};
pub use configuration::{Configuration, Unconfirmed, Version};
pub use drain_order::{DrainChange, DrainStamps, SetDrain};
pub use files::{FileContents, StoredFile};
pub use keys::{EncryptedKey, TicketKeyring};
pub use machines::{DrainedMachine, Machines, SetMachine};
pub use members::{MemberRecord, Members, Standing, Token, WireMember};
pub use names::{Names, SetNames};
pub use profiles::{Profile, Profiles};
pub use servers::{Admin, Servers};
pub use snapshot::SnapshotError;

/// How many results of hard commands are remembered, so that one that arrives twice is applied once. A proposer
/// gives up long before as many others have been applied.
pub const RESULTS_KEPT: usize = 256;

/// The replicated state.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    index: u64,
    configuration: Configuration,
    servers: Servers,
    clients: Clients,
    members: Members,
    profiles: Profiles,
    tickets: TicketKeyring,
    /// Shared with its readers; only a batch of events copies it.
    chronicle: Arc<Chronicle>,
    /// Shared with readers, and copied on write.
    certificates: Arc<Certificates>,
    /// Shared with readers, and copied on write.
    names: Arc<Names>,
    /// Shared with readers, and copied on write.
    acme: Arc<AcmeRecords>,
    machines: Machines,
    drain_stamps: DrainStamps,
    /// Shared with readers, and copied on write.
    bans: Arc<Bans>,
    results: VecDeque<(Origin, Result<u64, Refusal>)>,
}

/// The effect of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryEffect {
    /// There is a new configuration.
    Config {
        /// The new version.
        version: u64,
    },
    /// The current version was confirmed.
    Confirmed {
        /// The confirmed version.
        version: u64,
        /// The operator who confirmed it.
        author: String,
    },
    /// The version on trial was rolled back.
    Returned {
        /// The new version.
        version: u64,
        /// The version whose text was restored.
        back_to: u64,
        /// The confirmation timed out; no operator requested the rollback.
        unasked: bool,
    },
    /// A server or a machine was drained, or made ready.
    Server {
        /// The configuration version at that moment.
        version: u64,
    },
    /// The members or the tokens have changed.
    Members {
        /// The configuration version at that moment.
        version: u64,
    },
    /// A key of session tickets was announced.
    TicketKeyAnnounced {
        /// The key that comes next.
        number: u64,
        /// The operator who requested the rotation; empty for a scheduled one.
        author: String,
        /// The configuration version at that moment.
        version: u64,
    },
    /// The announced ticket key is now in use.
    TicketKeyUsed {
        /// The key's number.
        number: u64,
        /// The configuration version at that moment.
        version: u64,
    },
    /// The stored certificates have changed.
    Certificates {
        /// The configuration version at that moment.
        version: u64,
    },
    /// A record of ACME has changed.
    Acme {
        /// The configuration version at that moment.
        version: u64,
    },
    /// The addresses of host names have changed.
    Names {
        /// The configuration version at that moment.
        version: u64,
    },
    /// The bans have changed.
    Bans {
        /// The configuration version at that moment.
        version: u64,
    },
    /// These client records were stored; those older than the known ones were dropped.
    Clients(Vec<ClientRecord>),
    /// These clients were removed.
    ClientsExpired(ClientExpiry),
    /// Events were added to the history.
    Events {
        /// The number of new events.
        new: usize,
    },
    /// The command was understood and refused; nothing changed.
    Refused(Refusal),
    /// The entry was applied before, with this result; nothing changed.
    Repeated(Result<u64, Refusal>),
}

/// Why the state refuses a command. The same on every node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// `if_version` did not match.
    #[error(
        "the configuration is at version {current}, not {expected}; look at the difference and apply again"
    )]
    VersionMismatch {
        /// The version that the operator expected.
        expected: u64,
        /// The current version.
        current: u64,
    },
    /// Another version is on trial.
    #[error(
        "v{version} waits for its confirmation; `cygnet config confirm` or `cygnet config rollback` first, or try \
         this one with --confirm-within too"
    )]
    Unconfirmed {
        /// The version on trial.
        version: u64,
    },
    /// No version waits for a confirmation.
    #[error("nothing waits for a confirmation: v{current} is for good; see `cygnet config history`")]
    NothingToConfirm {
        /// The current version.
        current: u64,
    },
    /// The first configuration cannot be on trial.
    #[error(
        "there is no configuration yet that could come back; apply the first one without --confirm-within"
    )]
    NothingToReturnTo,
    /// The command exceeds a limit.
    #[error("{0}")]
    TooLong(String),
    /// Too many servers are drained.
    #[error("{} servers are drained already; make some of them ready first", servers::DRAINED_MAX)]
    TooManyDrained,
    /// Too many machines are drained.
    #[error("{} machines are drained already; make some of them ready first", machines::MACHINES_DRAINED_MAX)]
    TooManyMachines,
    /// The bans would exceed their limit.
    #[error(
        "that would make {wanted} bans, and the limit is {BANS_MAX}; ban whole networks or for a shorter time, or \
         remove some with `cygnet ban remove`"
    )]
    TooManyBans {
        /// The number of bans with the refused ones.
        wanted: usize,
    },
    /// An administrative state that this version does not know.
    #[error("a server state with the number {0} is not known to this version")]
    UnknownAdmin(i32),
    /// The members were adopted before.
    #[error("the members are known already")]
    MembersKnown,
    /// A member or a token is malformed.
    #[error("a member or token that makes no sense")]
    BadMember,
    /// Too many tokens at a time.
    #[error("there are {} tokens that were not used yet; wait until some have ended", members::TOKENS_MAX)]
    TooManyTokens,
    /// The token was not created here, or was evicted.
    #[error("the token is not known here; make a new one with `cygnet token create`")]
    UnknownToken,
    /// The token was used already.
    #[error("the token was used already, by {by}; make a new one with `cygnet token create`")]
    TokenUsed {
        /// The node that used it.
        by: String,
    },
    /// The token has expired.
    #[error("the token has ended; make a new one with `cygnet token create`")]
    TokenEnded,
    /// The token is for the other kind of node.
    #[error(
        "the token is for {}; make the right one with `cygnet token create{}`",
        if *witness { "a witness" } else { "a node with traffic" },
        if *witness { "" } else { " --witness" }
    )]
    WitnessMismatch {
        /// Whether the token is for a witness.
        witness: bool,
    },
    /// A member of that name is there.
    #[error(
        "{name} is a member already; if this is another machine, give it a `name` of its own in its node.toml; only if it replaces \
         {name}, which is gone: `cygnet cluster remove {name}` first"
    )]
    NameTaken {
        /// The name.
        name: String,
    },
    /// A member of that address is there.
    #[error(
        "{address} is the address of {name}; correct the address, or `cygnet cluster remove {name}` first"
    )]
    AddressTaken {
        /// The address.
        address: std::net::SocketAddr,
        /// The member that has the address.
        name: String,
    },
    /// Another node was let in at the same moment.
    #[error("the next member has the number {next}; try again")]
    IdTaken {
        /// The number that is free.
        next: u64,
    },
    /// The cluster has the maximum number of members.
    #[error("there are {} members already; remove one first", members::MEMBERS_MAX)]
    TooManyMembers,
    /// The cluster has the maximum number of voters.
    #[error("there are {} voters already; remove one first", members::VOTERS_MAX)]
    TooManyVoters,
    /// No member has this ID.
    #[error("node {id} is no member; see `cygnet cluster members`")]
    UnknownMember {
        /// The number.
        id: u64,
    },
    /// Without voters nothing could be decided any more.
    #[error("it is the only voter; nothing could be decided without it")]
    LastVoter,
    /// Without a voter with traffic the witness would be alone.
    #[error("only witnesses would be left to vote; add another node first")]
    OnlyWitnessesLeft,
    /// Another node has announced a ticket key at the same moment.
    #[error("ticket key {newest} was made meanwhile; nothing needs to be done")]
    TicketKeyKnown {
        /// The newest key.
        newest: u64,
    },
    /// The ticket key is in use already, or was never announced.
    #[error("ticket key {number} does not wait to be used")]
    TicketKeyUnknown {
        /// The key's number.
        number: u64,
    },
    /// A certificate of this name exists already.
    #[error(
        "the cluster keeps a certificate {name} already; `cygnet certificate replace {name}` replaces it"
    )]
    CertificateKnown {
        /// The certificate's name.
        name: String,
    },
    /// No certificate or password has this name.
    #[error(
        "the cluster keeps no certificate or password {name}; while a node runs, `cygnet certificate add {name}` or \
         `cygnet password add {name}` puts it there"
    )]
    CertificateUnknown {
        /// The certificate's name.
        name: String,
    },
    /// A service uses the certificate.
    #[error(
        "the configuration names certificate {name}; give its services another one first (`certificate` in \
         [service.tls]), or replace it"
    )]
    CertificateUsed {
        /// The certificate's name.
        name: String,
    },
    /// The cluster stores the maximum number of certificates.
    #[error(
        "the cluster keeps {} certificates already; remove one first, or put some into a `names` directory",
        certificates::CERTIFICATES_MAX
    )]
    TooManyCertificates,
    /// Another node has written the record since it was read.
    #[error("another node has changed the ACME record meanwhile")]
    AcmeConflict,
    /// The ACME records have reached their limit.
    #[error(
        "the ACME certificates have reached the limit of {} records or {} MiB; those of removed sites are deleted when they expire",
        acme::ACME_RECORDS_MAX,
        acme::ACME_BYTES_MAX >> 20
    )]
    AcmeFull,
    /// The member is a voter already.
    #[error("{name} is a voter already")]
    VoterAlready {
        /// The member's name.
        name: String,
    },
    /// A refusal of a newer version, kept as JSON.
    #[error("refused for a reason that this version does not know ({0}); update this node")]
    Newer(String),
}

/// Why an entry cannot be applied. The node must stop applying, or its state would differ from the others'.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The entry does not decode, or is newer than this version.
    #[error("log entry {index}: {error}")]
    Command {
        /// The entry's index.
        index: u64,
        /// The cause.
        error: CommandError,
    },
    /// An entry out of order.
    #[error("log entry {index} does not come after {applied}")]
    OutOfOrder {
        /// The entry's index.
        index: u64,
        /// The last applied index.
        applied: u64,
    },
}

impl State {
    /// The index of the last entry that was applied.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The version of the configuration; 0 before the first one.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.configuration.version()
    }

    /// Configuration and history.
    #[must_use]
    pub fn configuration(&self) -> &Configuration {
        &self.configuration
    }

    /// Drained servers.
    #[must_use]
    pub fn servers(&self) -> &Servers {
        &self.servers
    }

    /// Drained machines.
    #[must_use]
    pub fn machines(&self) -> &Machines {
        &self.machines
    }

    /// The order of the drains.
    #[must_use]
    pub fn drain_stamps(&self) -> &DrainStamps {
        &self.drain_stamps
    }

    /// The banned networks.
    #[must_use]
    pub fn bans(&self) -> &Arc<Bans> {
        &self.bans
    }

    /// Sticky clients.
    #[must_use]
    pub fn clients(&self) -> &Clients {
        &self.clients
    }

    /// Members and tokens.
    #[must_use]
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The profiles of present and former members.
    #[must_use]
    pub fn profiles(&self) -> &Profiles {
        &self.profiles
    }

    /// Keys of session tickets.
    #[must_use]
    pub fn tickets(&self) -> &TicketKeyring {
        &self.tickets
    }

    /// Certificates with their keys.
    #[must_use]
    pub fn certificates(&self) -> &Arc<Certificates> {
        &self.certificates
    }

    /// The accounts, orders and certificates of ACME.
    #[must_use]
    pub fn acme(&self) -> &Arc<AcmeRecords> {
        &self.acme
    }

    /// The addresses of servers' host names.
    #[must_use]
    pub fn names(&self) -> &Arc<Names> {
        &self.names
    }

    /// The event history of all nodes.
    #[must_use]
    pub fn chronicle(&self) -> &Arc<Chronicle> {
        &self.chronicle
    }

    /// The state in which a cluster of these members begins, with these tokens.
    ///
    /// # Errors
    /// Too many tokens, or a malformed one.
    pub fn begin(
        members: impl IntoIterator<Item = MemberRecord>,
        tokens: &[CreateToken],
    ) -> Result<Self, Refusal> {
        let mut state = Self { members: Members::of(members), ..Self::default() };
        tokens.iter().try_for_each(|token| state.members.create_token(token))?;
        Ok(state)
    }

    /// Sets the members from the nodes' files, outside of the log: for a recovery.
    pub fn set_members(&mut self, members: Members) {
        self.members = members;
    }

    /// Makes `id` the only voter, outside of the log: for the recovery of a cluster that lost its quorum.
    pub fn recover_members(&mut self, id: u64) {
        self.members.recover(id);
    }

    /// Applies the bytes of a log entry.
    ///
    /// # Errors
    /// The entry is garbled, newer than this version, or out of order. The state is unchanged.
    pub fn apply_bytes(
        &mut self,
        index: u64,
        bytes: &[u8],
    ) -> Result<(Option<Origin>, EntryEffect), ApplyError> {
        let command = Command::decode(bytes).map_err(|error| ApplyError::Command { index, error })?;
        let origin = command.origin;
        Ok((origin, self.apply(index, &command)?))
    }

    /// Applies a command as log entry `index`.
    ///
    /// # Errors
    /// The command is newer than this version or out of order. The state is unchanged.
    pub fn apply(&mut self, index: u64, command: &Command) -> Result<EntryEffect, ApplyError> {
        if index <= self.index {
            return Err(ApplyError::OutOfOrder { index, applied: self.index });
        }
        if command.release > RELEASE {
            return Err(ApplyError::Command { index, error: CommandError::TooNew });
        }
        let Some(kind) = &command.kind else {
            return Err(ApplyError::Command { index, error: CommandError::Unknown });
        };
        self.index = index;
        if let Kind::Clients(ClientBatch { expiry: Some(expiry), .. }) = kind {
            self.clients.expire(expiry);
            return Ok(EntryEffect::ClientsExpired(expiry.clone()));
        }
        if let Kind::Clients(batch) = kind {
            let mut records = batch.unpack_with(|name| self.clients.intern(name));
            records.retain(|record| self.clients.put(record));
            return Ok(EntryEffect::Clients(records));
        }
        if let Kind::Events(batch) = kind {
            let node = command.origin.filter(|_| command.check().is_ok()).map(|origin| origin.node);
            let new =
                node.map_or(0, |node| Arc::make_mut(&mut self.chronicle).put(node, batch, command.release));
            return Ok(EntryEffect::Events { new });
        }
        if let Some(earlier) = self.result_of(command.origin) {
            return Ok(EntryEffect::Repeated(earlier));
        }
        let outcome = match command.check() {
            Err(error) => EntryEffect::Refused(Refusal::TooLong(error.to_string())),
            Ok(()) => self.apply_hard(kind).unwrap_or_else(EntryEffect::Refused),
        };
        self.remember_result(command.origin, &outcome);
        Ok(outcome)
    }

    /// An entry without a command (a new leader's first) moves the index on.
    pub fn skip_to(&mut self, index: u64) {
        self.index = self.index.max(index);
    }

    fn apply_hard(&mut self, kind: &Kind) -> Result<EntryEffect, Refusal> {
        let version = self.version();
        let members = |()| EntryEffect::Members { version };
        let certificates = |()| EntryEffect::Certificates { version };
        match kind {
            Kind::PutConfig(put) => match self.certificates.lacks(&put.certificates) {
                Some(name) => Err(Refusal::CertificateUnknown { name }),
                None => self.configuration.put(put).map(|version| EntryEffect::Config { version }),
            },
            Kind::ConfirmConfig(confirm) => {
                let author = confirm.author.clone();
                self.configuration.confirm(confirm).map(|version| EntryEffect::Confirmed { version, author })
            }
            Kind::ReturnConfig(back) => {
                let back_to = self.configuration.unconfirmed().map_or(0, |waiting| waiting.back_to.version);
                let version = self.configuration.roll_back(back)?;
                Ok(EntryEffect::Returned { version, back_to, unasked: back.author.is_empty() })
            }
            Kind::SetServer(set) => {
                let admin = Admin::from_i32(set.state).ok_or(Refusal::UnknownAdmin(set.state))?;
                let done = self.servers.set(&set.service, &set.server, admin);
                if done { Ok(EntryEffect::Server { version }) } else { Err(Refusal::TooManyDrained) }
            }
            Kind::SetDrain(set) => self.set_drain(set),
            Kind::SetBans(set) => {
                Arc::make_mut(&mut self.bans).set(set).map(|()| EntryEffect::Bans { version })
            }
            Kind::SetMachine(set) => match self.machines.set(set) {
                true => Ok(EntryEffect::Server { version }),
                false => Err(Refusal::TooManyMachines),
            },
            Kind::AdoptMembers(adopt) => self.members.adopt(&adopt.members).map(members),
            Kind::CreateToken(create) => self.members.create_token(create).map(members),
            Kind::AddMember(add) => self.members.add(add).map(members),
            Kind::SetAddresses(set) => self.set_addresses(set).map(members),
            Kind::PromoteMember(which) => self.members.promote(which.id).map(members),
            Kind::RemoveMember(which) => {
                self.profiles.add_former(self.members.remove(which.id)?);
                Arc::make_mut(&mut self.chronicle).forget(which.id);
                Ok(EntryEffect::Members { version })
            }
            Kind::AnnounceTicketKey(announce) => {
                let (number, author) = (self.tickets.announce(announce)?, announce.author.clone());
                Ok(EntryEffect::TicketKeyAnnounced { number, author, version })
            }
            Kind::UseTicketKey(switch) => {
                self.tickets.switch(switch).map(|number| EntryEffect::TicketKeyUsed { number, version })
            }
            Kind::PutCertificate(put) => Arc::make_mut(&mut self.certificates).put(put).map(certificates),
            Kind::RemoveCertificate(remove) => {
                let used = self.configuration.names_certificate(&remove.name);
                Arc::make_mut(&mut self.certificates).remove(remove, used).map(certificates)
            }
            Kind::PutSmallAcme(put) => Arc::make_mut(&mut self.acme)
                .put(put, acme::Capacity::SMALL)
                .map(|()| EntryEffect::Acme { version }),
            Kind::PutAcme(put) => Arc::make_mut(&mut self.acme)
                .put(put, acme::Capacity::LARGE)
                .map(|()| EntryEffect::Acme { version }),
            Kind::SetNames(set) => {
                let needed = |name: &str| self.configuration.needs_name(name);
                Arc::make_mut(&mut self.names).set(set, needed);
                Ok(EntryEffect::Names { version })
            }
            Kind::MoreClients(room) => {
                self.clients.raise_limit(room.limit);
                Ok(EntryEffect::Clients(Vec::new()))
            }
            // Soft commands are handled earlier.
            Kind::Clients(_) | Kind::Events(_) => Ok(EntryEffect::Clients(Vec::new())),
        }
    }

    fn set_addresses(&mut self, set: &MemberAddresses) -> Result<(), Refusal> {
        let before = self.members.get(set.id).cloned();
        self.members.set_addresses(set)?;
        if let Some((before, after)) = before.zip(self.members.get(set.id)) {
            self.profiles.follow_move(before, after);
        }
        // An oversized profile is skipped and not refused, because the addresses of the entry count without it.
        if let Some(profile) = set.profile.as_ref().filter(|profile| profile.check().is_ok()) {
            self.profiles.set(set.id, profile.clone());
        }
        Ok(())
    }

    fn set_drain(&mut self, set: &SetDrain) -> Result<EntryEffect, Refusal> {
        if let Some(change) = &set.change
            && !(set.is_deferred && self.drain_stamps.covers(change, set.stamp))
        {
            self.apply_hard(&Kind::from(change.clone()))?;
            self.drain_stamps.record(change, set.stamp);
        }
        Ok(EntryEffect::Server { version: self.version() })
    }

    fn result_of(&self, origin: Option<Origin>) -> Option<Result<u64, Refusal>> {
        let origin = origin?;
        self.results.iter().find(|(known, _)| *known == origin).map(|(_, result)| result.clone())
    }

    /// Whether a hard command was applied; `None`: so many came later that it may have been forgotten.
    #[must_use]
    pub fn knows(&self, origin: Origin) -> Option<bool> {
        if self.results.iter().any(|(known, _)| *known == origin) {
            return Some(true);
        }
        (self.results.len() < RESULTS_KEPT).then_some(false)
    }

    fn remember_result(&mut self, origin: Option<Origin>, outcome: &EntryEffect) {
        let (Some(origin), Some(result)) = (origin, outcome.result()) else { return };
        if self.results.len() == RESULTS_KEPT {
            self.results.pop_front();
        }
        self.results.push_back((origin, result));
    }
}

impl EntryEffect {
    /// For hard commands: the configuration version, or the refusal.
    #[must_use]
    pub fn result(&self) -> Option<Result<u64, Refusal>> {
        match self {
            Self::Config { version }
            | Self::Confirmed { version, .. }
            | Self::Returned { version, .. }
            | Self::Server { version }
            | Self::Members { version }
            | Self::Certificates { version }
            | Self::Acme { version }
            | Self::Names { version }
            | Self::Bans { version }
            | Self::TicketKeyAnnounced { version, .. }
            | Self::TicketKeyUsed { version, .. } => Some(Ok(*version)),
            Self::Refused(refusal) => Some(Err(refusal.clone())),
            Self::Repeated(result) => Some(result.clone()),
            Self::Clients(_) | Self::ClientsExpired(_) | Self::Events { .. } => None,
        }
    }
}
