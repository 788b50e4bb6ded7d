//! The replicated keys of TLS session tickets. Each is announced first and used later, so that every node has it
//! before it sees a ticket. They are encrypted; only a node with the key of the cluster's authority can decrypt them
//! (`consensus::encryption`).

use std::fmt;

use super::Refusal;
use super::command::{AnnounceTicketKey, UseTicketKey};

/// The longest encrypted key, bytes. A current one has 108: a nonce, the 80 bytes of the key, and a tag.
pub const ENCRYPTED_KEY_MAX: usize = 256;

/// A key with its number.
#[derive(Clone, PartialEq, Eq)]
pub struct EncryptedKey {
    /// Counts from 1 over the life of the cluster.
    pub number: u64,
    /// When it was announced, by the clock of the node that made it; ms since 1970.
    pub announced_ms: u64,
    /// When it came into use, by the proposer's clock; ms since 1970, 0 before.
    pub used_ms: u64,
    /// The encrypted key.
    pub encrypted: Vec<u8>,
}

impl fmt::Debug for EncryptedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, announced_ms, used_ms, .. } = self;
        write!(f, "EncryptedKey({number}, announced {announced_ms}, used {used_ms})")
    }
}

/// The keys that are kept: three at most.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TicketKeyring {
    newest: u64,
    hurry: bool,
    next: Option<EncryptedKey>,
    current: Option<EncryptedKey>,
    previous: Option<EncryptedKey>,
}

impl TicketKeyring {
    /// Whether no key was ever committed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.newest == 0
    }

    /// The number of the key that was made last; 0 before the first.
    #[must_use]
    pub fn newest(&self) -> u64 {
        self.newest
    }

    /// The announced key, which only decrypts so far.
    #[must_use]
    pub fn next(&self) -> Option<&EncryptedKey> {
        self.next.as_ref()
    }

    /// The key that encrypts new tickets.
    #[must_use]
    pub fn current(&self) -> Option<&EncryptedKey> {
        self.current.as_ref()
    }

    /// The previous key, which still decrypts its tickets.
    #[must_use]
    pub fn previous(&self) -> Option<&EncryptedKey> {
        self.previous.as_ref()
    }

    /// Whether an operator has requested the early use of the announced key.
    #[must_use]
    pub fn hurries(&self) -> bool {
        self.hurry
    }

    /// All keys, the one in use first.
    pub fn keys(&self) -> impl Iterator<Item = &EncryptedKey> {
        self.current.iter().chain(&self.next).chain(&self.previous)
    }

    /// Stores a new key. Returns the number of the key that comes next.
    pub(super) fn announce(&mut self, announce: &AnnounceTicketKey) -> Result<u64, Refusal> {
        if let Some(next) = self.next.as_ref().filter(|_| announce.hurry) {
            // Prefer the announced key, which every node may have already.
            self.hurry = true;
            return Ok(next.number);
        }
        if self.next.is_some() || announce.after != self.newest {
            return Err(Refusal::TicketKeyKnown { newest: self.newest });
        }
        self.newest += 1;
        self.hurry = announce.hurry;
        self.next = Some(EncryptedKey {
            number: self.newest,
            announced_ms: announce.unix_ms,
            used_ms: 0,
            encrypted: announce.encrypted.clone(),
        });
        Ok(self.newest)
    }

    /// Makes the announced key the current one, and deletes the previous one.
    pub(super) fn switch(&mut self, switch: &UseTicketKey) -> Result<u64, Refusal> {
        match self.next.take_if(|next| next.number == switch.number) {
            None => Err(Refusal::TicketKeyUnknown { number: switch.number }),
            Some(next) => {
                self.hurry = false;
                self.previous = self.current.replace(EncryptedKey { used_ms: switch.unix_ms, ..next });
                Ok(switch.number)
            }
        }
    }

    /// From a snapshot; `None` if the parts do not belong together.
    pub(super) fn restore(newest: u64, hurry: bool, keys: [Option<EncryptedKey>; 3]) -> Option<Self> {
        let [next, current, previous] = keys;
        let number = |key: &Option<EncryptedKey>| key.as_ref().map(|key| key.number);
        let numbers: Vec<u64> = [&previous, &current, &next].into_iter().filter_map(number).collect();
        let ascending = numbers.windows(2).all(|pair| pair[0] < pair[1]) && numbers.first() != Some(&0);
        let whole = current.is_some() || previous.is_none();
        let fits = ascending && whole && numbers.last().copied().unwrap_or(0) == newest;
        let short = [&next, &current, &previous]
            .iter()
            .all(|key| key.as_ref().is_none_or(|key| key.encrypted.len() <= ENCRYPTED_KEY_MAX));
        (fits && short).then_some(Self { newest, hurry, next, current, previous })
    }
}

#[cfg(test)]
mod tests;
