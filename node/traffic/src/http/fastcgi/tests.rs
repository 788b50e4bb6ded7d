use std::collections::BTreeMap;

use super::record::{self, END_REQUEST, PARAMS, STDERR, STDOUT};
use super::*;
use crate::http::message::{Part, RequestFacts};

const END: [u8; 16] = [1, END_REQUEST, 0, 1, 0, 8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

fn records(kind: u8, content: &str) -> Vec<u8> {
    let mut out = Vec::new();
    content.as_bytes().chunks(record::CONTENT_MAX).for_each(|piece| record::write(kind, piece, &mut out));
    out
}

/// The response as text, with `$` for its end.
fn read(input: &[u8]) -> (String, Result<(), Failure>) {
    let mut text = Vec::new();
    let result = ResponseReader::new(RequestFacts::default()).read(input, 0, &mut |part| match part {
        Part::Head(head) => head.write(|name| name != b"Date", &mut text),
        Part::Data(data) => text.extend_from_slice(data),
        Part::End(_) => text.push(b'$'),
    });
    (String::from_utf8(text).unwrap().replace("\r\n", "|"), result)
}

fn of_script(stdout: &str) -> (String, Result<(), Failure>) {
    read(&[&records(STDOUT, stdout)[..], &END].concat())
}

/// Reads each record by itself, as php-fpm does.
fn params(call: &ScriptCall<'_>, lines: &str) -> Result<BTreeMap<String, String>, u16> {
    let client = "[::ffff:192.0.2.7]:4711".parse().unwrap();
    let connection = Connection { client, destination: None, is_https: true, protocol: "HTTP/2.0" };
    let mut out = Vec::new();
    let head = format!("GET /a?b=1 HTTP/1.1\r\n{lines}\r\n");
    write_head(call, head.as_bytes(), &connection, &mut out).map_err(|fault| fault.status)?;
    let mut all = BTreeMap::new();
    let mut rest = &out[16..];
    while let [1, PARAMS, 0, 1, high, low, 0, 0, after @ ..] = rest {
        let mut content;
        (content, rest) = after.split_at(u16::from_be_bytes([*high, *low]).into());
        assert_eq!(content.is_empty(), rest.is_empty(), "only the last record is empty");
        while !content.is_empty() {
            let lengths = [(); 2].map(|()| {
                let bytes = content.split_off(..if content[0] < 128 { 1 } else { 4 }).unwrap();
                bytes.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)) & 0x7fff_ffff
            });
            let [name, value] = lengths.map(|it| String::from_utf8_lossy(content.split_off(..it).unwrap()));
            assert_eq!(all.insert(name.to_string(), value.to_string()), None, "{name} is sent twice");
        }
    }
    assert!(rest.is_empty());
    Ok(all)
}

#[test]
fn a_client_can_neither_set_nor_shadow_a_parameter() {
    let configured = vec![("HTTP_X_ROLE", None), ("HTTP_X_ENV", Some(b"prod".to_vec()))];
    let lines = "X-User: a\r\nX_User: b\r\nX.User: c\r\nPROXY: d\r\nX-Role: e\r\nx-env: f\r\nHttps: off\r\n";
    let all = params(&ScriptCall { configured, ..ScriptCall::default() }, lines).unwrap();
    let headers: Vec<_> = all
        .iter()
        .filter_map(|(name, value)| Some(format!("{}={value}", name.strip_prefix("HTTP_")?)))
        .collect();
    assert_eq!(headers, ["HTTPS=off", "X_ENV=prod", "X_USER=a"]);
    assert_eq!([&all["HTTPS"], &all["REMOTE_ADDR"], &all["QUERY_STRING"]], ["on", "192.0.2.7", "b=1"]);
}

#[test]
fn the_lines_of_a_header_are_joined() {
    let all = params(&ScriptCall::default(), "Cookie: a=1\r\nA: x\r\ncookie: b=2\r\na: y\r\n").unwrap();
    assert_eq!([&all["HTTP_COOKIE"], &all["HTTP_A"]], ["a=1; b=2", "x, y"]);
}

#[test]
fn no_parameter_continues_in_the_next_record() {
    for length in [127, 128, 40_000, 65_524] {
        let value = "v".repeat(length);
        let all = params(&ScriptCall::default(), &format!("A: {value}\r\nB: {value}\r\n")).unwrap();
        assert!(all["HTTP_A"] == value && all["HTTP_B"] == value, "{length}");
    }
    assert_eq!(params(&ScriptCall::default(), &format!("A: {}\r\n", "v".repeat(65_525))), Err(431));
}

#[test]
fn the_head_of_a_script_becomes_one_of_http() {
    for (stdout, expected) in [
        ("A: b\r\n\r\nbody", "HTTP/1.1 200 OK|A: b|body$"),
        ("A: b\nstatus: 404 Gone Away\n\n", "HTTP/1.1 404 Gone Away|A: b|$"),
        ("Location: /a\r\n\r\n", "HTTP/1.1 302 Found|Location: /a|$"),
        ("Status: 201\r\nLocation: /a\r\n\r\n", "HTTP/1.1 201 |Location: /a|$"),
        ("\r\nbody", "HTTP/1.1 200 OK|body$"),
        ("Transfer-Encoding: chunked\r\nConnection: close\r\n\r\nbody", "HTTP/1.1 200 OK|body$"),
        ("Content-Length: 2\r\n\r\nbody", "HTTP/1.1 200 OK|Content-Length: 2|bo$"),
        ("Status: 304\r\n\r\nbody", "HTTP/1.1 304 |$"),
    ] {
        assert_eq!(of_script(stdout), (expected.to_owned(), Ok(())), "{stdout}");
    }
}

#[test]
fn a_malformed_line_is_dropped_and_named() {
    let lines = [
        "Content-Type",
        "application/json",
        "X-Debug[0]: 1",
        " c",
        "B: \x01",
        "B: c\rSet-Cookie: d",
        "Content-Length: ",
    ];
    for line in lines {
        let stdout = format!("A: b\r\n{line}\r\nno colon\r\n\r\nbody");
        assert_eq!(of_script(&stdout), ("HTTP/1.1 200 OK|A: b|body$".to_owned(), Ok(())), "{line}");
        let mut reader = ResponseReader::new(RequestFacts::default());
        reader.read(&records(STDOUT, &stdout), 0, &mut |_| {}).unwrap();
        assert_eq!(reader.take_dropped_lines(), Some(DroppedLines { first: line.into(), count: 2 }));
    }
    for status in ["404Not Found", "404 \x01"] {
        assert_eq!(of_script(&format!("Status: {status}\n\n")).0, "HTTP/1.1 404 |$");
    }
}

#[test]
fn a_malformed_head_is_not_delivered() {
    let long = format!("A: {}\r\n\r\n", "v".repeat(70_000));
    let heads = [
        "",
        "A: b\r\n",
        "no header\r\n\r\n",
        "HTTP/1.1 200 OK\r\n\r\n",
        "Status: ok\r\n\r\n",
        "Status: 101\r\n\r\n",
        "Status: 103\r\n\r\n",
        "A: b\r\nContent-Length: 1\0\r\n\r\n",
        "A: b\r\nX-Sendfile: /a\x01\r\n\r\n",
        "Content-Length: 1\r\nContent-Length: 2\r\n\r\n",
        &long,
    ];
    for stdout in heads {
        let (text, result) = of_script(stdout);
        assert!(text.is_empty() && matches!(result, Err(Failure::Invalid(_))), "{stdout:.40}: {text}");
    }
    assert_eq!(read(b"HTTP/1.1 400").1, Err(Failure::Invalid("the server's response is not FastCGI")));
}

#[test]
fn a_body_that_is_cut_off_gets_no_end() {
    let (text, result) = of_script("Content-Length: 9\r\n\r\nbody");
    assert!(text.ends_with("body") && result.is_err(), "{text}");
    let whole = [&records(STDOUT, "\r\nbody")[..], &END].concat();
    assert!((0..whole.len()).all(|length| !read(&whole[..length]).0.ends_with('$')));
}

#[test]
fn only_a_request_without_any_response_counts_as_overloaded() {
    let mut overloaded = END;
    overloaded[12] = 2;
    assert_eq!(read(&overloaded).1, Err(Failure::Overloaded));
    let late = [&records(STDOUT, "\r\nbody")[..], &overloaded].concat();
    assert!(matches!(read(&late).1, Err(Failure::Invalid(_))));
}

#[test]
fn both_ends_of_standard_error_are_kept() {
    let ends = |texts: &[&str]| {
        let mut reader = ResponseReader::new(RequestFacts::default());
        for text in texts {
            reader.read(&records(STDERR, text), 0, &mut |_| panic!("no part")).unwrap();
        }
        [reader.take_stderr(), reader.take_stderr_end()].map(|text| String::from_utf8(text).unwrap())
    };
    let warnings = "w".repeat(4096);
    assert_eq!(ends(&["short"]), ["short", ""]);
    assert_eq!(ends(&[&warnings, "fatal"]), [&warnings, "fatal"]);
    let end = format!("[4101 bytes omitted] {}fatal", &warnings[5..]);
    assert_eq!(ends(&[&warnings, &warnings, &warnings, "fatal"]), [warnings, end]);
}

#[test]
fn a_script_ends_only_with_its_last_record() {
    for response in ["Content-Length: 2\n\nok", "Status: 204\n\n"] {
        let mut reader = ResponseReader::new(RequestFacts::default());
        reader.read(&records(STDOUT, response), 0, &mut |_| {}).unwrap();
        reader.read_rest(&[records(STDOUT, "more"), records(STDERR, "late")].concat());
        assert!(reader.is_complete() && !reader.has_ended());
        assert_eq!(reader.take_stderr(), b"late");
        reader.read_rest(&END);
        assert!(reader.has_ended());
    }
}
