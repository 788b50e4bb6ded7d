//! The log, the counters and the list of connections, also where rules lead to other services.

use std::path::Path;

use cygnet_config::model::Forwarded;
use cygnet_config::parse_cluster;
use serde_json::{Value, json};

use super::*;
use crate::proxy::ConnectionFilter;

/// A site with a log, whose rules lead to the service `api`.
fn site(log: &Path) -> (Stand, [Origin; 2]) {
    let (mut stand, [own, api]) = balancer();
    let text = format!(
        r#"
        [[site]]
        name = "www"
        names = ["h"]
        listen = ["{}"]
        tls = false
        log = "{}"
        server = [{{ name = "w1", address = "{}" }}]
        http = {{ cookie = "lb", log_request_headers = ["X-Id", "X-None"], log_response_headers = ["X-Cache"] }}
        rule = [
            {{ path = "/api", service = "api", rewrite = "/", response_headers = {{ X-Cache = false }} }},
            {{ path = "/gone", respond = 410, text = "gone" }},
        ]

        [[service]]
        name = "api"
        http = {{ balance = "request", cookie = "lb" }}
        server = [{{ name = "a1", address = "{}" }}]
        "#,
        stand.listen,
        log.display(),
        own.address(),
        api.address()
    );
    stand.config = parse_cluster(&text, "cluster.toml").unwrap();
    stand.apply();
    (stand, [own, api])
}

pub(super) fn logged(file: &Path, count: usize) -> Vec<Value> {
    let read = || std::fs::read_to_string(file).unwrap_or_default();
    wait_for("the log", || read().matches('\n').count() >= count);
    read().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn each_request_is_logged_and_counted_with_its_own_service_and_server() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("www.log");
    let (stand, [own, api]) = site(&file);
    let mut client = stand.client("GET /api/x HTTP/1.1\r\nHost: h\r\nx-id: \"1\"\r\nX-Id: 2\r\n\r\n");
    let request = api.accept().serve("HTTP/1.1 404 Not Found\r\nX-Cache: miss\r\nContent-Length: 0\r\n\r\n");
    assert!(request.head.starts_with("GET /x "), "{request:?}");
    assert_eq!(client.message().header("x-cache"), None);
    client.send(&GET.replace("/ ", "/gone "));
    assert_eq!(client.message().body, "gone");
    client.send(POST);
    own.accept().message();
    assert_eq!(client.message().status(), 502);
    client.send("nonsense\r\n");
    assert_eq!(client.message().status(), 400);
    let lines = logged(&file, 4);
    let summary =
        |line: &Value| json!(["path", "status", "upstream_service", "server", "state"].map(|key| &line[key]));
    assert_eq!(
        lines.iter().map(summary).collect::<Vec<_>>(),
        [
            json!(["/api/x", 404, "api", "a1", "--"]),
            json!(["/gone", 410, null, null, "LR"]),
            json!(["/", 502, null, "w1", "SH"]),
            json!([null, 400, null, null, "PR"]),
        ]
    );
    assert_eq!(lines[0]["request_headers"], json!({ "X-Id": "\"1\", 2" }));
    assert_eq!(lines[0]["response_headers"], json!({ "X-Cache": "miss" }));
    let services = stand.workers.stats().services;
    let counts = |name: &str| {
        let service = services.iter().find(|service| service.name == name).unwrap();
        (service.accepted, service.responses, service.servers[0].responses)
    };
    assert_eq!(counts("www"), (1, [0, 0, 0, 3, 1], [0, 0, 0, 0, 1]));
    assert_eq!(counts("api"), (1, [0, 0, 0, 1, 0], [0, 0, 0, 1, 0]));
}

#[test]
fn two_services_share_one_cookie_without_overwriting_each_other() {
    let folder = tempfile::tempdir().unwrap();
    let (stand, [own, api]) = site(&folder.path().join("www.log"));
    let mut cookie = String::new();
    for (path, origin, is_set) in
        [("/", &own, true), ("/api", &api, true), ("/", &own, false), ("/api", &api, false)]
    {
        let mut client = stand.client(&format!("GET {path} HTTP/1.1\r\nHost: h\r\nCookie: {cookie}\r\n\r\n"));
        origin.accept().serve(&OK.replace("1.1", "1.0"));
        let response = client.message();
        assert_eq!(response.header("set-cookie").is_some(), is_set, "{path} with {cookie}");
        cookie = response
            .header("set-cookie")
            .and_then(|value| value.split(';').next())
            .unwrap_or(&cookie)
            .to_owned();
    }
}

#[test]
fn a_client_is_listed_with_a_server_only_while_it_has_a_request_or_a_tunnel() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("www.log");
    let (stand, [own, api]) = site(&file);
    let (mut client, _server) = stand.warm(&own);
    let listed = || {
        let open = stand.workers.list(&ConnectionFilter::default(), 9);
        open.iter()
            .map(|open| format!("{}/{}", open.service, open.server.as_deref().unwrap_or("-")))
            .collect::<Vec<_>>()
    };
    assert_eq!(listed(), ["www/-"]);
    client.send("GET /api HTTP/1.1\r\nHost: h\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n");
    let mut server = api.accept();
    server.message();
    assert_eq!(listed(), ["api/a1"]);
    server.send("HTTP/1.1 101 OK\r\n\r\n");
    client.head();
    server.send(&"x".repeat(5000));
    client.bytes(5000);
    assert_eq!(listed(), ["api/a1"]);
    let of_server =
        |name: &str| ConnectionFilter { server: Some(name.to_owned()), ..ConnectionFilter::default() };
    assert_eq!(
        [stand.workers.close_matching(&of_server("w1")), stand.workers.close_matching(&of_server("a1"))],
        [0, 1]
    );
    server.expect_end();
    let line = logged(&file, 2).remove(1);
    assert_eq!((&line["status"], &line["end"]), (&json!(101), &json!("operator")), "{line}");
    assert!(line["bytes_out"].as_u64().unwrap() > 5000, "{line}");
}

#[test]
fn a_service_that_balances_connections_counts_its_responses_too() {
    let (stand, [origin]) = running(|http| http.balance = Balance::Connection);
    let (_client, _server) = stand.warm(&origin);
    let mut client = stand.client(GET);
    origin.accept().message();
    assert_eq!(client.message().status(), 502);
    assert_eq!([stand.stats().responses, stand.server_stats(0).responses], [[0, 1, 0, 0, 1]; 2]);
}

#[test]
fn headers_that_the_proxy_adds_do_not_count_as_bytes_from_the_client() {
    const POST: &str = "POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nhello";
    for balance in [Balance::Request, Balance::Connection] {
        let (stand, [origin]) = running(|http| {
            (http.balance, http.forwarded) = (balance, Forwarded::Append);
        });
        let mut client = stand.client(POST);
        let mut server = origin.accept();
        let request = server.message();
        assert_eq!(request.header("x-forwarded-for"), Some("127.0.0.1"));
        server.send("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
        client.message();
        wait_for("the response to be counted", || stand.server_stats(0).to_client > 0);
        assert_eq!(stand.server_stats(0).to_server, POST.len() as u64, "{balance:?}");
    }
}
