//! Balancing by request: each request gets a server, and connections to servers are shared.
//!
//! ```text
//! client's driver --ExchangeTable--> Exchange --Transport--> a server's connection <--> Pool
//!        ^                              |
//!        +--ResponseSink, ClientFacts---+
//! ```
//!
//! | file | job |
//! |---|---|
//! | streams/ | the part of a driver that all multiplexed protocols share |
//! | table.rs, handle.rs | a worker's exchanges, and the calls of their drivers |
//! | exchange.rs | one request with its response, whatever the protocols: the order of its stages |
//! | transaction.rs | the data that the stages share |
//! | authentication/, buffering/, files/, compression/, discarding.rs | the optional stages |
//! | forwarding.rs | the stage with a server |
//! | awaited.rs | what it waits for, and the timeout of that |
//! | selection.rs | the choice of its server, over all attempts |
//! | attempt.rs, retries.rs | the request at one server, and whether it may be sent again |
//! | route.rs | the newest plan, `client_rate`, the rules, and the head for the server |
//! | outgoing.rs, responder.rs | the request on its way to a server, and the response on its way to the client |
//! | own_response.rs | a response without a server |
//! | trace.rs, failure.rs | the line in the access log, and the explanation for `cygnet why` |
//! | client.rs, sink.rs | the client's side: the facts about it, and the receiver of its response |
//! | transport/ | the server's side, in each version of HTTP and in FastCGI |
//!
//! A driver is a stage of its client's connection. It starts an exchange for each request, feeds it the body, and
//! advances it. An exchange has its own key, timeout and entry in the queue. The worker only records their events in
//! it, and then calls the driver, so all work happens in [`table::ExchangeTable::advance`].
//!
//! Neither side is read while the other has output pending. Exchanges are reused with their buffers, so a request
//! without optional stages allocates nothing.
//!
//! The stages have one fixed order, and the rules alone select them. A stage that waits, for a login, a body or a file,
//! adds its result to the request's history. The pure rules then decide again, so `config explain` runs the same code.
//! Between two HTTP/1 connections without TLS, a long body of known length is spliced after its first read.

mod attempt;
mod authentication;
mod awaited;
mod buffering;
pub(crate) mod client;
mod compression;
mod discarding;
mod exchange;
mod failure;
pub(crate) mod files;
mod forwarding;
pub(crate) mod handle;
mod outcome;
mod outgoing;
mod own_response;
mod responder;
mod retries;
mod route;
mod selection;
pub(crate) mod sink;
pub(crate) mod streams;
pub(crate) mod table;
mod trace;
mod transaction;
mod transport;
