//! Decides which site gets a request, and what its rules do with it.
//!
//! Rules route, and policies restrict. The first matching rule is selected without the policies. Then every policy
//! applies that matches the client's path, the rewritten one or the file. So a route can add restrictions, but remove
//! none (docs/reference/policies.md).

pub(crate) mod admission;
pub(super) mod dispatch;
pub(crate) mod review;
