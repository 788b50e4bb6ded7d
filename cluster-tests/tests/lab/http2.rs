//! HTTP/2 with other implementations: curl, h2load, nginx and gRPC's own library.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cygnet_lab::pair::{CLIENT, Pair, VIP};
use cygnet_lab::peers::cygnet::{Cygnet, LIMIT, NodeSettings};
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::solo::Solo;
use cygnet_lab::{command, enter, wait};

const EXAMPLE: &str = include_str!("../../../examples/grpc/cluster.toml");
/// gRPC's library as a server and as a client.
const GRPC: &str = include_str!("http2/grpc_peer.py");
/// Debian's own Python, which has the library.
const PYTHON: &str = "/usr/bin/python3";

/// Runs a shell script in the lab's folder, and returns its output.
fn shell(script: &str) -> Result<String> {
    command::run("sh", &["-ec", &format!("cd {}; {script}", enter::FILES)])
}

fn write_certificate() -> Result<()> {
    let script = "umask 077; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=api.test \
                  -addext subjectAltName=DNS:api.test -keyout key -out crt; cat crt key > api.pem";
    shell(script).map(drop)
}

/// Serves HTTP/1.1 on port 9001, HTTP/2 on 9002, and both over TLS on 9003. Connections end after 50 requests.
fn nginx() -> Result<Process> {
    let files = enter::FILES;
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {files}/{kind};"));
    let text = format!(
        "daemon off; master_process off; pid {files}/nginx.pid; error_log stderr; events {{}}
         http {{ access_log off; {} keepalive_requests 50; client_max_body_size 0;
           server {{
             listen 127.0.0.1:9001; listen 127.0.0.1:9002 http2; listen 127.0.0.1:9003 ssl http2;
             ssl_certificate {files}/crt; ssl_certificate_key {files}/key;
             location = / {{ return 200 \"$server_protocol $scheme\"; }}
             location /files/ {{ root {files}; dav_methods PUT; create_full_put_path on; }}
           }} }}",
        temporary.concat()
    );
    let config = Path::new(files).join("nginx.conf");
    std::fs::write(&config, text)?;
    let mut command = Command::new("nginx");
    command.args(["-e", "stderr", "-c"]).arg(config);
    let process = Process::start("nginx", command)?;
    wait::until(LIMIT, "nginx to listen", || Ok(TcpStream::connect("127.0.0.1:9003").ok()))?;
    Ok(process)
}

/// A service with TLS on port 8443 and one without on 8080, both with this server.
fn services(server: &str) -> String {
    let check = "check = { type = \"http\", contains = \"HTTP/\" }";
    let common =
        format!("http = {{ balance = \"request\" }}\n{check}\nserver = [{{ name = \"s\", {server} }}]\n");
    format!(
        "[[service]]\nname = \"plain\"\nlisten = [\"127.0.0.1:8080\"]\n{common}\
         [[service]]\nname = \"secure\"\nlisten = [\"127.0.0.1:8443\"]\ntls = {{ certificate = \"{}/api.pem\" }}\n{common}",
        enter::FILES
    )
}

#[test]
fn curl_and_h2load_reach_nginx_with_either_version_on_each_side() -> Result<()> {
    enter::lab(|| {
        write_certificate()?;
        shell("head -c 1200000 /dev/urandom > sent")?;
        let _nginx = nginx()?;
        let solo = Solo::start(&services("address = \"127.0.0.1:9001\""))?;
        for (server, seen) in [
            ("address = \"127.0.0.1:9001\"", "HTTP/1.1 http"),
            ("address = \"127.0.0.1:9002\", http2 = true", "HTTP/2.0 http"),
            ("address = \"127.0.0.1:9003\", http2 = true, tls = { insecure = true }", "HTTP/2.0 https"),
        ] {
            solo.apply(&services(server))?;
            wait::until(LIMIT, "the checks to pass", || {
                let list = solo.json(&["server", "list"])?;
                Ok([0, 1].iter().all(|at| list["servers"][at]["health"] == "up").then_some(()))
            })?;
            for (option, url, version) in [
                ("", "https://127.0.0.1:8443", "2"),
                ("--http2-prior-knowledge", "http://127.0.0.1:8080", "2"),
                ("--http1.1", "https://127.0.0.1:8443", "1.1"),
            ] {
                let curl = format!("curl -sSfk -m 30 {option}");
                let response = shell(&format!("{curl} -w ' %{{http_version}}' {url}/"))?;
                ensure!(response == format!("{seen} {version}"), "{server}, {option}: {response}");
                // With a length, and without one.
                for upload in ["sent", "- < sent"] {
                    let script = format!(
                        "rm -f files/f; {curl} {url}/files/f -T {upload}; {curl} {url}/files/f | cmp - sent"
                    );
                    shell(&script).with_context(|| format!("{server}, {option}, {upload}"))?;
                }
            }
            // nginx sends GOAWAY while requests are on their way.
            let report = shell("h2load -n 400 -c 4 -m 10 -T 60 https://127.0.0.1:8443/")?;
            ensure!(report.contains("400 succeeded") && report.contains("400 2xx"), "{server}: {report}");
        }
        Ok(())
    })
}

#[test]
fn a_request_on_a_shared_connection_to_a_dead_machine_is_retried_after_connect_timeout() -> Result<()> {
    enter::lab(|| {
        write_certificate()?;
        let _nginx = nginx()?;
        let _solo = Solo::start(
            "[[service]]\nname = 'web'\nlisten = ['127.0.0.1:8080']\nconnect_timeout = '1s'\n\
             http = { balance = 'request', pool_timeout = '1m' }\n\
             server = [{ name = 'a', address = '127.0.0.1:9001' }, { name = 'b', address = '127.0.0.1:9002', http2 = true }]",
        )?;
        let fetch =
            |count| shell(&format!("for _ in $(seq {count}); do curl -sSf -m 10 127.0.0.1:8080; done"));
        // Each worker gets a connection to both servers.
        ensure!(fetch(30)?.contains("HTTP/2.0"));
        shell(
            "nft 'add table ip lab; add chain ip lab in { type filter hook input priority 0; }; add rule ip lab in tcp dport 9002 drop'",
        )?;
        ensure!(fetch(4)? == "HTTP/1.1 http".repeat(4));
        Ok(())
    })
}

/// Runs the client to its end, and returns its lines.
fn call(scenario: &str) -> Result<String> {
    let output = in_node(CLIENT, PYTHON).current_dir(enter::FILES).args(["-c", GRPC, scenario]).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn grpc_calls_are_balanced_and_survive_an_upgrade_and_a_move() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        write_certificate()?;
        let mut servers = Vec::new();
        for node in ["backend1", "backend2"] {
            let mut server = in_node(node, PYTHON);
            server.args(["-c", GRPC, "serve", node]);
            servers.push(Process::start(&format!("grpc-{node}"), server)?);
        }
        let nodes = NodeSettings::pair().iter().map(Cygnet::start).collect::<Result<Vec<_>>>()?;
        nodes[0].apply(&EXAMPLE.replace("/etc/cygnet", enter::FILES))?;
        wait::until(LIMIT, "the pair to be redundant, with both servers", || {
            let is_well = |node: &Cygnet| {
                let servers = node.get("/v1/servers?service=grpc")?;
                let is_up = (0..2).all(|n| servers["servers"][n]["check"]["state"] == "up");
                anyhow::Ok(is_up && node.command(&["status", "--check"])?.status.success())
            };
            Ok((is_well(&nodes[0])? && is_well(&nodes[1])?).then_some(()))
        })?;
        // lb2 may win the first election. A stream from before the failback would keep that move open, and prevent the upgrade.
        wait::until(LIMIT, "lb1 to hold the address", || {
            Ok((pair.lab.holders(VIP)? == ["lb1"]).then_some(()))
        })?;
        let report = call("kinds")?;
        ensure!(
            report
                == "backend1 backend2\n1000 messages\n3000000 bytes\nNOT_FOUND no such thing\nUNIMPLEMENTED\n",
            "{report}"
        );

        let mut steady = in_node(CLIENT, PYTHON);
        steady.current_dir(enter::FILES).args(["-c", GRPC, "steady"]);
        let mut steady = Process::start("grpc-client", steady)?;
        let connections = |count: usize| {
            let reached = wait::until(LIMIT, &format!("connection {count} of the client"), || {
                Ok((steady.log().matches("connected").count() >= count).then_some(()))
            });
            reached.with_context(|| steady.log())
        };
        connections(1)?;
        nodes[0].json(&["upgrade"])?;
        connections(2)?;
        nodes[0].json(&["switchover", "--to", "lb2", "--yes"])?;
        connections(3)?;
        shell("touch stop")?;
        ensure!(steady.wait_end(LIMIT)?.success(), "{}", steady.log());

        servers.iter_mut().try_for_each(Process::kill)?;
        let report = call("one")?;
        ensure!(report == "UNAVAILABLE no server is available at this moment\n", "{report}");
        Ok(())
    })
}
