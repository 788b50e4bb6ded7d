//! Spreads the preparation of a large plan over several threads. OpenSSL 3 needs half a millisecond for a certificate.

use std::thread;

/// Fewer items than this are not worth a thread.
const ITEMS_PER_THREAD_MIN: usize = 64;
/// More threads would mostly wait for the library's locks.
const THREADS_MAX: usize = 8;

/// The results of `work` for all items, in their order.
pub fn map<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let threads = || thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
    let run = |part: &[T]| part.iter().map(&work).collect::<Vec<R>>();
    if items.len() <= ITEMS_PER_THREAD_MIN {
        return run(items);
    }
    let parts = items.chunks(items.len().div_ceil(threads()).max(ITEMS_PER_THREAD_MIN));
    thread::scope(|scope| {
        let start =
            |part| (part, thread::Builder::new().name("load".into()).spawn_scoped(scope, move || run(part)));
        let started: Vec<_> = parts.map(start).collect();
        let finish = |(part, thread): (_, std::io::Result<thread::ScopedJoinHandle<'_, _>>)| match thread {
            Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            // The process is at its limit of threads.
            Err(_) => run(part),
        };
        started.into_iter().flat_map(finish).collect()
    })
}
