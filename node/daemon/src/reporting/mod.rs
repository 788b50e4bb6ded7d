//! All that shows the state of the features to people and to monitoring. No feature or operation imports it.

pub mod alerts;
pub mod dashboard;
mod gzip;
pub mod load;
pub mod metrics;
pub mod page;
pub mod stats;
pub mod status;
pub(crate) mod supervision;
pub mod why;
