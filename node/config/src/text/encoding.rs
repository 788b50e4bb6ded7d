//! Decodes every file that people write: UTF-8 with or without a byte-order mark, or UTF-16 with one.

use encoding_rs::UTF_8;

/// Bytes that are not text in their encoding. The message has the cause, and [`Self::REMEDY`] the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not {encoding} text")]
pub struct NotText {
    line: usize,
    encoding: &'static str,
}

impl NotText {
    /// What to do with such a file.
    pub const REMEDY: &str = "save it as UTF-8";
}

/// Reads the bytes of a file as text, without its byte-order mark.
///
/// # Errors
/// The first line that cannot be decoded.
pub fn text_of(bytes: &[u8]) -> Result<String, NotText> {
    let (text, error) = decode(bytes);
    error.map_or(Ok(text), Err)
}

/// Like [`text_of`], with U+FFFD for what cannot be decoded. This is for the formats of other programs, whose comments
/// may be in any encoding.
#[must_use]
pub fn lossy_text_of(bytes: &[u8]) -> String {
    decode(bytes).0
}

fn decode(bytes: &[u8]) -> (String, Option<NotText>) {
    let (text, encoding, has_errors) = UTF_8.decode(bytes);
    let error = has_errors.then(|| {
        let before = lines_of(&text).take_while(|line| !line.contains(char::REPLACEMENT_CHARACTER));
        NotText { line: before.count() + 1, encoding: encoding.name() }
    });
    // Lists stored by 0.5.0 may begin with several marks.
    (text.trim_start_matches('\u{feff}').to_owned(), error)
}

/// The lines of a text, which may end with LF, CRLF or CR.
pub fn lines_of(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| line.trim_end_matches('\r').split('\r'))
}

/// The entries of a list or a password file, each with its line number: the trimmed lines that are neither empty nor a comment.
pub fn entries_of(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = lines_of(text).map(str::trim);
    (1..).zip(lines).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

#[cfg(test)]
mod tests {
    use super::{entries_of, lossy_text_of, text_of};

    #[test]
    fn a_list_has_the_same_entries_with_each_line_end() {
        for end in ["\n", "\r\n", "\r", "\r\r\n"] {
            let text = "# a list\n\n one \ntwo\n".replace('\n', end);
            assert_eq!(Vec::from_iter(entries_of(&text)), [(3, "one"), (4, "two")], "{end:?}");
        }
    }

    #[test]
    fn encodings_and_line_endings_do_not_change_a_file() {
        let text = "name = \"lb1\" # für\r\n";
        let units: Vec<u16> = text.encode_utf16().collect();
        let little: Vec<u8> = units.iter().flat_map(|unit| unit.to_le_bytes()).collect();
        let big: Vec<u8> = units.iter().flat_map(|unit| unit.to_be_bytes()).collect();
        let saved = [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xef\xbb\xbf\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", little.as_slice()].concat(),
            [b"\xfe\xff", big.as_slice()].concat(),
        ];
        for bytes in saved {
            assert_eq!(text_of(&bytes), Ok(text.to_owned()));
        }
    }

    #[test]
    fn what_cannot_be_decoded_is_refused_with_its_line() {
        let error = |bytes: &[u8]| text_of(bytes).unwrap_err().to_string();
        assert_eq!(error(b"one\r\n\r\nf\xfcr"), "line 3 is not UTF-8 text");
        assert_eq!(error(b"\xff\xfe\x00"), "line 1 is not UTF-16LE text");
        assert_eq!(error(b"\xfe\xff\x00\n\xd8\x00"), "line 2 is not UTF-16BE text");
        assert_eq!(lossy_text_of(b"\xef\xbb\xbff\xfcr"), "f\u{fffd}r");
        assert_eq!(text_of("\u{fffd}".as_bytes()), Ok("\u{fffd}".to_owned()));
        assert_eq!(text_of(b""), Ok(String::new()));
    }
}
