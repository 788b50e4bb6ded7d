//! One request over HTTP/1.1, or one message over a WebSocket, and the comparison of its whole response.

use std::io::{BufRead, BufReader, Read, Write};

use anyhow::{Context, Result, ensure};

use crate::Workload;
use crate::application::STORED;
use crate::http1::{self, Head};
use crate::origin::Document;
use crate::request::Request;
use crate::site::features::{Feature, GZIP_BYTES};
use crate::websocket;

/// The most bytes that are read at once.
const READ_BYTES: usize = 64 << 10;
/// Room for the head of a response.
const HEAD_BYTES: usize = 1 << 10;

#[derive(Clone, Debug)]
pub(crate) struct Exchange {
    request: Vec<u8>,
    response: Expected,
}

#[derive(Clone, Debug)]
enum Expected {
    /// Status 200, and this body.
    Body(Vec<u8>),
    /// Status 200, and a compressed body with this trailer: the checksum and the size of the text.
    Gzip(Vec<u8>),
    /// These bytes, without HTTP.
    Frame(Vec<u8>),
}

impl Exchange {
    pub(crate) fn get(request: &Request, document: Document) -> Self {
        Self { request: request.text().into_bytes(), response: Expected::Body(document.content()) }
    }

    /// The operation of a load.
    pub(crate) fn of(workload: Workload, request: &Request) -> Self {
        let content = workload.document().content();
        let (request, response) = match workload.feature() {
            Some(Feature::Upload) => (request.post(&content), Expected::Body(STORED.into())),
            Some(Feature::WebSocket) => {
                (websocket::masked_frame(&content), Expected::Frame(websocket::frame(&content)))
            }
            Some(Feature::Gzip) => (request.text().into_bytes(), Expected::Gzip(gzip_trailer(&content))),
            _ => (request.text().into_bytes(), Expected::Body(content)),
        };
        Self { request, response }
    }

    pub(crate) fn request(&self) -> &[u8] {
        &self.request
    }

    pub(crate) fn run(&self, stream: &mut (impl Read + Write)) -> Result<()> {
        self.send(stream)?;
        self.receive(stream)
    }

    pub(crate) fn send(&self, stream: &mut impl Write) -> Result<()> {
        stream.write_all(&self.request).context("cannot send a request")
    }

    /// Reads one response to its end. Nothing may follow it.
    pub(crate) fn receive(&self, stream: &mut impl Read) -> Result<()> {
        let body_bytes = match &self.response {
            Expected::Body(bytes) | Expected::Frame(bytes) => bytes.len(),
            Expected::Gzip(_) => GZIP_BYTES,
        };
        let mut reader = BufReader::with_capacity(READ_BYTES.min(HEAD_BYTES + body_bytes), stream);
        match &self.response {
            Expected::Body(body) => successful_head(&mut reader)?.expect_body(&mut reader, body)?,
            Expected::Gzip(trailer) => expect_gzip(&mut reader, trailer)?,
            Expected::Frame(frame) => http1::expect_bytes(&mut reader, frame)?,
        }
        ensure!(reader.buffer().is_empty(), "more bytes than the response has");
        Ok(())
    }
}

fn successful_head(reader: &mut impl BufRead) -> Result<Head> {
    Head::expect(reader, "HTTP/1.1 200 ")
}

/// To decompress each response would cost the client as much as the proxy. The proof of the site does it once.
fn expect_gzip(reader: &mut impl BufRead, trailer: &[u8]) -> Result<()> {
    let mut body = Vec::with_capacity(2 * GZIP_BYTES);
    successful_head(reader)?.read_body(reader, |piece| {
        body.extend_from_slice(piece);
        Ok(())
    })?;
    ensure!(body.ends_with(trailer), "a body of {} bytes is not the compressed text", body.len());
    Ok(())
}

/// RFC 1952 section 2.3.1.
fn gzip_trailer(text: &[u8]) -> Vec<u8> {
    let mut crc = flate2::Crc::new();
    crc.update(text);
    [crc.sum().to_le_bytes(), crc.amount().to_le_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receive(response: &str) -> Result<()> {
        Exchange { request: Vec::new(), response: Expected::Body(b"abc".into()) }
            .receive(&mut response.as_bytes())
    }

    #[test]
    fn only_the_whole_and_right_response_counts() {
        for whole in [
            "HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nabc",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n2\r\nbc\r\n0\r\n\r\n",
        ] {
            receive(whole).unwrap();
            for cut in 0..whole.len() {
                assert!(receive(&whole[..cut]).is_err(), "{cut}");
            }
            assert!(receive(&format!("{whole}d")).is_err());
            assert!(receive(&whole.replace("bc", "bd")).is_err());
            assert!(receive(&whole.replace("200", "502")).is_err());
        }
        assert!(receive("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nab").is_err());
        assert!(receive("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nabcd").is_err());
    }

    #[test]
    fn a_plain_body_does_not_pass_for_a_compressed_one() {
        let exchange = Exchange { request: Vec::new(), response: Expected::Gzip(gzip_trailer(b"abc")) };
        let receive = |body: &[u8]| {
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
            exchange.receive(&mut head.as_bytes().chain(body))
        };
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(b"abc").unwrap();
        receive(&encoder.finish().unwrap()).unwrap();
        assert!(receive(b"abc").is_err());
    }
}
