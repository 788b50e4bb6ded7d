//! Coverage marks name rare situations in the cores, so that a test can prove that it has reached one.
//!
//! A core cannot read a mark, so it stays pure. Without debug assertions, marks compile to nothing.

use std::cell::RefCell;
use std::collections::BTreeSet;

/// Whether this build has the marks and the assertions of the cores.
pub const IS_ENABLED: bool = cfg!(debug_assertions);

/// The names of the situations that were reached.
pub type Marks = BTreeSet<&'static str>;

thread_local! {
    /// `None` outside of [`record`].
    static REACHED: RefCell<Option<Marks>> = const { RefCell::new(None) };
}

/// Marks a situation as reached.
#[inline]
pub fn mark(name: &'static str) {
    if IS_ENABLED {
        REACHED.with_borrow_mut(|reached| {
            if let Some(reached) = reached {
                reached.insert(name);
            }
        });
    }
}

/// Marks a situation if `condition` holds. The condition is evaluated only within [`record`].
#[inline]
pub fn mark_if(name: &'static str, condition: impl Fn() -> bool) {
    if IS_ENABLED && is_recording() && condition() {
        mark(name);
    }
}

fn is_recording() -> bool {
    REACHED.with_borrow(Option::is_some)
}

/// Runs `work`, and returns its result with the marks that it has reached on this thread.
pub fn record<T>(work: impl FnOnce() -> T) -> (T, Marks) {
    REACHED.set(Some(Marks::new()));
    let result = work();
    (result, REACHED.take().unwrap_or_default())
}
