//! Normalizes PEM files: people save them in UTF-16, indented, with all blocks on one line, or with the
//! escaped line ends of a JSON text. The TLS library's parser accepts none of these.

use cygnet_config::lossy_text_of;

/// The characters in a line of base64, as `openssl` writes them.
const LINE: usize = 64;
const DASHES: &str = "-----";

/// The blocks of `file` in the form that the library reads. Text around them is dropped; a block without an
/// end is kept.
pub fn blocks(file: &[u8]) -> String {
    // A block is ASCII, so without its zeros, UTF-16 needs no byte-order mark.
    let text = lossy_text_of(file).replace('\0', "");
    let (mut rest, mut tidy) = (text.as_str(), String::with_capacity(text.len()));
    while let Some((label, after)) = begin(rest) {
        let end = format!("{DASHES}END {label}{DASHES}");
        tidy.extend([DASHES, "BEGIN ", label, DASHES, "\n"]);
        let Some((body, next)) = after.split_once(&end) else {
            // Leave a malformed block to the TLS library, which has the better error message.
            tidy.push_str(after);
            break;
        };
        write_body(body, &mut tidy);
        tidy.push_str(&end);
        tidy.push('\n');
        rest = next;
    }
    tidy
}

/// The label of the next block, and the text after its first line.
fn begin(text: &str) -> Option<(&str, &str)> {
    let (_, after) = text.split_once("-----BEGIN ")?;
    after.split_once(DASHES)
}

/// Writes the text between the first and the last line of a block.
fn write_body(body: &str, tidy: &mut String) {
    let body = body.replace("\\r", "").replace("\\n", "\n");
    // A key with a passphrase has fields, and an empty line after them.
    if body.contains(':') {
        for line in body.trim().lines() {
            tidy.push_str(line.trim());
            tidy.push('\n');
        }
        return;
    }
    let mut column = 0;
    for letter in body.chars().filter(char::is_ascii_graphic) {
        if column == LINE {
            tidy.push('\n');
            column = 0;
        }
        tidy.push(letter);
        column += 1;
    }
    tidy.push('\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: &str = "-----BEGIN CERTIFICATE-----\nMIIBszCCAVmgAwIBAgIUQ5sMIIBszCCAVmgAwIBAgIUQ5sMIIBszCCAVmgAwIBAg\nIUQ5s=\n\
                       -----END CERTIFICATE-----\n-----BEGIN PRIVATE KEY-----\nMIGH\n-----END PRIVATE KEY-----\n";

    fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(order).collect()
    }

    #[test]
    fn line_damage_by_editors_and_shells_is_repaired() {
        let indented = TWO.replace('\n', "\n\t  ");
        let copies = [
            TWO.to_owned(),
            format!("\u{feff}{}", TWO.replace('\n', "\r\n")),
            TWO.replace("-----\n-----B", "----------B"),
            format!("  {indented}"),
            TWO.replace('\n', " "),
            TWO.replace('\n', "\\n"),
            TWO.replace('\n', "\\r\\n"),
            TWO.replace('\n', "\r"),
            TWO.replace("MI", "\u{feff}M\u{200b}\u{a0}I"),
            TWO.replace('\n', "\n\n"),
            format!("subject=CN = é\n{TWO}Bag Attributes\n"),
        ];
        for copy in copies {
            assert_eq!(blocks(copy.as_bytes()), TWO, "{copy}");
        }
        assert_eq!(blocks(&[b"friendlyName: M\xfcller\n", TWO.as_bytes()].concat()), TWO);
    }

    #[test]
    fn utf_16_is_read_with_and_without_a_bom() {
        for marked in [format!("\u{feff}{TWO}"), TWO.to_owned()] {
            assert_eq!(blocks(&utf16(&marked, u16::to_le_bytes)), TWO);
            assert_eq!(blocks(&utf16(&marked, u16::to_be_bytes)), TWO);
        }
    }

    #[test]
    fn the_headers_of_an_encrypted_key_are_kept() {
        let key = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nMIGH\n\
                   -----END RSA PRIVATE KEY-----\n";
        assert_eq!(blocks(key.replace('\n', "\r\n  ").as_bytes()), key);
    }

    #[test]
    fn invalid_text_does_not_become_a_pem_block() {
        assert_eq!(blocks(b""), "");
        assert_eq!(blocks(&[0x30, 0x82, 1, 0, 0xff]), "");
        let cut = "-----BEGIN CERTIFICATE-----\nMIIB\n";
        assert_eq!(blocks(cut.as_bytes()).matches("MIIB").count(), 1);
    }
}
