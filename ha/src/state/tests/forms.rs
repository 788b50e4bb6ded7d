//! Pins the stored formats and their meaning: see `ha/fixtures/released/README.md`. A change here breaks deployed
//! nodes.

use cygnet_base::limits::{CLIENTS_MAX, HOST_MAX, MEMBER_ADDRESSES_MAX};

use super::*;
use crate::state::acme::{ACME_BYTES_MAX, ACME_RECORD_BYTES_MAX, ACME_RECORDS_MAX};
use crate::state::certificates::{CERTIFICATES_MAX, ENCRYPTED_CERTIFICATE_MAX};
use crate::state::chronicle::{BATCH_EVENTS_MAX, HISTORY_EVENTS_MAX, TEXT_MAX};
use crate::state::command::NAME_MAX;
use crate::state::configuration::CONFIRM_WITHIN_MAX_MS;
use crate::state::keys::ENCRYPTED_KEY_MAX;
use crate::state::machines::MACHINES_DRAINED_MAX;
use crate::state::members::{HASH_BYTES, MEMBERS_MAX, TOKENS_MAX, VOTERS_MAX};
use crate::state::names::{ADDRESSES_PER_NAME_MAX, BATCH_NAMES_MAX, NAMES_KEPT, NAMES_MAX};
use crate::state::servers::DRAINED_MAX;

const ENTRIES: &str = include_str!("../../../fixtures/released/3b59fad/entries.txt");
const REFUSALS: &str = include_str!("../../../fixtures/released/3b59fad/refusals.txt");
const SNAPSHOTS: &str = include_str!("../../../fixtures/released/3b59fad/snapshots.txt");

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn octets(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

fn member(id: u64) -> WireMember {
    let (name, address) = (format!("lb{id}"), format!("10.0.0.{id}:7300"));
    WireMember {
        id,
        name,
        address,
        witness: id == 3,
        standing: 2,
        key: vec![7; HASH_BYTES],
        more: Vec::new(),
    }
}

fn token() -> Token {
    let (hash, author) = (vec![9; HASH_BYTES], "anna".into());
    Token { id: 77, hash, witness: true, learner: true, expires_unix_ms: 1 << 41, author, used_by: 0 }
}

fn event() -> WireEvent {
    WireEvent {
        sequence: 5,
        unix_ms: 1 << 41,
        severity: 2,
        subject: "vip www".into(),
        kind: "active".into(),
        what: "what".into(),
        why: "why".into(),
    }
}

fn announced() -> Kind {
    Kind::AnnounceTicketKey(AnnounceTicketKey {
        after: 0,
        unix_ms: 1 << 41,
        encrypted: vec![1, 2, 3],
        hurry: true,
        author: "anna".into(),
    })
}

fn certificate(replace: bool) -> Kind {
    let (name, author) = ("shop".into(), "anna".into());
    Kind::PutCertificate(PutCertificate { name, encrypted: vec![4, 5, 6], replace, author, unix_ms: 1 << 41 })
}

/// An entry of each kind, with each of its fields.
fn entries() -> Vec<Kind> {
    let (author, comment) = ("anna".to_owned(), "because".to_owned());
    let put = PutConfig {
        text: "# Grüße\n".into(),
        author: author.clone(),
        unix_ms: 1 << 41,
        comment: comment.clone(),
        if_version: Some(0),
        confirm_within_ms: Some(60_000),
        certificates: vec!["shop".into()],
        names: Vec::new(),
        files: Vec::new(),
    };
    let v6 = ClientRecord { client: IpAddr::V6(Ipv6Addr::LOCALHOST), ..client_record(2, "s2", 8) };
    vec![
        Kind::PutConfig(put),
        Kind::SetServer(SetServer { service: "web".into(), server: "s1".into(), state: Admin::Drain as i32 }),
        Kind::Clients(ClientBatch::pack(&[client_record(1, "s1", 7), v6])),
        Kind::AdoptMembers(AdoptMembers { members: vec![member(1), member(2)] }),
        Kind::CreateToken(CreateToken { token: Some(token()), unix_ms: 1 << 40 }),
        Kind::AddMember(AddMember { member: Some(member(3)), token: 77, unix_ms: 1 << 40 }),
        Kind::RemoveMember(MemberId { id: 3 }),
        Kind::PromoteMember(MemberId { id: 3 }),
        Kind::ConfirmConfig(ConfirmConfig { version: 1, author: author.clone() }),
        Kind::ReturnConfig(ReturnConfig { version: 1, author, unix_ms: 1 << 41, comment }),
        announced(),
        Kind::UseTicketKey(UseTicketKey { number: 1, unix_ms: 1 << 41 }),
        Kind::Events(EventBatch { life: 3, events: vec![event()] }),
        certificate(true),
        Kind::RemoveCertificate(RemoveCertificate { name: "shop".into() }),
        Kind::MoreClients(ClientLimit { limit: CLIENTS_MAX as u64 }),
    ]
}

/// A kind that is new here needs a line in the fixture of the version that brings it.
fn name(kind: &Kind) -> &'static str {
    match kind {
        Kind::PutConfig(_) => "put-config",
        Kind::SetServer(_) => "set-server",
        Kind::Clients(_) => "clients",
        Kind::AdoptMembers(_) => "adopt-members",
        Kind::CreateToken(_) => "create-token",
        Kind::AddMember(_) => "add-member",
        Kind::RemoveMember(_) => "remove-member",
        Kind::PromoteMember(_) => "promote-member",
        Kind::ConfirmConfig(_) => "confirm-config",
        Kind::ReturnConfig(_) => "return-config",
        Kind::AnnounceTicketKey(_) => "announce-ticket-key",
        Kind::UseTicketKey(_) => "use-ticket-key",
        Kind::Events(_) => "events",
        Kind::PutCertificate(_) => "put-certificate",
        Kind::RemoveCertificate(_) => "remove-certificate",
        Kind::MoreClients(_) => "more-clients",
        Kind::SetAddresses(_) => "set-addresses",
        Kind::SetNames(_) => "set-names",
        Kind::SetDrain(_) => "set-drain",
        Kind::SetBans(_) => "set-bans",
        Kind::SetMachine(_) => "set-machine",
        Kind::PutSmallAcme(_) => "put-small-acme",
        Kind::PutAcme(_) => "put-acme",
    }
}

#[test]
fn encoding_of_each_entry_kind_is_stable() {
    let origin = Some(Origin { node: 2, sequence: 1 << 62 });
    assert_eq!(ENTRIES.lines().count(), entries().len());
    for (line, kind) in ENTRIES.lines().zip(entries()) {
        let (_, bytes) = line.split_once(' ').unwrap();
        let stored = Command::decode(&octets(bytes)).unwrap();
        let entry = Command { release: stored.release, origin, kind: Some(kind.clone()) };
        assert_eq!(stored, entry);
        assert_eq!(format!("{} {}", name(&kind), hex(&entry.encode())), line);
    }
}

/// One refusal of each kind.
fn refusals() -> Vec<Refusal> {
    let (name, other) = (|| "shop".to_owned(), || "lb2".to_owned());
    vec![
        Refusal::VersionMismatch { expected: 1, current: 2 },
        Refusal::Unconfirmed { version: 2 },
        Refusal::NothingToConfirm { current: 2 },
        Refusal::NothingToReturnTo,
        Refusal::TooLong("the name is too long".into()),
        Refusal::TooManyDrained,
        Refusal::UnknownAdmin(7),
        Refusal::MembersKnown,
        Refusal::BadMember,
        Refusal::TooManyTokens,
        Refusal::UnknownToken,
        Refusal::TokenUsed { by: other() },
        Refusal::TokenEnded,
        Refusal::WitnessMismatch { witness: true },
        Refusal::NameTaken { name: other() },
        Refusal::AddressTaken { address: "10.0.0.2:7300".parse().unwrap(), name: other() },
        Refusal::IdTaken { next: 4 },
        Refusal::TooManyMembers,
        Refusal::TooManyVoters,
        Refusal::UnknownMember { id: 9 },
        Refusal::LastVoter,
        Refusal::OnlyWitnessesLeft,
        Refusal::TicketKeyKnown { newest: 3 },
        Refusal::TicketKeyUnknown { number: 3 },
        Refusal::CertificateKnown { name: name() },
        Refusal::CertificateUnknown { name: name() },
        Refusal::CertificateUsed { name: name() },
        Refusal::TooManyCertificates,
        Refusal::VoterAlready { name: other() },
    ]
}

#[test]
fn snapshot_encoding_of_each_refusal_is_stable() {
    let line = |refusal: &Refusal| format!("{}\n", serde_json::to_string(refusal).unwrap());
    assert_eq!(refusals().iter().map(line).collect::<String>(), REFUSALS);
    for (line, refusal) in REFUSALS.lines().zip(refusals()) {
        assert_eq!(serde_json::from_str::<Refusal>(line).unwrap(), refusal);
    }
}

#[test]
fn unknown_refusal_in_a_snapshot_is_preserved() {
    let newer = r#"{"too_early":{"wait_ms":5}}"#;
    let mut state = applied(&[put("one")]);
    state.results.push_back((Origin { node: 1, sequence: 1 }, Err(Refusal::Newer(newer.to_owned()))));
    let bytes = state.snapshot();
    assert!(String::from_utf8_lossy(&bytes).contains(newer), "it is handed on as it came");
    assert_eq!(State::restore(&bytes).unwrap(), state);
    let told = Refusal::Newer(newer.to_owned()).to_string();
    assert!(told.contains("too_early") && told.contains("update this node"), "{told}");
}

/// A state of each format, which together have each field.
fn states() -> Vec<State> {
    let mut state = State::default();
    let mut states = Vec::new();
    let trial = PutConfig { text: "two".into(), confirm_within_ms: Some(60_000), ..PutConfig::default() };
    let steps = [
        vec![
            Kind::AdoptMembers(AdoptMembers { members: vec![member(1), member(2)] }),
            Kind::CreateToken(CreateToken { token: Some(token()), unix_ms: 1 }),
            Kind::PutConfig(PutConfig { text: "one".into(), ..PutConfig::default() }),
            Kind::SetServer(SetServer { service: "web".into(), server: "s1".into(), state: 1 }),
            Kind::Clients(ClientBatch::pack(&[client_record(1, "s1", 7), client_record(2, "s2", 8)])),
            Kind::RemoveMember(MemberId { id: 9 }),
        ],
        vec![Kind::PutConfig(trial)],
        vec![announced(), Kind::UseTicketKey(UseTicketKey { number: 1, unix_ms: 1 << 41 })],
        vec![Kind::Events(EventBatch { life: 3, events: vec![event()] })],
        vec![certificate(false)],
    ];
    for step in steps {
        for kind in step {
            let index = state.index() + 1;
            let origin = Some(Origin { node: 1, sequence: index });
            state.apply(index, &Command { origin, ..Command::new(kind) }).unwrap();
        }
        states.push(state.clone());
    }
    states
}

#[test]
fn each_snapshot_format_is_read_and_its_content_written_unchanged() {
    assert_eq!(SNAPSHOTS.lines().count(), states().len());
    for ((format, line), state) in (1..).zip(SNAPSHOTS.lines()).zip(states()) {
        let bytes = octets(line);
        assert_eq!(bytes[4], format, "behind the mark stands the format");
        assert_eq!(State::restore(&bytes).unwrap(), state);
        assert_eq!(state.snapshot()[8..], bytes[8..]);
    }
}

/// An entry is judged and cut where it is applied: by each node, by the limits of its own version. If a release
/// changes one of them, the nodes of a mixed pair make different states of one log, unnoticed: applied here, "too
/// long" there. A limit can only be changed by a new kind of entry, as [`Kind::MoreClients`] does it.
#[test]
fn limits_that_affect_replicated_state_are_stable() {
    let limits = [
        ("SMALL_CONFIG_TEXT_MAX", SMALL_CONFIG_TEXT_MAX, 1_048_576),
        ("CONFIG_TEXT_MAX", CONFIG_TEXT_MAX, 8_388_608),
        ("LARGE_HISTORY_BYTES", configuration::LARGE_HISTORY_BYTES, 33_554_432),
        ("STAMPS_MAX", drain_order::STAMPS_MAX, 8192),
        ("NAME_MAX", NAME_MAX, 1024),
        ("BATCH_RECORDS_MAX", BATCH_RECORDS_MAX, 3072),
        ("CONFIRM_WITHIN_MAX_MS", usize::try_from(CONFIRM_WITHIN_MAX_MS).unwrap(), 86_400_000),
        ("HISTORY_VERSIONS", HISTORY_VERSIONS, 32),
        ("HISTORY_BYTES", HISTORY_BYTES, 8_388_608),
        ("DRAINED_MAX", DRAINED_MAX, 4096),
        ("MACHINES_DRAINED_MAX", MACHINES_DRAINED_MAX, 1024),
        ("the clients of a new cluster", Clients::default().limit(), 262_144),
        ("CLIENTS_MAX", CLIENTS_MAX, 1_048_576),
        ("MEMBERS_MAX", MEMBERS_MAX, 16),
        ("VOTERS_MAX", VOTERS_MAX, 7),
        ("TOKENS_MAX", TOKENS_MAX, 32),
        ("MEMBER_ADDRESSES_MAX", MEMBER_ADDRESSES_MAX, 4),
        ("HASH_BYTES", HASH_BYTES, 32),
        ("ENCRYPTED_KEY_MAX", ENCRYPTED_KEY_MAX, 256),
        ("CERTIFICATES_MAX", CERTIFICATES_MAX, 256),
        ("ENCRYPTED_CERTIFICATE_MAX", ENCRYPTED_CERTIFICATE_MAX, 32_832),
        ("HISTORY_EVENTS_MAX", HISTORY_EVENTS_MAX, 2048),
        ("TEXT_MAX", TEXT_MAX, 768),
        ("BATCH_EVENTS_MAX", BATCH_EVENTS_MAX, 64),
        ("RESULTS_KEPT", RESULTS_KEPT, 256),
        ("NAMES_MAX", NAMES_MAX, 1024),
        ("NAMES_KEPT", NAMES_KEPT, 2048),
        ("ADDRESSES_PER_NAME_MAX", ADDRESSES_PER_NAME_MAX, 1024),
        ("BATCH_NAMES_MAX", BATCH_NAMES_MAX, 32),
        ("HOST_MAX", HOST_MAX, 255),
        ("ACME_RECORDS_MAX", ACME_RECORDS_MAX, 40_000),
        ("ACME_RECORD_BYTES_MAX", ACME_RECORD_BYTES_MAX, 131_072),
        ("ACME_BYTES_MAX", ACME_BYTES_MAX, 134_217_728),
    ];
    for (name, today, before) in limits {
        assert_eq!(today, before, "{name} is part of what the log means: see above before you change it");
    }
}
