//! Many slow transfers at once, through a proxy whose memory is capped far below their total size.

use std::io::{BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result};
use cygnet_lab::identity::NAME;
use cygnet_lab::{command, cpu};

use super::RESPONSE_TIMEOUT;
use crate::http1::{Head, expect_bytes};
use crate::memory;
use crate::origin::DOWNLOAD;
use crate::request::Request;
use crate::sandbox::FRONT;
use crate::site::features::UPLOAD;

/// The limit on the heap and stacks of each of the proxy's processes.
const MEMORY_CAP: usize = 384 << 20;
/// Each client transfers one piece between two pauses.
const PIECE_BYTES: usize = 16 << 10;
const PAUSE: Duration = Duration::from_millis(100);

type Connection = BufReader<TcpStream>;

/// Runs `count` uploads, and returns the proxy's peak memory in KiB.
pub(crate) fn uploads(proxy: u32, count: usize) -> Result<u64> {
    let content = DOWNLOAD.content();
    let head =
        format!("POST {} HTTP/1.1\r\nHost: {NAME}\r\nContent-Length: {}\r\n\r\n", UPLOAD.path, content.len());
    let mut clients = connect(proxy, count, &head)?;
    let (start, end) = content.split_at(content.len() - 1);
    let mut peak =
        transfer(proxy, &mut clients, start, |client, piece| Ok(client.get_mut().write_all(piece)?))?;
    for client in &mut clients {
        client.get_mut().write_all(end)?;
    }
    for client in &mut clients {
        Head::expect(client, "HTTP/1.1 200")?;
        peak = peak.max(memory::allocated(proxy)?);
    }
    Ok(peak)
}

/// Runs `count` downloads, and returns the proxy's peak memory in KiB.
pub(crate) fn downloads(proxy: u32, count: usize, request: &Request) -> Result<u64> {
    let mut clients = connect(proxy, count, &request.text())?;
    for client in &mut clients {
        Head::expect(client, "HTTP/1.1 200")?;
    }
    transfer(proxy, &mut clients, &DOWNLOAD.content(), expect_bytes)
}

/// Caps the proxy's memory, and sends `head` on `count` new connections.
fn connect(proxy: u32, count: usize, head: &str) -> Result<Vec<Connection>> {
    for pid in cpu::tree(proxy)? {
        command::run("prlimit", &[format!("--pid={pid}"), format!("--data={MEMORY_CAP}")])?;
    }
    // With the default sizes, the kernel would buffer whole transfers for the proxy.
    for buffer in ["tcp_rmem", "tcp_wmem"] {
        fs::write(format!("/proc/sys/net/ipv4/{buffer}"), "4096 131072 131072").context(buffer)?;
    }
    let mut clients = Vec::new();
    for _ in 0..count {
        let mut stream = TcpStream::connect(FRONT)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.write_all(head.as_bytes())?;
        clients.push(BufReader::new(stream));
    }
    Ok(clients)
}

/// Takes all clients through `content` in step, and returns the proxy's peak memory in KiB.
fn transfer(
    proxy: u32,
    clients: &mut [Connection],
    content: &[u8],
    step: fn(&mut Connection, &[u8]) -> Result<()>,
) -> Result<u64> {
    let mut peak = 0;
    for (number, piece) in content.chunks(PIECE_BYTES).enumerate() {
        for client in &mut *clients {
            step(client, piece).with_context(|| format!("after {} bytes", number * PIECE_BYTES))?;
        }
        thread::sleep(PAUSE);
        peak = peak.max(memory::allocated(proxy)?);
    }
    Ok(peak)
}
