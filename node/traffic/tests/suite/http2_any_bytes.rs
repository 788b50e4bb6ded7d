//! HTTP/2 with any fields and any bytes. The body is shared with the fuzz target.

#[path = "../../../../cluster-tests/fuzz/bodies/http2.rs"]
#[allow(unreachable_pub, reason = "shared with the fuzz target, where it is a module of a binary")]
mod body;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

const NAMES: [&str; 10] = [
    "host",
    "cookie",
    "content-length",
    "content_length",
    "transfer-encoding",
    "te",
    "a",
    "a:b",
    "",
    ":path",
];
const PIECES: [&str; 16] = [
    "h",
    "0",
    "5",
    "chunked",
    "trailers",
    "/",
    "?",
    "#",
    "*",
    " ",
    ":",
    "\r\n",
    "\n",
    "\0",
    "HTTP/1.1 200",
    "\u{e9}",
];

fn text() -> impl Strategy<Value = String> {
    vec(select(&PIECES[..]), 0..3).prop_map(|pieces| pieces.concat())
}

fn start<'a>(method: &'a str, path: &'a str) -> Vec<(&'a [u8], &'a [u8])> {
    let fields = [(":method", method), (":scheme", "https"), (":path", path), (":authority", "h")];
    fields.map(|(name, value)| (name.as_bytes(), value.as_bytes())).to_vec()
}

proptest! {
    #[test]
    fn any_bytes_cause_no_panic(bytes in vec(any::<u8>(), 0..200), lines in vec(text(), 0..12)) {
        body::http2(&bytes);
        body::http2(lines.concat().as_bytes());
    }

    #[test]
    fn no_field_changes_the_lines_or_the_framing(
        method in select(&["GET", "POST", "OPTIONS", "head"][..]), path in prop_oneof![Just(String::new()), text()],
        more in vec((select(&NAMES[..]), text()), 0..3), has_body: bool,
    ) {
        let path = format!("/{path}");
        let mut fields = start(method, &path);
        fields.extend(more.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())));
        body::request(&fields, has_body);
    }

    #[test]
    fn valid_requests_pass(
        path in "/[a-z%;=/?]{0,12}", more in vec(("x-[a-z]{1,5}|cookie", "[!-~]{1,9}"), 0..9), has_body: bool,
    ) {
        let mut fields = start("POST", &path);
        fields.extend(more.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())));
        prop_assert!(body::request(&fields, has_body));
    }
}
