//! The contents of shared files in a request.

use std::collections::BTreeMap;
use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine};
use cygnet_ha::state::FileContents;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// In JSON, an object with the digests as keys, and the contents in base64.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Attachments(pub FileContents);

impl Attachments {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Omits the contents, which may be secret.
impl fmt::Debug for Attachments {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_set().entries(self.0.keys()).finish()
    }
}

impl Serialize for Attachments {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer
            .collect_map(self.0.iter().map(|(digest, content)| (digest, BASE64_STANDARD.encode(content))))
    }
}

impl<'de> Deserialize<'de> for Attachments {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut contents = FileContents::new();
        for (digest, text) in BTreeMap::<String, String>::deserialize(deserializer)? {
            let content =
                BASE64_STANDARD.decode(text).map_err(|_| D::Error::custom("a file is not in base64"))?;
            contents.insert(digest, content);
        }
        Ok(Self(contents))
    }
}
