//! Sockets, their events and their buffers. Nothing here knows a service or a server.

pub(crate) mod buffers;
pub(crate) mod cursor;
pub(crate) mod proxy_protocol;
pub(crate) mod reactor;
pub(crate) mod slots;
pub(crate) mod socket;
pub(crate) mod splice;
pub(crate) mod stream;
pub(crate) mod timeouts;
