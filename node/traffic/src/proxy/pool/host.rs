//! The host of a request, for servers that get it as the server name of their handshake.

use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroU64;
use std::sync::{Arc, LazyLock};

use crate::http::rules::host_in;

/// Has a secret key, so that no client can find two hosts that share their connections.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// Keeps the pooled connections for different hosts apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HostId(NonZeroU64);

impl HostId {
    pub(crate) const MAX: Self = Self(NonZeroU64::MAX);
}

#[derive(Clone)]
pub(crate) struct Host {
    /// In lower case.
    name: Arc<str>,
    pub(crate) id: HostId,
}

impl Host {
    /// The host in the `head` for the server. It is allocated only if it differs from the `last` one of the connection.
    pub(crate) fn of(head: &[u8], last: &mut Option<Self>) -> Option<Self> {
        let name =
            str::from_utf8(host_in(head)).ok().filter(|name| name.len() <= cygnet_config::HOST_BYTES_MAX)?;
        if last.as_ref().is_none_or(|last| !last.name.eq_ignore_ascii_case(name)) {
            let name: Arc<str> = name.to_ascii_lowercase().into();
            *last = Some(Self { id: HostId(NonZeroU64::MIN | HASHER.hash_one(&name)), name });
        }
        last.clone()
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }
}
