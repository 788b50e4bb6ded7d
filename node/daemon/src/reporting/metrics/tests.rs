use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};

use cygnet_base::events::Severity;
use cygnet_ha::connections::{Figures, NodeFigures};
use cygnet_ha::vip::AnomalyView;
use cygnet_traffic::tls::Stage;
use tokio::net::TcpListener;

use super::snapshot::Snapshot;
use super::{Wanted, routes, serve_on};
use crate::reporting::status::Status;
use crate::tests::fake::{facts, responses, server, spread_vip, timing};
use crate::tests::generated::assert_current;
use crate::types::facts::{CertificateFacts, NameFacts};
use crate::types::forward::ForwardFacts;
use crate::types::hooks::HookView;

/// Data for every metric.
fn snapshot(wanted: Wanted) -> Snapshot {
    let mut facts = facts();
    let anomaly = AnomalyView {
        name: "replay".into(),
        what: String::new(),
        severity: Severity::Warning,
        count: 3,
        last_ms: 9,
    };
    facts.vips[0] = spread_vip();
    facts.vips[0].wire.anomalies.push(anomaly);
    let certificate =
        CertificateFacts { file: "a\"b.pem".into(), not_after: 1_800_000_000, left_s: 1, stage: Stage::Good };
    facts.services[0].certificates.push(certificate);
    facts.names.push(NameFacts {
        name: "db.example.org".into(),
        for_ms: 61_000,
        withdrawn: false,
        reason: "SERVFAIL".into(),
    });
    let node = NodeFigures {
        node: facts.members[0].id,
        connected: true,
        knows: 7,
        knows_all: true,
        ..NodeFigures::default()
    };
    let connections = Figures { own: 7, nodes: vec![node], ..Figures::default() };
    facts.forward = Some(ForwardFacts { connections, ..ForwardFacts::default() });
    Snapshot {
        status: Status::of(facts),
        servers: vec![server("s1", 11), server("s2", 12)],
        all_timings: vec![timing()],
        responses: responses(),
        hooks: vec![HookView { name: "chat".into(), waiting: 3, ..HookView::default() }],
        wanted,
    }
}

/// Serves the metrics until the test ends.
fn listener() -> SocketAddr {
    let (tell, reported) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            tell.send(listener.local_addr().unwrap()).unwrap();
            serve_on(listener, routes(snapshot)).await
        })
    });
    reported.recv().unwrap()
}

/// The head and body of the response.
fn ask(address: SocketAddr, request: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "{request} HTTP/1.1\r\nhost: lb1\r\nconnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.to_owned(), body.to_owned())
}

/// The rows of docs/reference/metrics.md for the metrics in this text.
fn rows(text: &str) -> Vec<String> {
    let mut lines = text.lines();
    let mut rows = Vec::new();
    while let Some(line) = lines.next() {
        let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) else {
            continue;
        };
        let kind = lines.next().unwrap().rsplit(' ').next().unwrap();
        let labels = lines.next().unwrap().split(['{', ',', '}']).filter_map(|label| label.split_once("=\""));
        let labels: Vec<String> = labels.map(|(label, _)| format!("`{label}`")).collect();
        rows.push(format!("| `{name}` | {kind} | {} | {help} |", labels.join(", ")).replace("|  |", "| |"));
    }
    rows
}

#[test]
fn the_reference_is_current() {
    let (_, text) = ask(listener(), "GET /metrics");
    let table = format!("| name | type | labels | meaning |\n|---|---|---|---|\n{}", rows(&text).join("\n"));
    assert_current("reference/metrics.md", |_| table.clone());
}

#[test]
fn the_metrics_have_the_values_of_the_snapshot() {
    let address = listener();
    let (head, text) = ask(address, "GET /metrics");
    assert!(head.starts_with("HTTP/1.1 200 ") && head.contains("text/plain; version=0.0.4"), "{head}");
    for line in [
        "cygnet_vip_active{vip=\"www\"} 1",
        "cygnet_vip_adverts_discarded_total{vip=\"www\",reason=\"checksum\"} 2",
        "cygnet_vip_anomalies_total{vip=\"www\",kind=\"replay\"} 3",
        "cygnet_server_connected_total{service=\"web\",server=\"s1\"} 1728",
        "cygnet_certificate_expiry_timestamp_seconds{service=\"web\",file=\"a\\\"b.pem\"} 1800000000",
        "cygnet_service_ended_total{service=\"web\",end=\"server\"} 2",
        "cygnet_service_first_byte_seconds_bucket{service=\"web\",le=\"0.0025\"} 0",
        "cygnet_service_first_byte_seconds_bucket{service=\"web\",le=\"0.005\"} 102",
        "cygnet_service_first_byte_seconds_bucket{service=\"web\",le=\"+Inf\"} 102",
        "cygnet_service_first_byte_seconds_sum{service=\"web\"} 0.51",
        "cygnet_service_responses_total{service=\"web\",class=\"2xx\"} 900",
        "cygnet_server_responses_total{service=\"web\",server=\"s1\",class=\"5xx\"} 17",
        "cygnet_verdict 0",
        "cygnet_server_state{service=\"web\",server=\"s1\",state=\"up\"} 1",
        "cygnet_hook_waiting{hook=\"chat\"} 3",
        "cygnet_condition{kind=\"name-unresolved\",subject=\"name db.example.org\",severity=\"warning\"} 1",
        "cygnet_name_failing_seconds{name=\"db.example.org\"} 61",
    ] {
        assert!(text.lines().any(|reported| reported == line), "{line} is not in {text}");
    }
}

/// Prometheus' own judgement of names, units and types. Debian has `promtool` in the package `prometheus`.
#[test]
fn metric_names_follow_the_prometheus_conventions() {
    let mut promtool = Command::new("promtool");
    let piped = promtool.args(["check", "metrics"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut check = piped.spawn().expect("promtool is missing: make deps");
    let address = listener();
    let (_, text) = ask(address, "GET /metrics");
    check.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    let said = String::from_utf8(check.wait_with_output().unwrap().stderr).unwrap();
    // This metric was released before the check existed, so it keeps its name.
    let known = |line: &&str| line.starts_with("cygnet_kernel_behind_milliseconds use base unit");
    let (known, new): (Vec<_>, Vec<_>) = said.lines().partition(known);
    assert_eq!((known.len(), new), (1, Vec::new()), "{text}");
}

#[test]
fn the_metrics_listener_serves_no_other_api_route() {
    let address = listener();
    assert!(ask(address, "GET /v1/status").0.starts_with("HTTP/1.1 404 "));
    assert!(ask(address, "POST /v1/switchover").0.starts_with("HTTP/1.1 404 "));
    assert!(ask(address, "POST /metrics").0.starts_with("HTTP/1.1 405 "));
}

#[test]
fn a_collector_can_leave_out_servers_and_histograms() {
    let address = listener();
    let has = |query: &str| {
        let (_, text) = ask(address, &format!("GET /metrics?{query}"));
        ["cygnet_server_", "_bucket{", "cygnet_service_ended_total"].map(|part| text.contains(part))
    };
    assert_eq!(has("servers=false"), [false, true, true]);
    assert_eq!(has("histograms=false&module=other"), [true, false, true]);
}
