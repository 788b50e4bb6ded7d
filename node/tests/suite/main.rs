//! Tests of whole nodes, and of the project's rules.

mod backup;
mod dashboard;
mod edited_file;
mod layers;
mod local_files;
mod manual;
mod node;
mod password_file;
mod pen_dsr;
mod service;
mod standalone;
mod stdin;
mod tidy;
mod tls;
mod top;
mod units;
mod upgrade;
mod upgrade_any_bytes;
mod version;
mod whole_node;
mod working_copies;
