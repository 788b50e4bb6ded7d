//! The state that one check of a server leaves for the next.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::health::protocol::{RedisHistory, Stretch};

/// The longest wait before a TLS handshake with MySQL is tried again.
const BACKOFF_MAX: Duration = Duration::from_secs(300);

/// Shared by the checks of one server, until its configuration changes.
#[derive(Clone, Debug, Default)]
pub struct CheckMemory(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    /// The last SCRAM key. Deriving one takes milliseconds, and a server sends the same salt each time.
    key: Option<(Stretch, [u8; 32])>,
    redis: RedisHistory,
    sentinel_failure: Option<String>,
    has_open_login: bool,
    has_overrun: bool,
    backoff: Option<Backoff>,
}

/// TLS handshakes that have failed in a row.
#[derive(Debug)]
struct Backoff {
    first: Instant,
    retry: Instant,
    reason: String,
}

/// The permit for the one dialog per server that may continue long after its check has timed out.
pub(super) struct OverrunPermit(CheckMemory);

impl Drop for OverrunPermit {
    fn drop(&mut self) {
        self.0.0.lock().has_overrun = false;
    }
}

impl CheckMemory {
    pub(super) fn key(&self, stretch: &Stretch) -> Option<[u8; 32]> {
        self.0.lock().key.as_ref().filter(|(same, _)| same == stretch).map(|(_, key)| *key)
    }

    pub(super) fn set_key(&self, stretch: Stretch, key: [u8; 32]) {
        self.0.lock().key = Some((stretch, key));
    }

    pub(super) fn redis(&self) -> RedisHistory {
        self.0.lock().redis
    }

    pub(super) fn set_redis(&self, history: RedisHistory) {
        self.0.lock().redis = history;
    }

    /// Forgets a Redis server's history: after a failure it may return empty, or as another program.
    pub(super) fn forget_redis(&self) {
        self.set_redis(RedisHistory::default());
    }

    /// Why no Sentinel has responded to the last query, if none has.
    #[must_use]
    pub fn sentinel_failure(&self) -> Option<String> {
        self.0.lock().sentinel_failure.clone()
    }

    pub(super) fn set_sentinel_failure(&self, reason: Option<String>) {
        self.0.lock().sentinel_failure = reason;
    }

    /// Whether the server has let the last check log in without a password.
    #[must_use]
    pub fn has_open_login(&self) -> bool {
        self.0.lock().has_open_login
    }

    pub(super) fn set_open_login(&self, is_open: bool) {
        self.0.lock().has_open_login = is_open;
    }

    pub(super) fn overrun_permit(&self) -> Option<OverrunPermit> {
        let is_taken = std::mem::replace(&mut self.0.lock().has_overrun, true);
        (!is_taken).then(|| OverrunPermit(self.clone()))
    }

    /// Records a failed handshake. The next one waits for as long as they have been failing, so the waits double.
    pub(super) fn back_off(&self, reason: &str) {
        let (mut inner, now) = (self.0.lock(), Instant::now());
        let first = inner.backoff.as_ref().map_or(now, |backoff| backoff.first);
        let retry = now + (now - first).min(BACKOFF_MAX);
        inner.backoff = Some(Backoff { first, retry, reason: reason.to_owned() });
    }

    pub(super) fn end_backoff(&self) {
        self.0.lock().backoff = None;
    }

    /// The reason of the last failed handshake, while the next one is not due.
    pub(super) fn backoff(&self) -> Option<String> {
        let inner = self.0.lock();
        inner
            .backoff
            .as_ref()
            .filter(|backoff| Instant::now() < backoff.retry)
            .map(|backoff| backoff.reason.clone())
    }
}
