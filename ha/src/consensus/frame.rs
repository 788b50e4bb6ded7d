//! The wire format of the frames between nodes.
//!
//! ```text
//!  0      1              5
//!  | kind | length (BE)  | body ...
//! ```
//! Each kind has its own size limit, which bounds the memory that a peer can take. Unknown kinds are skipped.

use cygnet_base::limits::CLIENTS_MAX;
use prost::Message as _;
use raft::eraftpb::{Message, Snapshot};

use super::store::Epoch;
use crate::state::WireMember;
use crate::state::acme::ACME_BYTES_MAX;
use crate::state::certificates::{CERTIFICATES_MAX, ENCRYPTED_CERTIFICATE_MAX};
use crate::state::chronicle::{HISTORY_EVENTS_MAX, TEXT_MAX};
use crate::state::command::CONFIG_TEXT_MAX;
use crate::state::configuration::LARGE_HISTORY_BYTES;

/// Length of a frame's header: kind and body length.
pub const HEADER: usize = 5;

/// A hello names a cluster and some numbers.
const HELLO_MAX: usize = 1024;
/// Raft messages: 256 KiB of entries, or a single entry with a configuration.
const RAFT_MAX: usize = CONFIG_TEXT_MAX + 1024 * 1024;
/// Bytes of one client in a snapshot, with an IPv6 address and large name indices.
const CLIENT_BYTES: usize = 32;
/// The largest possible snapshot, 218 MiB: clients, configurations with the one that may come back, certificates,
/// ACME, events; and 4 MiB for names, members, drained servers and results.
const SNAPSHOT_MAX: usize = CLIENTS_MAX * CLIENT_BYTES
    + LARGE_HISTORY_BYTES
    + CONFIG_TEXT_MAX
    + CERTIFICATES_MAX * ENCRYPTED_CERTIFICATE_MAX
    + ACME_BYTES_MAX
    + HISTORY_EVENTS_MAX * 4 * TEXT_MAX
    + 4 * 1024 * 1024;
/// A snapshot message without its data.
const SNAPSHOT_META_MAX: usize = 64 * 1024;
/// A forwarded proposal or preflight: a configuration and its names.
const PROPOSAL_MAX: usize = CONFIG_TEXT_MAX + 16 * 1024;
/// The longest node report and the longest explanation.
pub const REPORT_MAX: usize = 16 * 1024;
/// Maximum size of a join request: a key, a name, an address.
const JOIN_MAX: usize = 4 * 1024;
/// Maximum size of a join response: certificates, a key, and the members.
const JOIN_RESPONSE_MAX: usize = 64 * 1024;
/// Maximum size of an election message: some 60 bytes for each of 256 virtual addresses, doubled.
pub const ELECTION_MESSAGE_MAX: usize = 32 * 1024;
/// Maximum size of a frame of the connection sync.
pub const CONNECTIONS_MAX: usize = 64 * 1024;
/// Maximum size of a frame of an unknown kind.
const UNKNOWN_MAX: usize = 64 * 1024;

/// The first frame on a connection, from the node that opened it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Hello {
    /// See `compat.rs`.
    #[prost(uint32, tag = "1")]
    pub protocol: u32,
    /// Name of the cluster.
    #[prost(string, tag = "2")]
    pub cluster: String,
    /// The sender's node ID.
    #[prost(uint64, tag = "3")]
    pub node: u64,
    /// The node ID of the intended receiver.
    #[prost(uint64, tag = "4")]
    pub to: u64,
    /// The release of the sender.
    #[prost(uint32, tag = "5")]
    pub release: u32,
    /// The last entry on the sender's disk.
    #[prost(uint64, tag = "6")]
    pub last: u64,
    /// The epoch of the sender's log.
    #[prost(message, optional, tag = "7")]
    pub epoch: Option<Epoch>,
    /// The sender's name.
    #[prost(string, tag = "8")]
    pub name: String,
    // Tag 9 is reserved.
    /// The sender's listening addresses as text, for nodes that do not know them yet.
    #[prost(string, repeated, tag = "10")]
    pub addresses: Vec<String>,
    /// The cluster has removed the receiver.
    #[prost(bool, tag = "14")]
    pub is_removal_notice: bool,
    /// The receiver claims a virtual address from a machine that its node has left.
    #[prost(bool, tag = "15")]
    pub is_move_notice: bool,
}

/// The first frame of a node that has a token and wants to become a member.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct JoinRequest {
    /// See `compat.rs`.
    #[prost(uint32, tag = "1")]
    pub protocol: u32,
    /// The release of the node.
    #[prost(uint32, tag = "2")]
    pub release: u32,
    /// Number of the token.
    #[prost(fixed64, tag = "3")]
    pub token: u64,
    /// Secret of the token.
    #[prost(bytes = "vec", tag = "4")]
    pub secret: Vec<u8>,
    /// The requested node name.
    #[prost(string, tag = "5")]
    pub name: String,
    /// The address on which the node will listen.
    #[prost(string, tag = "6")]
    pub address: String,
    /// Whether the node joins as a witness.
    #[prost(bool, tag = "7")]
    pub witness: bool,
    /// The node's public key, DER.
    #[prost(bytes = "vec", tag = "8")]
    pub key: Vec<u8>,
    /// The cluster's name in the node's own file.
    #[prost(string, tag = "9")]
    pub cluster: String,
}

/// The response to a join request.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct JoinResponse {
    /// The reason for a refusal; all other fields are empty then.
    #[prost(string, optional, tag = "1")]
    pub refused: Option<String>,
    /// The number of the new member.
    #[prost(uint64, tag = "2")]
    pub id: u64,
    /// The new member's certificate, PEM.
    #[prost(bytes = "vec", tag = "3")]
    pub certificate: Vec<u8>,
    /// The authority's key, PEM; not for a witness.
    #[prost(bytes = "vec", tag = "4")]
    pub authority_key: Vec<u8>,
    /// All members, the new one included.
    #[prost(message, repeated, tag = "5")]
    pub members: Vec<WireMember>,
    /// The current configuration, for the new member to check; not for a witness.
    #[prost(string, optional, tag = "13")]
    pub configuration: Option<String>,
}

/// Numbers and text of the small frames.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct SmallFields {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(string, optional, tag = "2")]
    text: Option<String>,
    #[prost(bytes = "vec", tag = "3")]
    bytes: Vec<u8>,
}

/// One frame.
#[derive(Clone, Debug, PartialEq)]
pub enum Frame {
    /// Opens a connection.
    Hello(Box<Hello>),
    /// Accepts a hello.
    Welcome,
    /// Refuses a hello, with the reason.
    Refused(String),
    /// A raft message without snapshot.
    Raft(Box<Message>),
    /// A raft message with snapshot.
    Snapshot(Box<Message>),
    /// A command for the leader to propose.
    Propose(Vec<u8>),
    /// A batch of soft state for the leader to propose.
    Soft(Vec<u8>),
    /// The command with this sequence was not proposed; it has no effect.
    NotProposed {
        /// From the command's origin.
        sequence: u64,
    },
    /// Requests a leadership transfer.
    Transfer {
        /// The new leader.
        to: u64,
    },
    /// Requests a check whether a configuration would work on the receiver.
    PreflightRequest {
        /// Repeated in the response.
        id: u64,
        /// The configuration.
        text: String,
        /// Its files, encoded.
        files: Vec<u8>,
    },
    /// The result of a preflight check.
    PreflightResponse {
        /// The ID of the request.
        id: u64,
        /// Why the configuration would not work, if so.
        problem: Option<String>,
    },
    /// A node's report on its own state.
    Report {
        /// The report's age when it was sent, ms.
        age_ms: u64,
        /// The content, opaque to this crate.
        bytes: Vec<u8>,
    },
    /// A node without a certificate wants to become a member.
    JoinRequest(Box<JoinRequest>),
    /// The response to a join request.
    JoinResponse(Box<JoinResponse>),
    /// The sender holds the address, and would rather lead.
    Lead,
    /// Refuses a hello: the cluster is in a later epoch, which the node must follow.
    Behind(Epoch),
    /// Refuses a hello: the node was removed from the cluster.
    Removed,
    /// A member without the authority's key requests a new certificate for its public key (DER).
    CertificateRequest(Vec<u8>),
    /// The certificate, PEM.
    CertificateResponse(Vec<u8>),
    /// A message between the elections of two nodes, opaque to consensus.
    Election(Vec<u8>),
    /// A frame of the connection sync ([`crate::connections`]).
    Connections(Vec<u8>),
    /// A keepalive.
    Ping {
        /// The sender takes no part in consensus: its raft thread has failed or is stuck.
        mute: bool,
    },
}

/// Why bytes are not a frame. The connection is closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame exceeds the limit of its kind.
    #[error("a frame of kind {kind} with {length} bytes; the limit is {limit}")]
    TooLong {
        /// Kind of the frame.
        kind: u8,
        /// The length in the header.
        length: usize,
        /// The limit of its kind.
        limit: usize,
    },
    /// The body does not match its kind.
    #[error("a frame of kind {kind} that cannot be decoded: {error}")]
    Garbled {
        /// Kind of the frame.
        kind: u8,
        /// The parser's error.
        error: String,
    },
}

const HELLO: u8 = 1;
const WELCOME: u8 = 2;
const REFUSED: u8 = 3;
const RAFT: u8 = 4;
const SNAPSHOT: u8 = 5;
const PROPOSE: u8 = 6;
const SOFT: u8 = 7;
const NOT_PROPOSED: u8 = 8;
const TRANSFER: u8 = 9;
const PREFLIGHT_REQUEST: u8 = 10;
const PREFLIGHT_RESPONSE: u8 = 11;
const REPORT: u8 = 12;
const PING: u8 = 13;
const JOIN_REQUEST: u8 = 20;
const JOIN_RESPONSE: u8 = 21;
const LEAD: u8 = 22;
const BEHIND: u8 = 23;
const REMOVED: u8 = 24;
const CERTIFICATE_REQUEST: u8 = 25;
const CERTIFICATE_RESPONSE: u8 = 26;
const ELECTION: u8 = 32;
const CONNECTIONS: u8 = 33;

/// Parses a header into kind and body length, and checks the size limit.
///
/// # Errors
/// The frame is too long.
pub fn decode_header(header: [u8; HEADER]) -> Result<(u8, usize), FrameError> {
    let [kind, length @ ..] = header;
    let length = u32::from_be_bytes(length) as usize;
    let limit = match kind {
        HELLO | WELCOME | NOT_PROPOSED | TRANSFER | PING | LEAD | BEHIND | REMOVED => HELLO_MAX,
        JOIN_REQUEST | CERTIFICATE_REQUEST => JOIN_MAX,
        JOIN_RESPONSE => JOIN_RESPONSE_MAX + CONFIG_TEXT_MAX,
        CERTIFICATE_RESPONSE => JOIN_RESPONSE_MAX,
        REFUSED | PREFLIGHT_RESPONSE | REPORT => REPORT_MAX + 64,
        RAFT => RAFT_MAX,
        SNAPSHOT => SNAPSHOT_MAX,
        PROPOSE | SOFT | PREFLIGHT_REQUEST => PROPOSAL_MAX,
        ELECTION => ELECTION_MESSAGE_MAX,
        CONNECTIONS => CONNECTIONS_MAX,
        _ => UNKNOWN_MAX,
    };
    within(kind, length, limit)
}

/// Like [`decode_header`], for the first frame of a connection. Its sender is not authenticated yet, so only a hello or
/// a join request may have a body.
///
/// # Errors
/// The frame is too long, or is of another kind and not empty.
pub fn decode_first_header(header: [u8; HEADER]) -> Result<(u8, usize), FrameError> {
    let (kind, length) = decode_header(header)?;
    let limit = match kind {
        HELLO => HELLO_MAX,
        JOIN_REQUEST => JOIN_MAX,
        _ => 0,
    };
    within(kind, length, limit)
}

fn within(kind: u8, length: usize, limit: usize) -> Result<(u8, usize), FrameError> {
    if length > limit { Err(FrameError::TooLong { kind, length, limit }) } else { Ok((kind, length)) }
}

/// Reads a body; `None` if this version does not know the kind.
///
/// # Errors
/// Garbled. Never panics.
pub fn decode(kind: u8, body: &[u8]) -> Result<Option<Frame>, FrameError> {
    let garbled = |error: String| FrameError::Garbled { kind, error };
    let small = || SmallFields::decode(body).map_err(|error| garbled(error.to_string()));
    let frame = match kind {
        HELLO => Frame::Hello(Box::new(Hello::decode(body).map_err(|error| garbled(error.to_string()))?)),
        WELCOME => Frame::Welcome,
        REFUSED => Frame::Refused(small()?.text.unwrap_or_default()),
        RAFT => Frame::Raft(Box::new(Message::decode(body).map_err(|error| garbled(error.to_string()))?)),
        SNAPSHOT => Frame::Snapshot(Box::new(decode_snapshot(body).map_err(garbled)?)),
        PROPOSE => Frame::Propose(body.to_vec()),
        SOFT => Frame::Soft(body.to_vec()),
        NOT_PROPOSED => Frame::NotProposed { sequence: small()?.number },
        TRANSFER => Frame::Transfer { to: small()?.number },
        PREFLIGHT_REQUEST => {
            let SmallFields { number, text, bytes, .. } = small()?;
            Frame::PreflightRequest { id: number, text: text.unwrap_or_default(), files: bytes }
        }
        PREFLIGHT_RESPONSE => {
            let SmallFields { number, text, .. } = small()?;
            Frame::PreflightResponse { id: number, problem: text }
        }
        REPORT => {
            let SmallFields { number, bytes, .. } = small()?;
            Frame::Report { age_ms: number, bytes }
        }
        PING => Frame::Ping { mute: small()?.number != 0 },
        JOIN_REQUEST => Frame::JoinRequest(Box::new(
            JoinRequest::decode(body).map_err(|error| garbled(error.to_string()))?,
        )),
        JOIN_RESPONSE => {
            let answer = JoinResponse::decode(body).map_err(|error| garbled(error.to_string()))?;
            Frame::JoinResponse(Box::new(answer))
        }
        LEAD => Frame::Lead,
        BEHIND => Frame::Behind(Epoch::decode(body).map_err(|error| garbled(error.to_string()))?),
        REMOVED => Frame::Removed,
        CERTIFICATE_REQUEST => Frame::CertificateRequest(body.to_vec()),
        CERTIFICATE_RESPONSE => Frame::CertificateResponse(body.to_vec()),
        ELECTION => Frame::Election(body.to_vec()),
        CONNECTIONS => Frame::Connections(body.to_vec()),
        _ => return Ok(None),
    };
    Ok(Some(frame))
}

/// The data follows the message, so that it is neither copied nor mistaken for many small things.
fn decode_snapshot(body: &[u8]) -> Result<Message, String> {
    let (length, rest) = body.split_at_checked(4).ok_or("too short")?;
    let length = u32::from_be_bytes([length[0], length[1], length[2], length[3]]) as usize;
    if length > SNAPSHOT_META_MAX {
        return Err(format!("{length} bytes before the data"));
    }
    let (meta, data) = rest.split_at_checked(length).ok_or("too short")?;
    let mut message = Message::decode(meta).map_err(|error| error.to_string())?;
    message.snapshot.get_or_insert_default().data = data.to_vec();
    Ok(message)
}

impl Frame {
    /// The frame as bytes, header included.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![self.kind(), 0, 0, 0, 0];
        self.encode_body(&mut bytes);
        let length = u32::try_from(bytes.len() - HEADER).unwrap_or(u32::MAX);
        bytes[1..HEADER].copy_from_slice(&length.to_be_bytes());
        bytes
    }

    /// The approximate encoded size, bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        HEADER
            + match self {
                Self::Raft(message) | Self::Snapshot(message) => message.encoded_len(),
                Self::Propose(bytes)
                | Self::Soft(bytes)
                | Self::Election(bytes)
                | Self::Connections(bytes)
                | Self::Report { bytes, .. } => bytes.len(),
                Self::PreflightRequest { text, files, .. } => text.len() + files.len(),
                Self::Refused(text) => text.len(),
                Self::PreflightResponse { problem, .. } => problem.as_ref().map_or(0, String::len),
                _ => 64,
            }
    }

    fn kind(&self) -> u8 {
        match self {
            Self::Hello(_) => HELLO,
            Self::Welcome => WELCOME,
            Self::Refused(_) => REFUSED,
            Self::Raft(_) => RAFT,
            Self::Snapshot(_) => SNAPSHOT,
            Self::Propose(_) => PROPOSE,
            Self::Soft(_) => SOFT,
            Self::NotProposed { .. } => NOT_PROPOSED,
            Self::Transfer { .. } => TRANSFER,
            Self::PreflightRequest { .. } => PREFLIGHT_REQUEST,
            Self::PreflightResponse { .. } => PREFLIGHT_RESPONSE,
            Self::Report { .. } => REPORT,
            Self::Ping { .. } => PING,
            Self::JoinRequest(_) => JOIN_REQUEST,
            Self::JoinResponse(_) => JOIN_RESPONSE,
            Self::Lead => LEAD,
            Self::Behind(_) => BEHIND,
            Self::Removed => REMOVED,
            Self::CertificateRequest(_) => CERTIFICATE_REQUEST,
            Self::CertificateResponse(_) => CERTIFICATE_RESPONSE,
            Self::Election(_) => ELECTION,
            Self::Connections(_) => CONNECTIONS,
        }
    }

    fn encode_body(&self, bytes: &mut Vec<u8>) {
        let small = |number: u64, text: Option<String>, content: Vec<u8>| {
            SmallFields { number, text, bytes: content }.encode_to_vec()
        };
        let body = match self {
            Self::Welcome | Self::Lead | Self::Removed => return,
            Self::JoinRequest(ask) => ask.encode_to_vec(),
            Self::JoinResponse(answer) => answer.encode_to_vec(),
            Self::Behind(epoch) => epoch.encode_to_vec(),
            Self::CertificateRequest(key) => key.clone(),
            Self::CertificateResponse(pem) => pem.clone(),
            Self::Ping { mute } => small(u64::from(*mute), None, Vec::new()),
            Self::Hello(hello) => hello.encode_to_vec(),
            Self::Refused(reason) => small(0, Some(reason.clone()), Vec::new()),
            Self::Raft(message) => message.encode_to_vec(),
            Self::Snapshot(message) => return encode_snapshot(message, bytes),
            Self::Propose(content)
            | Self::Soft(content)
            | Self::Election(content)
            | Self::Connections(content) => {
                return bytes.extend_from_slice(content);
            }
            Self::NotProposed { sequence } => small(*sequence, None, Vec::new()),
            Self::Transfer { to } => small(*to, None, Vec::new()),
            Self::PreflightRequest { id, text, files } => small(*id, Some(text.clone()), files.clone()),
            Self::PreflightResponse { id, problem } => small(*id, problem.clone(), Vec::new()),
            Self::Report { age_ms, bytes } => small(*age_ms, None, bytes.clone()),
        };
        bytes.extend_from_slice(&body);
    }
}

fn encode_snapshot(message: &Message, bytes: &mut Vec<u8>) {
    let snapshot = message.get_snapshot();
    let bare = Snapshot { data: Vec::new(), metadata: snapshot.metadata.clone() };
    let meta = Message {
        msg_type: message.msg_type,
        to: message.to,
        from: message.from,
        term: message.term,
        snapshot: Some(bare),
        ..Message::default()
    }
    .encode_to_vec();
    bytes.extend_from_slice(&u32::try_from(meta.len()).unwrap_or(u32::MAX).to_be_bytes());
    bytes.extend_from_slice(&meta);
    bytes.extend_from_slice(&snapshot.data);
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;
    use crate::consensus::limits::{APPEND_BYTES, INBOX_BYTES, OUTBOX_BYTES};
    use crate::state::WireEvent;
    use crate::state::command::WireClientRecord;

    fn any_frame() -> impl Strategy<Value = Frame> {
        let bytes = || vec(any::<u8>(), 0..40);
        prop_oneof![
            (any::<u32>(), ".{0,9}", any::<u64>(), any::<u64>()).prop_map(
                |(protocol, cluster, node, last)| {
                    let epoch = (node % 2 == 0).then_some(Epoch { number: last, ..Epoch::default() });
                    let addresses = vec!["10.0.0.1:7300".to_owned()];
                    Frame::Hello(Box::new(Hello {
                        protocol,
                        cluster,
                        node,
                        to: 1,
                        release: 1,
                        last,
                        epoch,
                        addresses,
                        ..Hello::default()
                    }))
                }
            ),
            (any::<u64>(), ".{0,9}", bytes(), any::<bool>()).prop_map(|(token, name, secret, witness)| {
                Frame::JoinRequest(Box::new(JoinRequest {
                    token,
                    name,
                    secret,
                    witness,
                    ..JoinRequest::default()
                }))
            }),
            (option::of(".{0,9}"), any::<u64>(), bytes()).prop_map(|(refused, id, certificate)| {
                let members = vec![WireMember { id, ..WireMember::default() }];
                Frame::JoinResponse(Box::new(JoinResponse {
                    refused,
                    id,
                    certificate,
                    members,
                    ..JoinResponse::default()
                }))
            }),
            prop_oneof![Just(Frame::Lead), Just(Frame::Removed)],
            any::<u64>().prop_map(|number| Frame::Behind(Epoch { number, ..Epoch::default() })),
            bytes().prop_map(Frame::CertificateRequest),
            bytes().prop_map(Frame::CertificateResponse),
            Just(Frame::Welcome),
            any::<bool>().prop_map(|mute| Frame::Ping { mute }),
            ".{0,9}".prop_map(Frame::Refused),
            (1i32..18, any::<u64>()).prop_map(|(msg_type, term)| {
                Frame::Raft(Box::new(Message { msg_type, term, ..Message::default() }))
            }),
            (any::<u64>(), bytes()).prop_map(|(index, data)| {
                let mut snapshot = Snapshot { data, ..Snapshot::default() };
                snapshot.mut_metadata().index = index;
                Frame::Snapshot(Box::new(Message { to: 1, snapshot: Some(snapshot), ..Message::default() }))
            }),
            bytes().prop_map(Frame::Propose),
            bytes().prop_map(Frame::Soft),
            bytes().prop_map(Frame::Election),
            bytes().prop_map(Frame::Connections),
            any::<u64>().prop_map(|sequence| Frame::NotProposed { sequence }),
            any::<u64>().prop_map(|to| Frame::Transfer { to }),
            (any::<u64>(), ".{0,9}", bytes()).prop_map(|(id, text, files)| Frame::PreflightRequest {
                id,
                text,
                files
            }),
            (any::<u64>(), option::of(".{0,9}"))
                .prop_map(|(id, problem)| Frame::PreflightResponse { id, problem }),
            (any::<u64>(), bytes()).prop_map(|(age_ms, bytes)| Frame::Report { age_ms, bytes }),
        ]
    }

    fn read(bytes: &[u8]) -> Result<Option<Frame>, FrameError> {
        let (kind, length) = decode_header(bytes[..HEADER].try_into().unwrap())?;
        assert_eq!(length, bytes.len() - HEADER);
        decode(kind, &bytes[HEADER..])
    }

    proptest! {
        #[test]
        fn a_frame_survives_the_wire(frame in any_frame()) {
            prop_assert_eq!(read(&frame.encode()).unwrap().unwrap(), frame);
        }

        #[test]
        fn any_bytes_are_a_frame_or_an_error(kind in any::<u8>(), body in vec(any::<u8>(), 0..100)) {
            let _ = decode(kind, &body);
        }

        #[test]
        fn a_garbled_frame_never_panics(frame in any_frame(), at in any::<prop::sample::Index>(), flip in 1u8..) {
            let mut bytes = frame.encode();
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
            if let Ok((kind, _)) = decode_header(bytes[..HEADER].try_into().unwrap()) {
                let _ = decode(kind, &bytes[HEADER..]);
            }
        }

        #[test]
        fn no_header_claims_more_than_the_largest_limit(header in any::<[u8; HEADER]>()) {
            if let Ok((_, length)) = decode_header(header) {
                prop_assert!(length <= SNAPSHOT_MAX);
            }
        }
    }

    #[test]
    fn unknown_frame_kind_is_skipped() {
        assert_eq!(decode(200, b"whatever"), Ok(None));
    }

    #[test]
    fn largest_possible_state_fits_into_a_snapshot_frame() {
        let name = 10_000;
        let client =
            WireClientRecord { service: name, server: name, v4: None, v6: vec![1; 16], seen: u32::MAX };
        let text = || "x".repeat(TEXT_MAX);
        let event =
            WireEvent { subject: text(), kind: text(), what: text(), why: text(), ..WireEvent::default() };
        let largest = CLIENTS_MAX * (client.encoded_len() + 2)
            + LARGE_HISTORY_BYTES
            + CERTIFICATES_MAX * ENCRYPTED_CERTIFICATE_MAX
            + ACME_BYTES_MAX
            + HISTORY_EVENTS_MAX * event.encoded_len();
        let length = u32::try_from(largest).unwrap().to_be_bytes();
        let header = [SNAPSHOT, length[0], length[1], length[2], length[3]];
        assert_eq!(decode_header(header), Ok((SNAPSHOT, largest)));
        let room = OUTBOX_BYTES.min(INBOX_BYTES);
        assert!(SNAPSHOT_MAX + 4 * APPEND_BYTES as usize <= room, "with some appends beside it");
    }
}
