//! The state as bytes: versioned, checksummed, and the same bytes for the same state.
//!
//! ```text
//!  0       4         8             16            24
//!  | CYGS  | version | length      | checksum    | protobuf ...
//! ```
//! All numbers are little-endian; the checksum covers the protobuf part.

use std::sync::Arc;

use prost::Message;

use super::acme::{AcmeRecords, WireAcme};
use super::bans::{Bans, WireBans};
use super::certificates::{Certificates, WireCertificates};
use super::chronicle::{Chronicle, WireHistory};
use super::command::{Dictionary, Origin, WireClientRecord};
use super::drain_order::DrainStamps;
use super::files::StoredFile;
use super::keys::{EncryptedKey, TicketKeyring};
use super::machines::SetMachine;
use super::members::{Members, Token, WireMember};
use super::names::{NameResolution, Names};
use super::profiles::{Profiles, WireProfiles};
use super::{Admin, Clients, RESULTS_KEPT, Refusal, State, Unconfirmed, Version};

const MAGIC: &[u8; 4] = b"CYGS";
/// The format that is written. Those below it were stored by 0.5.0 and earlier, and only lack fields.
const FORMAT: u32 = 11;
const HEADER: usize = 24;

/// Why bytes are not a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// Too short, or not a snapshot at all.
    #[error("not a snapshot of the cluster state")]
    NotASnapshot,
    /// Written by a newer version.
    #[error("the snapshot has format {0}, this version reads {FORMAT}; update this node")]
    TooNew(u32),
    /// The length differs from the one in the header.
    #[error("the snapshot should be {expected} bytes long and is {found}")]
    Length {
        /// The length in the header.
        expected: u64,
        /// The actual length.
        found: u64,
    },
    /// The checksum does not match.
    #[error("the snapshot is damaged: its checksum does not match")]
    Checksum,
    /// The content is invalid.
    #[error("the snapshot cannot be decoded: {0}")]
    Content(String),
}

#[derive(Clone, PartialEq, Message)]
struct Content {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(message, repeated, tag = "2")]
    versions: Vec<WireVersion>,
    #[prost(message, repeated, tag = "3")]
    servers: Vec<WireServer>,
    #[prost(string, repeated, tag = "4")]
    names: Vec<String>,
    #[prost(message, repeated, tag = "5")]
    clients: Vec<WireClientRecord>,
    #[prost(message, repeated, tag = "6")]
    results: Vec<WireResult>,
    #[prost(uint64, tag = "7")]
    client_limit: u64,
    #[prost(message, repeated, tag = "8")]
    members: Vec<WireMember>,
    #[prost(uint64, tag = "9")]
    last_member: u64,
    #[prost(message, repeated, tag = "10")]
    tokens: Vec<Token>,
    #[prost(message, optional, tag = "21")]
    profiles: Option<WireProfiles>,
    #[prost(message, optional, tag = "11")]
    unconfirmed: Option<WireUnconfirmed>,
    #[prost(message, optional, tag = "12")]
    tickets: Option<WireTickets>,
    #[prost(message, optional, tag = "13")]
    chronicle: Option<WireHistory>,
    #[prost(message, optional, tag = "14")]
    certificates: Option<WireCertificates>,
    #[prost(message, repeated, tag = "15")]
    host_names: Vec<NameResolution>,
    #[prost(message, repeated, tag = "16")]
    machines: Vec<SetMachine>,
    #[prost(message, optional, tag = "25")]
    drain_stamps: Option<DrainStamps>,
    #[prost(message, optional, tag = "17")]
    acme: Option<WireAcme>,
    #[prost(message, optional, tag = "26")]
    bans: Option<WireBans>,
}

#[derive(Clone, PartialEq, Message)]
struct WireTickets {
    #[prost(uint64, tag = "1")]
    newest: u64,
    #[prost(bool, tag = "2")]
    hurry: bool,
    #[prost(message, optional, tag = "3")]
    next: Option<WireTicketKey>,
    #[prost(message, optional, tag = "4")]
    current: Option<WireTicketKey>,
    #[prost(message, optional, tag = "5")]
    previous: Option<WireTicketKey>,
}

#[derive(Clone, PartialEq, Message)]
struct WireTicketKey {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(uint64, tag = "2")]
    announced_ms: u64,
    #[prost(uint64, tag = "3")]
    used_ms: u64,
    #[prost(bytes = "vec", tag = "4")]
    encrypted: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct WireUnconfirmed {
    #[prost(uint64, tag = "1")]
    version: u64,
    #[prost(uint64, tag = "2")]
    within_ms: u64,
    #[prost(message, optional, tag = "3")]
    back_to: Option<WireVersion>,
}

#[derive(Clone, PartialEq, Message)]
struct WireVersion {
    #[prost(uint64, tag = "1")]
    version: u64,
    #[prost(string, tag = "2")]
    text: String,
    #[prost(string, tag = "3")]
    author: String,
    #[prost(uint64, tag = "4")]
    unix_ms: u64,
    #[prost(string, tag = "5")]
    comment: String,
    #[prost(string, repeated, tag = "6")]
    certificates: Vec<String>,
    #[prost(string, repeated, tag = "7")]
    names: Vec<String>,
    #[prost(message, repeated, tag = "8")]
    files: Vec<StoredFile>,
}

#[derive(Clone, PartialEq, Message)]
struct WireServer {
    #[prost(string, tag = "1")]
    service: String,
    #[prost(string, tag = "2")]
    server: String,
    #[prost(enumeration = "Admin", tag = "3")]
    admin: i32,
}

#[derive(Clone, PartialEq, Message)]
struct WireResult {
    #[prost(message, optional, tag = "1")]
    origin: Option<Origin>,
    #[prost(uint64, tag = "2")]
    version: u64,
    /// The refusal as JSON; absent when the command was applied.
    #[prost(string, optional, tag = "3")]
    refusal: Option<String>,
}

impl State {
    /// The state as bytes.
    #[must_use]
    pub fn snapshot(&self) -> Vec<u8> {
        let content = self.content();
        let mut bytes = Vec::with_capacity(HEADER + content.encoded_len());
        bytes.resize(HEADER, 0);
        // Encoding into a growing vector cannot fail.
        let _ = content.encode(&mut bytes);
        let length = (bytes.len() - HEADER) as u64;
        let sum = checksum(&bytes[HEADER..]);
        bytes[0..4].copy_from_slice(MAGIC);
        bytes[4..8].copy_from_slice(&FORMAT.to_le_bytes());
        bytes[8..16].copy_from_slice(&length.to_le_bytes());
        bytes[16..24].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    /// The state from bytes.
    ///
    /// # Errors
    /// Truncated, damaged, or newer than this version. Never panics.
    pub fn restore(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let (header, body) = bytes.split_at_checked(HEADER).ok_or(SnapshotError::NotASnapshot)?;
        if &header[0..4] != MAGIC {
            return Err(SnapshotError::NotASnapshot);
        }
        is_known(header)?;
        let (expected, found) = (number(&header[8..16]), body.len() as u64);
        if expected != found {
            return Err(SnapshotError::Length { expected, found });
        }
        if number(&header[16..24]) != checksum(body) {
            return Err(SnapshotError::Checksum);
        }
        let content = Content::decode(body).map_err(|error| SnapshotError::Content(error.to_string()))?;
        Self::from_content(content)
    }

    fn content(&self) -> Content {
        let mut dictionary = Dictionary::default();
        let clients = self.clients.iter().map(|record| dictionary.client_record(&record)).collect();
        Content {
            index: self.index,
            versions: self.configuration.history().map(WireVersion::from_version).collect(),
            servers: self
                .servers
                .iter()
                .map(|(service, server, admin)| WireServer {
                    service: service.to_owned(),
                    server: server.to_owned(),
                    admin: admin as i32,
                })
                .collect(),
            names: dictionary.names,
            clients,
            results: self.results.iter().map(WireResult::from_result).collect(),
            client_limit: self.clients.limit() as u64,
            members: self.members.iter().map(WireMember::from).collect(),
            last_member: self.members.last_id(),
            tokens: self.members.tokens().to_vec(),
            profiles: self.profiles.to_wire(),
            unconfirmed: self.configuration.unconfirmed().map(WireUnconfirmed::from_unconfirmed),
            tickets: (!self.tickets.is_empty()).then(|| WireTickets::from_keyring(&self.tickets)),
            chronicle: (!self.chronicle.is_empty()).then(|| self.chronicle.to_wire()),
            certificates: (!self.certificates.is_empty()).then(|| self.certificates.to_wire()),
            host_names: self.names.to_wire(),
            drain_stamps: (!self.drain_stamps.is_empty()).then(|| self.drain_stamps.clone()),
            machines: self.machines.to_wire(),
            acme: (self.acme.revision() > 0).then(|| self.acme.to_wire()),
            bans: (!self.bans.is_unused()).then(|| self.bans.to_wire()),
        }
    }

    fn from_content(content: Content) -> Result<Self, SnapshotError> {
        let wrong = |what: &str| SnapshotError::Content(what.to_owned());
        let limit = usize::try_from(content.client_limit).map_err(|_| wrong("the client limit"))?;
        let mut state = Self { index: content.index, clients: Clients::with_limit(limit), ..Self::default() };
        let numbers = std::iter::once(0).chain(content.versions.iter().map(|it| it.version));
        if !numbers.is_sorted_by(|one, next| one < next) {
            return Err(wrong("the configuration versions are not in order"));
        }
        state.configuration.extend(content.versions.into_iter().map(WireVersion::into_version));
        if let Some(unconfirmed) = content.unconfirmed {
            let unconfirmed = unconfirmed.into_unconfirmed().ok_or_else(|| wrong("nothing to return to"))?;
            if !state.configuration.restore_unconfirmed(unconfirmed) {
                return Err(wrong("what waits for its confirmation is not the current configuration"));
            }
        }
        for server in content.servers {
            let admin = Admin::from_i32(server.admin).ok_or_else(|| wrong("an unknown server state"))?;
            if !state.servers.set(&server.service, &server.server, admin) {
                return Err(wrong("too many drained servers"));
            }
        }
        let names: Vec<Arc<str>> = content.names.iter().map(|name| state.clients.intern(name)).collect();
        for record in content.clients {
            state
                .clients
                .put(&record.resolve(&names).ok_or_else(|| wrong("a client without name or address"))?);
        }
        state.members = Members::restore(&content.members, content.last_member, content.tokens)
            .ok_or_else(|| wrong("the members"))?;
        if let Some(profiles) = content.profiles {
            state.profiles =
                Profiles::from_wire(profiles).ok_or_else(|| wrong("the profiles of the members"))?;
        }
        if let Some(tickets) = content.tickets {
            state.tickets = tickets.into_keyring().ok_or_else(|| wrong("the keys of session tickets"))?;
        }
        if let Some(chronicle) = content.chronicle {
            state.chronicle = Arc::new(Chronicle::from_wire(chronicle).ok_or_else(|| wrong("the events"))?);
        }
        if let Some(certificates) = content.certificates {
            let certificates = Certificates::from_wire(certificates);
            state.certificates = Arc::new(certificates.ok_or_else(|| wrong("the certificates"))?);
        }
        let names = Names::from_wire(&content.host_names).ok_or_else(|| wrong("the host names"))?;
        state.names = Arc::new(names);
        if !content.machines.iter().all(|machine| state.machines.set(machine)) {
            return Err(wrong("too many drained machines"));
        }
        state.drain_stamps = content.drain_stamps.unwrap_or_default();
        state.bans = Arc::new(content.bans.as_ref().map(Bans::from_wire).unwrap_or_default());
        if let Some(acme) = content.acme {
            state.acme = Arc::new(AcmeRecords::from_wire(acme).ok_or_else(|| wrong("the ACME records"))?);
        }
        if content.results.len() > RESULTS_KEPT {
            return Err(wrong("too many results"));
        }
        for result in content.results {
            state.results.push_back(result.into_result().ok_or_else(|| wrong("a result"))?);
        }
        Ok(state)
    }
}

/// Whether this version reads the format that the header names.
fn is_known(header: &[u8]) -> Result<(), SnapshotError> {
    let format = header.get(4..8).and_then(|format| format.try_into().ok()).map(u32::from_le_bytes);
    match format {
        None => Err(SnapshotError::NotASnapshot),
        Some(format) if (1..=FORMAT).contains(&format) => Ok(()),
        Some(format) => Err(SnapshotError::TooNew(format)),
    }
}

/// The error for a snapshot that a newer version wrote; otherwise `None`.
#[must_use]
pub fn is_too_new(bytes: &[u8]) -> Option<SnapshotError> {
    let error = bytes.starts_with(MAGIC).then(|| is_known(bytes).err())??;
    matches!(error, SnapshotError::TooNew(_)).then_some(error)
}

impl WireVersion {
    fn from_version(version: &Version) -> Self {
        Self {
            version: version.version,
            text: version.text.to_string(),
            author: version.author.clone(),
            unix_ms: version.unix_ms,
            comment: version.comment.clone(),
            certificates: version.certificates.clone(),
            names: version.names.clone(),
            files: version.files.to_vec(),
        }
    }

    fn into_version(self) -> Version {
        Version {
            version: self.version,
            text: Arc::from(self.text),
            author: self.author,
            unix_ms: self.unix_ms,
            comment: self.comment,
            certificates: self.certificates,
            names: self.names,
            files: self.files.into(),
        }
    }
}

impl WireUnconfirmed {
    fn from_unconfirmed(unconfirmed: &Unconfirmed) -> Self {
        let Unconfirmed { version, within_ms, back_to } = unconfirmed;
        let back_to = Some(WireVersion::from_version(back_to));
        Self { version: *version, within_ms: *within_ms, back_to }
    }

    fn into_unconfirmed(self) -> Option<Unconfirmed> {
        let Self { version, within_ms, back_to } = self;
        Some(Unconfirmed { version, within_ms, back_to: back_to?.into_version() })
    }
}

impl WireTickets {
    fn from_keyring(keyring: &TicketKeyring) -> Self {
        let wire = |key: &EncryptedKey| {
            let EncryptedKey { number, announced_ms, used_ms, encrypted } = key.clone();
            WireTicketKey { number, announced_ms, used_ms, encrypted }
        };
        Self {
            newest: keyring.newest(),
            hurry: keyring.hurries(),
            next: keyring.next().map(wire),
            current: keyring.current().map(wire),
            previous: keyring.previous().map(wire),
        }
    }

    fn into_keyring(self) -> Option<TicketKeyring> {
        let key = |wire: Option<WireTicketKey>| {
            wire.map(|WireTicketKey { number, announced_ms, used_ms, encrypted }| EncryptedKey {
                number,
                announced_ms,
                used_ms,
                encrypted,
            })
        };
        let keys = [key(self.next), key(self.current), key(self.previous)];
        TicketKeyring::restore(self.newest, self.hurry, keys)
    }
}

impl WireResult {
    fn from_result((origin, result): &(Origin, Result<u64, Refusal>)) -> Self {
        let (version, refusal) = match result {
            Ok(version) => (*version, None),
            Err(Refusal::Newer(told)) => (0, Some(told.clone())),
            Err(refusal) => (0, Some(serde_json::to_string(refusal).unwrap_or_default())),
        };
        Self { origin: Some(*origin), version, refusal }
    }

    fn into_result(self) -> Option<(Origin, Result<u64, Refusal>)> {
        let result = match self.refusal {
            None => Ok(self.version),
            // A newer version may have other refusals. Their JSON is kept unchanged, because the rest of the state is
            // valid.
            Some(refusal) => Err(serde_json::from_str(&refusal).unwrap_or(Refusal::Newer(refusal))),
        };
        Some((self.origin?, result))
    }
}

fn number(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, &byte| number << 8 | u64::from(byte))
}

/// Finds accidents, not attackers. Each step is a bijection of the running value, so damage that is confined to
/// eight bytes is always found.
fn checksum(bytes: &[u8]) -> u64 {
    let mut sum: u64 = 0x9e37_79b9_7f4a_7c15 ^ bytes.len() as u64;
    let mut step = |word: u64| {
        sum = (sum ^ word).wrapping_mul(0xff51_afd7_ed55_8ccd);
        sum ^= sum >> 32;
    };
    let (chunks, rest) = bytes.as_chunks::<8>();
    for chunk in chunks {
        step(u64::from_le_bytes(*chunk));
    }
    step(number(rest));
    sum
}
