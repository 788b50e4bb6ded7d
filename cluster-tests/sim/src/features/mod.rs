//! The features of the daemon, each with its environment and its invariants.

pub mod acme;
pub mod alerts;
pub mod connections;
pub mod dns;
pub mod fitness;
pub mod many_services;
pub mod primary;
pub mod probes;
pub mod server_failures;
pub mod verdict;
pub mod view;

use crate::feature::Registration;

/// All features, in the order of their steps.
pub const ALL: &[Registration] = &[
    // One line for each feature.
    Registration::of::<connections::ConnectionSync>(),
    Registration::of::<view::View>(),
    Registration::of::<alerts::Alerts>(),
    Registration::of::<primary::Primary>(),
    Registration::of::<acme::Acme>(),
    Registration::of::<dns::Dns>(),
    Registration::of::<probes::Probes>(),
    Registration::of::<fitness::Fitness>(),
    Registration::of::<many_services::ManyServices>(),
    Registration::of::<server_failures::ServerFailures>(),
    Registration::of::<verdict::ClientVerdict>(),
];
