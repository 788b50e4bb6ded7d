//! Completes this node's history with that of another node. Pure.

use crate::types::stats::Point;

/// Fills the gaps of `own`, and replaces its partial points by better ones. Both lists are in the order of time.
pub(super) fn merge(mut own: Vec<Point>, other: Vec<Point>) -> Vec<Point> {
    let start = |point: &Point| point.unix_ms.saturating_sub(point.over_ms.into());
    for point in other {
        let at = own.partition_point(|it| it.unix_ms <= start(&point));
        match own.get_mut(at).filter(|next| start(next) < point.unix_ms) {
            None => own.insert(at, point),
            Some(same) if (same.unix_ms, same.over_ms) == (point.unix_ms, point.over_ms) => {
                // In a split each node has counted only itself, and the higher rate is nearer to the sum.
                if same.partial && (!point.partial || point.rate > same.rate) {
                    *same = point;
                }
            }
            Some(_) => {}
        }
    }
    own
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each point has its end and its length in seconds, its rate, and whether it is partial.
    fn points(all: &[(u64, u32, f32, bool)]) -> Vec<Point> {
        let point = |&(end, over, rate, partial): &(u64, u32, f32, bool)| Point {
            unix_ms: end * 1000,
            over_ms: over * 1000,
            rate,
            partial,
            ..Point::default()
        };
        all.iter().map(point).collect()
    }

    #[test]
    fn gaps_are_filled_without_overlap() {
        let own = points(&[(60, 60, 1.0, false), (90, 10, 1.0, false)]);
        let other =
            points(&[(60, 10, 2.0, false), (70, 10, 2.0, true), (90, 10, 2.0, false), (100, 10, 2.0, false)]);
        let expected =
            [(60, 60, 1.0, false), (70, 10, 2.0, true), (90, 10, 1.0, false), (100, 10, 2.0, false)];
        assert_eq!(merge(own, other), points(&expected));
    }

    #[test]
    fn a_partial_point_yields_to_a_complete_or_higher_one() {
        let own = points(&[(10, 10, 0.0, true), (20, 10, 9.0, true), (30, 10, 9.0, true)]);
        let other = points(&[(10, 10, 26.0, true), (20, 10, 0.0, true), (30, 10, 8.0, false)]);
        assert_eq!(
            merge(own, other),
            points(&[(10, 10, 26.0, true), (20, 10, 9.0, true), (30, 10, 8.0, false)])
        );
    }
}
