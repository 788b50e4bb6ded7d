//! The messages between the old and the new process of an upgrade, encoded and decoded without I/O.
//!
//! ```text
//!   new: here --------------------> old        which program it is
//!   old: state -------------------> new        what it is to take over; it checks whether it could
//!   new: prepared ----------------> old
//!   old: sockets, ..., go --------> new        descriptors; with `go` the log is free
//!   new: took --------------------> old        serves, and holds what the old one holds
//!   old: flows, flows, ... -------> new        the UDP flows with their sockets; the new one reads datagrams from now on
//!   new: adopted -----------------> old        how many of them go on
//!   old: moves -------------------> new        the moves of addresses that still have connections, if any
//!   old: released ----------------> new        has released everything but its connections
//!   old: left, left, ... ---------> new        how many of them are left
//!   new: attach ------------------> old        a socket for queries about them (`query.rs`)
//! ```
//! Instead of its next message the new process may send `refused`, and the old one `abort` until it has sent
//! `released`: then everything stays as it was. A message is its length in four bytes, the most significant
//! first, and JSON.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use cygnet_config::TEXT_BYTES_MAX;
use cygnet_config::model::{Endpoint, Transport};
use cygnet_traffic::plan::ListenAt;
use cygnet_traffic::proxy::FlowState;
use serde::{Deserialize, Serialize};

use crate::compat::{HereFields, ProcessFields};
use crate::shared::lifecycle::FeatureData;
use crate::shared::state_files::Unwritten;
pub use crate::types::upgrade::Program;

/// Maximum size of a message in bytes: a configuration as JSON, including escapes, and some thousand names.
pub const MESSAGE_MAX: usize = 4 * TEXT_BYTES_MAX + 64 * 1024;
/// Maximum number of descriptors in one message. The kernel allows 253, and the message must fit any buffer.
pub const SOCKETS_PER_MESSAGE: usize = 64;
/// The length of the header, which has the length of the message.
const HEADER_LEN: usize = 4;

/// A virtual router whose addresses the old process holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The name in the configuration.
    pub name: String,
    pub interface: String,
    pub addresses: Vec<IpAddr>,
    /// The addresses that are on another interface.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub interfaces: BTreeMap<IpAddr, String>,
}

/// The state that the new process is to take over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The old process.
    pub program: Program,
    /// The name of the node.
    pub node: String,
    /// The directory of the log.
    pub state_dir: PathBuf,
    /// The running configuration of the cluster; empty: none.
    pub text: String,
    /// Whether the node may hold addresses.
    pub ready: bool,
    /// How many addresses could not be listened on.
    pub listen_problems: usize,
    pub held: Vec<Held>,
    /// The number of UDP flows that [`Message::Flows`] will pass on.
    #[serde(default)]
    pub udp_flows: usize,
    #[serde(flatten)]
    pub compat: ProcessFields,
}

/// The state of the old process at the moment when it closes the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Go {
    /// The virtual routers whose addresses the old process holds now, by name.
    pub held: Vec<String>,
    /// The message carries a descriptor with the sticky clients (`sticky.rs`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_clients: bool,
    /// The state of each feature.
    #[serde(flatten)]
    pub features: FeatureData,
}

/// The purpose of a descriptor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Name {
    /// Accepts TCP connections of clients.
    Tcp(SocketAddr),
    /// Receives datagrams of clients.
    Udp(SocketAddr),
    /// Accepts connections of clients on this machine.
    Unix(PathBuf),
    /// Accepts connections of the other nodes.
    Peers,
    /// Accepts connections to the API.
    Api,
    /// The socket to an old process that still has connections.
    Earlier {
        program: Program,
        /// The number of the process's connections, as last reported.
        connections: u64,
        /// The time since that process handed over.
        #[serde(default)]
        age_ms: u64,
        #[serde(flatten)]
        compat: ProcessFields,
    },
}

impl From<&ListenAt> for Name {
    fn from(at: &ListenAt) -> Self {
        match (at.transport, &at.endpoint) {
            (_, Endpoint::Unix(path)) => Self::Unix(path.clone()),
            // A socket has neither a host name nor several ports.
            (_, Endpoint::Named(host)) => Self::Unix(host.name.clone().into()),
            (_, Endpoint::Range(range)) => Self::Unix(range.to_string().into()),
            (Transport::Tcp, Endpoint::Inet(address)) => Self::Tcp(*address),
            (Transport::Udp, Endpoint::Inet(address)) => Self::Udp(*address),
        }
    }
}

impl Name {
    /// The address at which clients are served, if this socket is for clients.
    #[must_use]
    pub fn listen_at(&self) -> Option<ListenAt> {
        Some(match self {
            Self::Tcp(address) => ListenAt::tcp(*address),
            Self::Udp(address) => ListenAt { transport: Transport::Udp, endpoint: Endpoint::Inet(*address) },
            Self::Unix(path) => {
                ListenAt { transport: Transport::Tcp, endpoint: Endpoint::Unix(path.clone()) }
            }
            Self::Peers | Self::Api | Self::Earlier { .. } => return None,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Message {
    /// A process introduces itself: the new one at an upgrade, or an old one to a node that has started after a crash.
    Here {
        program: Program,
        #[serde(flatten)]
        compat: HereFields,
    },
    /// The state that the new process is to take over.
    State(Box<State>),
    /// The new process could take over.
    Prepared,
    /// The new process cannot take over.
    Refused { why: String },
    /// The descriptors that are sent with this message, in order.
    Sockets(Vec<Name>),
    /// All descriptors have been sent, and the log is free.
    Go(Go),
    /// The new process is serving, and holds the same addresses as the old one.
    Took,
    /// Carries the sockets of these UDP flows, in order.
    Flows {
        flows: Vec<FlowState>,
        /// No further flows follow.
        is_last: bool,
    },
    /// The new process reads the UDP listeners, and continues this many flows.
    Adopted { flows: u64 },
    /// Carries a file with the moves that the new process is to continue.
    Moves,
    /// The old process has released everything.
    Released {
        /// The number of connections that the old process keeps.
        connections: u64,
        /// The last state of the features, as far as the disk has refused it.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        unwritten: Unwritten,
    },
    /// The upgrade has failed: the new process ends, and leaves everything as it is.
    Abort { why: String },
    /// How many connections the old process still has.
    Left {
        /// Connections and flows.
        connections: u64,
    },
    /// The old process is to cut its connections after this time.
    End {
        /// The time from now, ms.
        within_ms: u64,
    },
    /// Carries a socket on which the old process is to serve queries, in place of any earlier one.
    Attach,
}

impl Message {
    /// The message by which `program` introduces itself.
    #[must_use]
    pub fn here(program: Program) -> Self {
        Self::Here { program, compat: HereFields::default() }
    }

    /// How many descriptors are sent with this message.
    #[must_use]
    pub fn sockets(&self) -> usize {
        match self {
            Self::Sockets(names) => names.len(),
            Self::Flows { flows, .. } => flows.len(),
            Self::Attach | Self::Moves | Self::Go(Go { has_clients: true, .. }) => 1,
            _ => 0,
        }
    }

    /// Encodes the message for the socket.
    ///
    /// # Errors
    /// The message is longer than [`MESSAGE_MAX`].
    pub fn encode(&self) -> Result<Vec<u8>, MessageError> {
        let mut bytes = vec![0; HEADER_LEN];
        serde_json::to_writer(&mut bytes, self)
            .map_err(|error| MessageError::Malformed(error.to_string()))?;
        let length = bytes.len() - HEADER_LEN;
        let header = u32::try_from(length).ok().filter(|_| length <= MESSAGE_MAX);
        let header = header.ok_or(MessageError::TooLong { length })?;
        bytes[..HEADER_LEN].copy_from_slice(&header.to_be_bytes());
        Ok(bytes)
    }
}

/// Why a message cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    #[error("a message of {length} bytes, and {MESSAGE_MAX} is the limit")]
    TooLong {
        /// The length of the message, bytes.
        length: usize,
    },
    /// The bytes are no valid message.
    #[error("no message of this version: {0}")]
    Malformed(String),
    /// The message has more descriptors than allowed.
    #[error("a message with {count} descriptors, and {SOCKETS_PER_MESSAGE} is the limit")]
    TooMany { count: usize },
}

/// Decodes messages from bytes that arrive in any number of pieces. Holds at most one message, plus the bytes that
/// arrived with its end.
#[derive(Debug, Default)]
pub struct Decoder {
    bytes: Vec<u8>,
}

impl Decoder {
    /// Adds received bytes.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// The next message, if it is complete. After an error nothing more can be decoded.
    ///
    /// # Errors
    /// See [`MessageError`].
    pub fn message(&mut self) -> Result<Option<Message>, MessageError> {
        let Some(header) = self.bytes.first_chunk::<HEADER_LEN>() else { return Ok(None) };
        let length = usize::try_from(u32::from_be_bytes(*header)).unwrap_or(usize::MAX);
        if length > MESSAGE_MAX {
            return Err(MessageError::TooLong { length });
        }
        let Some(body) = self.bytes.get(HEADER_LEN..HEADER_LEN + length) else { return Ok(None) };
        let message: Message =
            serde_json::from_slice(body).map_err(|error| MessageError::Malformed(error.to_string()))?;
        self.bytes.drain(..HEADER_LEN + length);
        let count = message.sockets();
        if count > SOCKETS_PER_MESSAGE {
            return Err(MessageError::TooMany { count });
        }
        Ok(Some(message))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn messages() -> Vec<Message> {
        let program = Program { version: "0.6.0".into(), pid: 7, release: Some(20) };
        let address: SocketAddr = "192.0.2.100:80".parse().unwrap();
        let held = Held {
            interfaces: BTreeMap::new(),
            name: "www".into(),
            interface: "eth0".into(),
            addresses: vec![address.ip(), "2001:db8::1".parse().unwrap()],
        };
        let state = State {
            udp_flows: 3,
            program: program.clone(),
            node: "lb1".into(),
            state_dir: "/var/lib/cygnet".into(),
            text: "[[vip]]\nname = \"www\"\n".into(),
            ready: true,
            listen_problems: 1,
            held: vec![held],
            compat: ProcessFields::default(),
        };
        let names = vec![
            Name::Tcp(address),
            Name::Udp(address),
            Name::Unix("/run/web".into()),
            Name::Peers,
            Name::Api,
            Name::Earlier {
                program: program.clone(),
                connections: 5,
                age_ms: 7,
                compat: ProcessFields::default(),
            },
        ];
        vec![
            Message::here(program),
            Message::State(Box::new(state)),
            Message::Prepared,
            Message::Refused { why: "no".into() },
            Message::Sockets(names),
            Message::Go(Go {
                held: vec!["www".into()],
                has_clients: false,
                features: [("down".to_owned(), serde_json::json!([["web", "s1"]]))].into_iter().collect(),
            }),
            Message::Took,
            Message::Released { connections: 3, unwritten: [].into() },
            Message::Abort { why: "late".into() },
            Message::Left { connections: 2 },
            Message::End { within_ms: 3000 },
            Message::Attach,
        ]
    }

    #[test]
    fn every_message_round_trips_in_any_fragmentation() {
        let bytes: Vec<u8> = messages().iter().flat_map(|message| message.encode().unwrap()).collect();
        for size in [1, 3, 64, bytes.len()] {
            let (mut decoder, mut received) = (Decoder::default(), Vec::new());
            for piece in bytes.chunks(size) {
                decoder.feed(piece);
                while let Some(message) = decoder.message().unwrap() {
                    received.push(message);
                }
            }
            assert_eq!(received, messages());
        }
    }

    #[test]
    fn a_socket_keeps_its_listen_address() {
        for name in [Name::Tcp("[::]:80".parse().unwrap()), Name::Unix("/run/web".into())] {
            assert_eq!(name.listen_at().as_ref().map(Name::from), Some(name));
        }
        assert_eq!(Name::Api.listen_at(), None);
    }

    #[test]
    fn an_oversized_or_invalid_message_fails_at_once() {
        let mut decoder = Decoder::default();
        decoder.feed(&(MESSAGE_MAX as u32 + 1).to_be_bytes());
        assert_eq!(decoder.message(), Err(MessageError::TooLong { length: MESSAGE_MAX + 1 }));
        let text = Message::Refused { why: "x".repeat(MESSAGE_MAX) };
        assert!(matches!(text.encode(), Err(MessageError::TooLong { .. })));
        let many = Message::Sockets(vec![Name::Peers; SOCKETS_PER_MESSAGE + 1]);
        let mut decoder = Decoder::default();
        decoder.feed(&many.encode().unwrap());
        assert_eq!(decoder.message(), Err(MessageError::TooMany { count: SOCKETS_PER_MESSAGE + 1 }));
    }

    #[test]
    fn an_unknown_field_is_ignored_and_an_unknown_message_is_an_error() {
        let reported = |text: &str| {
            let mut decoder = Decoder::default();
            decoder.feed(&(text.len() as u32).to_be_bytes());
            decoder.feed(text.as_bytes());
            decoder.message()
        };
        assert_eq!(
            reported(r#"{"left":{"connections":2,"since":5}}"#),
            Ok(Some(Message::Left { connections: 2 }))
        );
        assert!(matches!(reported(r#"{"farewell":{}}"#), Err(MessageError::Malformed(_))));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_cause_no_panic_and_no_growth(bytes in prop::collection::vec(any::<u8>(), 0..2000)) {
            let mut decoder = Decoder::default();
            decoder.feed(&bytes);
            while let Ok(Some(message)) = decoder.message() {
                prop_assert!(message.sockets() <= SOCKETS_PER_MESSAGE);
            }
        }
    }
}
