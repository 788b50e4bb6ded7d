//! A worker's clients that wait because all servers of their service are at their limit.
//!
//! Each worker keeps its own clients in the order of their tickets. [`Queue`] decides whose turn it is among all
//! workers.

use std::collections::VecDeque;
use std::sync::Arc;

use super::requester::Requester;
use crate::plan::{Queue, Wake};

/// The waiting clients of one worker.
pub(crate) struct LocalQueues {
    waker: Arc<dyn Wake>,
    /// One for each service that has waiting clients.
    queues: Vec<LocalQueue>,
    /// The generation of the plan that the clients select their servers from.
    pub(crate) generation: u64,
}

struct LocalQueue {
    shared: Arc<Queue>,
    /// Sorted by ticket.
    clients: VecDeque<(u64, Requester)>,
    /// The first client has just arrived. A server may have become free before the other workers knew of it.
    has_new_head: bool,
}

impl LocalQueues {
    pub(crate) fn new(waker: Arc<dyn Wake>) -> Self {
        Self { waker, queues: Vec::new(), generation: 0 }
    }

    /// The number of services that have waiting clients.
    pub(crate) fn len(&self) -> usize {
        self.queues.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(crate) fn add(&mut self, worker: usize, shared: &Arc<Queue>, ticket: u64, requester: Requester) {
        let index = self.index_of(shared).unwrap_or_else(|| {
            self.queues.push(LocalQueue {
                shared: Arc::clone(shared),
                clients: VecDeque::new(),
                has_new_head: false,
            });
            self.queues.len() - 1
        });
        let queue = &mut self.queues[index];
        // Nearly always at the back: only a client whose server has failed returns with an older ticket.
        let position = queue.clients.partition_point(|(earlier, _)| *earlier < ticket);
        queue.clients.insert(position, (ticket, requester));
        if position == 0 {
            queue.has_new_head = true;
            shared.publish_head(worker, Some(ticket), &self.waker);
        }
    }

    /// Removes a client. If its queue becomes empty, the last queue moves to that index.
    pub(crate) fn remove(&mut self, worker: usize, shared: &Arc<Queue>, ticket: u64) {
        let Some(index) = self.index_of(shared) else { return };
        let clients = &mut self.queues[index].clients;
        if let Ok(position) = clients.binary_search_by_key(&ticket, |(ticket, _)| *ticket) {
            clients.remove(position);
            shared.leave();
            shared.publish_head(worker, clients.front().map(|(ticket, _)| *ticket), &self.waker);
        }
        if clients.is_empty() {
            self.queues.swap_remove(index);
        }
    }

    /// The queue at `index` if its clients should try to get a server now, and whether a worker has notified it.
    /// `force` returns the queue in any case.
    pub(crate) fn poll(&mut self, index: usize, worker: usize, force: bool) -> Option<(Arc<Queue>, bool)> {
        let queue = self.queues.get_mut(index)?;
        let was_notified = queue.shared.take_notification(worker);
        let is_due = std::mem::take(&mut queue.has_new_head) || was_notified || force;
        is_due.then(|| (Arc::clone(&queue.shared), was_notified))
    }

    /// The ticket and the client at `position` in this worker's part of a queue.
    pub(crate) fn client_at(&self, shared: &Arc<Queue>, position: usize) -> Option<(u64, Requester)> {
        self.queues[self.index_of(shared)?].clients.get(position).copied()
    }

    pub(crate) fn requesters(&self) -> impl Iterator<Item = Requester> {
        self.queues.iter().flat_map(|queue| &queue.clients).map(|(_, requester)| *requester)
    }

    fn index_of(&self, shared: &Arc<Queue>) -> Option<usize> {
        self.queues.iter().position(|queue| Arc::ptr_eq(&queue.shared, shared))
    }
}
