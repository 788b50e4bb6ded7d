//! A worker's gzip encoders.

use flate2::{Compress, Compression, FlushCompress, Status};

/// Each takes some 400 KiB. While all are in use, new responses stay plain.
const ENCODERS_MAX: usize = 64;
/// The fastest level of zlib-rs that builds its own Huffman codes.
const LEVEL: u32 = 2;
const WINDOW_BITS: u8 = 15;
const OUTPUT_LEN: usize = 32 * 1024;

#[derive(Default)]
pub struct Encoders {
    idle: Vec<Encoder>,
    in_use: usize,
}

pub struct Encoder {
    stream: Compress,
    output: Box<[u8]>,
    /// Whether input was written since the last flush.
    has_input: bool,
}

impl Encoders {
    /// The caller passes the encoder to [`Self::release`] in the end.
    pub fn acquire(&mut self) -> Option<Encoder> {
        if self.in_use == ENCODERS_MAX {
            return None;
        }
        self.in_use += 1;
        Some(self.idle.pop().unwrap_or_else(|| Encoder {
            stream: Compress::new_gzip(Compression::new(LEVEL), WINDOW_BITS),
            output: vec![0; OUTPUT_LEN].into(),
            has_input: false,
        }))
    }

    pub fn release(&mut self, mut encoder: Encoder) {
        encoder.stream.reset();
        self.idle.push(Encoder { has_input: false, ..encoder });
        self.in_use -= 1;
    }
}

impl Encoder {
    pub fn write(&mut self, data: &[u8], deliver: impl FnMut(&[u8])) {
        self.has_input |= !data.is_empty();
        self.run(data, FlushCompress::None, deliver);
    }

    /// Delivers all that the client needs to decode the input so far.
    pub fn flush(&mut self, deliver: impl FnMut(&[u8])) {
        if std::mem::take(&mut self.has_input) {
            self.run(b"", FlushCompress::Sync, deliver);
        }
    }

    /// Delivers the rest, with the checksum that marks the body as complete.
    pub fn finish(&mut self, deliver: impl FnMut(&[u8])) {
        self.has_input = false;
        self.run(b"", FlushCompress::Finish, deliver);
    }

    /// The bytes of input and of output so far.
    #[must_use]
    pub fn totals(&self) -> (u64, u64) {
        (self.stream.total_in(), self.stream.total_out())
    }

    fn run(&mut self, mut data: &[u8], flush: FlushCompress, mut deliver: impl FnMut(&[u8])) {
        loop {
            let (read, written) = self.totals();
            let status = self.stream.compress(data, &mut self.output, flush);
            data = &data[(self.stream.total_in() - read) as usize..];
            let length = (self.stream.total_out() - written) as usize;
            deliver(&self.output[..length]);
            let has_more = !data.is_empty() || length == OUTPUT_LEN || flush == FlushCompress::Finish;
            if !has_more || !matches!(status, Ok(Status::Ok)) {
                return;
            }
        }
    }
}
