//! The library's transport: reads take from memory, writes append to memory.

use cygnet_netlink::tls::ssl;

use super::scratch::Input;

/// The buffers of a worker and the delayed records of a session, for the length of a call.
pub(super) struct Wire<'a> {
    pub(super) input: &'a mut Input,
    pub(super) output: &'a mut Vec<u8>,
    /// Records that are sent with the next ones: session tickets. They must come before anything that the
    /// library writes later, because records are numbered.
    pub(super) held: &'a mut Vec<u8>,
}

impl Wire<'_> {
    /// Delays the bytes that were written after `mark`.
    pub(super) fn hold_from(&mut self, mark: usize) {
        self.held.extend_from_slice(self.output.get(mark..).unwrap_or_default());
        self.output.truncate(mark);
    }
}

impl ssl::Wire for Wire<'_> {
    fn read(&mut self, into: &mut [u8]) -> usize {
        self.input.take(into)
    }

    fn write(&mut self, bytes: &[u8]) {
        if !self.held.is_empty() {
            // Frees the memory, which is not needed again.
            self.output.extend_from_slice(&std::mem::take(self.held));
        }
        self.output.extend_from_slice(bytes);
    }
}
