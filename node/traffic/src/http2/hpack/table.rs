//! The static and the dynamic table (RFC 7541 section 2.3).

use super::{TABLE_SIZE, field_size};

pub(super) const ENTRY_OVERHEAD: usize = 32;

/// Appendix A. The first entry has index 1.
pub(super) static STATIC: [(&str, &str); 61] = [
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];

/// The index of the newest entry of a dynamic table.
pub(super) const FIRST_DYNAMIC: usize = STATIC.len() + 1;

/// A dynamic table whose entries each have a mark of its owner. All three lists begin with the oldest entry.
#[derive(Debug)]
pub(super) struct Table<M> {
    bytes: Vec<u8>,
    entries: Vec<Entry>,
    marks: Vec<M>,
    /// The bytes evicted so far, modulo 2^16.
    evicted: u16,
    max_size: usize,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// Includes the evicted bytes, so that an eviction changes no other entry.
    offset: u16,
    name_length: u16,
    length: u16,
}

impl<M> Default for Table<M> {
    fn default() -> Self {
        Self { bytes: Vec::new(), entries: Vec::new(), marks: Vec::new(), evicted: 0, max_size: TABLE_SIZE }
    }
}

impl<M: Copy> Table<M> {
    /// The name, value and mark of an entry. The newest has age 0.
    pub(super) fn get(&self, age: usize) -> Option<(&[u8], &[u8], M)> {
        let position = self.entries.len().checked_sub(age + 1)?;
        let entry = self.entries[position];
        let start = usize::from(entry.offset.wrapping_sub(self.evicted));
        let (name, value) = self.bytes[start..][..entry.length.into()].split_at(entry.name_length.into());
        Some((name, value, self.marks[position]))
    }

    pub(super) fn marks(&self) -> &[M] {
        &self.marks
    }

    pub(super) fn max_size(&self) -> usize {
        self.max_size
    }

    pub(super) fn resize(&mut self, max_size: usize) {
        self.max_size = max_size.min(TABLE_SIZE);
        self.evict_to(self.max_size);
    }

    /// A field that is larger than the table empties it (section 4.4).
    pub(super) fn insert(&mut self, name: &[u8], value: &[u8], mark: M) {
        let Some(rest) = self.max_size.checked_sub(field_size(name, value)) else { return self.evict_to(0) };
        self.evict_to(rest);
        let length = name.len() + value.len();
        self.entries.push(Entry {
            offset: self.evicted.wrapping_add(self.bytes.len() as u16),
            name_length: name.len() as u16,
            length: length as u16,
        });
        self.marks.push(mark);
        // An idle connection keeps this memory, so it does not double.
        self.bytes.reserve_exact((self.bytes.len() + length).next_multiple_of(256) - self.bytes.len());
        self.bytes.extend_from_slice(name);
        self.bytes.extend_from_slice(value);
    }

    fn evict_to(&mut self, size: usize) {
        let (mut count, mut length) = (0, 0);
        while self.bytes.len() - length + (self.entries.len() - count) * ENTRY_OVERHEAD > size {
            length += usize::from(self.entries[count].length);
            count += 1;
        }
        self.bytes.drain(..length);
        self.entries.drain(..count);
        self.marks.drain(..count);
        self.evicted = self.evicted.wrapping_add(length as u16);
    }
}
