//! The short form of a server's problem.

use serde::{Deserialize, Serialize};

/// It is the same for servers with the same problem. In JSON, it is the text that follows "is".
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum TroubleState {
    /// Its passive check has taken the server out of the rotation.
    Ejected,
    Full,
    Starting,
    /// A state that is only shown.
    Other(String),
}

impl TroubleState {
    #[must_use]
    pub fn as_str(&self) -> &str {
        match self {
            Self::Ejected => "out of the rotation",
            Self::Full => "full",
            Self::Starting => "starting",
            Self::Other(text) => text,
        }
    }
}

impl Default for TroubleState {
    fn default() -> Self {
        Self::Other(String::new())
    }
}

impl From<String> for TroubleState {
    fn from(text: String) -> Self {
        let mut known = [Self::Ejected, Self::Full, Self::Starting].into_iter();
        known.find(|state| state.as_str() == text).unwrap_or(Self::Other(text))
    }
}

impl From<&str> for TroubleState {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<TroubleState> for String {
    fn from(state: TroubleState) -> Self {
        state.as_str().to_owned()
    }
}
