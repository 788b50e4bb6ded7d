//! Shortens a failing schedule by running parts of it (delta debugging).

use super::schedule::Schedule;

/// Removes steps while `fails` holds for the rest. `fails` returns `None` when the time for shrinking is over.
pub(super) fn shrink(mut schedule: Schedule, mut fails: impl FnMut(&Schedule) -> Option<bool>) -> Schedule {
    // Most failures come from the last round alone, so the first chunk is everything before it.
    let earlier = schedule.steps() - schedule.rounds.last().map_or(0, Vec::len);
    let last_round = schedule.filtered(|index| index >= earlier);
    if earlier > 0 && fails(&last_round) == Some(true) {
        schedule = last_round;
    }
    let mut chunk = schedule.steps();
    while chunk > 1 {
        chunk = chunk.div_ceil(2);
        let mut start = 0;
        while start < schedule.steps() {
            let rest = schedule.filtered(|index| !(start..start + chunk).contains(&index));
            if rest.steps() == 0 {
                break;
            }
            match fails(&rest) {
                Some(true) => schedule = rest,
                Some(false) => start += chunk,
                None => return schedule,
            }
        }
    }
    schedule
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: &str = "0ms rollback holder\n1ms upgrade holder\n2ms switchover holder\njudge\n\
                        0ms split for 1s\njudge\n0ms switchover holder\n1ms promote\n2ms apply order\njudge";

    #[test]
    fn shrinking_keeps_only_the_steps_that_cause_the_failure() {
        let short = shrink(LONG.parse().unwrap(), |schedule| {
            let text = schedule.to_string();
            Some(text.contains("upgrade") && text.contains("promote"))
        });
        assert_eq!(short.to_string(), "cluster pair\n1ms upgrade holder\njudge\n1ms promote\njudge\n");
    }

    #[test]
    fn shrinking_without_time_keeps_the_whole_schedule() {
        assert_eq!(shrink(LONG.parse().unwrap(), |_| None).steps(), 7);
    }
}
