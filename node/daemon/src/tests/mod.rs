//! Tests of the verdict, the socket and the JSON, and a fake node for the tests of both sides.

pub(crate) mod fake;
pub(crate) mod generated;
mod shapes;
pub(crate) mod stats;
