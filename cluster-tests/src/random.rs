//! A seeded generator (splitmix64), so that a run can be repeated.

use std::hash::{BuildHasher, RandomState};

use crate::figures::figure;

/// The environment variable that repeats the random choices of a run.
const SEED: &str = "CYGNET_SEED";

/// A source of numbers.
#[derive(Debug)]
pub struct Random(u64);

impl Random {
    /// The same seed gives the same numbers.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Seeds from `CYGNET_SEED`, or randomly. The seed is recorded among the figures of `what`.
    #[must_use]
    pub fn of_environment(what: &str) -> Self {
        let given = std::env::var(SEED).ok().and_then(|seed| seed.parse().ok());
        let seed = given.unwrap_or_else(|| RandomState::new().hash_one(std::process::id()) >> 32);
        figure(&format!("{what}, seed"), &format!("{SEED}={seed}"));
        Self(seed)
    }

    /// The next random number.
    pub fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.0)
    }

    /// A random number below `limit`; 0 if that is 0.
    pub fn below(&mut self, limit: u64) -> u64 {
        self.draw() % limit.max(1)
    }

    /// A random one of `choices`.
    ///
    /// # Panics
    /// If there are no choices.
    pub fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        let index = usize::try_from(self.below(choices.len() as u64)).unwrap_or(0);
        choices[index]
    }
}

/// Mixes a number so that each of its bits affects all others.
#[must_use]
pub fn mix(value: u64) -> u64 {
    let mixed = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
