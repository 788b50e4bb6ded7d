//! A set of the rules of one service.

use cygnet_config::RULES_MAX;

const WORD_BITS: usize = u64::BITS as usize;
const WORDS: usize = RULES_MAX.div_ceil(WORD_BITS);

/// Rules by their positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RuleSet([u64; WORDS]);

impl RuleSet {
    pub(super) const ALL: Self = Self([u64::MAX; WORDS]);

    pub(super) fn with(mut self, position: usize) -> Self {
        self.0[position / WORD_BITS] |= 1 << (position % WORD_BITS);
        self
    }

    #[must_use]
    pub fn contains(self, position: usize) -> bool {
        self.0[position / WORD_BITS] & (1 << (position % WORD_BITS)) != 0
    }

    /// In ascending order.
    pub fn positions(self) -> impl Iterator<Item = usize> {
        let end = if self == Self::default() { 0 } else { RULES_MAX };
        (0..end).filter(move |position| self.contains(*position))
    }
}

impl FromIterator<usize> for RuleSet {
    fn from_iter<I: IntoIterator<Item = usize>>(positions: I) -> Self {
        positions.into_iter().fold(Self::default(), Self::with)
    }
}
