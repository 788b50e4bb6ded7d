//! A minimal HTTP/2 client, which sends the same bytes in every run, and needs no task while it is idle.

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};
use openssl::ssl::SslStream;

use super::{Idle, connect};
use crate::request::Request;
use crate::sandbox::FRONT;
use crate::tls::Client;
use crate::workload::Handshake;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
/// `:status: 200` in the static table of HPACK.
const STATUS_200: u8 = 0x88;
/// The start of each header block: `:method: GET`, `:scheme: https`, and the name `:path` for a literal that is not indexed.
const BLOCK_START: [u8; 3] = [0x82, 0x87, 0x04];
/// The indexed field for the newest entry of the dynamic table.
const NEWEST_ENTRY: u8 = 0x80 + 62;
/// More than a connection ever receives, so one WINDOW_UPDATE suffices.
const WINDOW_BYTES: u32 = 1 << 30;
/// The styles, scripts and images of a page, which a browser requests at once.
pub(super) const PAGE_REQUESTS: usize = 30;

thread_local! {
    /// Creating a context takes longer than a handshake.
    static TLS: Result<Client> = Client::new(Handshake::Full13);
}

/// A connection that has carried a request.
pub(in super::super) struct Http2Client {
    stream: SslStream<TcpStream>,
    /// The header block of the next request.
    block: Vec<u8>,
    next_stream: u32,
}

impl Http2Client {
    pub(in super::super) fn open(request: &Request) -> Result<Self> {
        let tls = TLS.with(|tls| tls.as_ref().ok().cloned()).context("cannot create a TLS context")?;
        let mut stream = tls.connect_http2(connect(FRONT)?)?;
        let window = frame(WINDOW_UPDATE, 0, 0, &WINDOW_BYTES.to_be_bytes());
        stream.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, b""), &window].concat())?;
        let mut client = Self { stream, block: first_block(request)?, next_stream: 1 };
        client.repeat()?;
        client.block = later_block(request)?;
        Ok(client)
    }

    /// Opens a connection, and loads a page as a browser does, so that the proxy's tables and buffers have grown.
    pub(in super::super) fn load_page(request: &Request) -> Result<Self> {
        let mut client = Self::open(request)?;
        client.send(PAGE_REQUESTS)?;
        client.receive(PAGE_REQUESTS)?;
        Ok(client)
    }

    /// Sends `count` requests in one TLS record.
    pub(in super::super) fn send(&mut self, count: usize) -> Result<()> {
        let mut frames = Vec::new();
        for _ in 0..count {
            frames.extend(frame(HEADERS, END_STREAM | END_HEADERS, self.next_stream, &self.block));
            self.next_stream += 2;
        }
        self.stream.write_all(&frames).context("cannot send a request")
    }

    /// Reads until `count` responses have ended.
    pub(in super::super) fn receive(&mut self, mut count: usize) -> Result<()> {
        while count > 0 {
            let mut header = [0; 9];
            self.stream.read_exact(&mut header).context("cannot read a frame")?;
            let [high, middle, low, kind, flags, ..] = header;
            let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
            self.stream.read_exact(&mut payload).context("cannot read a frame")?;
            ensure!(kind != RST_STREAM && kind != GOAWAY, "the request was refused");
            match kind {
                SETTINGS if flags & ACK == 0 => self.stream.write_all(&frame(SETTINGS, ACK, 0, b""))?,
                HEADERS => ensure!(payload.first() == Some(&STATUS_200), "the status is not 200"),
                DATA if flags & END_STREAM != 0 => count -= 1,
                _ => {}
            }
        }
        Ok(())
    }
}

impl Idle for Http2Client {
    fn count(&self) -> usize {
        1
    }

    fn repeat(&mut self) -> Result<()> {
        self.send(1)?;
        self.receive(1)
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The host and the headers enter the proxy's table, as those of a browser's first request do (RFC 7541 section 6.2.1).
fn first_block(request: &Request) -> Result<Vec<u8>> {
    let mut block = BLOCK_START.to_vec();
    push_string(&mut block, request.path)?;
    for (name, value) in [(":authority", request.host)].into_iter().chain(request.fields()) {
        block.push(0x40);
        push_string(&mut block, &name.to_ascii_lowercase())?;
        push_string(&mut block, value)?;
    }
    Ok(block)
}

/// Refers to the entries that [`first_block`] has added.
fn later_block(request: &Request) -> Result<Vec<u8>> {
    let mut block = BLOCK_START.to_vec();
    push_string(&mut block, request.path)?;
    let oldest_entry = NEWEST_ENTRY + u8::try_from(request.headers.len())?;
    block.extend((NEWEST_ENTRY..=oldest_entry).rev());
    Ok(block)
}

fn push_string(block: &mut Vec<u8>, text: &str) -> Result<()> {
    ensure!(text.len() < 127, "a header is too long for a length of one byte: {text}");
    block.push(text.len() as u8);
    block.extend_from_slice(text.as_bytes());
    Ok(())
}
