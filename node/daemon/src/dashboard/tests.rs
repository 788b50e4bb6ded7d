//! Tests of the dashboard page, and of the restrictions on browsers.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use crate::tests::fake::Served;

fn ask(served: &Served, request: &str) -> (String, String) {
    let mut stream = UnixStream::connect(served.socket()).unwrap();
    write!(stream, "{request}\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.to_ascii_lowercase(), body.to_owned())
}

#[test]
fn the_page_is_complete_and_may_load_no_external_resources() {
    let served = Served::start();
    let (head, page) = ask(&served, "GET / HTTP/1.1\r\nHost: localhost:8080\r\nAccept-Language: en");
    assert!(head.starts_with("http/1.1 200") && head.contains("default-src 'none'"), "{head}");
    let parts = page.split('"').filter(|part| part.ends_with(".css") || part.ends_with(".js"));
    let parts: Vec<&str> = parts.collect();
    assert_eq!(parts, ["page.css", "graph.js", "page.js"]);
    for part in parts {
        let (head, text) = ask(&served, &format!("GET /{part} HTTP/1.1\r\nHost: localhost"));
        assert!(head.starts_with("http/1.1 200") && head.contains("nosniff"), "{part}: {head}");
        assert!(!text.contains("http://") && !text.contains("https://"), "{part}");
        assert!(!text.contains("innerHTML"), "texts of others must stay texts");
    }
}

#[test]
fn a_browser_can_only_read_and_only_by_the_nodes_own_name() {
    let served = Served::start();
    let (own, _) = ask(&served, "GET /v1/status HTTP/1.1\r\nHost: 127.0.0.1:8080\r\nAccept-Language: en");
    assert!(own.starts_with("http/1.1 200"), "{own}");
    let (led, why) = ask(&served, "GET /v1/status HTTP/1.1\r\nHost: example.org:8080\r\nAccept-Language: en");
    assert!(led.starts_with("http/1.1 403") && why.contains("http://localhost"), "{led}: {why}");
    let body = r#"{"service":"web","server":"s1","admin":"drain","author":"anna"}"#;
    let change = |more: &str| {
        let head =
            format!("POST /v1/servers HTTP/1.1\r\nHost: localhost{more}\r\nContent-Type: application/json");
        let mut stream = UnixStream::connect(served.socket()).unwrap();
        let request = format!("{head}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).unwrap();
        // The body of a refused request may stay unread, and then the connection ends with an error behind the
        // response.
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        String::from_utf8(answer).unwrap()
    };
    let refused = change("\r\nOrigin: http://localhost");
    assert!(refused.starts_with("HTTP/1.1 403") && refused.contains("read-only"), "{refused}");
    assert!(change("").starts_with("HTTP/1.1 200"));
}
