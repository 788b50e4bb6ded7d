//! Compares and merges the contents of files: by `lines`, or by `entries` where their order means nothing. Pure.

pub(super) mod entries;
pub mod lines;
pub mod text;

use cygnet_config::model::SharedFile;

/// Identifies a content.
#[must_use]
pub fn digest_of(content: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&openssl::sha::sha256(content)[..SharedFile::DIGEST_DIGITS / 2])
}
