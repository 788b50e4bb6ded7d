//! The readings of a request's path, against a slow model that applies one step after the other.

use std::path::Component;

use cygnet_config::model::Rule;
use cygnet_traffic::http::files::{Directory, Representation};
use cygnet_traffic::http::rules::path::{Reading, after, has_dot_segment, is_plain};

pub fn path(path: &[u8]) {
    let read = |reading: Reading, path: &[u8]| {
        let mut out = Vec::new();
        reading.read(path, &mut out);
        assert!(out.len() <= path.len());
        out
    };
    let [literal, normalised, parameters_first] = Reading::ALL.map(|reading| read(reading, path));
    let before = |end: u8, text: &[u8]| text.split(|byte| *byte == end).next().unwrap_or_default().to_vec();
    let without_parameters = |text: &[u8]| {
        text.split(|byte| *byte == b'/').map(|segment| before(b';', segment)).collect::<Vec<_>>().join(&b'/')
    };
    let whole = before(b'#', path);
    assert_eq!(normalised, merged(without_parameters(&slashed(before(0, &decoded(&whole))))));
    assert_eq!(parameters_first, merged(slashed(before(0, &decoded(&without_parameters(&whole))))));
    if is_plain(path) {
        assert!([&literal, &normalised, &parameters_first].iter().all(|reading| *reading == path));
        assert!(!path.starts_with(b"/") || !has_dot_segment(path));
    }
    // A rewrite cuts the original bytes where the rule cut the literal reading.
    for cut in (0..literal.len()).filter(|at| literal[*at] == b'/').take(8) {
        assert_eq!(read(Reading::Literal, after(path, cut)), literal[cut..]);
    }
    file(path);
}

/// No path names a file outside of its root, and no range a byte outside of its file.
fn file(input: &[u8]) {
    for candidate in Directory::of(&Rule::default()).wanted(input, b"").candidates {
        assert!(candidate.path.components().all(|part| matches!(part, Component::Normal(_))));
    }
    let file = Representation { length: 100, modified: 1, ..Representation::default() };
    let bytes = file.respond(&[b"GET / HTTP/1.1\r\nRange: bytes=", input].concat(), 2, &mut Vec::new()).bytes;
    assert!(bytes.start <= bytes.end && bytes.end <= file.length);
}

fn decoded(text: &[u8]) -> Vec<u8> {
    let mut parts = text.split(|byte| *byte == b'%');
    let mut out = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        let digits = part.get(..2).filter(|digits| digits.iter().all(u8::is_ascii_hexdigit));
        match digits.and_then(|digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()) {
            Some(byte) => out.extend([&[byte], &part[2..]].concat()),
            None => out.extend([b"%", part].concat()),
        }
    }
    out
}

fn slashed(text: Vec<u8>) -> Vec<u8> {
    text.into_iter().map(|byte| if byte == b'\\' { b'/' } else { byte }).collect()
}

fn merged(mut text: Vec<u8>) -> Vec<u8> {
    text.dedup_by(|one, other| *one == b'/' && *other == b'/');
    text
}
