//! Encrypts and decrypts the files of a configuration, for the log and for preflight requests.

use prost::Message;

use super::handle::{Handle, ProposeError};
use super::shared::Shared;
use crate::state::{FileContents, StoredFile};

#[derive(Message)]
struct WireFiles {
    #[prost(message, repeated, tag = "1")]
    files: Vec<StoredFile>,
}

impl Handle {
    /// Whether the nodes share a secret with which they encrypt files.
    #[must_use]
    pub fn encrypts_files(&self) -> bool {
        self.shared.settings.security.is_some()
    }

    /// Prepares files for the log.
    ///
    /// # Errors
    /// This node lacks the key of the cluster's authority.
    pub fn seal_files(&self, contents: &FileContents) -> Result<Vec<StoredFile>, ProposeError> {
        if contents.is_empty() {
            return Ok(Vec::new());
        }
        let cipher = self.encrypts_files().then(|| self.cipher()).transpose()?;
        let mut files = Vec::new();
        for (digest, content) in contents {
            let bytes = match &cipher {
                Some(cipher) => cipher
                    .encrypt_file(digest, content)
                    .map_err(|error| ProposeError::Stopped(error.to_string()))?,
                None => content.clone(),
            };
            files.push(StoredFile { digest: digest.clone(), bytes, is_encrypted: cipher.is_some() });
        }
        Ok(files)
    }

    /// The contents of those files that this node can decrypt.
    #[must_use]
    pub fn open_files(&self, files: &[StoredFile]) -> FileContents {
        open(&self.shared, files)
    }
}

fn open(shared: &Shared, files: &[StoredFile]) -> FileContents {
    let cipher = std::cell::LazyCell::new(|| shared.cipher().ok());
    let contents = files.iter().filter_map(|file| {
        let content = if file.is_encrypted {
            cipher.as_ref()?.decrypt_file(&file.digest, &file.bytes)?
        } else {
            file.bytes.clone()
        };
        Some((file.digest.clone(), content))
    });
    contents.collect()
}

/// The files of a preflight request. They stay encrypted, because a witness gets the request too.
pub(super) fn encode(files: Vec<StoredFile>) -> Vec<u8> {
    WireFiles { files }.encode_to_vec()
}

/// Reverses [`encode`], and decrypts. The preflight reports a file that is missing from the result.
pub(super) fn decode(shared: &Shared, bytes: &[u8]) -> FileContents {
    open(shared, &WireFiles::decode(bytes).unwrap_or_default().files)
}
