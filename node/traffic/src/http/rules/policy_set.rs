//! A set of the policies of one service.

use cygnet_config::POLICIES_MAX;

const _: () = assert!(POLICIES_MAX <= u128::BITS as usize);

/// Policies by their positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PolicySet(u128);

impl PolicySet {
    pub(super) const ALL: Self = Self(u128::MAX);

    pub(super) fn with(self, position: usize) -> Self {
        Self(self.0 | (1 << position))
    }

    pub(super) fn without(self, others: Self) -> Self {
        Self(self.0 & !others.0)
    }

    #[must_use]
    pub fn contains(self, position: usize) -> bool {
        self.0 & (1 << position) != 0
    }

    /// In ascending order.
    pub fn positions(self) -> impl Iterator<Item = usize> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let lowest = rest.trailing_zeros() as usize;
            rest &= rest.checked_sub(1)?;
            Some(lowest)
        })
    }
}

impl FromIterator<usize> for PolicySet {
    fn from_iter<I: IntoIterator<Item = usize>>(positions: I) -> Self {
        positions.into_iter().fold(Self::default(), Self::with)
    }
}
