//! Waiting for a condition with a deadline, instead of sleeping for luck.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::figures::is_benchmark;

/// Sleeps between two checks of a condition, at least for as long as the last one took. Many checks cost a node CPU
/// time, so only a benchmark, which measures how long it waits, checks often.
fn pause(check_began: Instant) {
    let interval = Duration::from_millis(if is_benchmark() { 10 } else { 50 });
    std::thread::sleep(interval.max(check_began.elapsed()));
}

/// Calls `condition` until it returns a value, at most for `limit`.
///
/// # Errors
/// If the time is over (the error says `what` was missing and for how long we waited), or the condition's own error.
pub fn until<T>(limit: Duration, what: &str, mut condition: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let start = Instant::now();
    loop {
        let check_began = Instant::now();
        if let Some(value) = condition()? {
            return Ok(value);
        }
        if start.elapsed() >= limit {
            bail!("waited {} ms in vain for {what}", start.elapsed().as_millis());
        }
        pause(check_began);
    }
}

/// Calls `condition` for all of `period` and fails as soon as it is not true.
///
/// # Errors
/// If the condition became false, or failed.
pub fn holds_for(period: Duration, what: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    let start = Instant::now();
    while start.elapsed() < period {
        let check_began = Instant::now();
        if !condition()? {
            bail!("after {} ms it was no longer true that {what}", start.elapsed().as_millis());
        }
        pause(check_began);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_times_out_with_the_name_of_the_condition() {
        let error = until::<()>(Duration::from_millis(30), "rain", || Ok(None)).unwrap_err().to_string();
        assert!(error.contains("rain"), "{error}");
    }

    #[test]
    fn wait_fails_at_once_if_the_condition_errors() {
        let mut left = 3;
        let outcome = holds_for(Duration::from_secs(60), "there is one left", || {
            left -= 1;
            Ok(left > 0)
        });
        assert!(outcome.is_err());
    }
}
