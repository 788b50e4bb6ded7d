//! Spawns tasks behind a box. Tokio's code for a task is generic, and would otherwise be compiled for each call.

use std::any::Any;

use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use tokio::task::{JoinError, JoinHandle};

/// As [`tokio::spawn`].
pub(crate) fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let task: BoxFuture<'static, T> = Box::pin(task);
    tokio::spawn(task)
}

/// As [`tokio::task::spawn_blocking`]: the work begins at once, and goes on if the returned future is dropped.
/// Work that nobody awaits, or whose handle is stored, uses the function of tokio itself.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Unpin {
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    let unbox = |output: Box<dyn Any + Send>| *output.downcast().expect("the work returns this type");
    tokio::task::spawn_blocking(work).map_ok(unbox)
}
