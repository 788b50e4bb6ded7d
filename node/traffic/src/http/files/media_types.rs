//! The media type and the charset of a file. A served file is labelled and never decoded, so no decoder is involved.

/// Browsers look for the declaration of a charset in this many bytes.
const DECLARATION_BYTES_MAX: usize = 1024;

/// The type for an extension in lower case.
#[must_use]
pub fn of_extension(extension: &str) -> Option<&'static str> {
    Some(match extension {
        // Most requests are for these, and the search of `mime_guess` would be their largest cost in this program.
        "css" => "text/css",
        "html" => "text/html",
        "jpg" => "image/jpeg",
        "js" => "text/javascript",
        "png" => "image/png",
        "svg" => "image/svg+xml",
        "webp" => "image/webp",
        "woff2" => "font/woff2",
        // It lacks these, or has obsolete types for them.
        "cjs" | "mjs" => "text/javascript",
        "deb" => "application/vnd.debian.binary-package",
        "diff" | "patch" => "text/plain",
        "m3u8" => "application/vnd.apple.mpegurl",
        "m4a" => "audio/mp4",
        "m4s" => "video/iso.segment",
        "map" => "application/json",
        "mid" | "midi" => "audio/midi",
        "otf" => "font/otf",
        "rpm" => "application/x-rpm",
        "tgz" => "application/gzip",
        "ts" => "video/mp2t",
        "vcf" => "text/vcard",
        "woff" => "font/woff",
        "zst" => "application/zstd",
        _ => return mime_guess::from_ext(extension).first_raw(),
    })
}

/// Whether clients would have to guess the encoding of this type. XML declares its own.
pub(crate) fn lacks_charset(media_type: &str) -> bool {
    media_type.starts_with("text/")
        && media_type != "text/xml"
        && after_charset(media_type.as_bytes()).is_none()
}

/// Whether a text of `length` bytes that begins with `start` can be labelled as UTF-8. The label would override the
/// text's own declaration.
pub(crate) fn is_utf8(media_type: &str, start: &[u8], length: u64) -> bool {
    if let Err(error) = str::from_utf8(start) {
        let is_cut = error.error_len().is_none() && (start.len() as u64) < length;
        if !is_cut {
            return false;
        }
    }
    if !matches!(media_type, "text/html" | "text/css") {
        return true;
    }
    let Some(rest) = after_charset(&start[..start.len().min(DECLARATION_BYTES_MAX)]) else { return true };
    let name = rest.split(|byte| b"=\"';/> ".contains(byte)).find(|word| !word.is_empty());
    name.is_some_and(|name| name.eq_ignore_ascii_case(b"utf-8"))
}

fn after_charset(text: &[u8]) -> Option<&[u8]> {
    const WORD: &[u8] = b"charset";
    let start = text.windows(WORD.len()).position(|window| window.eq_ignore_ascii_case(WORD))?;
    Some(&text[start + WORD.len()..])
}
