//! Any bytes as the output of a FastCGI server, and as that of a script. Their pieces do not matter, the parts come in
//! their order, and a client reads the same response from what is written for it.

use cygnet_traffic::http::fastcgi::{Failure, ResponseReader, STDERR_MAX};
use cygnet_traffic::http::message::{BodyLength, ParsedResponse, Part, RequestFacts};

const STDOUT: u8 = 6;
const STDERR: u8 = 7;
const END_REQUEST: [u8; 16] = [1, 3, 0, 1, 0, 8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Read {
    /// The status, the length, and the head for a client.
    pub head: Option<(u16, BodyLength, Vec<u8>)>,
    pub body: Vec<u8>,
    pub is_complete: bool,
    pub failure: Option<Failure>,
}

/// Pieces of these lengths, again and again.
fn pieces<'a>(mut bytes: &'a [u8], cuts: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    let mut cuts = cuts.iter().cycle();
    std::iter::from_fn(move || {
        let length = cuts.next().map_or(bytes.len(), |cut| usize::from(*cut) + 1).min(bytes.len());
        bytes.split_off(..length).filter(|piece| !piece.is_empty())
    })
}

fn read(bytes: &[u8], cuts: &[u8]) -> Read {
    let mut reader = ResponseReader::new(RequestFacts::default());
    let (mut read, mut stderr) = (Read::default(), 0);
    for piece in pieces(bytes, cuts) {
        let result = reader.read(piece, 0, &mut |part| {
            assert!(!read.is_complete, "a part after the end");
            assert_eq!(read.head.is_none(), matches!(part, Part::Head(_)), "one head comes first");
            match part {
                Part::Head(head) => {
                    let mut text = Vec::new();
                    head.write(|_| true, &mut text);
                    read.head = Some((head.facts.status, head.facts.body, text));
                }
                Part::Data(data) => read.body.extend_from_slice(data),
                Part::End(_) => read.is_complete = true,
            }
        });
        stderr += reader.take_stderr().len();
        read.failure = result.err();
        if read.failure.is_some() {
            break;
        }
    }
    assert!(stderr + reader.take_stderr_end().len() <= STDERR_MAX);
    assert_eq!(read.is_complete, reader.is_complete());
    assert!(!(read.is_complete && read.failure.is_some()));
    read
}

/// The same bytes in one piece, in many, and byte by byte.
pub fn compare(bytes: &[u8], cuts: &[u8]) -> Read {
    let whole = read(bytes, &[]);
    assert_eq!(whole, read(bytes, cuts));
    assert_eq!(whole, read(bytes, &[0]));
    if let Some((status, length, head)) = &whole.head {
        let head = [head, &b"\r\n"[..]].concat();
        match ParsedResponse::parse(&head, &RequestFacts::default()) {
            Ok(again) => assert_eq!((again.facts.status, again.facts.body), (*status, *length)),
            // Its lines may have got longer ends.
            Err(fault) => assert!(fault.reason.contains("too long"), "{fault:?}"),
        }
        assert!(*status >= 200);
        match *length {
            BodyLength::None => assert!(whole.body.is_empty() && whole.is_complete),
            BodyLength::Known(length) => {
                assert!(whole.body.len() as u64 <= length);
                assert_eq!(whole.is_complete, whole.body.len() as u64 == length);
            }
            BodyLength::Unknown => {}
        }
    }
    whole
}

/// Reads a script's output from valid records, with padding and with standard error between them.
pub fn of_script(stdout: &[u8], cuts: &[u8]) -> Read {
    let mut records = Vec::new();
    for piece in pieces(stdout, cuts).flat_map(|piece| piece.chunks(u16::MAX.into())) {
        for kind in [STDERR, STDOUT] {
            let ([high, low], padding) = ((piece.len() as u16).to_be_bytes(), piece[0] % 8);
            records.extend([1, kind, 0, 1, high, low, padding, 0]);
            records.extend(piece);
            records.resize(records.len() + usize::from(padding), 0);
        }
    }
    records.extend(END_REQUEST);
    let read = compare(&records, cuts);
    assert!(read.is_complete || read.failure.is_some(), "the request has ended");
    read
}

/// Some cuts, then the bytes.
pub fn fastcgi(bytes: &[u8]) {
    let (cuts, rest) = bytes.split_at(bytes.len().min(4));
    compare(rest, cuts);
    assert_eq!(of_script(rest, cuts), of_script(rest, &[]));
}
