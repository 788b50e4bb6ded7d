//! What a script gets: its parameters, its body, and a worker.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_http3_client::{Connector, Request, frame};
use cygnet_lab::identity::{Identity, Key, NAME};
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::solo::Solo;
use cygnet_lab::{command, enter, wait};
use serde_json::Value;

use super::client::{self, CHUNKED, ensure_body, numbers};
use super::pool::Pool;
use super::{REPORT, ROOT, SITE, SOCKET, get, site, start, write};

/// The type of the frames of HTTP/3 that carry a body.
const DATA: u64 = 0;

fn rule(keys: &str) -> String {
    format!("rule = [{{ files = '{ROOT}', scripts = '/*.php'{keys} }}]")
}

#[test]
fn a_body_of_unknown_length_arrives_whole_in_each_version_of_http() -> Result<()> {
    enter::lab(|| {
        write("index.php", REPORT)?;
        let _pool = Pool::on_socket(2)?;
        let secure = format!(
            "[[site]]\nnames = ['{NAME}']\nlisten = ['127.0.0.1:8443']\nservers = ['unix:{SOCKET}']\n\
             tls.certificate = {:?}\nhttp.http3 = true\n{}\n",
            Identity::make(Key::Ecdsa, Path::new(enter::FILES))?.joint_file,
            rule(", buffer = false"),
        );
        let _node = Solo::start(&(site(&rule(", buffer = false")) + &secure))?;
        let to = SocketAddr::from((Ipv4Addr::LOCALHOST, 8443));
        let mut quic = Connector::new()?.start(Ipv4Addr::UNSPECIFIED.into(), to, NAME)?.establish(LIMIT)?;
        for body in [0, 1, 100_000, 1_500_000].map(numbers) {
            for headers in [&[][..], &[CHUNKED], &[CHUNKED, "Content-Type: application/grpc"]] {
                ensure_body(&client::send(SITE, "PUT /", headers, &body)?.report()?, &body)?;
            }

            std::fs::write("/run/lab/body", &body)?;
            let curl = format!(
                "curl -sSk --http2 -T - --connect-to ::{to} https://{NAME}/index.php < /run/lab/body"
            );
            let report: Value = serde_json::from_str(&command::run("sh", &["-c", &curl])?)?;
            ensure_body(&report, &body)?;
            ensure!(report["params"]["SERVER_PROTOCOL"] == "HTTP/2.0" && report["params"]["HTTPS"] == "on");

            let id = quic.send([Request::post(NAME, "/", b"").encode(), frame(DATA, &body)].concat())?;
            let report: Value = serde_json::from_slice(&quic.wait(LIMIT, |quic| quic.response(id))?.body)?;
            ensure_body(&report, &body)?;
            ensure!(report["params"]["SERVER_PROTOCOL"] == "HTTP/3.0");
        }

        let mut waiting = client::begin(SITE, "PUT /", &["Expect: 100-continue"], 4)?;
        let mut interim = [0; 25];
        waiting.read_exact(&mut interim)?;
        ensure!(&interim == b"HTTP/1.1 100 Continue\r\n\r\n");
        waiting.write_all(b"data")?;
        ensure_body(&client::receive(waiting)?.report()?, b"data")
    })
}

#[test]
fn an_incomplete_body_reaches_no_script_and_occupies_no_worker() -> Result<()> {
    enter::lab(|| {
        write(
            "store.php",
            "<?php file_put_contents('/run/lab/stored', file_get_contents('php://input'), FILE_APPEND);",
        )?;
        let _running = start(&["index.php"], &rule(""))?;
        let mut slow = Vec::new();
        for _ in 0..4 {
            slow.push(client::begin(SITE, "POST /store.php", &[], 8)?);
            slow.last_mut().map(|stream| stream.write_all(b"half")).transpose()?;
        }
        get("/")?.report()?;
        drop(slow);
        ensure!(client::send(SITE, "POST /store.php", &[], b"whole")?.status == 200);
        ensure!(std::fs::read_to_string("/run/lab/stored")? == "whole");
        Ok(())
    })
}

#[test]
fn a_script_gets_its_whole_body_although_its_request_has_ended() -> Result<()> {
    enter::lab(|| {
        let await_go = "while (!file_exists('/run/lab/go')) usleep(10000);";
        let store = "file_put_contents('/run/lab/part', file_get_contents('php://input'));
            rename('/run/lab/part', '/run/lab/stored');";
        write("store.php", &format!("<?php touch('/run/lab/begun'); {await_go} {store}"))?;
        write(
            "early.php",
            &format!("<?php http_response_code(204); echo 'ok'; flush(); {await_go} {store}"),
        )?;
        let _pools = (Pool::on_socket(1)?, Pool::on_port(9000)?);
        let node = Solo::start(&site(&rule("")))?;
        let await_file = |name: &str| {
            wait::until(LIMIT, name, || {
                let path = Path::new(enter::FILES).join(name);
                Ok(std::fs::read(&path).ok().filter(|_| std::fs::remove_file(&path).is_ok()))
            })
        };
        let stores = |body: &[u8]| {
            write("../go", "")?;
            let stored = await_file("stored")?;
            ensure!(stored == body, "{} of {} bytes", stored.len(), body.len());
            await_file("go").map(drop)
        };
        for server in [format!("unix:{SOCKET}"), "127.0.0.1:9000".to_owned()] {
            let site = |keys: &str| {
                site(&format!("{keys}\n{}", rule(""))).replace(&format!("unix:{SOCKET}"), &server)
            };
            for body in [250_000, 8_000_000].map(numbers) {
                node.apply(&site(""))?;
                let mut leaving = client::begin(SITE, "PUT /store.php", &[], body.len())?;
                leaving.write_all(&body)?;
                await_file("begun")?;
                rustix::net::sockopt::set_socket_linger(&leaving, Some(Duration::ZERO))?;
                drop(leaving);
                stores(&body)?;

                ensure!(client::send(SITE, "PUT /early.php", &[], &body)?.status == 204);
                stores(&body)?;

                node.apply(&site("http.response_timeout = '1s'\nhttp.retry = 'unsent'"))?;
                ensure!(client::send(SITE, "PUT /store.php", &[], &body)?.status == 504);
                await_file("begun")?;
                stores(&body)?;
            }
        }
        Ok(())
    })
}

#[test]
fn a_script_runs_for_a_client_that_does_not_wait() -> Result<()> {
    enter::lab(|| {
        write("cron.php", "<?php touch('/run/lab/done');")?;
        let _running = start(&[], &rule(""))?;
        // WordPress starts its scheduled tasks like that.
        drop(client::begin(SITE, "POST /cron.php", &[], 0)?);
        wait::until(LIMIT, "the script to run", || Ok(Path::new("/run/lab/done").exists().then_some(())))
    })
}

#[test]
fn two_workers_serve_many_clients_because_no_connection_is_kept() -> Result<()> {
    enter::lab(|| {
        write("slow.php", "<?php usleep(50000); echo 'done';")?;
        let _running = start(&[], &rule(""))?;
        for _ in 0..3 {
            let clients = [(); 8].map(|()| client::begin(SITE, "GET /slow.php", &[], 0));
            for stream in clients {
                ensure!(client::receive(stream?)?.body == "done");
            }
        }
        Ok(())
    })
}

/// A node whose site has these keys in place of its one server.
fn start_before(servers: &str) -> Result<Solo> {
    Solo::start(&site(&rule("")).replace(&format!("servers = ['unix:{SOCKET}']"), servers))
}

#[test]
fn requests_avoid_a_dead_pool_and_wait_in_the_queue() -> Result<()> {
    enter::lab(|| {
        write(
            "alone.php",
            "<?php echo mkdir('/run/lab/busy') ? 'alone' : 'crowded'; usleep(30000); rmdir('/run/lab/busy');",
        )?;
        let _pool = Pool::on_socket(4)?;
        let _node = start_before(&format!(
            "queue = 10\nserver = [
                {{ name = 'dead', address = 'unix:/run/lab/dead.sock' }},
                {{ name = 'php', address = 'unix:{SOCKET}', max = 1 }},
            ]"
        ))?;
        for stream in [(); 6].map(|()| client::begin(SITE, "POST /alone.php", &[], 0)) {
            let response = client::receive(stream?)?;
            ensure!(response.body == "alone", "{response:?}");
        }
        Ok(())
    })
}

#[test]
fn after_the_crash_of_a_worker_only_an_idempotent_request_is_retried() -> Result<()> {
    enter::lab(|| {
        write(
            "once.php",
            "<?php if (@mkdir('/run/lab/' . $_SERVER['REQUEST_METHOD'])) exec('kill -9 ' . getmypid());",
        )?;
        let _pool = Pool::on_socket(2)?;
        std::os::unix::fs::symlink(SOCKET, "/run/lab/twin.sock")?;
        let _node = start_before(&format!("servers = ['unix:{SOCKET}', 'unix:/run/lab/twin.sock']"))?;
        ensure!(get("/once.php")?.status == 200);
        ensure!(client::send(SITE, "POST /once.php", &[], b"data")?.status == 502);
        Ok(())
    })
}

#[test]
fn a_client_sets_no_parameter_and_its_cookies_arrive() -> Result<()> {
    enter::lab(|| {
        let params = "APP = 'at {host}', HTTP_X_ROLE = '{header.X-Absent}', SERVER_SOFTWARE = false";
        let _running = start(&["index.php"], &rule(&format!(", fastcgi.params = {{ {params} }}")))?;
        let long = format!("X-Long: {}", "v".repeat(40_000));
        let headers = [
            "X-User: anna",
            "X_User: root",
            "X.User: root",
            "X_Other: 1",
            "X-Role: admin",
            "Proxy: http://proxy.test",
            "X-Forwarded-For: 10.0.0.1",
            "X-Forwarded-Host: other.test",
            "Cookie: a=1",
            "Cookie: b=2",
            &long,
            &long.replace("Long", "Longer"),
        ];
        let report = client::send(SITE, "GET /", &headers, b"")?.report()?;
        let params = &report["params"];
        ensure!(params["HTTP_X_USER"] == "anna" && params["APP"] == "at app.test", "{params}");
        for name in ["HTTP_X_OTHER", "HTTP_X_ROLE", "HTTP_PROXY", "SERVER_SOFTWARE"] {
            ensure!(params[name].is_null(), "{name}");
        }
        ensure!(!params.to_string().contains("FORWARDED"), "{params}");
        ensure!(params["HTTP_X_LONG"] == long[8..] && params["HTTP_X_LONGER"] == long[8..]);
        ensure!(report["cookies"] == serde_json::json!({ "a": "1", "b": "2" }), "{}", report["cookies"]);
        let too_long = format!("X-Long: {}", "v".repeat(70_000));
        ensure!(client::send(SITE, "GET /", &[&too_long], b"")?.status == 431);
        Ok(())
    })
}
