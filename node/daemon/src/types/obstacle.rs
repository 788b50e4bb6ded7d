//! Why a node cannot serve a service.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The API and the reports have this text.
const NO_SERVER: &str = "no usable server";

/// In JSON, it is the text that follows the service's name and a colon.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Obstacle {
    /// A cause that is only shown.
    Other(String),
    /// The service listens, but has no server that can get clients.
    NoServer,
}

impl Obstacle {
    #[must_use]
    pub fn as_str(&self) -> &str {
        match self {
            Self::NoServer => NO_SERVER,
            Self::Other(text) => text,
        }
    }

    pub(crate) fn truncated(&self, chars: usize) -> Self {
        match self {
            Self::NoServer => Self::NoServer,
            Self::Other(text) => Self::Other(text.chars().take(chars).collect()),
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.as_str())
    }
}

impl From<String> for Obstacle {
    fn from(text: String) -> Self {
        if text == NO_SERVER { Self::NoServer } else { Self::Other(text) }
    }
}

impl From<&str> for Obstacle {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<Obstacle> for String {
    fn from(obstacle: Obstacle) -> Self {
        obstacle.to_string()
    }
}
