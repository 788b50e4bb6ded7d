//! The one number by which programs of different releases know each other.
//!
//! Nodes, the processes of an upgrade and commands work together only if their releases differ by one at most. Within
//! that range messages only gain optional fields, and whatever else is new waits until no member is older.

use std::fmt;

/// The number of this release. It grows by one with each release.
pub const RELEASE: u32 = 20;

/// The release just before this one.
pub const PREVIOUS: u32 = RELEASE - 1;

/// Another program's release is too far from this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TooFar {
    /// The other program is the older one.
    Older,
    /// The other program is the newer one.
    Newer,
}

impl fmt::Display for TooFar {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Older => "more than one release older",
            Self::Newer => "more than one release newer",
        })
    }
}

/// What to do about a node that is too far behind.
pub const REMEDY: &str =
    "upgrade one release at a time, or stop all nodes and start them with the new program";

/// Checks that this program can work with one of release `other`.
///
/// # Errors
/// The releases differ by more than one.
pub const fn check(other: u32) -> Result<(), TooFar> {
    if other < PREVIOUS {
        Err(TooFar::Older)
    } else if other > RELEASE + 1 {
        Err(TooFar::Newer)
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_neighbouring_releases_work_together() {
        let results: Vec<_> = (RELEASE - 2..=RELEASE + 2).map(check).collect();
        assert_eq!(results, [Err(TooFar::Older), Ok(()), Ok(()), Ok(()), Err(TooFar::Newer)]);
    }
}
