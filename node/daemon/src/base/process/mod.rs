//! The daemon as a Unix process: its log, signals, limits, exit status, and its contact with systemd.

pub(crate) mod exit_status;
pub(crate) mod heap;
pub(crate) mod logging;
pub(crate) mod open_files;
pub(crate) mod signals;
pub(crate) mod systemd;
mod terminal;
