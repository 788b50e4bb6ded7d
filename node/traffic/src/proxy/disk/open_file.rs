//! A file that a request keeps open.

use std::fs::File;

use crate::proxy::limits::capacity::DescriptorPermit;

/// A file that counts against the descriptors for clients.
pub(crate) struct OpenFile {
    pub(crate) file: File,
    _permit: DescriptorPermit,
}

impl OpenFile {
    pub(crate) fn new(file: File, permit: DescriptorPermit) -> Self {
        Self { file, _permit: permit }
    }
}
