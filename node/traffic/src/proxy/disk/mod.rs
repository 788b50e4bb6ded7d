//! Access to files that never blocks a worker.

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
