//! Runs a worker's calls to the file system on other threads, because any of them may block, even `close`.
//!
//! Jobs queue by directory, and one thread at a time runs those of a directory in their order. So a hung mount holds one
//! thread for each of its directories, and delays no other. The jobs of one turn are handed over together.

use std::collections::{HashMap, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use cygnet_base::time::Time;
use parking_lot::Mutex;

use super::directory::OpenDirectory;
use crate::http2::Wakeups;
use crate::proxy::io::reactor::{Token, Waker};
use crate::proxy::io::timeouts::TICK;

/// After this time without a result, a directory takes no new requests.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The same holds with this many waiting jobs. A request in progress has at most two.
const QUEUED_MAX: usize = 8192;
/// The most jobs whose results are delivered together.
const BATCH_MAX: usize = 32;
/// The threads of one worker, without those that are blocked.
const THREADS_MAX: usize = 4;

/// Gets its directory, if an earlier job of its batch has opened it.
type Job = Box<dyn FnOnce(&mut Option<OpenDirectory>) + Send>;

pub(crate) struct Disk {
    /// The directories that have jobs, waiting or running.
    queues: HashMap<Arc<Path>, Queue>,
    /// Those of them that wait for a thread.
    ready: VecDeque<Arc<Path>>,
    running: Vec<Batch>,
    idle: Vec<Thread>,
    waker: Arc<Waker>,
}

#[derive(Default)]
struct Queue {
    /// Each with the exchange or connection that waits for it.
    jobs: VecDeque<(Job, Option<Token>)>,
    running_since: Option<Time>,
}

struct Batch {
    directory: Arc<Path>,
    waiters: Vec<Option<Token>>,
    since: Time,
    thread: Thread,
}

/// Ends when it is dropped.
struct Thread {
    batches: SyncSender<Vec<Job>>,
    is_done: Arc<AtomicBool>,
}

/// The result of a job. One that may hold a file goes to [`Disk::cancel`] if it is not needed.
pub(crate) struct Task<T>(Arc<Slot<T>>);

struct Slot<T> {
    result: Mutex<Option<T>>,
    is_cancelled: AtomicBool,
}

impl<T> Task<T> {
    /// `None` until the job has ended.
    pub(crate) fn take(&self) -> Option<T> {
        self.0.result.try_lock()?.take()
    }
}

impl Disk {
    pub(crate) fn new(waker: Arc<Waker>) -> Self {
        Self { queues: HashMap::new(), ready: VecDeque::new(), running: Vec::new(), idle: Vec::new(), waker }
    }

    /// Whether a new request may use the directory. That bounds its queue.
    pub(crate) fn admits(&self, directory: &Path, now: Time) -> bool {
        self.queues.get(directory).is_none_or(|queue| {
            queue.jobs.len() < QUEUED_MAX
                && queue.running_since.is_none_or(|since| now.since(since) < STALL_TIMEOUT)
        })
    }

    /// Queues a job, after which `waiter` is woken.
    pub(crate) fn run<T: Send + 'static>(
        &mut self,
        directory: &Arc<Path>,
        waiter: Token,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Task<T> {
        self.run_in(directory, waiter, |_| job())
    }

    /// Like [`Self::run`], for a job that opens the directory and leaves it to the next ones. They are all older than the
    /// start of their batch, so none misses a link that was switched before its request.
    pub(crate) fn run_in<T: Send + 'static>(
        &mut self,
        directory: &Arc<Path>,
        waiter: Token,
        job: impl FnOnce(&mut Option<OpenDirectory>) -> T + Send + 'static,
    ) -> Task<T> {
        let slot = Arc::new(Slot { result: Mutex::new(None), is_cancelled: AtomicBool::new(false) });
        let task = Task(Arc::clone(&slot));
        let job = move |opened: &mut Option<OpenDirectory>| {
            if slot.is_cancelled.load(Ordering::Relaxed) {
                return;
            }
            let result = job(opened);
            *slot.result.lock() = Some(result);
        };
        self.push(directory, Box::new(job), Some(waiter));
        task
    }

    /// Skips a job, or discards its result. Results that nobody takes would pile up until the end of the queue.
    pub(crate) fn cancel<T: Send + 'static>(&mut self, directory: &Arc<Path>, task: Task<T>) {
        task.0.is_cancelled.store(true, Ordering::Relaxed);
        self.discard(directory, task);
    }

    /// Drops a value that holds a file, after the directory's earlier jobs.
    pub(crate) fn discard(&mut self, directory: &Arc<Path>, value: impl Send + 'static) {
        self.push(directory, Box::new(move |_| drop(value)), None);
    }

    fn push(&mut self, directory: &Arc<Path>, job: Job, waiter: Option<Token>) {
        let queue = self.queues.entry(Arc::clone(directory)).or_insert_with(|| {
            self.ready.push_back(Arc::clone(directory));
            Queue::default()
        });
        queue.jobs.push_back((job, waiter));
    }

    /// Hands waiting jobs to threads, at the end of a turn.
    pub(crate) fn dispatch(&mut self, now: Time) {
        while !self.ready.is_empty()
            && let Some(thread) = self.free_thread(now)
            && let Some(directory) = self.ready.pop_front()
            && let Some(queue) = self.queues.get_mut(&directory)
        {
            let (jobs, waiters) = queue.jobs.drain(..queue.jobs.len().min(BATCH_MAX)).unzip();
            queue.running_since = Some(now);
            // The channel of a free thread is empty.
            let _ = thread.batches.try_send(jobs);
            self.running.push(Batch { directory, waiters, since: now, thread });
        }
    }

    /// Wakes those whose jobs have ended.
    pub(crate) fn collect(&mut self, wakeups: &Wakeups) {
        for batch in self.running.extract_if(.., |batch| batch.thread.is_done.swap(false, Ordering::Acquire))
        {
            batch.waiters.into_iter().flatten().for_each(|waiter| wakeups.wake(waiter.to_bits()));
            match self.queues.get_mut(&batch.directory).filter(|queue| !queue.jobs.is_empty()) {
                Some(queue) => {
                    queue.running_since = None;
                    self.ready.push_back(batch.directory);
                }
                None => drop(self.queues.remove(&batch.directory)),
            }
            if self.idle.len() < THREADS_MAX {
                self.idle.push(batch.thread);
            }
        }
    }

    fn free_thread(&mut self, now: Time) -> Option<Thread> {
        self.idle.pop().or_else(|| {
            let working = self.running.iter().filter(|batch| now.since(batch.since) < TICK).count();
            (working < THREADS_MAX).then(|| Thread::spawn(Arc::clone(&self.waker)))?
        })
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let queues = std::mem::take(&mut self.queues);
        if !queues.is_empty() {
            // Their files must not delay the worker's end.
            let _ = std::thread::Builder::new().spawn(move || drop(queues));
        }
    }
}

impl Thread {
    /// After a failure the jobs wait for the next turn, or time out.
    fn spawn(worker: Arc<Waker>) -> Option<Self> {
        let (batches, received) = sync_channel::<Vec<Job>>(1);
        let is_done = Arc::new(AtomicBool::new(false));
        let thread = Self { batches, is_done: Arc::clone(&is_done) };
        let run = move || {
            for batch in received {
                let mut opened = None;
                batch.into_iter().for_each(|job| job(&mut opened));
                drop(opened);
                is_done.store(true, Ordering::Release);
                worker.wake();
            }
        };
        std::thread::Builder::new().name("disk".to_owned()).spawn(run).ok().map(|_| thread)
    }
}
