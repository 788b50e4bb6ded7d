//! The port of `[page]`, as its users see it.

use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter::{self, FILES};
use cygnet_lab::page_port::{self, LOGIN, PORT, USERS, named, request};
use cygnet_lab::pair::{BALANCERS, CLIENT, Pair, VIP, front_address};
use cygnet_lab::pebble::{ORDER_LIMIT, Pebble};
use cygnet_lab::peers::cygnet::{self, ClusterSettings, LIMIT, NodeSettings, get};
use cygnet_lab::process::in_node;
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{command, inside, wait};

const VIRTUAL: SocketAddr = SocketAddr::new(VIP, PORT);

fn own(node: &str) -> SocketAddr {
    SocketAddr::new(front_address(node), PORT)
}

fn cluster(more: &str) -> ClusterSettings {
    ClusterSettings { preempt: false, more: more.to_owned(), ..ClusterSettings::default() }
}

/// Waits until the page gets this status for a login; `None`: no response.
fn responds(to: SocketAddr, login: Option<&str>, status: Option<u16>) -> Result<()> {
    wait::until(LIMIT, &format!("status {status:?} for {login:?} at {to}"), || {
        Ok((request(CLIENT, to, "GET /", login).ok().map(|(status, _)| status) == status).then_some(()))
    })
}

fn is_served_by(node: &str) -> Result<()> {
    wait::until(LIMIT, &format!("the page of {node} at the virtual address"), || {
        Ok(page_port::json(CLIENT, VIRTUAL, "/v1/stats")
            .is_ok_and(|stats| stats["node"] == node)
            .then_some(()))
    })
}

/// The entry for `users` that `cygnet access hash` prints.
fn hash(user: &str, password: &str) -> Result<String> {
    let mut command = Command::new(cygnet::program()?);
    let mut child =
        command.args(["access", "hash", user]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    writeln!(child.stdin.take().context("no input")?, "{password}")?;
    Ok(String::from_utf8(child.wait_with_output()?.stdout)?)
}

#[test]
fn the_port_only_reads_needs_the_password_and_limits_each_client_by_itself() -> Result<()> {
    enter::once(|| {
        let all = CygnetPair::start(&cluster(&page_port::table()))?;
        responds(VIRTUAL, Some(LOGIN), Some(200))?;
        for (line, login, status, part) in [
            ("GET /", None, 401, "www-authenticate: Basic"),
            ("GET /v1/status", Some("anna:wrong"), 401, "password"),
            ("GET /metrics", Some("bob:secret"), 401, "password"),
            ("GET /v1/status", Some(LOGIN), 200, "no-store"),
            ("HEAD /metrics", Some(LOGIN), 200, "text/plain"),
            ("GET /v1/connections?by=client", Some(LOGIN), 200, "rows"),
            ("GET /haproxy?stats", Some(LOGIN), 303, "location: /\r"),
            ("GET /v1/config", Some(LOGIN), 403, "does not serve"),
            ("GET /v1/certificates", Some(LOGIN), 403, "does not serve"),
            ("POST /v1/servers", Some(LOGIN), 403, "read-only"),
        ] {
            let (got, response) = request(CLIENT, VIRTUAL, line, login)?;
            ensure!(got == status && response.contains(part), "{line} as {login:?}: {response}");
        }

        let mistype = |number| request("lb2", VIRTUAL, "GET /", Some(&format!("anna:typo{number}")));
        let statuses: Vec<u16> = (0..11).map(|number| Ok(mistype(number)?.0)).collect::<Result<_>>()?;
        ensure!(statuses[..10] == [401; 10] && statuses[10] == 429, "{statuses:?}");
        ensure!(request("lb2", VIRTUAL, "GET /", Some(LOGIN))?.0 == 429);
        let idle =
            inside::call("lb2", || Ok((0..200).map(|_| TcpStream::connect(VIRTUAL)).collect::<Vec<_>>()))?;
        let events = page_port::json(CLIENT, VIRTUAL, "/v1/events")?.to_string();
        ensure!(events.contains(&format!("logins from {} are refused", front_address("lb2"))), "{events}");
        drop(idle);

        let apply = |page: &str| all.node("lb2")?.apply(&cluster(page).text());
        apply(&page_port::table().replace(USERS, &format!("[page.users]\n{}", hash("b.ob", "pä: ss")?)))?;
        responds(VIRTUAL, Some("b.ob:pä: ss"), Some(200))?;
        responds(VIRTUAL, Some(LOGIN), Some(401))?;

        let acl = format!("[[acl]]\nname = 'office'\nentries = ['permit {}']\n", front_address("lb2"));
        let api = format!(
            "[[service]]\nname = 'api'\nlisten = ['{VIP}:8081']\nhttp = {{ balance = 'request' }}\n\
             servers = ['10.1.0.11:8080']\nrule = [{{ path = '/hidden', respond = 200 }}]\n"
        );
        apply(&(page_port::table().replace(USERS, "public = true\nclients = 'office'") + &acl + &api))?;
        responds(VIRTUAL, None, None)?;
        ensure!(request("lb2", VIRTUAL, "GET /v1/stats", None)?.1.contains(r#""public":true"#));
        ensure!(request("lb2", VIRTUAL, "GET /v1/connections", None)?.0 == 403);
        ensure!(request("lb2", VIRTUAL, "GET /v1/failures", None)?.0 == 403);
        let (status, response) = request("lb2", VIRTUAL, "GET /v1/stats?service=api", None)?;
        ensure!(status == 200 && !response.contains("/hidden"), "{response}");
        ensure!(all.node("lb2")?.get("/v1/stats?service=api")?.to_string().contains("/hidden"));

        apply("")?;
        wait::until(LIMIT, "the port to close", || Ok(request("lb2", VIRTUAL, "GET /", None).err().map(drop)))
    })
}

#[test]
fn the_port_serves_without_servers_and_across_an_upgrade_a_drain_and_a_failover() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&cluster(""))?;
        let occupant = inside::call("lb2", || Ok(TcpListener::bind(("0.0.0.0", PORT))?))?;
        let dead = "[[service]]\nname = 'dead'\nlisten = '0.0.0.0:81'\nservers = ['10.1.0.11:1']\ncheck.type = 'tcp'\n";
        all.node("lb1")?.force_apply(&cluster(&(page_port::table() + dead)).text())?;
        let is_named = || {
            Ok::<_, anyhow::Error>(
                get("lb1", "/v1/status")?["reasons"].to_string().contains("page on lb2: it cannot listen"),
            )
        };
        wait::until(LIMIT, "the status to name the occupied port", || Ok(is_named()?.then_some(())))?;
        drop(occupant);
        wait::until(LIMIT, "the status to recover", || Ok((!is_named()?).then_some(())))?;
        for node in BALANCERS {
            wait::until(LIMIT, &format!("the page of {node} to show the dead service"), || {
                let stats = page_port::json(CLIENT, own(node), "/v1/stats").unwrap_or_default();
                let states = ["web", "dead"].map(|name| &named(&stats["services"], name)["state"]);
                Ok((states == ["up", "down"] && stats["services"][2].is_null()).then_some(()))
            })?;
        }

        all.node("lb2")?.json(&["upgrade"])?;
        all.node_mut("lb2")?.ended()?;
        page_port::json(CLIENT, own("lb2"), "/v1/status")?;
        all.redundant()?;

        all.node("lb1")?.json(&["node", "drain", "--yes", "--force"])?;
        is_served_by("lb2")?;
        ensure!(page_port::json(CLIENT, own("lb1"), "/v1/status")?["drained"] == true);
        all.node("lb1")?.json(&["node", "ready"])?;
        all.redundant()?;
        let pids = command::run("ip", &["netns", "pids", "lb2"])?;
        command::signal(
            command::Signal::Kill,
            &pids.lines().filter_map(|pid| pid.parse().ok()).collect::<Vec<_>>(),
        )?;
        all.pair.lab.ip("lb2", "link set eth0 down")?;
        is_served_by("lb1")
    })
}

#[test]
fn the_certificate_comes_from_a_file_from_the_cluster_or_by_acme() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        let pebble = Pebble::start(std::time::Duration::from_secs(90 * 86_400), false)?;
        let all = CygnetPair::start_on(pair, &NodeSettings::encrypted_pair(), &cluster(""))?;
        let text = |certificate: &str| {
            let page =
                page_port::table().replace("tls = false", &format!("tls.certificate = '{certificate}'"));
            cluster(&format!("[service.http]\n{page}{}", pebble.table())).text()
        };
        let (file, trusted) = (format!("{FILES}/lb.pem"), format!("{FILES}/trusted.pem"));
        let make_certificate = || {
            let options = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=lb.test -keyout - -out -";
            let pem = command::run("openssl", &options.split(' ').collect::<Vec<_>>())?;
            std::fs::write(&trusted, &pem)?;
            Ok::<_, anyhow::Error>(std::fs::write(&file, pem)?)
        };
        let both_serve = |source: &str| {
            BALANCERS.into_iter().try_for_each(|node| {
                wait::until(ORDER_LIMIT, &format!("{node} to present the certificate from {source}"), || {
                    std::thread::sleep(std::time::Duration::from_millis(200));
                    let mut curl = in_node(CLIENT, "curl");
                    curl.args([
                        "-q",
                        "--noproxy",
                        "*",
                        "-sf",
                        "--max-time",
                        "10",
                        "-u",
                        LOGIN,
                        "--cacert",
                        &trusted,
                    ]);
                    curl.args(["--connect-to", &format!("::{}", own(node)), "https://lb.test/v1/stats"]);
                    let stats: serde_json::Value =
                        serde_json::from_slice(&curl.output()?.stdout).unwrap_or_default();
                    let shown = &stats["certificates"][0];
                    Ok((shown["source"] == source && shown["services"][0] == "[page]").then_some(()))
                })
            })
        };

        let refused = all.node("lb1")?.try_apply(&text(&file))?;
        ensure!(String::from_utf8_lossy(&refused.stderr).contains("page.tls"), "{refused:?}");
        make_certificate()?;
        all.node("lb1")?.apply(&text(&file))?;
        both_serve("file")?;
        ensure!(request(CLIENT, VIRTUAL, "GET /", None)?.1.contains("https://"));
        make_certificate()?;
        both_serve("file")?;

        make_certificate()?;
        all.node("lb1")?.json(&["certificate", "add", "lb", "--certificate", &file])?;
        all.node("lb1")?.apply(&text("cluster:lb"))?;
        both_serve("cluster")?;
        ensure!(!all.node("lb1")?.command(&["certificate", "remove", "lb", "--yes"])?.status.success());

        std::fs::write(&trusted, pebble.root().to_pem()?)?;
        all.node("lb1")?.apply(&text("acme:lb.test"))?;
        both_serve("acme")
    })
}
