//! Translates heads and trailers between HTTP/2 and the text of HTTP/1.1 (RFC 9113 section 8).

use http::header::{CONTENT_LENGTH, HOST, TE};
use http::uri::{Authority, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, response};

use crate::http::append_line;
use crate::http2::{CHUNKED, EMPTY};

/// A map with room for this many fields need not grow for most heads.
const USUAL_FIELDS: usize = 12;

/// Appends the head of a response.
pub(super) fn write_response(
    mut head: response::Parts,
    has_body: bool,
    is_head_request: bool,
    text: &mut Vec<u8>,
) {
    let status = head.status;
    if has_body && head.headers.get(CONTENT_LENGTH).is_some_and(|length| length == "0") {
        // In HTTP/1.1 the message would end here, before its trailers.
        head.headers.remove(CONTENT_LENGTH);
    }
    for part in ["HTTP/1.1 ", status.as_str(), " ", status.canonical_reason().unwrap_or_default(), "\r\n"] {
        text.extend_from_slice(part.as_bytes());
    }
    head.headers.iter().for_each(|(name, value)| append_line(name.as_ref(), value.as_bytes(), text));
    let is_bodiless = is_head_request || matches!(status.as_u16(), 100..=199 | 204 | 304);
    if !is_bodiless && !head.headers.contains_key(CONTENT_LENGTH) {
        text.extend_from_slice(if has_body { CHUNKED } else { EMPTY });
    }
    text.extend_from_slice(b"\r\n");
}

pub(super) fn write_trailers(fields: &HeaderMap) -> Vec<u8> {
    let mut text = Vec::new();
    fields.iter().for_each(|(name, value)| append_line(name.as_ref(), value.as_bytes(), &mut text));
    text
}

/// Parses a head that the parser of HTTP/1.1 has accepted.
pub(super) fn parse_request(text: &[u8], is_tls: bool) -> Option<Request<()>> {
    let (line, fields) = text.split_at(memchr::memchr(b'\n', text)?);
    let mut words = line.split(|byte| *byte == b' ');
    let method = Method::from_bytes(words.next()?).ok().filter(|method| method != Method::CONNECT)?;
    let target = words.next()?;
    let mut uri =
        Uri::try_from(target).or_else(|_| Uri::try_from(encode_strictly(target))).ok()?.into_parts();
    let Fields { mut headers, accepts_trailers } = Fields::parse(fields)?;
    if let Some(host) = headers.remove(HOST).filter(|host| !host.is_empty()) {
        uri.authority = Some(Authority::try_from(host.as_bytes()).ok()?);
    }
    uri.scheme = uri.authority.is_some().then_some(if is_tls { Scheme::HTTPS } else { Scheme::HTTP });
    if accepts_trailers {
        headers.try_insert(TE, HeaderValue::from_static("trailers")).ok()?;
    }
    let mut request = Request::new(());
    (*request.method_mut(), *request.uri_mut()) = (method, Uri::from_parts(uri).ok()?);
    *request.headers_mut() = headers;
    Some(request)
}

/// Percent-encodes the characters that clients send as they are, and that the `http` crate refuses in a path or a query.
fn encode_strictly(target: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(target.len());
    for byte in target {
        if b"\"<>`".contains(byte) {
            encoded.extend_from_slice(percent_encoding::percent_encode_byte(*byte).as_bytes());
        } else {
            encoded.push(*byte);
        }
    }
    encoded
}

pub(super) fn parse_trailers(text: &[u8]) -> Option<HeaderMap> {
    Fields::parse(text).map(|fields| fields.headers)
}

/// The lines that are not empty, without their ends.
fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    let lines =
        memchr::memchr_iter(b'\n', text).map(move |end| &text[std::mem::replace(&mut start, end + 1)..end]);
    lines.map(|line| line.strip_suffix(b"\r").unwrap_or(line)).filter(|line| !line.is_empty())
}

/// The fields of a section, without those that concern only one connection (RFC 9113 section 8.2.2).
struct Fields {
    headers: HeaderMap,
    /// Whether `TE` lists `trailers`.
    accepts_trailers: bool,
}

impl Fields {
    fn parse(text: &[u8]) -> Option<Self> {
        let mut fields = Self { headers: HeaderMap::with_capacity(USUAL_FIELDS), accepts_trailers: false };
        let mut has_coding = false;
        let mut options = Vec::new();
        for line in lines(text) {
            let colon = line.iter().position(|byte| *byte == b':')?;
            let (name, value) =
                (HeaderName::from_bytes(&line[..colon]).ok()?, line[colon + 1..].trim_ascii());
            let mut elements = value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
            match name.as_str().as_bytes() {
                b"te" => {
                    fields.accepts_trailers |=
                        elements.any(|coding| coding.eq_ignore_ascii_case(b"trailers"));
                }
                b"connection" => {
                    options.extend(elements.filter_map(|option| HeaderName::from_bytes(option).ok()));
                }
                // The data of any other coding would reach the peer as if it were the content.
                b"transfer-encoding" if !value.eq_ignore_ascii_case(b"chunked") => return None,
                b"transfer-encoding" => has_coding = true,
                // HTTP/1.1 tolerates the same length twice; nghttp2 does not.
                b"content-length" if fields.headers.contains_key(CONTENT_LENGTH) => {}
                b"keep-alive" | b"proxy-connection" | b"upgrade" => {}
                _ => {
                    fields.headers.try_append(name, HeaderValue::from_bytes(value).ok()?).ok()?;
                }
            }
        }
        for name in options.into_iter().chain(has_coding.then_some(CONTENT_LENGTH)) {
            fields.headers.remove(name);
        }
        Some(fields)
    }
}
