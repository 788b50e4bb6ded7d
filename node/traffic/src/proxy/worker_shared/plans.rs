//! The plan in force, which the control thread replaces and all workers read.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;

use crate::plan::Plan;

/// The current plan, as the workers see it.
pub(crate) struct Plans {
    plan: ArcSwap<Plan>,
    /// The generation of `plan`: comparing one number per client is cheaper than loading the shared pointer.
    generation: AtomicU64,
}

impl Plans {
    pub(crate) fn new(plan: Arc<Plan>) -> Self {
        Self { generation: AtomicU64::new(plan.generation), plan: ArcSwap::new(plan) }
    }

    pub(crate) fn set(&self, plan: Arc<Plan>) {
        let generation = plan.generation;
        self.plan.store(plan);
        self.generation.store(generation, Ordering::Release);
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    pub(crate) fn current(&self) -> Arc<Plan> {
        self.plan.load_full()
    }
}
