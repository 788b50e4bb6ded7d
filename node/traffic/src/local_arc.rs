//! References to shared values that are counted within a thread.
//!
//! Cloning and dropping an `Arc` write to a cache line that all workers need. So a worker keeps one clone of each value
//! that it has used lately, and its requests share that clone.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;

thread_local! {
    /// By the address of the value, which cannot be reused while it is listed.
    static RECENT: RefCell<BTreeMap<usize, Rc<dyn Any>>> = const { RefCell::new(BTreeMap::new()) };
}

#[derive(Debug)]
#[expect(clippy::redundant_allocation, reason = "the second count is the purpose")]
pub(crate) struct LocalArc<T>(Rc<Arc<T>>);

impl<T: 'static> LocalArc<T> {
    pub(crate) fn new(shared: &Arc<T>) -> Self {
        let address = Arc::as_ptr(shared).addr();
        RECENT.with_borrow_mut(|recent| {
            let known = recent.get(&address).and_then(|known| Rc::clone(known).downcast().ok());
            Self(known.unwrap_or_else(|| {
                let local = Rc::new(Arc::clone(shared));
                recent.insert(address, Rc::clone(&local) as Rc<dyn Any>);
                local
            }))
        })
    }
}

impl<T> Clone for LocalArc<T> {
    fn clone(&self) -> Self {
        Self(Rc::clone(&self.0))
    }
}

impl<T> Deref for LocalArc<T> {
    type Target = Arc<T>;

    fn deref(&self) -> &Arc<T> {
        &self.0
    }
}

/// Drops the clones of this thread that nothing refers to. A worker does so at each tick, which frees outdated plans.
pub(crate) fn release_unused() {
    RECENT.take();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_holds_one_clone_until_it_releases_it_and_its_last_user_has_ended() {
        let (shared, other) = (Arc::new(1), Arc::new(2));
        let [first, second] = [(); 2].map(|()| LocalArc::new(&shared));
        assert_eq!((**first, **LocalArc::new(&other)), (1, 2));
        assert_eq!([&shared, &other].map(Arc::strong_count), [2, 2]);
        release_unused();
        assert_eq!([&shared, &other].map(Arc::strong_count), [2, 1]);
        drop((first, second));
        assert_eq!(Arc::strong_count(&shared), 1);
    }
}
