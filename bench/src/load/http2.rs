//! A minimal HTTP/2 client, because h2load cannot leave a connection idle.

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
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
/// `:status: 200` in the static table of HPACK.
const STATUS_200: u8 = 0x88;

thread_local! {
    /// Creating a context takes longer than a handshake.
    static TLS: Result<Client> = Client::new(Handshake::Full13);
}

/// A connection that has carried a request.
pub(in super::super) struct Http2Client {
    stream: SslStream<TcpStream>,
    block: Vec<u8>,
    next_stream: u32,
}

impl Http2Client {
    pub(in super::super) fn open(request: &Request) -> Result<Self> {
        let tls = TLS.with(|tls| tls.as_ref().ok().cloned()).context("cannot create a TLS context")?;
        let mut stream = tls.connect_http2(connect(FRONT)?)?;
        stream.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, b"")].concat())?;
        let mut client = Self { stream, block: header_block(request)?, next_stream: 1 };
        client.repeat()?;
        Ok(client)
    }
}

impl Idle for Http2Client {
    fn count(&self) -> usize {
        1
    }

    fn repeat(&mut self) -> Result<()> {
        self.stream.write_all(&frame(HEADERS, END_STREAM | END_HEADERS, self.next_stream, &self.block))?;
        self.next_stream += 2;
        loop {
            let mut header = [0; 9];
            self.stream.read_exact(&mut header).context("cannot read a frame")?;
            let [high, middle, low, kind, flags, ..] = header;
            let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
            self.stream.read_exact(&mut payload).context("cannot read a frame")?;
            ensure!(kind != RST_STREAM && kind != GOAWAY, "the request was refused");
            match kind {
                SETTINGS if flags & ACK == 0 => self.stream.write_all(&frame(SETTINGS, ACK, 0, b""))?,
                HEADERS => ensure!(payload.first() == Some(&STATUS_200), "the status is not 200"),
                DATA if flags & END_STREAM != 0 => return Ok(()),
                _ => {}
            }
        }
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Each field is a literal that enters the proxy's table, as those of a browser's first request do (RFC 7541 section 6.2.1).
fn header_block(request: &Request) -> Result<Vec<u8>> {
    let pseudo =
        [(":method", "GET"), (":scheme", "https"), (":authority", request.host), (":path", request.path)];
    let mut block = Vec::new();
    for (name, value) in pseudo.into_iter().chain(request.headers.iter().filter_map(|it| it.split_once(": ")))
    {
        block.push(0x40);
        for text in [&name.to_ascii_lowercase(), value] {
            block
                .push(u8::try_from(text.len()).ok().filter(|length| *length < 127).context("a long header")?);
            block.extend_from_slice(text.as_bytes());
        }
    }
    Ok(block)
}
