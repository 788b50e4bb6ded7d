//! The state that the requests of one worker share.

use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;

use crate::http::compression::Compressors;
use crate::http2::{BufferPool, Wakeups};
use crate::plan::Plan;
use crate::proxy::io::slots::Key;
use crate::proxy::io::timeouts::Timeouts;
use crate::proxy::pool::Pool;
use crate::proxy::worker_shared::plans::Plans;
use crate::tls::INPUT_LEN;

/// The memory that a worker's spooled uploads share. Each may hold one block, while the disk or the server is busy.
const SPOOL_BLOCKS: usize = 4 << 20;
/// The smallest block: one TLS record.
const BLOCK_MIN: usize = 16 << 10;

pub(crate) struct RequestResources {
    plans: Arc<Plans>,
    /// The plan that routes requests, and that the pooled connections fit.
    plan: Arc<Plan>,
    pub(crate) pool: Pool,
    /// Indexed by the slots of the exchanges.
    pub(crate) timeouts: Timeouts,
    /// Exchanges that are to be woken at the next tick.
    pub(crate) sleeping: HashSet<Key>,
    pub(crate) compressors: Compressors,
    pub(crate) http2_buffers: BufferPool,
    /// The memory of the bodies that are being buffered, bytes.
    pub(crate) buffered: usize,
    /// The memory of the names in large listings, bytes.
    pub(crate) listed: usize,
    /// Each upload on the disk holds a clone.
    pub(crate) spooled_uploads: Rc<()>,
}

impl RequestResources {
    pub(super) fn new(plans: Arc<Plans>, wakeups: Wakeups) -> Self {
        Self {
            plan: plans.current(),
            plans,
            pool: Pool::new(wakeups),
            timeouts: Timeouts::default(),
            sleeping: HashSet::new(),
            compressors: Compressors::default(),
            http2_buffers: BufferPool::default(),
            buffered: 0,
            listed: 0,
            spooled_uploads: Rc::default(),
        }
    }

    pub(crate) fn plan(&self) -> &Plan {
        &self.plan
    }

    /// The most bytes of a request's body to read at a time.
    pub(crate) fn upload_block(&self) -> usize {
        (SPOOL_BLOCKS / Rc::strong_count(&self.spooled_uploads)).clamp(BLOCK_MIN, INPUT_LEN)
    }

    /// Adopts the plan in force, and closes the idle connections that do not fit it.
    pub(crate) fn follow_plan(&mut self) {
        if self.plans.generation() != self.plan.generation {
            self.plan = self.plans.current();
            self.pool.follow(&self.plan);
        }
    }
}
