//! Tests of the redirect to HTTPS.

use super::super::Redirects;

/// The response to these bytes, fed in pieces of this length, and whether the connection stays open.
fn answer(text: &str, length: usize) -> (String, bool) {
    let (mut redirects, mut out) = (Redirects::default(), Vec::new());
    let goes_on = text.as_bytes().chunks(length).all(|piece| redirects.respond(piece, &mut out));
    assert_eq!(redirects.held(), 0, "{text}");
    (String::from_utf8(out).expect("text"), goes_on)
}

#[track_caller]
fn leads(text: &str, status: u16, location: &str, goes_on: bool) {
    for length in [1, 7, usize::MAX] {
        let (answer, went_on) = answer(text, length);
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{text}: {answer}");
        assert!(
            answer.contains(&format!("\r\nLocation: {location}\r\nContent-Length: 0\r\n")),
            "{text}: {answer}"
        );
        assert!(answer.ends_with("\r\n\r\n"), "{answer}");
        assert_eq!((went_on, answer.contains("Connection: close\r\n")), (goes_on, !goes_on), "{text}");
    }
}

#[test]
fn a_redirect_keeps_host_and_target_and_drops_the_port() {
    for (host, stays) in [
        ("a.test", "a.test"),
        ("A.test:80", "A.test"),
        ("a.test:", "a.test"),
        ("192.0.2.1:8080", "192.0.2.1"),
        ("[2001:db8::1]:80", "[2001:db8::1]"),
        ("[::1]", "[::1]"),
    ] {
        let get = format!("GET /a//b?c=https://d&e%0d%0a HTTP/1.1\r\nHost: {host}\r\n\r\n");
        leads(&get, 301, &format!("https://{stays}/a//b?c=https://d&e%0d%0a"), true);
    }
    leads("GET http://a.test:80/b HTTP/1.1\r\nHost: a.test\r\n\r\n", 301, "https://a.test/b", true);
    leads("GET http://a.test?b HTTP/1.1\r\nHost: a.test\r\n\r\n", 301, "https://a.test?b", true);
    leads("OPTIONS * HTTP/1.1\r\nHost: a.test\r\n\r\n", 308, "https://a.test", true);
}

#[test]
fn a_redirect_preserves_the_method() {
    leads("HEAD / HTTP/1.1\r\nHost: a\r\n\r\n", 301, "https://a/", true);
    leads("DELETE /x HTTP/1.1\r\nHost: a\r\n\r\n", 308, "https://a/x", true);
    leads("\r\nPOST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n", 308, "https://a/", true);
    // The body that follows is not read.
    leads("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n", 308, "https://a/", false);
    leads("GET / HTTP/1.1\r\nHost: a\r\nConnection: x, Close\r\n\r\n", 301, "https://a/", false);
    leads("GET / HTTP/1.0\r\nHost: a\r\nConnection: keep-alive\r\n\r\n", 301, "https://a/", false);
}

#[test]
fn each_request_of_a_connection_has_its_answer() {
    let three = "GET /1 HTTP/1.1\r\nHost: a\r\n\r\nPUT /2 HTTP/1.1\r\nHost: b\r\n\r\nGET /3 HTTP/1.1\r\nHost: c\r\n\r\n";
    for length in [1, 30, usize::MAX] {
        let (answers, goes_on) = answer(three, length);
        assert!(goes_on);
        let led: Vec<&str> = answers.lines().filter_map(|line| line.strip_prefix("Location: ")).collect();
        assert_eq!(led, ["https://a/1", "https://b/2", "https://c/3"]);
    }
}

#[test]
fn a_request_without_a_valid_host_or_target_is_not_redirected() {
    for request in [
        "GET / HTTP/1.1\r\n\r\n",
        "GET / HTTP/1.0\r\n\r\n",
        "GET / HTTP/1.1\r\nHost:\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: :80\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: a:b\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: a:80:80\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: a;b\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: [::1\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: [::1]x\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: [a]\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n",
        "GET http://b/ HTTP/1.1\r\nHost: a\r\n\r\n",
        "GET /a\rb HTTP/1.1\r\nHost: a\r\n\r\n",
        "GET x HTTP/1.1\r\nHost: a\r\n\r\n",
        "CONNECT a:443 HTTP/1.1\r\nHost: a:443\r\n\r\n",
        "\x16\x03\x01",
    ] {
        let (mut redirects, mut out) = (Redirects::default(), Vec::new());
        assert!(!redirects.respond(request.as_bytes(), &mut out), "{request:?}");
        let answer = String::from_utf8(out).expect("text");
        assert!(
            answer.starts_with("HTTP/1.1 400 Bad Request\r\nConnection: close\r\n"),
            "{request:?}: {answer}"
        );
        assert!(!answer.contains("Location"), "{request:?}: {answer}");
    }
}
