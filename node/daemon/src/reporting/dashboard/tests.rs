//! Tests of the dashboard page, and of the restrictions on browsers.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use super::FILES;
use crate::tests::fake::Served;

fn ask(served: &Served, request: &str) -> (String, String) {
    let mut stream = UnixStream::connect(served.socket()).unwrap();
    write!(stream, "{request}\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.to_ascii_lowercase(), body.to_owned())
}

/// The paths of the scripts and styles that a file loads.
fn references(path: &str, text: &str) -> Vec<String> {
    let code = text.lines().filter(|line| !line.contains("@import"));
    let names =
        code.flat_map(|line| line.split('"')).filter(|it| it.ends_with(".css") || it.ends_with(".js"));
    let resolve = |name: &str| {
        let mut segments: Vec<&str> = path.split('/').collect();
        segments.pop();
        for segment in name.split('/') {
            match segment {
                "." => {}
                ".." => drop(segments.pop()),
                _ => segments.push(segment),
            }
        }
        segments.join("/")
    };
    names.map(resolve).collect()
}

#[test]
fn the_page_is_complete_and_may_load_no_external_resources() {
    let served = Served::start();
    let (mut pending, mut loaded) = (vec!["/".to_owned()], BTreeSet::new());
    while let Some(path) = pending.pop() {
        let (head, text) =
            ask(&served, &format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nAccept-Language: en"));
        assert!(head.starts_with("http/1.1 200"), "{path}: {head}");
        assert!(head.contains("default-src 'none'") && head.contains("nosniff"), "{path}: {head}");
        assert!(!text.replace("http://www.w3.org/2000/svg", "").contains("://"), "{path}");
        assert!(!text.contains("innerHTML"), "{path}: names must stay text");
        pending.extend(references(&path, &text).into_iter().filter(|path| loaded.insert(path.clone())));
    }
    assert_eq!(loaded, FILES.iter().map(|(path, _)| (*path).to_owned()).collect());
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
