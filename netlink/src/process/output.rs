//! Writes log lines without waiting for a reader.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use rustix::io::Errno;
use rustix::net::{SendFlags, send};

use crate::base::sys;

/// Bytes per write. A writable pipe accepts this much at once (`PIPE_BUF`, pipe(7)), and so does the socket
/// of the journal.
const PIECE: usize = libc::PIPE_BUF;

/// An output that never blocks the writer: if the reader is too slow, lines are counted and dropped.
///
/// An election that waits for the reader of its log loses its address, and so does one behind a journal with a full
/// disk. Another process that writes to the same pipe may fill it between the check and the write. The checked space
/// is one page, and the guard, the only such process that a node starts, writes just a few lines when it ends.
#[derive(Debug)]
pub struct Output {
    file: Mutex<File>,
    lost: AtomicU64,
}

impl Output {
    /// Writes to this descriptor.
    #[must_use]
    pub fn new(descriptor: OwnedFd) -> Self {
        Self { file: Mutex::new(File::from(descriptor)), lost: AtomicU64::new(0) }
    }

    /// Writes to the current standard error.
    ///
    /// # Errors
    /// It is closed, or there is no free descriptor.
    pub fn stderr() -> io::Result<Self> {
        Ok(Self::new(io::stderr().as_fd().try_clone_to_owned()?))
    }

    fn put(&self, text: &[u8]) -> io::Result<()> {
        // No holder of the lock blocks.
        let file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        let lost = self.lost.load(Ordering::Relaxed);
        let note = || format!("({lost} lines are missing here: they were not read in time)\n");
        if lost > 0 && try_write(&file, note().as_bytes())? {
            self.lost.fetch_sub(lost, Ordering::Relaxed);
        }
        for piece in text.chunks(PIECE) {
            if !try_write(&file, piece)? {
                self.lost.fetch_add(1, Ordering::Relaxed);
                break;
            }
        }
        Ok(())
    }
}

/// Writes a piece if that does not block. A socket takes much more than `poll` admits, and that space is what remains
/// when the log of connections shares it.
fn try_write(mut file: &File, piece: &[u8]) -> io::Result<bool> {
    match send(file, piece, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
        Ok(count) => Ok(count == piece.len()),
        Err(Errno::AGAIN) => Ok(false),
        Err(Errno::NOTSOCK) if sys::writable_now(file.as_fd())? => file.write_all(piece).map(|()| true),
        Err(Errno::NOTSOCK) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Each write is a line, or several that belong together.
impl Write for &Output {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.put(text).map(|()| text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    /// Reads the available bytes; blocks if there are none.
    fn read(reader: &mut io::PipeReader, room: usize) -> String {
        let mut bytes = vec![0; room];
        let count = reader.read(&mut bytes).expect("readable");
        String::from_utf8(bytes[..count].to_vec()).expect("text")
    }

    #[test]
    fn stalled_reader_drops_lines_without_blocking() {
        const LINES: usize = 5000;
        let (mut reader, writer) = io::pipe().expect("a pipe");
        let output = Output::new(writer.into());
        let line = [b'x'; 99].into_iter().chain([b'\n']).collect::<Vec<_>>();
        // This is far more than a pipe holds. That the loop ends is the proof.
        for _ in 0..LINES {
            (&output).write_all(&line).expect("no error");
        }
        let kept = read(&mut reader, 1 << 20).lines().count();
        assert!(kept > 100 && kept < LINES, "{kept}");
        (&output).write_all(b"after\n").expect("no error");
        let lost = LINES - kept;
        assert_eq!(
            read(&mut reader, 1 << 20),
            format!("({lost} lines are missing here: they were not read in time)\nafter\n")
        );
        (&output).write_all(b"and on\n").expect("no error");
        assert_eq!(read(&mut reader, 1 << 20), "and on\n", "told once");
    }

    #[test]
    fn long_text_arrives_whole_with_an_active_reader() {
        let (mut reader, writer) = io::pipe().expect("a pipe");
        let text = "0123456789\n".repeat(2000);
        let output = Output::new(writer.into());
        (&output).write_all(text.as_bytes()).expect("no error");
        drop(output);
        let mut got = String::new();
        reader.read_to_string(&mut got).expect("readable");
        assert_eq!(got, text);
    }

    #[test]
    fn closed_reader_is_an_error() {
        let (reader, writer) = io::pipe().expect("a pipe");
        drop(reader);
        let output = Output::new(writer.into());
        assert_eq!((&output).write(b"x\n").expect_err("broken").kind(), io::ErrorKind::BrokenPipe);
    }
}
