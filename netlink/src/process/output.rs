//! Writes log lines without waiting for a reader or a disk.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileTypeExt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::{SendFlags, send};

use crate::base::sys;

/// Bytes per write. A writable pipe accepts this much at once (`PIPE_BUF`, pipe(7)), and so does the socket
/// of the journal.
const PIECE: usize = libc::PIPE_BUF;

/// Maximum number of pieces that wait for a file. Most are one short line.
const QUEUE_MAX: usize = 4096;

/// How long a process that ends waits for its last lines.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

static STDERR: OnceLock<Output> = OnceLock::new();

/// An output that never blocks the writer: if the reader or the disk is too slow, lines are counted and dropped.
///
/// An election that waits for its log loses its address, or does not take it.
#[derive(Debug)]
pub struct Output {
    medium: Medium,
    /// The number of lines that were dropped since the last note. The lock keeps the pieces of a text together, and
    /// none of its holders blocks.
    lost: Mutex<u64>,
}

#[derive(Debug)]
enum Medium {
    /// It takes much more than `poll` admits, and that space is what remains when the log of connections shares it.
    Socket(File),
    /// Another process that writes to it may fill it between the check and the write. The checked space is one page,
    /// and the guard, the only such process that a node starts, writes just a few lines when it ends.
    Pipe(File),
    /// A file or a terminal. `poll` cannot tell whether a write to it would block.
    File(Queue),
}

/// The pieces for a thread that may block.
#[derive(Debug)]
struct Queue {
    pieces: SyncSender<Vec<u8>>,
    /// Includes the piece that is being written.
    unwritten: Arc<AtomicUsize>,
}

impl Output {
    /// Writes to this descriptor.
    ///
    /// # Errors
    /// It is a file, and there is no thread for it.
    pub fn new(descriptor: OwnedFd) -> io::Result<Self> {
        let file = File::from(descriptor);
        let medium = match file.metadata()?.file_type() {
            kind if kind.is_socket() => Medium::Socket(file),
            kind if kind.is_fifo() => Medium::Pipe(file),
            _ => Medium::File(Queue::start(file)?),
        };
        Ok(Self { medium, lost: Mutex::new(0) })
    }

    /// The process's output for standard error. Call [`drain_stderr`] before the process ends.
    ///
    /// # Errors
    /// It is closed, or there is no free descriptor or thread.
    pub fn stderr() -> io::Result<&'static Self> {
        if let Some(output) = STDERR.get() {
            return Ok(output);
        }
        let output = Self::new(io::stderr().as_fd().try_clone_to_owned()?)?;
        Ok(STDERR.get_or_init(|| output))
    }

    fn put(&self, text: &[u8]) -> io::Result<()> {
        let mut lost = self.lost.lock();
        if *lost > 0 {
            let note = format!("({lost} lines are missing here: they were not read in time)\n");
            if self.medium.try_write(note.as_bytes())? {
                *lost = 0;
            }
        }
        for piece in text.chunks(PIECE) {
            if !self.medium.try_write(piece)? {
                *lost += 1;
                break;
            }
        }
        Ok(())
    }

    fn drain(&self) {
        let Medium::File(queue) = &self.medium else { return };
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while queue.unwritten.load(Ordering::Acquire) > 0 && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(1));
        }
    }
}

/// Waits a moment for the lines that standard error has not taken yet, because they would end with the process.
pub fn drain_stderr() {
    if let Some(output) = STDERR.get() {
        output.drain();
    }
}

impl Medium {
    /// Takes a piece if that does not block.
    fn try_write(&self, piece: &[u8]) -> io::Result<bool> {
        match self {
            Self::Socket(socket) => match send(socket, piece, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
                Ok(count) => Ok(count == piece.len()),
                Err(Errno::AGAIN) => Ok(false),
                Err(error) => Err(error.into()),
            },
            Self::Pipe(pipe) if sys::writable_now(pipe.as_fd())? => (&*pipe).write_all(piece).map(|()| true),
            Self::Pipe(_) => Ok(false),
            Self::File(queue) => Ok(queue.push(piece)),
        }
    }
}

impl Queue {
    fn start(mut file: File) -> io::Result<Self> {
        let (pieces, receiver) = sync_channel::<Vec<u8>>(QUEUE_MAX);
        let queue = Self { pieces, unwritten: Arc::default() };
        let unwritten = Arc::clone(&queue.unwritten);
        thread::Builder::new().name("stderr".to_owned()).spawn(move || {
            for piece in receiver {
                // If this fails, there is no other place to report to.
                let _ = file.write_all(&piece);
                unwritten.fetch_sub(1, Ordering::Release);
            }
        })?;
        Ok(queue)
    }

    /// False if the queue is full.
    fn push(&self, piece: &[u8]) -> bool {
        self.unwritten.fetch_add(1, Ordering::Relaxed);
        let is_queued = self.pieces.try_send(piece.to_vec()).is_ok();
        if !is_queued {
            self.unwritten.fetch_sub(1, Ordering::Relaxed);
        }
        is_queued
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
        let output = Output::new(writer.into()).expect("an output");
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
    fn hanging_file_drops_lines_without_blocking() {
        const LINES: usize = 2 * QUEUE_MAX;
        // A full pipe blocks the thread as a hanging disk does.
        let (reader, writer) = io::pipe().expect("a pipe");
        let queue = Queue::start(OwnedFd::from(writer).into()).expect("a thread");
        let output = Output { medium: Medium::File(queue), lost: Mutex::new(0) };
        let line = format!("{}\n", "x".repeat(999));
        for _ in 0..LINES {
            (&output).write_all(line.as_bytes()).expect("no error");
        }
        output.drain();

        let reading = thread::spawn(|| io::read_to_string(reader).expect("readable"));
        output.drain();
        (&output).write_all(b"after\n").expect("no error");
        drop(output);
        let text = reading.join().expect("no panic");
        let kept = text.lines().filter(|line| line.starts_with('x')).count();
        let notes = text.lines().filter_map(|line| line.strip_prefix('(')?.split(' ').next());
        let lost: usize = notes.map(|count| count.parse::<usize>().expect("a number")).sum();
        assert!(kept >= QUEUE_MAX / 2 && lost > 0, "{kept}, {lost}");
        assert_eq!(kept + lost, LINES);
        assert!(text.ends_with("after\n"));
    }

    #[test]
    fn a_file_has_all_lines_in_order_after_the_drain() {
        let file = rustix::fs::memfd_create("log", rustix::fs::MemfdFlags::CLOEXEC).expect("a file");
        let output = Output::new(file.try_clone().expect("a descriptor")).expect("an output");
        assert!(matches!(output.medium, Medium::File(_)), "{output:?}");
        let lines: Vec<String> = (0..100).map(|number| format!("{number}\n")).collect();
        for line in &lines {
            (&output).write_all(line.as_bytes()).expect("no error");
        }
        output.drain();
        let mut text = [0; PIECE];
        let count = rustix::io::pread(&file, &mut text, 0).expect("readable");
        assert_eq!(text[..count], *lines.concat().as_bytes());
    }

    #[test]
    fn long_text_arrives_whole_with_an_active_reader() {
        let (mut reader, writer) = io::pipe().expect("a pipe");
        let text = "0123456789\n".repeat(2000);
        let output = Output::new(writer.into()).expect("an output");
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
        let output = Output::new(writer.into()).expect("an output");
        assert_eq!((&output).write(b"x\n").expect_err("broken").kind(), io::ErrorKind::BrokenPipe);
    }
}
