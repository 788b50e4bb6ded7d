//! Finds a service whose successes have turned into failures since a change. Pure.
//!
//! The verdict misses that if a monitor is still served, or if the failures look like the clients' own. Strangers can add
//! failures, but cannot take the successes away.

use crate::types::stats::Point;

/// The steps before the change that count.
const STEPS_BEFORE: usize = 3;
/// Each of them needs this many successes per second.
const STEADY_RATE: f32 = 0.5;
/// At most this share of the successes remains,
const REMAINING_MAX: f32 = 1.0 / 3.0;
/// and at least this share is added to the failures.
const TURNED_MIN: f32 = 0.5;

fn failed(point: &Point) -> f32 {
    point.error_rate + point.response_rates.map_or(0.0, |[.., client_errors, _]| client_errors)
}

fn served(point: &Point) -> f32 {
    point.rate - failed(point)
}

/// Compares the last step of a history with those before the change, and describes a collapse.
pub(super) fn find(points: &[Point], changed_ms: u64) -> Option<String> {
    let last = points.last().filter(|last| last.unix_ms >= changed_ms + u64::from(last.over_ms))?;
    let before = || points.iter().rev().filter(|point| point.unix_ms <= changed_ms).take(STEPS_BEFORE);
    let served_before = before().map(served).reduce(f32::min).filter(|rate| *rate >= STEADY_RATE)?;
    let failed_before = before().map(failed).reduce(f32::max)?;
    let (served, failed) = (served(last), failed(last));
    if served > served_before * REMAINING_MAX || failed - failed_before < served_before * TURNED_MIN {
        return None;
    }
    let how = match last.response_rates {
        Some([.., client_errors, errors]) if client_errors > errors => "get status 4xx",
        _ => "fail",
    };
    Some(format!(
        "it served {served_before:.1} requests per second, and now {failed:.1} of {:.1} {how}",
        last.rate
    ))
}

/// Judges a service that has taken the clients of another one, and so has no steps before the change.
pub(super) fn find_without_history(points: &[Point]) -> Option<String> {
    let last = points.last().filter(|last| failed(last) >= STEADY_RATE)?;
    if points.iter().any(|point| served(point) > point.rate * REMAINING_MAX) {
        return None;
    }
    Some(format!("{:.1} of its {:.1} requests per second fail or get status 4xx", failed(last), last.rate))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_fails_unless_it_has_served_a_fair_share() {
        let point = |ok: f32, refused: f32| Point {
            rate: ok + refused,
            response_rates: Some([0.0, ok, 0.0, refused, 0.0]),
            ..Point::default()
        };
        assert!(find_without_history(&[point(0.0, 0.0), point(0.2, 4.8)]).is_some());
        assert!(find_without_history(&[point(5.0, 0.0), point(0.0, 9.0)]).is_none());
        assert!(find_without_history(&[point(0.0, 0.1)]).is_none());
    }

    #[test]
    fn only_steady_successes_that_turn_into_failures_count() {
        // The rates of 2xx and 4xx in each step. The change is in the third.
        for (case, steps, expected) in [
            ("a monitor is still served", &[(5.0, 0.0), (5.0, 0.0), (2.0, 3.0), (0.2, 4.8)][..], true),
            ("no whole step has passed", &[(5.0, 0.0), (5.0, 0.0), (0.0, 5.0)], false),
            ("a scanner comes", &[(5.0, 0.0), (5.0, 0.0), (5.0, 0.0), (5.0, 90.0)], false),
            (
                "the clients leave, and a scanner stays",
                &[(5.0, 9.0), (5.0, 9.0), (0.0, 9.0), (0.0, 9.0)],
                false,
            ),
            ("one visit, then a scanner", &[(0.0, 0.0), (5.0, 0.0), (0.0, 0.0), (0.0, 9.0)], false),
        ] {
            let point = |(&(ok, refused), step): (&(f32, f32), u64)| Point {
                unix_ms: step * 10_000,
                over_ms: 10_000,
                rate: ok + refused,
                response_rates: Some([0.0, ok, 0.0, refused, 0.0]),
                ..Point::default()
            };
            let points: Vec<Point> = steps.iter().zip(1..).map(point).collect();
            assert_eq!(find(&points, 25_000).is_some(), expected, "{case}");
        }
    }
}
