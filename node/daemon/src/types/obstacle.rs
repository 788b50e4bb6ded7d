//! Why a node cannot serve a service.

use std::fmt;

use cygnet_ha::vip::ranking::fitness::Check;
use serde::{Deserialize, Serialize};

/// The API has this text.
const NO_SERVER: &str = "no usable server";

/// A failed check. In JSON, it is the text that follows the service's name and a colon; reports name the check beside it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Obstacle {
    /// Decisions read only this.
    pub check: Check,
    text: String,
}

impl Obstacle {
    #[must_use]
    pub fn new(check: Check, text: impl Into<String>) -> Self {
        Self { check, text: text.into() }
    }

    /// The service listens, but has no server that can get clients.
    #[must_use]
    pub fn no_server() -> Self {
        Self::new(Check::Servers, NO_SERVER)
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub(crate) fn truncated(&self, chars: usize) -> Self {
        Self::new(self.check, self.text.chars().take(chars).collect::<String>())
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.as_str())
    }
}

impl From<String> for Obstacle {
    fn from(text: String) -> Self {
        if text == NO_SERVER { Self::no_server() } else { Self::new(Check::Unknown, text) }
    }
}

impl From<&str> for Obstacle {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<Obstacle> for String {
    fn from(obstacle: Obstacle) -> Self {
        obstacle.text
    }
}
