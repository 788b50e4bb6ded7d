//! HTTP Basic authentication (RFC 7617) against a file of password hashes.
//!
//! A password hash is slow on purpose, so workers never compute one. They look the credentials up in small tables of
//! atomics, by a keyed 64-bit digest. Unknown credentials go to the `passwords` thread, which fills the tables.

pub mod file;
mod hash;

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, LazyLock, Weak};

use base64::Engine;
use cygnet_config::shortened;
use parking_lot::Mutex;

pub use hash::hash_password;
use hash::{BASE64, PasswordHash};

/// Maximum length of user and password together, bytes. The time for some hashes grows with the password.
const CREDENTIALS_MAX: usize = 512;
/// Maximum number of credentials that wait for the thread. Further ones enter at a later check, so the
/// thread never works long for clients that have left.
const QUEUE_MAX: usize = 64;
/// The size of the tables of pending and of rejected credentials.
const SLOTS: usize = 256;

/// The queue of the thread that computes hashes; `None` if the thread could not be started.
static VERIFIER: LazyLock<Option<SyncSender<Attempt>>> = LazyLock::new(|| {
    let (sender, attempts) = sync_channel(QUEUE_MAX);
    let thread = std::thread::Builder::new().name("passwords".to_owned());
    thread.spawn(move || attempts.into_iter().for_each(Attempt::verify)).ok().map(|_| sender)
});

/// The key of all digests. It outlives each file, so that the next version can take digests over.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// The result for a request's credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PasswordResult {
    Accepted,
    Rejected,
    /// The hash is not computed yet; check again shortly.
    Pending,
}

/// The users of one password file.
pub struct Passwords {
    users: HashMap<Box<[u8]>, User>,
    /// The digests of the credentials that are in the queue.
    pending: [AtomicU64; SLOTS],
    /// The digests of credentials that were rejected recently.
    rejected: [AtomicU64; SLOTS],
    /// The next version of the file. Workers never lock it.
    successor: Mutex<Weak<Self>>,
}

struct User {
    hash: PasswordHash,
    /// The digest of the credentials that were accepted. Wrong passwords cannot evict it.
    accepted: AtomicU64,
}

impl std::fmt::Debug for Passwords {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Passwords").field("users", &self.users.len()).finish_non_exhaustive()
    }
}

impl Passwords {
    /// Parses numbered lines of the form `USER:HASH`, optionally followed by `:COMMENT`, or as `cygnet access hash` prints them.
    ///
    /// # Errors
    /// The first invalid line, with cause and remedy. The text quotes no hash.
    pub fn parse<'t>(lines: impl Iterator<Item = (usize, &'t str)>) -> Result<Self, String> {
        let mut users = HashMap::new();
        for (number, line) in lines {
            let (name, hash) = user_and_hash(line);
            let hash = PasswordHash::parse(hash).map_err(|why| {
                format!("line {number} {why}; write it with `cygnet access password FILE USER`")
            })?;
            if users.insert(name.as_bytes().into(), User { hash, accepted: AtomicU64::new(0) }).is_some() {
                return Err(format!(
                    "line {number} repeats user {}; remove one of the two",
                    shortened(&name)
                ));
            }
        }
        Self::new(users)
    }

    /// Takes names with their hashes.
    ///
    /// # Errors
    /// The first invalid hash, with its user.
    pub fn of_users(hashes: &BTreeMap<String, String>) -> Result<Self, String> {
        let user = |(name, hash): (&String, &String)| {
            let hash = PasswordHash::parse(hash).map_err(|why| format!("user {} {why}", shortened(name)))?;
            Ok((name.as_bytes().into(), User { hash, accepted: AtomicU64::new(0) }))
        };
        Self::new(hashes.iter().map(user).collect::<Result<_, String>>()?)
    }

    fn new(users: HashMap<Box<[u8]>, User>) -> Result<Self, String> {
        VERIFIER.as_ref().ok_or("the thread that verifies passwords cannot be started")?;
        let table = || std::array::from_fn(|_| AtomicU64::new(0));
        Ok(Self { users, pending: table(), rejected: table(), successor: Mutex::default() })
    }

    /// Takes over the accepted credentials of the users whose hash is the same in `former`, also those that are still queued.
    pub fn inherit(self: &Arc<Self>, former: &Self) {
        if std::ptr::eq(&**self, former) {
            return;
        }
        *former.successor.lock() = Arc::downgrade(self);
        for (name, user) in &self.users {
            if let Some(known) = former.users.get(name).filter(|known| known.hash == user.hash) {
                user.accepted.store(known.accepted.load(SeqCst), SeqCst);
            }
        }
    }

    /// Records accepted credentials, also in the later versions of the file in which the user has this hash.
    fn accept(&self, name: &[u8], hash: &PasswordHash, digest: u64) {
        let Some(user) = self.users.get(name).filter(|user| user.hash == *hash) else { return };
        if user.accepted.swap(digest, SeqCst) == digest {
            return;
        }
        let successor = self.successor.lock().upgrade();
        if let Some(successor) = successor {
            successor.accept(name, hash, digest);
        }
    }

    /// Checks the value of an `Authorization` header, without blocking.
    #[must_use]
    pub fn check(self: &Arc<Self>, authorization: &[u8]) -> PasswordResult {
        let mut buffer = [0; CREDENTIALS_MAX];
        let credentials = decode(authorization, &mut buffer);
        let Some((credentials, (name, _))) = credentials.and_then(|all| Some((all, split(all)?))) else {
            return PasswordResult::Rejected;
        };
        // Zero marks an empty slot.
        let digest = HASHER.hash_one(credentials).max(1);
        if self.users.get(name).is_some_and(|user| user.accepted.load(SeqCst) == digest) {
            return PasswordResult::Accepted;
        }
        if self.rejected[slot(digest)].load(SeqCst) == digest {
            return PasswordResult::Rejected;
        }
        let pending = &self.pending[slot(digest)];
        if pending.compare_exchange(0, digest, SeqCst, SeqCst).is_err() {
            return PasswordResult::Pending;
        }
        let attempt = Attempt { passwords: Arc::clone(self), credentials: credentials.into(), digest };
        if VERIFIER.as_ref().is_none_or(|queue| queue.try_send(attempt).is_err()) {
            pending.store(0, SeqCst);
        }
        PasswordResult::Pending
    }
}

/// Appends the user in the value of an `Authorization` header. Returns false if that has no user and password.
pub(crate) fn write_user(authorization: &[u8], out: &mut Vec<u8>) -> bool {
    let mut buffer = [0; CREDENTIALS_MAX];
    let Some((name, _)) = decode(authorization, &mut buffer).and_then(split) else { return false };
    out.extend_from_slice(name);
    true
}

fn decode<'b>(authorization: &[u8], buffer: &'b mut [u8]) -> Option<&'b [u8]> {
    let (scheme, token) = authorization.split_at_checked(b"Basic ".len())?;
    if !scheme.eq_ignore_ascii_case(b"Basic ") {
        return None;
    }
    let length = BASE64.decode_slice(token.trim_ascii(), buffer).ok()?;
    Some(&buffer[..length])
}

/// Splits a line of a password file. The form `"USER" = "HASH"` has no colon, so no line of htpasswd is mistaken for it.
#[must_use]
pub fn user_and_hash(line: &str) -> (String, &str) {
    if !line.contains(':')
        && let Some((name, hash)) = line.rsplit_once(" = ")
        && let Ok(name) = serde_json::from_str(name)
    {
        return (name, hash.trim_matches('"'));
    }
    let mut fields = line.split(':');
    (fields.next().unwrap_or_default().to_owned(), fields.next().unwrap_or_default())
}

fn slot(digest: u64) -> usize {
    digest as usize % SLOTS
}

/// Splits credentials into user and password.
fn split(credentials: &[u8]) -> Option<(&[u8], &[u8])> {
    let colon = memchr::memchr(b':', credentials)?;
    Some((&credentials[..colon], &credentials[colon + 1..]))
}

/// Credentials that wait for the thread.
struct Attempt {
    passwords: Arc<Passwords>,
    credentials: Box<[u8]>,
    digest: u64,
}

impl Attempt {
    fn verify(self) {
        let Passwords { users, pending, rejected, .. } = &*self.passwords;
        let (name, password) = split(&self.credentials).unwrap_or_default();
        let user = users.get(name);
        // The same credentials may have been queued for a former version of the file.
        let is_known = user.is_some_and(|user| user.accepted.load(SeqCst) == self.digest);
        // An unknown user costs a hash too, so that the response time does not reveal who exists.
        let is_right =
            is_known || user.or_else(|| users.values().next()).is_some_and(|user| user.hash.verify(password));
        match user.filter(|_| is_right) {
            Some(user) => self.passwords.accept(name, &user.hash, self.digest),
            None => rejected[slot(self.digest)].store(self.digest, SeqCst),
        }
        pending[slot(self.digest)].store(0, SeqCst);
    }
}

#[cfg(test)]
mod tests;
