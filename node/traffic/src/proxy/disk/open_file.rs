//! A file that a request keeps open.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use crate::http::files::Medium;
use crate::proxy::limits::capacity::DescriptorPermit;

/// A file that counts against the descriptors for clients.
pub(crate) struct OpenFile {
    pub(crate) file: Arc<File>,
    /// [`Medium::Other`] unless the worker has opened it itself.
    pub(super) medium: Medium,
    _permit: DescriptorPermit,
}

impl OpenFile {
    pub(crate) fn new(file: File, medium: Medium, permit: DescriptorPermit) -> Self {
        Self { file: Arc::new(file), medium, _permit: permit }
    }

    /// A remote file system tells its server of each close, and the last close of a deleted file frees its blocks.
    pub(super) fn may_block_on_close(&self) -> bool {
        self.medium == Medium::Other || !self.file.metadata().is_ok_and(|status| status.nlink() > 0)
    }
}
