//! The web server's side of FastCGI 1.0 in the role of a responder, and the CGI messages that it carries (RFC 3875).
//!
//! ```text
//! the head for an HTTP server + ScriptCall --write_head--> BEGIN_REQUEST, PARAMS
//! the body                                 --write_body--> STDIN
//! the parts of an HTTP response       <--ResponseReader--  STDOUT, STDERR, END_REQUEST
//! ```
//!
//! A connection carries one request. php-fpm dedicates a worker to each open connection, so idle ones would starve it.

mod head;
mod record;
mod request;
mod response;
mod stderr;

pub use head::DroppedLines;
pub use request::{Connection, ScriptCall, write_body, write_end, write_head, write_params};
pub use response::{Failure, ResponseReader};
pub use stderr::STDERR_MAX;

#[cfg(test)]
mod tests;
