//! The destinations of log lines: a file, or datagrams.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;

use super::Line;

/// Maximum length of a request's text in a file, bytes.
const FILE_TEXT_MAX: usize = 100;
/// Maximum length of a datagram, bytes.
const DATAGRAM_MAX: usize = 1024;
/// Maximum length of a request's text in any log, bytes.
pub(crate) const TEXT_MAX: usize = DATAGRAM_MAX;

#[derive(Debug)]
pub(crate) enum Sink {
    /// A file with one line per chunk.
    File(BufWriter<File>),
    /// One datagram per chunk.
    Network(UdpSocket),
}

impl Sink {
    /// Opens a file for appending.
    pub(crate) fn file(path: &Path) -> io::Result<Self> {
        Ok(Self::File(BufWriter::new(File::options().append(true).create(true).open(path)?)))
    }

    /// Sends datagrams to `address`. Those that cannot be sent at once are dropped.
    pub(crate) fn network(address: SocketAddr) -> io::Result<Self> {
        let any: SocketAddr = if address.is_ipv4() { ([0; 4], 0).into() } else { ([0u16; 8], 0).into() };
        let socket = UdpSocket::bind(any)?;
        socket.connect(address)?;
        socket.set_nonblocking(true)?;
        Ok(Self::Network(socket))
    }

    pub(super) fn line(&mut self, line: &Line) -> io::Result<()> {
        match self {
            Self::File(file) => {
                write!(file, "{} {} {} ", line.client, line.unix, line.server)?;
                file.write_all(&printable(beginning(&line.text, FILE_TEXT_MAX)))?;
                file.write_all(b"\n")
            }
            Self::Network(socket) => {
                let mut datagram = format!("+ {} {} ", line.client, line.server).into_bytes();
                datagram.extend_from_slice(beginning(&line.text, TEXT_MAX));
                datagram.truncate(DATAGRAM_MAX - 1);
                datagram.push(b'\n');
                // A missing receiver is no reason to stop.
                let _ = socket.send(&datagram);
                Ok(())
            }
        }
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::File(file) => file.flush(),
            Self::Network(_) => Ok(()),
        }
    }
}

/// The text up to the first CR or LF, or at most `most` bytes.
pub(crate) fn beginning(text: &[u8], most: usize) -> &[u8] {
    let text = &text[..text.len().min(most)];
    let end = text.iter().position(|byte| matches!(byte, b'\r' | b'\n')).unwrap_or(text.len());
    &text[..end]
}

/// Replaces bytes above 127 by dots, and keeps control characters.
fn printable(text: &[u8]) -> Vec<u8> {
    text.iter().map(|&byte| if byte.is_ascii() { byte } else { b'.' }).collect()
}
