//! Draws the frames of a client. Most are valid, or a connection would seldom get past its first one.

use super::Choices;

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const SETTINGS: u8 = 4;
pub(super) const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
const HAS_PRIORITY: u8 = 0x20;

const USUAL_NAMES: [&str; 3] = ["a", "cookie", "x-longer-name"];
const ODD_NAMES: [&str; 10] =
    ["content-length", "host", "te", "connection", "Upper", "a b", "", ":path", ":status", ":other"];
const USUAL_VALUES: [&str; 7] = ["h", "0", "3", "trailers", "", "/a?b", "\u{e9}"];
const NUMBERS: [u32; 8] = [1, 1, 100, 20_000, 20_000, 0, 0x7fff_ffff, 0x8000_0001];

/// One frame, or a header block with all its frames.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) kind: u8,
    pub(super) stream: u32,
    pub(super) bytes: Vec<u8>,
    /// The same without CONTINUATION, at which `h2` forgets that a block is malformed.
    pub(super) single_frame: Vec<u8>,
    /// Whether a head may lack its usual `:scheme` or `:path`, or a trailer may have a pseudo-header.
    pub(super) has_odd_pseudo: bool,
}

pub(super) fn draw(choices: &mut Choices<'_>) -> Vec<Step> {
    let (mut steps, mut next) = (Vec::new(), 1_u32);
    while !choices.0.is_empty() && steps.len() < 60 {
        let recent = next.saturating_sub(choices.pick(&[2, 2, 2, 4]));
        let number = choices.pick(&NUMBERS).to_be_bytes();
        let choice = if steps.is_empty() { 0 } else { choices.below(16) };
        steps.push(match choice {
            0..6 => {
                next += 2;
                headers(next - 2, true, choices)
            }
            6..11 => {
                let (flags, payload) = padded(choices.pick(&[0, 0, END_STREAM]), choices.bytes(5), choices);
                frame(DATA, flags, recent, &payload)
            }
            11 => headers(recent, false, choices),
            12 => frame(RST_STREAM, 0, recent, &number),
            13 => frame(WINDOW_UPDATE, 0, choices.pick(&[0, recent]), &number),
            14 => frame(SETTINGS, 0, 0, &[&[0, choices.byte() % 8][..], &number].concat()),
            _ => {
                let stream = choices.pick(&[0, recent, next, 2]);
                frame(choices.byte() % 12, choices.byte() | END_HEADERS, stream, choices.bytes(13))
            }
        });
    }
    steps
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Step {
    let length = (payload.len() as u32).to_be_bytes();
    let bytes = [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat();
    Step { kind, stream, single_frame: bytes.clone(), bytes, has_odd_pseudo: kind == HEADERS }
}

fn padded(flags: u8, payload: &[u8], choices: &mut Choices<'_>) -> (u8, Vec<u8>) {
    if !choices.one_in(4) {
        return (flags, payload.to_vec());
    }
    let padding = choices.pick(&[0, 1, 255]);
    (flags | PADDED, [&[padding], payload, &vec![0; padding.into()]].concat())
}

fn headers(stream: u32, is_head: bool, choices: &mut Choices<'_>) -> Step {
    let (block, has_odd_pseudo) = block(is_head, choices);
    let at = if choices.one_in(4) { choices.below(block.len() + 1) } else { block.len() };
    let (first, rest) = block.split_at(at);
    let (mut flags, priority) = choices.pick(&[(0, &[][..]), (HAS_PRIORITY, &[0; 5])]);
    flags |= if choices.one_in(4) == is_head { END_STREAM } else { 0 };
    flags |= if rest.is_empty() { END_HEADERS } else { 0 };
    let (flags, payload) = padded(flags, &[priority, first].concat(), choices);
    let mut step = frame(HEADERS, flags, stream, &payload);
    step.has_odd_pseudo = has_odd_pseudo;
    if !rest.is_empty() {
        step.bytes.extend(frame(CONTINUATION, END_HEADERS, stream, rest).bytes);
        step.single_frame = frame(HEADERS, flags & END_STREAM | END_HEADERS, stream, &block).bytes;
    }
    step
}

fn block(is_head: bool, choices: &mut Choices<'_>) -> (Vec<u8>, bool) {
    let (mut block, mut has_odd_pseudo) = (Vec::new(), false);
    if choices.one_in(16) {
        // A size update.
        block.extend([0x3f, choices.byte() | 0x80, choices.pick(&[0, 0, 31])]);
    }
    if is_head {
        // :method, :scheme, :path and :authority, each with the index of its name.
        for (usual, name) in [(&b"\x83"[..], 2), (b"\x86", 6), (b"\x84", 4), (b"\x01\x01h", 1)] {
            let choice = choices.below(64);
            match choice {
                63 => {}
                60.. => block.extend([vec![0x40 | name], value(choices)].concat()),
                _ => block.extend(usual),
            }
            has_odd_pseudo |= matches!(name, 4 | 6) && choice >= 60;
        }
    }
    for _ in 0..choices.below(5) {
        let first = choices.pick(&[0x40, 0x40, 0x40, 0x10, 0]);
        let choice = choices.below(32);
        has_odd_pseudo |= !is_head && choice >= 24;
        let field = match choice {
            31 => choices.bytes(8).to_vec(),
            30 => vec![0x80 | (choices.byte() % 70)],
            // The newest entries of the dynamic table, and the name of one.
            27.. => vec![choices.pick(&[0xbe, 0xbe, 0xbf, 0xc0])],
            26 => [vec![0x7e], value(choices)].concat(),
            24.. => [vec![first], string(0, choices.pick(&ODD_NAMES).as_bytes()), value(choices)].concat(),
            _ => [vec![first], string(0, choices.pick(&USUAL_NAMES).as_bytes()), value(choices)].concat(),
        };
        block.extend(field);
    }
    (block, has_odd_pseudo)
}

fn value(choices: &mut Choices<'_>) -> Vec<u8> {
    match choices.below(32) {
        31 => string(0, choices.bytes(12)),
        // Any bits are a Huffman code, if their padding is right.
        29.. => string(0x80, &[choices.bytes(12), &[choices.byte() | 0x1f]].concat()),
        _ => string(0, choices.pick(&USUAL_VALUES).as_bytes()),
    }
}

fn string(flag: u8, bytes: &[u8]) -> Vec<u8> {
    [&[flag | bytes.len() as u8], bytes].concat()
}
