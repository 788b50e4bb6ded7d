//! A line for each connection or request of the services that want one (`log` in the configuration).
//!
//! ```text
//! worker: record --> batch --+
//! worker: record --> batch --+--> the log's thread: line --> file, syslog, standard output
//! ```
//!
//! A worker writes records of a fixed size into a batch of its own (queue.rs). Ten times a second, or when it
//! is full, the batch goes to the log's thread (writer.rs), and comes back empty. The number of batches is
//! limited: a worker that has none left drops the record and counts it. So a worker never waits, takes no
//! lock, and allocates nothing for a connection. The thread writes lines (format/) to each service's
//! destination (sink.rs).

pub mod date;
mod files;
mod format;
mod queue;
mod record;
mod sink;
mod writer;

pub use queue::Queue;
pub use record::{ClientText, Kind, Record, Spans};
pub use sink::check_files;
pub use writer::{Log, WriterContext};

#[cfg(test)]
mod tests;
