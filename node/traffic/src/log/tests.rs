//! The formats, line by line, and a log whose reader is slow.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::events::EventLog;
use cygnet_base::time::Time;
use cygnet_config::model::{Http, LogFormat, LogTo};

use super::format::{Line, Load, missing};
use super::*;
use crate::clients::ClientTable;
use crate::ending::{By, End, Phase};
use crate::plan::tests::{one_service, plan_of};
use crate::plan::{Registry, ServicePlan};

const BEGUN: u64 = 1_797_974_901_123;

fn service(http: bool) -> Arc<ServicePlan> {
    service_to(LogTo::Stdout, http)
}

fn service_to(to: LogTo, http: bool) -> Arc<ServicePlan> {
    let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
    let mut config = one_service(at(80), &[at(1), at(2)]);
    config.services[0].http = http.then(Http::default);
    config.services[0].log = Some(to);
    Arc::clone(&plan_of(&Registry::new(1), &config, &ClientTable::new(64)).services[0])
}

fn record(kind: Kind) -> Record {
    let ms = |ms| Some(Duration::from_millis(ms));
    Record {
        outcome: None,
        kind,
        id: 0xab_cdef,
        client: "192.0.2.7:51234".parse().unwrap(),
        begun: Time::ZERO,
        ended: Time::ZERO + Duration::from_micros(5_007_250),
        spans: Spans {
            request: ms(10),
            queue: ms(0),
            connect: ms(30),
            response: Some(Duration::from_micros(69_042)),
        },
        server: Some(1),
        retries: 3,
        to_client: 212,
        from_client: 99,
        end: End::NORMAL,
        status: 200,
        tls: "",
    }
}

fn written(service: &ServicePlan, format: LogFormat, record: &Record, client_text: ClientText<'_>) -> String {
    let load = Load { node: 8, service: 4, waiting: 2 };
    let mut out = Vec::new();
    Line { service, upstream: service, record, client_text, load, begun: BEGUN }.write(format, &mut out);
    let line = String::from_utf8(out).unwrap();
    assert!(line.bytes().all(|byte| matches!(byte, b' '..=b'~')), "{line}");
    line
}

/// The line without its timestamp, which depends on the time zone.
fn timeless(line: &str) -> String {
    let (before, rest) = line.split_once('[').unwrap();
    format!("{before}[{}", &rest[rest.find(']').unwrap()..])
}

#[test]
fn lines_of_connections_have_the_fields_of_haproxys_tcplog() {
    let service = service(false);
    let line = |record| timeless(&written(&service, LogFormat::Haproxy, &record, ClientText::default()));
    let usual = record(Kind::Connection);
    assert_eq!(line(usual), "192.0.2.7:51234 [] web web/s1 0/30/5007 212 -- 9/5/5/1/3 0/2");
    let refused = Record {
        server: None,
        spans: Spans::default(),
        end: End::new(By::ServerTimeout, Phase::Queue),
        tls: "TLSv1.3",
        client: "[2001:db8::7]:5".parse().unwrap(),
        ..usual
    };
    assert_eq!(line(refused), "2001:db8::7:5 [] web~ web/<NOSRV> -1/-1/5007 212 sQ 9/5/5/0/3 0/2");
}

#[test]
fn lines_of_requests_have_the_fields_of_haproxys_httplog() {
    let service = service(true);
    let line = |record, request| {
        timeless(&written(
            &service,
            LogFormat::Haproxy,
            &record,
            ClientText { request, ..ClientText::default() },
        ))
    };
    let usual = record(Kind::Request);
    assert_eq!(
        line(usual, b"GET /index.html HTTP/1.1"),
        "192.0.2.7:51234 [] web web/s1 10/0/30/69/5007 200 212 - - ---- 8/4/4/0/3 0/2 \"GET /index.html HTTP/1.1\""
    );
    let broken = Record { status: 0, end: End::new(By::Client, Phase::Response), ..usual };
    let line = line(broken, b"GET /\"#\x1b[2J\xc3\xa9\n HTTP/1.1");
    assert!(line.contains(" -1 212 - - CH-- "), "{line}");
    assert!(line.ends_with(" \"GET /#22#23#1B[2J#C3#A9#0A HTTP/1.1\""), "{line}");
}

#[test]
fn combined_lines_quote_client_text() {
    let service = service(true);
    let client_text =
        ClientText { request: b"GET /a HTTP/1.1", agent: b"Mozilla/5.0 \"\\\x07\"", ..ClientText::default() };
    let line = timeless(&written(&service, LogFormat::Combined, &record(Kind::Request), client_text));
    assert_eq!(line, r#"192.0.2.7 - - [] "GET /a HTTP/1.1" 200 212 "-" "Mozilla/5.0 \x22\x5C\x07\x22""#);
}

#[test]
fn chosen_headers_are_escaped_in_every_format() {
    let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
    let mut config = one_service(at(80), &[at(1), at(2)]);
    let (log_request_headers, log_response_headers) = (vec!["A".into(), "B".into()], vec!["C".into()]);
    config.services[0].http = Some(Http { log_request_headers, log_response_headers, ..Http::default() });
    let plan = plan_of(&Registry::new(1), &config, &ClientTable::new(64));
    let text =
        ClientText { request: b"GET / HTTP/1.1", request_headers: b"\n|\"}\n", ..ClientText::default() };
    for (format, end) in [
        (LogFormat::Json, r#","request_headers":{"B":"|\"}"}}"#),
        (LogFormat::Haproxy, r#" {|#7C#22#7D} {} "GET / HTTP/1.1""#),
        (LogFormat::Combined, r#" "-" "-" "-" "|\x22}" "-""#),
    ] {
        let line = written(&plan.services[0], format, &record(Kind::Request), text);
        assert!(line.ends_with(end), "{line}");
    }
}

#[test]
fn json_lines_have_all_fields_and_any_text_round_trips() {
    let service = service(true);
    let client_text = ClientText {
        tls_name: b"www.example.org",
        request: b"GET /a?b=\"c\" HTTP/1.1",
        agent: "caf\u{e9} \u{1f9a2}\u{9b}31m\u{7f}\\\n".as_bytes(),
        referer: b"\xff",
        ..ClientText::default()
    };
    let record = Record { tls: "TLSv1.3", end: End::new(By::Client, Phase::Data), ..record(Kind::Request) };
    let line = written(&service, LogFormat::Json, &record, client_text);
    let json: serde_json::Value = serde_json::from_str(&line).unwrap();
    let expected = serde_json::json!({
        "time": json["time"], "service": "web", "id": "abcdef", "client": "192.0.2.7", "client_port": 51234,
        "server": "s1", "server_address": "127.0.0.1:2", "request_ms": 10.0, "queue_ms": 0.0, "connect_ms": 30.0,
        "first_byte_ms": 69.042, "total_ms": 5007.25, "bytes_in": 99, "bytes_out": 212, "end": "client", "state": "CD",
        "retries": 3, "tls": "TLSv1.3", "tls_name": "www.example.org", "method": "GET", "path": "/a?b=\"c\"",
        "protocol": "HTTP/1.1", "status": 200, "referer": "\u{fffd}",
        "user_agent": "caf\u{e9} \u{1f9a2}\u{9b}31m\u{7f}\\\n",
    });
    assert_eq!(json, expected);
    let mut out = Vec::new();
    missing(LogFormat::Json, ("web", 7), BEGUN, &mut out);
    let json: serde_json::Value = serde_json::from_slice(&out).unwrap();
    assert_eq!((&json["service"], &json["lines_lost"]), (&"web".into(), &7.into()));
}

#[test]
fn a_worker_drops_and_counts_records_when_the_writer_stalls() {
    const RECORDS: u64 = 20_000;
    let service = service(true);
    // The thread was never started.
    let (_log, mut queues) = Log::new(1);
    let queue = &mut queues[0];
    for n in 0..RECORDS {
        queue.push(
            &service,
            &record(Kind::Request),
            &ClientText { request: b"GET / HTTP/1.1", ..ClientText::default() },
        );
        if n % 100 == 0 {
            queue.tick();
        }
    }
    let lost = service.state.sum(|shard| &shard.unlogged);
    assert!((1..=RECORDS - 7000).contains(&lost), "{lost}");
}

#[test]
fn lost_lines_are_reported_for_each_service() {
    let folder = tempfile::tempdir().unwrap();
    let files = ["one", "two"].map(|name| folder.path().join(name));
    let (log, mut queues) = Log::new(files.len());
    for (file, queue) in files.iter().zip(&mut queues) {
        let service = service_to(LogTo::File(file.clone()), false);
        service.state.shard(0).unlogged.add(5);
        queue.push(&service, &record(Kind::Connection), &ClientText::default());
    }
    // The records of both are there when the thread begins.
    drop(queues);
    let now = Time::ZERO + Duration::from_secs(60);
    let events = EventLog::default();
    log.start(|| WriterContext { clock: Arc::new(move || now), busy: Arc::new(|| 0), events }).unwrap();
    log.stop(Duration::from_secs(20));
    for file in &files {
        let text = std::fs::read_to_string(file).unwrap();
        assert!(text.lines().count() == 2 && text.contains("\"lines_lost\":5"), "{text}");
    }
}
