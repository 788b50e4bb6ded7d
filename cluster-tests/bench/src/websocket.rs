//! As much of RFC 6455 as an echo of short messages needs.

use std::io::{BufRead, BufReader, Read, Write};

use anyhow::{Context, Result, ensure};

use crate::http1::Head;
use crate::request::Request;

const KEY: &str = "Y3lnbmV0LWJlbmNoLWtleQ==";
const GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const FINAL_BINARY: u8 = 0x82;
const MASKED: u8 = 0x80;
const MASK: [u8; 4] = [0x1b, 0x2c, 0x3d, 0x4e];
/// A longer payload would need an extended length.
const PAYLOAD_MAX: usize = 125;

/// The client's side of the handshake.
pub(crate) fn open(stream: &mut (impl Read + Write), request: &Request) -> Result<()> {
    let upgrade = request.clone().with("Connection: Upgrade").with("Upgrade: websocket");
    let upgrade = upgrade.with("Sec-WebSocket-Version: 13").with(&format!("Sec-WebSocket-Key: {KEY}"));
    stream.write_all(upgrade.text().as_bytes())?;
    let head = Head::expect(&mut BufReader::new(stream), "HTTP/1.1 101 ")?;
    ensure!(head.header("sec-websocket-accept") == Some(&accept(KEY)), "the handshake has a wrong key");
    Ok(())
}

/// The server's side of the handshake, and then the echo of each message.
pub(crate) fn echo(reader: &mut impl BufRead, writer: &mut impl Write) -> Result<()> {
    let head = Head::expect(reader, "GET ")?;
    let accept = accept(head.header("sec-websocket-key").context("no key")?);
    let response = format!(
        "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Accept: {accept}\r\n\r\n"
    );
    writer.write_all(response.as_bytes())?;
    loop {
        let mut header = [0; 6];
        reader.read_exact(&mut header)?;
        let [_, length, mask @ ..] = header;
        let mut payload = vec![0; usize::from(length & !MASKED)];
        reader.read_exact(&mut payload)?;
        writer.write_all(&frame(&masked(&payload, mask)))?;
    }
}

/// A message of the server.
pub(crate) fn frame(payload: &[u8]) -> Vec<u8> {
    assert!(payload.len() <= PAYLOAD_MAX);
    [&[FINAL_BINARY, payload.len() as u8], payload].concat()
}

/// A message of the client.
pub(crate) fn masked_frame(payload: &[u8]) -> Vec<u8> {
    assert!(payload.len() <= PAYLOAD_MAX);
    [[FINAL_BINARY, MASKED | payload.len() as u8].as_slice(), &MASK, &masked(payload, MASK)].concat()
}

fn masked(payload: &[u8], mask: [u8; 4]) -> Vec<u8> {
    payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask).collect()
}

fn accept(key: &str) -> String {
    openssl::base64::encode_block(&openssl::sha::sha1(format!("{key}{GUID}").as_bytes()))
}
