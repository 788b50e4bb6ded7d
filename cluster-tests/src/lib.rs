//! The lab: nodes, links and faults in network namespaces.
//!
//! A scenario calls [`enter::lab`], which runs its body again in mount, network and process namespaces of its own
//! (through a user namespace where the caller is not root). Inside, [`net::Lab`] builds nodes and bridges,
//! [`pair::Pair`] the topology that all scenarios share, [`faults`] breaks it, [`probe`] measures what a client sees,
//! and [`backend`] what a server sees. When the body ends, the kernel takes everything away: no name collides, no
//! process and no address is left.
//!
//! | variable | meaning |
//! |---|---|
//! | `CYGNET_BIN` | the program under test; by default the one in the target folder |
//! | `CYGNET_OLD_BIN` | the program of the previous release |
//! | `CYGNET_RUNS` | how often a measured scenario repeats; by default once |
//! | `CYGNET_CONNECTIONS`, `CYGNET_RELOADS` | the size of the scenarios of `make crashes` |
//! | `CYGNET_FIGURES` | the file that figures are appended to; by default `figures.txt` in the target folder |
//! | `CYGNET_RUN_FOLDER` | where the logs of failed scenarios stay |
//! | `CYGNET_LAB_ROOTLESS` | makes root go through a user namespace too |

pub mod addresses;
pub mod attacker;
pub mod backend;
pub mod browser;
pub mod clients;
pub mod clock;
pub mod command;
pub mod cpu;
pub mod demo;
pub mod enter;
pub mod faults;
pub mod figures;
pub mod forwarding;
pub mod hanging_file;
pub mod health;
pub mod identity;
pub mod inside;
pub mod integrity;
pub mod lasting;
pub mod many_sites;
pub mod nameserver;
pub mod net;
pub mod page_port;
pub mod pair;
pub mod pebble;
pub mod peers;
pub mod pen;
pub mod probe;
pub mod process;
pub mod random;
pub mod repeat;
pub mod scenario;
pub mod site;
pub mod solo;
pub mod spread;
pub mod stand_in;
mod standstill;
pub mod step_ca;
pub mod switch;
pub mod transcript;
pub mod wait;
