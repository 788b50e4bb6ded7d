//! The script of a connection, derived from its number alone.

use super::Settings;
use crate::random::{Random, mix};

/// How a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// Each side ends when it has sent everything.
    Both,
    /// The server sends nothing before the client has ended.
    ClientFirst,
    /// The client sends nothing before the server has ended.
    ServerFirst,
    /// The client aborts in the middle of its bytes.
    ClientResets,
    /// The server does.
    ServerResets,
}

/// The script of one connection.
#[derive(Clone, Debug)]
pub struct Script {
    /// The connection's number.
    pub number: u64,
    /// Bytes to the server.
    pub up: u64,
    /// Bytes to the client.
    pub down: u64,
    /// How the connection ends.
    pub ending: Ending,
    /// While one side aborts, the other does not send.
    pub quiet: bool,
    /// The side that aborts does so after this many of its bytes.
    pub breaks_after: u64,
    seed: u64,
}

/// Bytes of the number that a client sends first.
pub(super) const NUMBER_LEN: u64 = 8;
/// To the server.
pub(super) const UP: u64 = 1;
/// To the client.
pub(super) const DOWN: u64 = 2;

impl Script {
    /// The script of connection `number`.
    #[must_use]
    pub fn new(settings: &Settings, number: u64) -> Self {
        let mut random = Random::new(mix(settings.seed) ^ number);
        let mut size = || {
            // Small ones are as many as large ones: each power of two is as likely as the next.
            let bits = random.below(u64::from(settings.bytes_max.ilog2()) + 1);
            random.below(1 << bits)
        };
        let (up, down) = (size(), size());
        let ending = match random.below(if settings.resets { 10 } else { 8 }) {
            0..=3 => Ending::Both,
            4 | 5 => Ending::ClientFirst,
            6 | 7 => Ending::ServerFirst,
            8 => Ending::ClientResets,
            _ => Ending::ServerResets,
        };
        let own = if ending == Ending::ClientResets { up } else { down };
        let (quiet, breaks_after) = (random.below(2) == 0, random.below(own.max(1)));
        Self { number, up, down, ending, quiet, breaks_after, seed: settings.seed }
    }

    /// Whether the client sends nothing before it has read the end of file.
    pub(super) fn client_waits(&self) -> bool {
        self.ending == Ending::ServerFirst || self.ending == Ending::ServerResets && self.quiet
    }

    /// Whether the server sends nothing before it has read the end of file.
    pub(super) fn server_waits(&self) -> bool {
        self.ending == Ending::ClientFirst || self.ending == Ending::ClientResets && self.quiet
    }

    /// The bytes of one direction from `at` on.
    pub(super) fn fill(&self, direction: u64, mut at: u64, bytes: &mut [u8]) {
        let key = mix(self.seed ^ self.number.rotate_left(32) ^ direction);
        let mut rest = bytes;
        while !rest.is_empty() {
            let word = mix(key ^ (at / 8)).to_le_bytes();
            let from = usize::try_from(at % 8).unwrap_or_default();
            let count = rest.len().min(8 - from);
            rest[..count].copy_from_slice(&word[from..from + count]);
            at += count as u64;
            rest = &mut rest[count..];
        }
    }

    /// The random generator for one direction's pace.
    pub(super) fn dice(&self, direction: u64) -> Random {
        Random::new(mix(self.seed) ^ self.number.rotate_left(16) ^ direction)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Dress;
    use super::*;

    #[test]
    fn script_bytes_do_not_depend_on_chunk_size() {
        let settings = Settings {
            connections: 1,
            at_once: 1,
            seed: 7,
            bytes_max: 1 << 16,
            resets: true,
            deaths: false,
            dress: Dress::default(),
        };
        let script = Script::new(&settings, 3);
        let mut whole = [0; 100];
        script.fill(UP, 0, &mut whole);
        for (from, to) in [(0, 7), (5, 6), (13, 99), (8, 16)] {
            let mut part = vec![0; to - from];
            script.fill(UP, from as u64, &mut part);
            assert_eq!(part, whole[from..to]);
        }
        let mut other = [0; 100];
        script.fill(DOWN, 0, &mut other);
        assert_ne!(whole, other);
    }
}
