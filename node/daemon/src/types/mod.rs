//! The data that leaves the process or passes between features: the JSON of the API, the reports and requests between
//! nodes, and the facts and conditions behind the status. Fields are only ever added.

pub mod access;
pub mod acme;
pub mod attachments;
pub mod backup;
pub mod bans;
pub mod certificates;
pub mod clients;
pub mod cluster;
pub mod configuration;
pub mod connections;
pub mod counts;
pub mod drain;
pub mod drill;
pub mod events;
pub mod facts;
pub mod findings;
pub mod forward;
pub mod health;
pub mod hooks;
pub mod http3;
pub mod load;
pub mod local_files;
pub mod machines;
pub mod obstacle;
pub mod probes;
pub mod report;
pub mod responses;
pub mod servers;
pub mod stats;
pub mod switchover;
pub mod tally;
pub mod traffic_report;
pub mod trouble_state;
pub mod upgrade;
pub mod verdict;
