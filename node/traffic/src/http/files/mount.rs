//! What is known about the file system of a rule's directory. Disk threads write it, and all workers read it.

use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The kernel's number for it.
    pub id: u64,
    pub medium: Medium,
    /// Whether the directory's path has no link and crosses no mount point.
    pub is_direct: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Medium {
    /// Any call may wait for a server.
    Other,
    /// A local disk, which only data outside the kernel's caches has to wait for.
    Disk,
    /// The same, but a read may write the file's access time.
    DiskWithAtime,
    Memory,
}

/// Holds a [`Mount`] in one word, so that reading it takes no lock. It is 0 until one is known.
#[derive(Debug, Default)]
pub struct KnownMount(AtomicU64);

impl KnownMount {
    #[must_use]
    pub fn get(&self) -> Option<Mount> {
        let word = self.0.load(Ordering::Relaxed);
        let medium =
            [Medium::Other, Medium::Disk, Medium::DiskWithAtime, Medium::Memory][word as usize & 0b11];
        (word != 0).then_some(Mount { id: word >> 3, medium, is_direct: word & 0b100 != 0 })
    }

    pub fn set(&self, mount: Option<Mount>) {
        if mount != self.get() {
            let word = |it: Mount| it.id << 3 | u64::from(it.is_direct) << 2 | it.medium as u64;
            self.0.store(mount.map_or(0, word), Ordering::Relaxed);
        }
    }
}
