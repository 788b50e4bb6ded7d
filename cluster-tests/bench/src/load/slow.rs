//! Many slow transfers at once, through a proxy whose memory is capped far below their total size.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use cygnet_lab::identity::NAME;
use cygnet_lab::{command, cpu};

use super::RESPONSE_TIMEOUT;
use crate::memory;
use crate::origin::DOWNLOAD;
use crate::request::Request;
use crate::sandbox::{FRONT, UPLOAD_SERVER};

/// The limit on the heap and stacks of each of the proxy's processes.
const MEMORY_CAP: usize = 384 << 20;
/// Each client transfers one piece between two pauses.
const PIECE_BYTES: usize = 16 << 10;
const PAUSE: Duration = Duration::from_millis(100);

type Connection = BufReader<TcpStream>;

/// Runs `count` uploads, and returns the proxy's peak memory in KiB.
pub(crate) fn uploads(proxy: u32, count: usize) -> Result<u64> {
    let content = DOWNLOAD.content();
    let head = format!("POST /upload HTTP/1.1\r\nHost: {NAME}\r\nContent-Length: {}\r\n\r\n", content.len());
    let mut clients = connect(proxy, count, &head)?;
    let (start, end) = content.split_at(content.len() - 1);
    let mut peak =
        transfer(proxy, &mut clients, start, |client, piece| Ok(client.get_mut().write_all(piece)?))?;
    for client in &mut clients {
        client.get_mut().write_all(end)?;
    }
    for client in &mut clients {
        expect_head(client, "HTTP/1.1 204")?;
        peak = peak.max(memory::total(proxy)?);
    }
    Ok(peak)
}

/// Runs `count` downloads, and returns the proxy's peak memory in KiB.
pub(crate) fn downloads(proxy: u32, count: usize, request: &Request) -> Result<u64> {
    let mut clients = connect(proxy, count, &request.text())?;
    for client in &mut clients {
        expect_head(client, "HTTP/1.1 200")?;
    }
    transfer(proxy, &mut clients, &DOWNLOAD.content(), expect_bytes)
}

/// Starts the server of the uploads, which responds only to an intact body.
pub(crate) fn start_upload_server() -> Result<()> {
    let listener = TcpListener::bind(UPLOAD_SERVER)?;
    rustix::net::listen(&listener, crate::sandbox::BACKLOG.try_into()?)?;
    thread::spawn(move || {
        let content = DOWNLOAD.content();
        for mut connection in listener.incoming().flatten().map(BufReader::new) {
            if expect_head(&mut connection, "POST").is_ok() && expect_bytes(&mut connection, &content).is_ok()
            {
                // The client reports a missing response.
                let _ =
                    connection.get_mut().write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n");
            }
        }
    });
    Ok(())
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
        peak = peak.max(memory::total(proxy)?);
    }
    Ok(peak)
}

fn expect_head(connection: &mut Connection, start: &str) -> Result<()> {
    let mut head = String::new();
    while connection.read_line(&mut head).context("no head")? > "\r\n".len() {}
    ensure!(head.starts_with(start), "expected {start}, got {head:?}");
    Ok(())
}

fn expect_bytes(connection: &mut Connection, expected: &[u8]) -> Result<()> {
    let mut bytes = vec![0; expected.len()];
    connection.read_exact(&mut bytes)?;
    ensure!(bytes == expected, "the body differs");
    Ok(())
}
