//! The rules whose logins one request needs.

use cygnet_config::RULES_MAX;

use super::Denial;

/// A request has only one password, so hardly any needs more than two logins.
const LOGINS_MAX: usize = 15;

const _: () = assert!(RULES_MAX <= u16::MAX as usize);

/// A few rules, by their positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RuleSet {
    /// The first `length` are in ascending order, and the others are 0.
    positions: [u16; LOGINS_MAX],
    length: u8,
}

impl RuleSet {
    /// Returns whether the rule is new.
    pub(super) fn insert(&mut self, position: usize) -> Result<bool, Denial> {
        let length = usize::from(self.length);
        let position = position as u16;
        let Err(at) = self.positions[..length].binary_search(&position) else { return Ok(false) };
        if length == LOGINS_MAX {
            return Err(Denial::TooManyLogins);
        }
        self.positions.copy_within(at..length, at + 1);
        self.positions[at] = position;
        self.length += 1;
        Ok(true)
    }

    #[must_use]
    pub fn contains(self, position: usize) -> bool {
        self.positions().any(|known| known == position)
    }

    /// In ascending order.
    pub fn positions(self) -> impl Iterator<Item = usize> {
        self.positions.into_iter().take(self.length.into()).map(usize::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_kept_once_in_their_order_and_too_many_refuse_the_request() {
        let mut set = RuleSet::default();
        assert_eq!(
            [9000, 0, 9000, 7].map(|position| set.insert(position)),
            [true, true, false, true].map(Ok)
        );
        assert_eq!(set.positions().collect::<Vec<_>>(), [0, 7, 9000]);
        assert_eq!(
            (100..100 + LOGINS_MAX).try_for_each(|at| set.insert(at).map(drop)),
            Err(Denial::TooManyLogins)
        );
        assert_eq!(set.insert(7), Ok(false));
    }
}
