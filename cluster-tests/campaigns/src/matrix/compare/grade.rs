//! Compares Cygnet's figures with the peer's. Pure.

use std::time::Duration;

use super::measures::Measures;

/// The margins of [`shortcomings`], for the manual.
pub(super) const MARGINS: &str =
    "3 failed requests plus a quarter of the lower figure, 3 s of recovery, and one moved client";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Grade {
    Better,
    Same,
    Worse,
}

/// A way of being worse: one of the [`Measures`], or a refused command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shortcoming {
    Failed,
    Recovery,
    Reset,
    Hung,
    Moved,
    Unused,
    Refused,
}

impl Shortcoming {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Recovery => "recovery",
            Self::Reset => "reset",
            Self::Hung => "hung",
            Self::Moved => "moved",
            Self::Unused => "unused",
            Self::Refused => "refused",
        }
    }
}

/// The measures in which `one` is worse than `other`, beyond the noise.
///
/// The noise comes from where the event falls between two checks, and from how a hash divides the clients.
pub(super) fn shortcomings(one: &Measures, other: &Measures) -> Vec<Shortcoming> {
    let measures = [
        (Shortcoming::Failed, one.failed > other.failed + 3 + other.failed / 4),
        // A few late failures are no slower recovery if the other has failed as many.
        (
            Shortcoming::Recovery,
            one.recovery > other.recovery + Duration::from_secs(3) && one.failed > other.failed + 1,
        ),
        // A reset is better than a hang, because the client notices it.
        (Shortcoming::Reset, one.reset > other.reset && one.reset + one.hung > other.reset + other.hung),
        (Shortcoming::Hung, one.hung > other.hung),
        (Shortcoming::Moved, one.moved > other.moved + 1),
        (Shortcoming::Unused, one.unused > other.unused),
    ];
    measures.into_iter().filter(|(_, is_worse)| *is_worse).map(|(shortcoming, _)| shortcoming).collect()
}

/// One run of a cell.
pub(super) struct Run {
    pub cygnet: Measures,
    pub peer: Measures,
    /// Whether Cygnet has refused a step of the event.
    pub is_refused: bool,
}

impl Run {
    pub(super) fn shortcomings(&self) -> Vec<Shortcoming> {
        if self.is_refused { vec![Shortcoming::Refused] } else { shortcomings(&self.cygnet, &self.peer) }
    }

    /// No advantage makes up for a shortcoming.
    pub(super) fn grade(&self) -> Grade {
        if !self.shortcomings().is_empty() {
            Grade::Worse
        } else if shortcomings(&self.peer, &self.cygnet).is_empty() {
            Grade::Same
        } else {
            Grade::Better
        }
    }
}

/// The grade of a cell. Runs that disagree show noise.
pub(super) fn grade(runs: &[Run]) -> Grade {
    let agree = |one, other| if one == other { one } else { Grade::Same };
    runs.iter().map(Run::grade).reduce(agree).unwrap_or(Grade::Same)
}

#[cfg(test)]
mod tests {
    use super::Grade::{Better, Same, Worse};
    use super::*;

    fn failed(failed: usize) -> Measures {
        Measures { failed, ..Measures::default() }
    }

    fn run(cygnet: Measures, peer: Measures) -> Run {
        Run { cygnet, peer, is_refused: false }
    }

    #[test]
    fn the_margin_is_the_same_in_both_directions() {
        for (cygnet, peer, expected) in
            [(3, 0, Same), (4, 0, Worse), (0, 3, Same), (0, 4, Better), (53, 40, Same), (54, 40, Worse)]
        {
            assert_eq!(run(failed(cygnet), failed(peer)).grade(), expected, "{cygnet} against {peer}");
        }
    }

    #[test]
    fn no_advantage_makes_up_for_a_shortcoming() {
        assert_eq!(run(Measures { moved: 2, ..failed(0) }, failed(50)).grade(), Worse);
        assert_eq!(run(Measures { unused: 1, ..failed(0) }, failed(50)).grade(), Worse);
        assert_eq!(Run { is_refused: true, ..run(failed(0), failed(50)) }.grade(), Worse);
    }

    #[test]
    fn one_late_failure_is_no_slow_recovery() {
        let late = |count| Measures { recovery: Duration::from_secs(9), ..failed(count) };
        assert_eq!(run(late(1), failed(0)).grade(), Same);
        assert_eq!(run(late(2), failed(0)).shortcomings(), [Shortcoming::Recovery]);
    }

    #[test]
    fn a_reset_is_better_than_a_hang() {
        let reset = Measures { reset: 4, ..failed(0) };
        assert_eq!(run(reset.clone(), Measures { hung: 4, ..failed(0) }).grade(), Better);
        assert_eq!(run(reset, failed(0)).grade(), Worse);
    }

    #[test]
    fn a_cell_is_worse_only_if_its_repeat_is() {
        let worse = || run(failed(9), failed(0));
        assert_eq!(grade(&[worse(), worse()]), Worse);
        assert_eq!(grade(&[worse(), run(failed(0), failed(9))]), Same);
    }
}
