//! The JSON types that all routes share. Every response has the field `schema`; within a schema, fields are added but
//! never renamed or removed. Times of other nodes are given as ages in milliseconds, so that clocks need not agree.

use std::fmt;

use cygnet_config::Problem;
use cygnet_ha::consensus::ProposeError;
use serde::{Deserialize, Serialize};

/// The version of the API's JSON. A release that renames or removes a field raises it.
pub const SCHEMA: u32 = 2;

/// Maximum length of a change's author, bytes.
pub const AUTHOR_BYTES_MAX: usize = 128;
/// Maximum length of a change's comment, bytes.
pub const COMMENT_BYTES_MAX: usize = 512;

/// A response together with its schema.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply<T> {
    /// Always [`SCHEMA`].
    pub schema: u32,
    /// The response, whose fields are on the same level as `schema`.
    #[serde(flatten)]
    pub body: T,
}

impl<T> Reply<T> {
    pub fn new(body: T) -> Self {
        Self { schema: SCHEMA, body }
    }
}

/// The type of a failure. Programs should use this, and people the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    /// Any other failure.
    Error,
    /// The request is malformed.
    Usage,
    /// The configuration has problems, which are listed.
    Invalid,
    /// The object does not exist.
    NotFound,
    /// Too few voters can be reached to commit anything.
    NoQuorum,
    /// A precondition does not hold (another version, a peer that is not ready, a missing confirmation).
    Refused,
    /// The caller lacks the permission.
    Forbidden,
    /// The request timed out, but may still take effect.
    TimedOut,
    /// The node's API cannot be reached.
    Unreachable,
}

/// An error with its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiError {
    pub error: String,
    /// The remedy; may be empty.
    pub remedy: String,
    /// The type of the failure.
    pub code: ErrorCode,
    /// The problems of the configuration, for [`ErrorCode::Invalid`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<Problem>,
    /// A new process is taking over, on this node or on the holder, and will accept the same request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub upgrading: bool,
}

impl ApiError {
    pub fn new(code: ErrorCode, error: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { error: error.into(), remedy: remedy.into(), code, problems: Vec::new(), upgrading: false }
    }

    /// Creates the error for a configuration with problems.
    #[must_use]
    pub fn invalid(problems: Vec<Problem>) -> Self {
        let error = match problems.len() {
            1 => "the configuration has a problem".to_owned(),
            count => format!("the configuration has {count} problems"),
        };
        Self { problems, ..Self::new(ErrorCode::Invalid, error, String::new()) }
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.error)?;
        if self.remedy.is_empty() { Ok(()) } else { write!(out, "; {}", self.remedy) }
    }
}

impl std::error::Error for ApiError {}

/// The operator's setting for a server or a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Admin {
    /// A server gets new clients. A node takes part in the elections.
    Ready,
    /// A server gets no new clients, but running connections continue. A node gives up its addresses.
    Drain,
}

pub(crate) fn on_a_witness() -> ApiError {
    ApiError::new(
        ErrorCode::NotFound,
        "this node is a witness and carries no traffic",
        "run the command on a node with traffic",
    )
}

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        let code = match &error {
            ProposeError::NoQuorum { .. } => ErrorCode::NoQuorum,
            ProposeError::Refused(_)
            | ProposeError::Insecure
            | ProposeError::OwnTicketKeys(_)
            | ProposeError::NoSecret
            | ProposeError::Locked
            | ProposeError::WouldLoseQuorum { .. }
            | ProposeError::NotCaughtUp { .. }
            | ProposeError::NotFollowing { .. }
            | ProposeError::NothingToRecover => ErrorCode::Refused,
            ProposeError::Timeout { .. } => ErrorCode::TimedOut,
            ProposeError::Invalid(_) => ErrorCode::Invalid,
            ProposeError::Busy | ProposeError::IncompleteLog | ProposeError::Stopped(_) => ErrorCode::Error,
        };
        // The remedy follows the first semicolon.
        let text = error.to_string();
        let (error, remedy) = text.split_once("; ").unwrap_or((&text, ""));
        Self::new(code, error, remedy)
    }
}

impl Admin {
    /// The verb of the command for this setting.
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Drain => "drain",
        }
    }
}
