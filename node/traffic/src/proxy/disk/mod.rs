//! Access to files that never blocks a worker.
//!
//! A worker makes only the calls that the kernel can serve from its caches (`cached.rs`). All others run on disk threads
//! (`jobs.rs`). A file for an HTTP/1 client without TLS is spliced through a pipe, because `sendfile` can block.

pub(crate) mod cached;
mod directory;
mod jobs;
mod open_file;
mod reader;
mod splicer;
pub(crate) mod spool;

pub(crate) use self::directory::{DirectoryId, OpenDirectory, StateDir};
pub(crate) use self::jobs::{Disk, STALL_TIMEOUT, Task};
pub(crate) use self::open_file::OpenFile;
pub(crate) use self::reader::{Reader, Spliced};
