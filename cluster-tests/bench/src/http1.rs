//! Reads messages of HTTP/1.1, for the clients and the servers. A library would cost them more than the proxy needs.

use std::io::BufRead;

use anyhow::{Context, Result, ensure};

/// The first line and the headers of a message.
pub(crate) struct Head(String);

impl Head {
    /// Reads a head, which must begin with `start`.
    pub(crate) fn expect(reader: &mut impl BufRead, start: &str) -> Result<Self> {
        let mut text = String::with_capacity(1024);
        while !text.ends_with("\r\n\r\n") {
            read_line(reader, &mut text)?;
        }
        ensure!(text.starts_with(start), "expected {start:?}, got {text:?}");
        Ok(Self(text))
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        header(&self.0, name)
    }

    /// Reads the body, and passes each piece of it to `take`.
    pub(crate) fn read_body(
        &self,
        reader: &mut impl BufRead,
        mut take: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        if let Some(length) = self.header("content-length") {
            return read_bytes(reader, length.parse()?, take);
        }
        ensure!(self.header("transfer-encoding") == Some("chunked"), "a body without a length");
        loop {
            let mut line = String::new();
            read_line(reader, &mut line)?;
            let length = usize::from_str_radix(line.trim_end(), 16).context("no size of a chunk")?;
            read_bytes(reader, length, &mut take)?;
            expect_bytes(reader, b"\r\n")?;
            if length == 0 {
                return Ok(());
            }
        }
    }

    pub(crate) fn expect_body(&self, reader: &mut impl BufRead, mut expected: &[u8]) -> Result<()> {
        self.read_body(reader, |piece| compare(&mut expected, piece))?;
        ensure!(expected.is_empty(), "the body lacks {} bytes", expected.len());
        Ok(())
    }
}

/// The value of the first header with this name.
pub(crate) fn header<'h>(head: &'h str, name: &str) -> Option<&'h str> {
    let mut headers = head.lines().filter_map(|line| line.split_once(':'));
    headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

/// Removes `piece` from the start of `expected`. It is an error if other bytes are there.
pub(crate) fn compare(expected: &mut &[u8], piece: &[u8]) -> Result<()> {
    *expected = expected.strip_prefix(piece).context("other bytes have come than were expected")?;
    Ok(())
}

pub(crate) fn expect_bytes(reader: &mut impl BufRead, mut expected: &[u8]) -> Result<()> {
    read_bytes(reader, expected.len(), |piece| compare(&mut expected, piece))
}

fn read_line(reader: &mut impl BufRead, text: &mut String) -> Result<()> {
    ensure!(reader.read_line(text).context("cannot read a message")? > 0, "the connection was closed");
    Ok(())
}

fn read_bytes(
    reader: &mut impl BufRead,
    mut count: usize,
    mut take: impl FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    while count > 0 {
        let buffer = reader.fill_buf().context("cannot read a body")?;
        ensure!(!buffer.is_empty(), "the connection was closed");
        let length = buffer.len().min(count);
        take(&buffer[..length])?;
        reader.consume(length);
        count -= length;
    }
    Ok(())
}
