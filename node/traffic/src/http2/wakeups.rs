//! Wakers without a runtime: waking notes a token, and the worker handles the tokens like events of sockets.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::Wake;

use parking_lot::Mutex;

/// The token of a session or stream that has no owner.
pub(super) const NO_TOKEN: u64 = u64::MAX;

/// The tokens of the sessions and streams of one worker that can make progress. No other thread takes the lock; the
/// trait [`Wake`] requires one.
#[derive(Clone, Debug, Default)]
pub struct Wakeups(Arc<Mutex<Vec<u64>>>);

impl Wakeups {
    /// Replaces the content of `tokens` with the woken tokens, each once.
    pub fn take(&self, tokens: &mut Vec<u64>) {
        tokens.clear();
        std::mem::swap(&mut *self.0.lock(), tokens);
        tokens.sort_unstable();
        tokens.dedup();
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Wakes a token whose owner has work left at the end of its turn.
    pub fn wake(&self, token: u64) {
        self.0.lock().push(token);
    }

    pub(super) fn signal(&self, token: u64, session: Option<Arc<Signal>>) -> Arc<Signal> {
        let (token, pending) = (AtomicU64::new(token), AtomicUsize::new(0));
        Arc::new(Signal { wakeups: self.clone(), token, pending, session })
    }
}

/// The waker of a session or a stream.
#[derive(Debug)]
pub(super) struct Signal {
    wakeups: Wakeups,
    token: AtomicU64,
    /// The data that `h2` has not written yet, bytes. A session has the sum of its streams.
    pending: AtomicUsize,
    /// The session of a stream.
    session: Option<Arc<Self>>,
}

impl Signal {
    pub(super) fn set_token(&self, token: u64) {
        self.token.store(token, Ordering::Relaxed);
    }

    pub(super) fn pending(&self) -> usize {
        self.pending.load(Ordering::Relaxed)
    }

    pub(super) fn add_pending(&self, count: usize) {
        self.pending.fetch_add(count, Ordering::Relaxed);
        if let Some(session) = &self.session {
            session.pending.fetch_add(count, Ordering::Relaxed);
        }
    }

    /// Wakes the stream if these were its last pending bytes.
    pub(super) fn remove_pending(&self, count: usize) {
        if let Some(session) = &self.session {
            session.pending.fetch_sub(count, Ordering::Relaxed);
        }
        if count > 0 && self.pending.fetch_sub(count, Ordering::Relaxed) == count {
            self.notify();
        }
    }

    fn notify(&self) {
        let token = self.token.load(Ordering::Relaxed);
        if token != NO_TOKEN {
            self.wakeups.wake(token);
        }
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.notify();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.notify();
    }
}
