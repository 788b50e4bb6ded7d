//! The body of a message that arrives, in either role.

/// The size of the blocks for data that waits. A buffer that grew would take up to twice its content, and leave holes.
const BLOCK: usize = 16 * 1024;

/// Data that the owner of its stream has not read yet; at most the stream's window.
#[derive(Debug, Default)]
pub(super) struct Unread(Vec<Vec<u8>>);

impl Unread {
    pub(super) fn push(&mut self, mut data: &[u8]) {
        while !data.is_empty() {
            match self.0.last_mut().filter(|block| block.len() < BLOCK) {
                Some(block) => {
                    let (now, later) = data.split_at(data.len().min(BLOCK - block.len()));
                    block.extend_from_slice(now);
                    data = later;
                }
                None => self.0.push(Vec::with_capacity(BLOCK)),
            }
        }
    }

    /// Passes all data to `take`, and returns its length.
    pub(super) fn drain(&mut self, mut take: impl FnMut(&[u8])) -> usize {
        self.0.drain(..).inspect(|block| take(block)).map(|block| block.len()).sum()
    }

    /// Bytes.
    pub(super) fn memory(&self) -> usize {
        self.0.len() * BLOCK
    }
}
