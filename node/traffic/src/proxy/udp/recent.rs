//! Copies of a worker's latest datagrams, so that another server can get one that its server has refused.
//!
//! An ICMP error quotes only the start of a datagram. It arrives within a round trip, so a small ring is enough.

const RING_BYTES: usize = 128 << 10;
/// Longer datagrams are not copied.
pub(super) const DATAGRAM_BYTES_MAX: usize = 2048;

#[derive(Debug, Default)]
pub(super) struct RecentDatagrams {
    /// Allocated with the first datagram. It has a margin at its end, so that no datagram wraps.
    ring: Vec<u8>,
    written: u64,
}

/// The position of a copy, which later datagrams overwrite.
#[derive(Clone, Copy, Debug)]
pub(super) struct Saved {
    position: u64,
    length: usize,
}

impl Saved {
    fn range(self) -> std::ops::Range<usize> {
        let start = (self.position % RING_BYTES as u64) as usize;
        start..start + self.length
    }
}

impl RecentDatagrams {
    pub(super) fn save(&mut self, datagram: &[u8]) -> Option<Saved> {
        if datagram.len() > DATAGRAM_BYTES_MAX {
            return None;
        }
        self.ring.resize(RING_BYTES + DATAGRAM_BYTES_MAX, 0);
        let saved = Saved { position: self.written, length: datagram.len() };
        self.ring[saved.range()].copy_from_slice(datagram);
        self.written += datagram.len() as u64;
        Some(saved)
    }

    /// `None` if the copy has been overwritten.
    pub(super) fn get(&self, saved: Saved) -> Option<&[u8]> {
        (self.written - saved.position <= RING_BYTES as u64).then(|| &self.ring[saved.range()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_whole_or_gone() {
        let mut recent = RecentDatagrams::default();
        let mut all = Vec::new();
        for number in 0..600_usize {
            let datagram = vec![number as u8; number * 787 % (DATAGRAM_BYTES_MAX + 1)];
            all.push((recent.save(&datagram).unwrap(), datagram));
            for (age, (saved, datagram)) in all.iter().rev().enumerate() {
                match recent.get(*saved) {
                    Some(copy) => assert_eq!(copy, datagram),
                    None => assert!(age >= RING_BYTES / DATAGRAM_BYTES_MAX),
                }
            }
        }
        assert!(recent.get(all[0].0).is_none());
        assert!(recent.save(&[0; DATAGRAM_BYTES_MAX + 1]).is_none());
    }
}
