//! Finds the frames in a client's bytes, and joins the fragments of header blocks.
//! A read is copied only if it follows input that was held, such as an incomplete frame.

use std::mem;

use cygnet_base::time::Time;
use h2::Reason;

use super::connection::Connection;
use crate::http2::PREFACE;
use crate::http2::frame::{CONTINUATION, END_HEADERS, Frame, HEADERS, Header, PAYLOAD_MAX};

/// The most bytes and frames of a header block.
const BLOCK_MAX: usize = 10 * PAYLOAD_MAX;
const FRAGMENTS_MAX: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Reader {
    expected: Expected,
    /// An incomplete frame, or the input for which the connection had no room.
    held: Vec<u8>,
    /// Whether `held` may have complete frames.
    pub(super) has_backlog: bool,
    /// When the incomplete header block began.
    block_since: Option<Time>,
}

#[derive(Debug, Default)]
enum Expected {
    #[default]
    Preface,
    Settings,
    Any,
    Continuation(Box<Block>),
}

#[derive(Debug)]
struct Block {
    first: Header,
    bytes: Vec<u8>,
    fragments: usize,
}

impl Reader {
    /// Passes frames to the connection while it has room, and holds the rest. Fails with the code of a connection error.
    pub(super) fn read(
        &mut self,
        bytes: &[u8],
        connection: &mut Connection,
        now: Time,
    ) -> Result<(), Reason> {
        if self.held.is_empty() {
            self.held = self.read_frames(bytes, connection, now)?.to_vec();
        } else {
            let mut input = mem::take(&mut self.held);
            input.extend_from_slice(bytes);
            let rest = self.read_frames(&input, connection, now)?;
            self.held = if rest.len() < input.len() { rest.to_vec() } else { input };
        }
        self.block_since = self.block_length().map(|_| self.block_since.unwrap_or(now));
        Ok(())
    }

    /// When the incomplete header block began, and the announced length of its frames.
    pub(super) fn incomplete_block(&self) -> Option<(Time, usize)> {
        Some((self.block_since?, self.block_length()?))
    }

    fn block_length(&self) -> Option<usize> {
        let arriving = self.held.first_chunk().map(Header::parse);
        let arriving = arriving.filter(|header| matches!(header.kind, HEADERS | CONTINUATION));
        match &self.expected {
            Expected::Continuation(block) => {
                Some(block.bytes.len() + arriving.map_or(0, |header| header.length))
            }
            _ => arriving.map(|header| header.length),
        }
    }

    /// Returns the rest of the input.
    fn read_frames<'a>(
        &mut self,
        mut input: &'a [u8],
        connection: &mut Connection,
        now: Time,
    ) -> Result<&'a [u8], Reason> {
        if matches!(self.expected, Expected::Preface) {
            match input.strip_prefix(PREFACE) {
                Some(rest) => (input, self.expected) = (rest, Expected::Settings),
                None if PREFACE.starts_with(input) => return Ok(input),
                None => return Err(Reason::PROTOCOL_ERROR),
            }
        }
        self.has_backlog = false;
        let output_before = connection.output().bytes().len();
        while let Some((header, rest)) = input.split_first_chunk() {
            let header = Header::parse(header);
            if header.length > PAYLOAD_MAX {
                return Err(Reason::FRAME_SIZE_ERROR);
            }
            let Some((payload, rest)) = rest.split_at_checked(header.length) else { break };
            if !connection.has_room(output_before) {
                self.has_backlog = true;
                break;
            }
            self.on_frame(header, Frame::parse(header, payload)?, connection, now)?;
            input = rest;
        }
        Ok(input)
    }

    fn on_frame(
        &mut self,
        header: Header,
        frame: Frame<'_>,
        connection: &mut Connection,
        now: Time,
    ) -> Result<(), Reason> {
        match (&mut self.expected, frame) {
            (Expected::Any, Frame::Headers(fragment)) if !header.has(END_HEADERS) => {
                let block = Block { first: header, bytes: fragment.to_vec(), fragments: 1 };
                self.expected = Expected::Continuation(Box::new(block));
                return Ok(());
            }
            (Expected::Any, _) | (Expected::Settings, Frame::Settings(_)) => {
                connection.on_frame(header, frame, now)?;
            }
            (Expected::Continuation(block), Frame::Continuation(fragment))
                if header.stream == block.first.stream =>
            {
                block.fragments += 1;
                if block.fragments > FRAGMENTS_MAX || block.bytes.len() + fragment.len() > BLOCK_MAX {
                    return Err(Reason::ENHANCE_YOUR_CALM);
                }
                // The head budget counts the length, so the capacity must not double.
                block.bytes.reserve_exact(fragment.len());
                block.bytes.extend_from_slice(fragment);
                if !header.has(END_HEADERS) {
                    return Ok(());
                }
                connection.on_frame(block.first, Frame::Headers(&block.bytes), now)?;
            }
            _ => return Err(Reason::PROTOCOL_ERROR),
        }
        (self.expected, self.block_since) = (Expected::Any, None);
        Ok(())
    }
}
