//! Access to files that never blocks a worker.
//!
//! A large file for an HTTP/1 client without TLS is spliced into a pipe here, because `sendfile` would block a worker
//! on a slow disk.

mod directory;
mod jobs;
mod open_file;
mod reader;
mod splicer;
pub(crate) mod spool;

pub(crate) use self::directory::{DirectoryId, OpenDirectory};
pub(crate) use self::jobs::{Disk, STALL_TIMEOUT, Task};
pub(crate) use self::open_file::OpenFile;
pub(crate) use self::reader::{Reader, Spliced};
