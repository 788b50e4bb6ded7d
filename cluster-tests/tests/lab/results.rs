//! The verdict and the rotation follow what real clients get, while every health check passes.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread::{scope, spawn};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::solo::Solo;
use cygnet_lab::{command, enter, wait};
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(40);
/// In place of a status: the server never responds, or closes the connection.
const HANG: u16 = 0;
const CLOSE: u16 = 1;
const BY_REQUEST: &str = "http = { balance = 'request' }";

/// A server whose status can be changed.
struct Server(Arc<AtomicU16>);

impl Server {
    fn start(port: u16, status: u16) -> Result<Self> {
        let (listener, status) = (TcpListener::bind(("127.0.0.1", port))?, Arc::new(AtomicU16::new(status)));
        let server = Self(Arc::clone(&status));
        spawn(move || {
            let mut hanging = Vec::new();
            for mut stream in listener.incoming().flatten() {
                let mut head = [0; 4096];
                // A connect test sends nothing.
                match (stream.read(&mut head).unwrap_or(0), status.load(Ordering::Relaxed)) {
                    (0, _) | (_, CLOSE) => {}
                    (_, HANG) => hanging.push(stream),
                    (_, status) => {
                        let response =
                            format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
                        let _ = stream.write_all(response.as_bytes());
                    }
                }
            }
        });
        Ok(server)
    }

    fn set(&self, status: u16) {
        self.0.store(status, Ordering::Relaxed);
    }
}

/// The status of one request; `None` if it gets none within `timeout`.
fn request(port: u16, timeout: Duration) -> Option<u16> {
    let (mut stream, mut head) = (TcpStream::connect(("127.0.0.1", port)).ok()?, [0; 12]);
    stream.set_read_timeout(Some(timeout)).ok()?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n").ok()?;
    stream.read_exact(&mut head).ok()?;
    std::str::from_utf8(&head[9..]).ok()?.parse().ok()
}

/// A service whose servers are named after their ports, and have these further keys.
fn service(name: &str, port: u16, keys: &str, servers: &[(u16, &str)]) -> String {
    let server = |(port, keys): &(u16, &str)| {
        format!("[[service.server]]\nname = 's{port}'\naddress = '127.0.0.1:{port}'\n{keys}\n")
    };
    let servers = servers.iter().map(server).collect::<Vec<_>>().concat();
    format!("[[service]]\nname = '{name}'\nlisten = ['127.0.0.1:{port}']\n{keys}\n{servers}")
}

/// A hook that writes down each alert and each all-clear.
fn pager() -> String {
    let script = format!("echo $CYGNET_EVENT_KIND $CYGNET_EVENT_SUBJECT >> {}/pager", enter::FILES);
    format!("[[hook]]\nname = 'pager'\nevents = ['alert']\ncommand = ['/bin/sh', '-c', '{script}']\n")
}

fn pages() -> Vec<String> {
    let text = std::fs::read_to_string(Path::new(enter::FILES).join("pager")).unwrap_or_default();
    let mut pages: Vec<String> = text.lines().map(str::to_owned).collect();
    pages.sort();
    pages
}

/// The ejected servers, as `SERVICE SERVER`.
fn ejected(solo: &Solo) -> Result<Vec<String>> {
    let list = solo.json(&["server", "list"])?;
    let servers =
        list["servers"].as_array().context("servers")?.iter().filter(|it| it["ejected"].is_string());
    Ok(servers.map(|it| format!("{} {}", text(&it["service"]), text(&it["name"]))).collect())
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[test]
fn by_default_a_site_takes_out_a_server_that_breaks_connections_but_none_for_a_status() -> Result<()> {
    enter::lab(|| {
        let _servers = [Server::start(9000, 200)?, Server::start(9001, CLOSE)?, Server::start(9002, 500)?];
        let site = |name: &str, port: u16, servers: &[u16]| {
            let servers = Vec::from_iter(servers.iter().map(|port| format!("127.0.0.1:{port}")));
            format!(
                "[[site]]\nname = '{name}'\nnames = ['h']\ntls = false\nlisten = ['127.0.0.1:{port}']\n\
                 servers = {servers:?}\n"
            )
        };
        let sites = [
            site("errs", 8001, &[9000, 9002]),
            site("last", 8002, &[9001]),
            site("breaks", 8003, &[9000, 9001]),
        ];
        let solo = Solo::start(&sites.concat())?;
        let served = |port| (0..20).filter(|_| request(port, LIMIT) == Some(200)).count();
        ensure!((served(8001), served(8002), served(8003)) == (10, 0, 20));
        wait::until(LIMIT, "only the broken server to leave", || {
            Ok((ejected(&solo)? == ["breaks 127.0.0.1-9001"]).then_some(()))
        })?;
        ensure!(served(8001) == 10);
        Ok(())
    })
}

#[test]
fn a_server_that_fails_real_requests_leaves_the_rotation_and_returns_but_the_last_one_stays() -> Result<()> {
    enter::lab(|| {
        let _good = Server::start(9000, 200)?;
        let bad = [Server::start(9001, HANG)?, Server::start(9002, 503)?, Server::start(9003, CLOSE)?];
        let hangs = "max_fails = 1\nhttp = { balance = 'request', response_timeout = '1s' }";
        let solo = Solo::start(
            &[
                "[defaults.service]\nmax_fails = 2\nfail_timeout = '4s'\n".to_owned(),
                service("hangs", 8001, hangs, &[(9000, ""), (9001, "")]),
                service("errs", 8002, "http = {}", &[(9000, "backup = true"), (9002, "")]),
                service("closes", 8003, "", &[(9000, ""), (9003, "")]),
                service("last", 8004, BY_REQUEST, &[(9002, "")]),
            ]
            .concat(),
        )?;
        let served = |port, count| (0..count).filter(|_| request(port, LIMIT) == Some(200)).count();
        ensure!(served(8001, 4) == 4, "the request that finds the hang is retried");
        ensure!((served(8002, 2), served(8003, 4), served(8004, 4)) == (0, 2, 0));
        let expected = ["hangs s9001", "errs s9002", "closes s9003"];
        wait::until(LIMIT, "three servers to leave", || Ok((ejected(&solo)? == expected).then_some(())))?;
        for port in [8002, 8003] {
            // On a slow machine, a trial may be due already.
            ensure!(served(port, 20) >= 19, "port {port}");
        }
        let why = solo.json(&["why", "errs"])?;
        ensure!(why["conditions"].to_string().contains("2 requests in a row failed: status 503"), "{why}");

        bad.iter().for_each(|server| server.set(204));
        wait::until(LIMIT, "them to return", || {
            let are_back = [8001, 8002, 8003].map(|port| (0..2).any(|_| request(port, LIMIT) == Some(204)));
            Ok((are_back == [true; 3] && ejected(&solo)?.is_empty()).then_some(()))
        })?;
        let status = solo.json(&["status"])?;
        ensure!(status["verdict"] == "OK", "{status}");
        Ok(())
    })
}

#[test]
fn a_cookie_client_stays_with_a_drained_server_until_that_only_fails() -> Result<()> {
    enter::lab(|| {
        let own = Server::start(9000, 204)?;
        let _other = Server::start(9001, 200)?;
        let keys = "http = { balance = 'request', cookie = 'server' }";
        let solo = Solo::start(&service("shop", 8001, keys, &[(9000, ""), (9001, "")]))?;
        let jar = format!("{}/cookies", enter::FILES);
        let status = || {
            command::run(
                "curl",
                &[
                    "-s",
                    "--noproxy",
                    "*",
                    "-b",
                    &jar,
                    "-c",
                    &jar,
                    "-w",
                    "%{http_code}",
                    "http://127.0.0.1:8001/",
                ],
            )
        };
        ensure!(status()? == "204");
        solo.json(&["server", "drain", "shop", "s9000"])?;
        for expected in [204, 500, 500, 204] {
            own.set(expected);
            ensure!(status()? == expected.to_string());
        }
        own.set(500);
        wait::until(LIMIT, "the client to leave", || Ok((status()? == "200").then_some(())))
    })
}

#[test]
fn a_service_whose_only_client_fails_raises_an_alert_with_the_cause() -> Result<()> {
    enter::lab(|| {
        let (errs, closes, hangs) =
            (Server::start(9001, 200)?, Server::start(9002, 200)?, Server::start(9003, 200)?);
        let failing = [
            ("abandoned", BY_REQUEST, (9003, ""), "clients give up"),
            ("by-connection", "http = {}", (9001, ""), "status 500"),
            ("by-request", BY_REQUEST, (9001, ""), "status 500"),
            ("tcp", "", (9002, ""), "without a valid response"),
            (
                "timeout",
                "http = { balance = 'request', response_timeout = '100ms' }",
                (9003, ""),
                "no response in time",
            ),
            ("tls", BY_REQUEST, (9001, "tls = { insecure = true }"), "TLS handshake"),
        ];
        let services = failing
            .iter()
            .zip(8001..)
            .map(|((name, keys, server, _), port)| service(name, port, keys, &[*server]));
        let polled = service("polled", 8011, "http = { balance = 'request', test = false }", &[(9003, "")]);
        let solo = Solo::start(&services.chain([polled, pager()]).collect::<String>())?;

        // The client becomes a regular. Otherwise it would look like a scanner.
        wait::holds_for(Duration::from_secs(63), "the client to be served", || {
            let served = (8001..8006).filter(|port| request(*port, LIMIT) == Some(200)).count();
            // On a busy machine, the short timeout may strike.
            Ok(served >= 4)
        })?;
        errs.set(500);
        closes.set(CLOSE);
        hangs.set(HANG);

        let mut polls = Vec::new();
        let alerts = failing.map(|(name, ..)| format!("requests-fail service {name}"));
        wait::until(LIMIT, "the alerts", || {
            scope(|threads| {
                for port in (8001..8007).flat_map(|port| [port; 4]) {
                    threads.spawn(move || request(port, Duration::from_millis(700)));
                }
            });
            let mut poll = TcpStream::connect("127.0.0.1:8011")?;
            poll.write_all(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")?;
            polls.push(poll);
            Ok((pages() == alerts).then_some(()))
        })
        .with_context(|| format!("{:?}", pages()))?;
        let status = solo.json(&["status"])?;
        ensure!(status["verdict"] == "DOWN", "{status}");
        let conditions = status["conditions"].as_array().context("conditions")?;
        let outages: Vec<&Value> = conditions.iter().filter(|it| it["kind"] == "requests-fail").collect();
        ensure!(outages.len() == failing.len(), "{outages:?}");
        for (name, .., cause) in failing {
            let outage =
                outages.iter().find(|it| it["subject"] == format!("service {name}")).context(name)?;
            let what = text(&outage["what"]);
            ensure!(["the only client fails", cause].iter().all(|part| what.contains(part)), "{what}");
        }

        [errs, closes, hangs].iter().for_each(|server| server.set(200));
        wait::until(LIMIT * 2, "only the service without a success to keep its alert", || {
            ensure!((8001..8006).all(|port| request(port, LIMIT) == Some(200)));
            let status = solo.json(&["status"])?;
            let conditions = status["conditions"].as_array().context("conditions")?.iter();
            let outages = conditions.filter(|it| it["kind"] == "requests-fail");
            Ok(outages.map(|it| text(&it["subject"])).eq(["service tls"]).then_some(()))
        })
    })
}

#[test]
fn a_node_at_its_connection_limit_is_down_with_one_alert_and_one_all_clear() -> Result<()> {
    enter::lab(|| {
        let listener = TcpListener::bind("127.0.0.1:9001")?;
        // The server keeps each connection until its client closes it.
        spawn(move || {
            for mut stream in listener.incoming().flatten() {
                spawn(move || stream.read(&mut [0]));
            }
        });
        // 32 connections fit.
        let solo = Solo::start_with_files(&(service("idle", 8001, "", &[(9001, "")]) + &pager()), 320)?;
        let clients = (0..40).map(|_| TcpStream::connect("127.0.0.1:8001")).collect::<Result<Vec<_>, _>>()?;
        let mut expected = vec!["connection-limit node solo"];
        wait::until(LIMIT, "the alert", || Ok((pages() == expected).then_some(())))?;
        let status = solo.json(&["status"])?;
        ensure!(
            status["verdict"] == "DOWN"
                && text(&status["reasons"][0]["what"]).ends_with("service idle has 32"),
            "{status}"
        );
        drop(clients);
        expected.push("connection-limit-cleared node solo");
        wait::until(LIMIT, "the all-clear", || Ok((pages() == expected).then_some(())))
    })
}

#[test]
fn a_lasting_fault_is_a_condition_until_it_is_repaired() -> Result<()> {
    enter::lab(|| {
        let (_server, file) = (Server::start(9001, 200)?, Path::new(enter::FILES).join("password"));
        std::fs::write(&file, "secret")?;
        std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600))?;
        let check = format!(
            "check = {{ type = 'http', interval = '200ms', user = 'u', password = '{}' }}",
            file.display()
        );
        let solo = Solo::start(&service("web", 8001, &check, &[(9001, "")]))?;
        let becomes = |verdict: &str| {
            wait::until(LIMIT, verdict, || {
                Ok(Some(solo.json(&["status"])?).filter(|it| it["verdict"] == verdict))
            })
        };
        std::fs::rename(&file, file.with_extension("gone"))?;
        let status = becomes("DEGRADED")?;
        ensure!(status["conditions"][0]["kind"] == "node-impaired", "{status}");
        std::fs::rename(file.with_extension("gone"), &file)?;
        becomes("OK").map(drop)
    })
}
