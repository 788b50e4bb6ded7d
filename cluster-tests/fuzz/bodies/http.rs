//! Any bytes from a client and a server through the HTTP filter. Whatever they are: their pieces do not matter, what
//! goes on is understood again in the same way, and what is not checked goes on unchanged.

use std::net::IpAddr;
use std::sync::Arc;

use cygnet_config::model::{Forwarded, Http};
use cygnet_traffic::http::message::{
    BodyDecoder, CheckedHeaders, ParsedRequest, ParsedResponse, Part, RequestChanges, RequestFacts,
    RequestReader, ResponseReader, cookie,
};
use cygnet_traffic::http::{Filter, HttpPlan, Output, Redirects, Refusal};

/// What came out of a filter.
#[derive(Debug, Default, PartialEq, Eq)]
struct Passed {
    to_server: Vec<u8>,
    to_client: Vec<u8>,
    refused: Option<(u16, &'static str, Vec<u8>)>,
}

fn plan(settings: u8) -> Http {
    let forwarded = match settings & 3 {
        0 => Forwarded::Keep,
        1 => Forwarded::Replace,
        2 => Forwarded::Append,
        _ => Forwarded::IfAbsent,
    };
    let hsts = (settings & 8 != 0).then(|| "max-age=1".to_owned());
    Http { forwarded, lenient: settings & 4 != 0, hsts, ..Http::default() }
}

/// The lengths of the pieces, again and again; no cuts: one piece.
fn pieces<'a>(bytes: &'a [u8], cuts: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    let mut cuts = cuts.iter().cycle();
    let mut rest = bytes;
    std::iter::from_fn(move || {
        let length = cuts.next().map_or(rest.len(), |cut| usize::from(*cut) + 1).min(rest.len());
        let (piece, more) = rest.split_at(length);
        rest = more;
        (!piece.is_empty()).then_some(piece)
    })
}

fn pass(http: &Http, requests: &[u8], responses: &[u8], cuts: &[u8]) -> Passed {
    let client = IpAddr::from([192, 0, 2, 1]);
    let mut filter = Filter::new(&Arc::new(HttpPlan::new(http)), client, true);
    let mut passed = Passed::default();
    let mut out = Output::default();
    let mut step = |filter: &mut Filter, piece: Option<&[u8]>, up: bool| -> Result<(), Refusal> {
        out.clear();
        let result = match (piece, up) {
            (Some(piece), true) => filter.request(piece, &mut out),
            (None, true) => filter.request_end(&mut out),
            (Some(piece), false) => filter.response(piece, &mut out),
            (None, false) => filter.response_end(&mut out),
        };
        out.append_to(
            piece.unwrap_or_default(),
            if up { &mut passed.to_server } else { &mut passed.to_client },
        );
        result
    };
    let mut all = || {
        pieces(requests, cuts).try_for_each(|piece| step(&mut filter, Some(piece), true))?;
        pieces(responses, cuts).try_for_each(|piece| step(&mut filter, Some(piece), false))?;
        step(&mut filter, None, true)?;
        step(&mut filter, None, false)
    };
    let refused = all().err();
    passed.refused = refused.map(|refusal| (refusal.status, refusal.reason, refusal.response));
    passed
}

/// Checks that whole and fragmented input give the same result.
pub fn compare(settings: u8, requests: &[u8], responses: &[u8], cuts: &[u8]) {
    let http = plan(settings);
    let whole = pass(&http, requests, responses, &[]);
    assert_eq!(whole, pass(&http, requests, responses, cuts));
    assert_eq!(whole, pass(&http, requests, responses, &[0]));
    if http.lenient {
        assert_eq!(whole.refused, None, "lenient mode refuses nothing");
        if http.forwarded == Forwarded::Keep {
            assert_eq!(whole.to_server, requests);
        }
    }
}

/// What goes on in strict mode must mean the same to whoever reads it next: the same filter finds nothing more to change.
pub fn again(settings: u8, requests: &[u8]) {
    let http = Http { lenient: false, ..plan(settings) };
    let once = pass(&http, requests, b"", &[]);
    let rule = if http.forwarded == Forwarded::Replace { Forwarded::Replace } else { Forwarded::Keep };
    let twice = pass(&Http { forwarded: rule, ..http }, &once.to_server, b"", &[]);
    assert_eq!(once.to_server, twice.to_server);
}

/// Redirects do not depend on the pieces either, and nothing of a request can end a line of an answer or begin one.
pub fn redirect(requests: &[u8], cuts: &[u8]) {
    let answers = |cuts: &[u8]| {
        let (mut redirects, mut out) = (Redirects::default(), Vec::new());
        let goes_on = pieces(requests, cuts).all(|piece| redirects.respond(piece, &mut out));
        (out, goes_on)
    };
    let (whole, goes_on) = answers(&[]);
    assert_eq!((&whole, goes_on), (&answers(cuts).0, answers(&[0]).1));
    let text = String::from_utf8(whole).expect("text");
    let known = [
        "HTTP/1.1 ",
        "Location: https://",
        "Content-Length: ",
        "Content-Type: ",
        "Date: ",
        "Connection: close",
    ];
    let (mut lines, mut in_body) = (text.split("\r\n").peekable(), false);
    while let Some(line) = lines.next() {
        // What comes after an empty line is the next answer, or the reason of the last one.
        let begins = known.iter().any(|known| line.starts_with(known));
        assert!(begins || line.is_empty() || in_body && lines.peek().is_none(), "{line:?} in {text:?}");
        in_body = line.is_empty();
    }
}

/// Appends a part of a body: its data, and a mark before its trailers.
fn append_body(part: Part<'_>, out: &mut Vec<u8>) {
    match part {
        Part::Data(data) => out.extend_from_slice(data),
        Part::End(trailers) => out.extend([b"<end>", trailers].concat()),
        Part::Head(_) => {}
    }
}

/// The head for a server, which must be a valid request with the same framing.
fn rewrite(request: ParsedRequest<'_>, forwarded: Forwarded, out: &mut Vec<u8>) {
    let checked = CheckedHeaders::new(["a-b"]);
    let changes = RequestChanges {
        target: None,
        removes: &|_| false,
        checked: &checked,
        filters: &|_| false,
        edit: &|_| {},
        buffered: None,
        forwarded,
        client: IpAddr::from([192, 0, 2, 1]),
        is_https: false,
        destination: &|| None,
    };
    let start = out.len();
    request.write(&changes, out);
    match ParsedRequest::parse(&out[start..]) {
        Ok(again) => assert_eq!((again.facts.body, again.method()), (request.facts.body, request.method())),
        // The added headers may exceed a limit.
        Err(fault) => assert_eq!(fault.status, 431, "{}", fault.reason),
    }
    assert!(cookie::tokens(request.lines(), "a").count() <= 8);
}

/// The requests as a service that balances them takes them apart, and whether one was refused.
fn read_requests(requests: &[u8], forwarded: Forwarded, cuts: &[u8]) -> (Vec<u8>, bool) {
    let (mut reader, mut body, mut out) = (RequestReader::default(), None::<BodyDecoder>, Vec::new());
    for piece in pieces(requests, cuts) {
        let mut at = 0;
        while at < piece.len() {
            let result = match &mut body {
                Some(decoder) => {
                    let decoded = decoder.decode(piece, &mut at, &mut |part| append_body(part, &mut out));
                    decoded.map(|is_complete| body = body.take().filter(|_| !is_complete))
                }
                None => {
                    let read = reader.read(piece, &mut at, |request| {
                        rewrite(request, forwarded, &mut out);
                        request.facts.body
                    });
                    read.map(|length| body = length.and_then(BodyDecoder::of_request))
                }
            };
            if result.is_err() {
                return (out, true);
            }
        }
    }
    (out, false)
}

/// The first response as a client would get it, and whether it was refused. Each head must still be valid.
fn read_response(responses: &[u8], cuts: &[u8]) -> (Vec<u8>, bool) {
    let (mut reader, mut out, request) = (ResponseReader::default(), Vec::new(), RequestFacts::default());
    let mut deliver = |part: Part<'_>| {
        let Part::Head(response) = part else { return append_body(part, &mut out) };
        let start = out.len();
        response.write(|_| true, &mut out);
        out.extend_from_slice(b"\r\n");
        if out.len() - start < 60_000 {
            let again = ParsedResponse::parse(&out[start..], &request).expect("a valid head").facts;
            assert_eq!((again.status, again.body), (response.facts.status, response.facts.body));
        }
    };
    let is_refused = pieces(responses, cuts).any(|piece| reader.read(piece, &request, &mut deliver).is_err());
    (out, is_refused)
}

/// Checks that single messages are taken apart in the same way, whole and in fragments.
pub fn messages(settings: u8, requests: &[u8], responses: &[u8], cuts: &[u8]) {
    let read =
        |cuts| (read_requests(requests, plan(settings).forwarded, cuts), read_response(responses, cuts));
    let (whole, fragmented) = (read(&[]), read(cuts));
    assert_eq!(whole.0, fragmented.0);
    // A response in fragments may be refused later, when its first line is complete.
    assert_eq!(whole.1.0, fragmented.1.0);
}

/// Settings, the length of the requests, some cuts; then requests and answers.
pub fn http(bytes: &[u8]) {
    let [settings, length, cuts @ .., _] = bytes else { return };
    let (cuts, rest) = cuts.split_at(cuts.len().min(4));
    let (requests, responses) = rest.split_at(rest.len() * usize::from(*length) / 256);
    compare(*settings, requests, responses, cuts);
    again(*settings, requests);
    redirect(requests, cuts);
    messages(*settings, requests, responses, cuts);
}
