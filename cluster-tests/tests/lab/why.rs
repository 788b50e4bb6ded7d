//! `cygnet why CLIENT` before a pair without an access log.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::process::Stdio;
use std::thread;

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter::{self, FILES};
use cygnet_lab::page_port;
use cygnet_lab::pair::{CLIENT, Pair, VIP, front_address};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, NodeSettings};
use cygnet_lab::process::in_node;
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{command, inside, wait};
use serde_json::Value;

pub(crate) const CUSTOMER: &str = "192.0.2.10";
const SERVER: &str = "10.1.0.11:9000";
/// Nothing listens here.
const CLOSED: &str = "10.1.0.12:9000";

/// A host, a path, the options of curl, the status, and the parts of the explanation.
type Cause<'a> = (&'a str, &'a str, &'a [&'a str], &'a str, &'a [&'a str]);

/// Responds with 500 below `/error`, never below `/slow`, and otherwise with 200.
fn serve(stream: &TcpStream) -> std::io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head)? > 0 {}
    let status = match head.split(' ').nth(1).unwrap_or_default() {
        path if path.starts_with("/slow") => return reader.read_to_end(&mut Vec::new()).map(drop),
        path if path.starts_with("/error") => "500 Internal Server Error",
        _ => "200 OK",
    };
    write!(reader.get_mut(), "HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
}

/// Sites on one port, and services of TCP and UDP. `more` follows them.
fn configuration(more: &str) -> String {
    let vip = ClusterSettings { preempt: false, ..ClusterSettings::default() }.text();
    let vip = vip.split("[[service]]").next().unwrap_or_default();
    let certificate = format!("certificate = '{FILES}/sites.pem'");
    let page = page_port::table();
    format!(
        r#"{vip}{page}
        [[acl]]
        name = "office"
        entries = ["permit 203.0.113.0/24"]

        [[site]]
        name = "www"
        names = ["www.example.org"]
        tls = {{ {certificate} }}
        sticky = "1h"
        server = [{{ name = "www1", address = "{SERVER}" }}]
        rule = [{{ path = "/orders", service = "orders" }}, {{ path = "/slow", service = "reports" }}]
        policy = [
            {{ path = "/admin", basic_auth = "{FILES}/users" }},
            {{ path = "/search", request_rate = "1/1h" }},
            {{ path = "/upload", max_body = "1KiB" }},
        ]

        [[site]]
        name = "staff"
        names = ["staff.example.org"]
        tls = {{ {certificate}, client_authorities = "{FILES}/sites.crt" }}
        servers = ["{SERVER}"]

        [[site]]
        name = "intranet"
        names = ["intranet.example.org"]
        tls = {{ {certificate} }}
        clients = "office"
        servers = ["{SERVER}"]

        [[service]]
        name = "orders"
        http = {{ balance = "request" }}
        server = [{{ name = "orders1", address = "{CLOSED}" }}]

        [[service]]
        name = "reports"
        http = {{ balance = "request", response_timeout = "1s" }}
        server = [{{ name = "reports1", address = "{SERVER}" }}]

        [[service]]
        name = "db"
        listen = ["0.0.0.0:5432"]
        server = [{{ name = "db1", address = "{CLOSED}" }}]

        [[service]]
        name = "dns"
        listen = ["{VIP}:53"]
        transport = "udp"
        server = [{{ name = "dns1", address = "{CLOSED}" }}]
        {more}"#
    )
}

/// Starts the pair, of which lb1 holds the address.
pub(crate) fn start(more: &str) -> Result<CygnetPair> {
    let pair = Pair::build()?;
    let listener = inside::call("backend1", || Ok(TcpListener::bind(SERVER)?))?;
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || serve(&stream));
        }
    });
    let request = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=sites \
         -addext subjectAltName=DNS:*.example.org -keyout {FILES}/sites.key -out {FILES}/sites.crt"
    );
    command::run("openssl", &request.split(' ').collect::<Vec<_>>())?;
    let file = |name: &str| Path::new(FILES).join(name);
    std::fs::write(
        file("sites.pem"),
        [std::fs::read(file("sites.crt"))?, std::fs::read(file("sites.key"))?].concat(),
    )?;
    std::fs::write(file("users"), "anna:$apr1$gkKMdzpp$HmjxmNPPWXJaWX1SJ.rX71\n")?;
    let settings = ClusterSettings { preempt: false, ..ClusterSettings::default() };
    let all = CygnetPair::start_on(pair, &NodeSettings::pair(), &settings)?;
    all.holder_is("lb1")?;
    all.node("lb1")?.force_apply(&configuration(more))?;
    wait::until(LIMIT, "the site", || Ok((curl("www", "/", &[])? == "200").then_some(())))?;
    Ok(all)
}

/// The status that the customer gets from a host below example.org; `000` for none.
pub(crate) fn curl(host: &str, path: &str, options: &[&str]) -> Result<String> {
    let mut curl = in_node(CLIENT, "curl");
    curl.args(["-sgk", "--noproxy", "*", "-m", "15", "-o", "/dev/null", "-w", "%{http_code}"]);
    curl.args(["--connect-to", &format!("::{VIP}:")]).args(options);
    Ok(String::from_utf8(curl.arg(format!("https://{host}.example.org{path}")).output()?.stdout)?)
}

fn handshake_with_old_tls(host: &str) -> Result<()> {
    let mut openssl = in_node(CLIENT, "openssl");
    openssl.args(["s_client", "-tls1_1", "-cipher", "DEFAULT@SECLEVEL=0", "-connect", &format!("{VIP}:443")]);
    let output =
        openssl.args(["-servername", &format!("{host}.example.org")]).stdin(Stdio::null()).output()?;
    ensure!(!output.status.success(), "{output:?}");
    Ok(())
}

/// Waits until a line of `cygnet why` on lb2, the standby, has all these parts. Returns the whole output.
fn says(all: &CygnetPair, client: &str, parts: &[&str]) -> Result<String> {
    let mut text = String::new();
    let found = wait::until(LIMIT, &format!("{parts:?}"), || {
        let output = all.node("lb2")?.command(&["why", client, "-o", "wide"])?;
        ensure!(output.status.success(), "{output:?}");
        text = String::from_utf8(output.stdout)?;
        Ok(text.lines().any(|line| parts.iter().all(|part| line.contains(part))).then_some(()))
    });
    found.with_context(|| text.clone())?;
    Ok(text)
}

#[test]
fn ten_causes_of_one_clients_failures_are_named_on_the_standby() -> Result<()> {
    enter::once(|| {
        let all = start("")?;
        ensure!(curl("www", "/served", &[])? == "200");
        says(&all, CUSTOMER, &["sticky:", CUSTOMER, "server www1 of www"])?;

        let body = "x".repeat(2000);
        ensure!(curl("www", "/search", &[])? == "200");
        let causes: [Cause<'_>; 9] = [
            ("intranet", "/", &[], "403", &["intranet", "403", "the access list of the service denies"]),
            ("www", "/search?q=secret", &[], "429", &["429", "policy 2", "/search", "too many requests"]),
            ("www", "/admin", &["-u", "anna:secret2"], "401", &["401", "policy 1", "password is wrong"]),
            ("staff", "/", &[], "000", &[" staff ", "handshake", "certificate: none was presented"]),
            ("shop", "/", &[], "421", &[":443", "421", "shop.example.org", "no site has this host name"]),
            ("www", "/orders/7", &[], "503", &["503", "rule 1", "server orders1", "Connection refused"]),
            ("www", "/upload", &["-d", &body], "413", &["413", "policy 3", "POST", "`max_body` is 1024"]),
            ("www", "/slow", &[], "504", &["504", "rule 2", "server reports1", "did not respond in time"]),
            ("www", "/error/a;secret", &["--http1.1"], "500", &["500", "server www1", "/error/a"]),
        ];
        for (host, path, options, status, parts) in causes {
            let got = curl(host, path, options)?;
            ensure!(got == status, "{host}{path}: {got}");
            says(&all, CUSTOMER, &[parts, &["lb1"]].concat())?;
        }
        handshake_with_old_tls("intranet")?;
        says(&all, CUSTOMER, &[" intranet ", "handshake", "TLS version is not accepted"])?;
        says(&all, CUSTOMER, &["listed:", "`clients` of intranet"])?;
        says(&all, CUSTOMER, &["limited:", "`request_rate` 1/1h of policy 2 of www"])?;

        all.node("lb1")?.json(&["ban", "add", CUSTOMER, "--for", "1h", "--comment", "guessing"])?;
        ensure!(curl("www", "/", &[])? == "000");
        says(&all, CUSTOMER, &["banned: 192.0.2.10/32", "guessing"])?;
        let text = says(&all, CUSTOMER, &["lb1", "denied", "the client is banned"])?;
        let plain = String::from_utf8(all.node("lb2")?.command(&["why", CUSTOMER])?.stdout)?;
        ensure!(plain.contains("\n  the user or the password is wrong\n"), "{plain}");
        println!("{plain}");
        ensure!(!text.contains("secret") && !text.contains("/served"), "{text}");

        for parts in [&["banned:"][..], &["listed:"], &["limited:"], &["sticky:"], &[CUSTOMER, "/orders/7"]] {
            says(&all, "192.0.2.0/24", parts)?;
        }
        says(&all, "203.0.113.7", &["is not banned"])?;
        says(&all, "2001:db8::1", &["no failure is remembered"])?;
        let mistyped = all.node("lb2")?.command(&["why", "192.0.2.999"])?;
        ensure!(String::from_utf8(mistyped.stderr)?.contains("is no address or network"));
        says(&all, "www", &["vip www", "held by"])?;

        // The users of the page's port are readers.
        let page = SocketAddr::new(front_address("lb2"), page_port::PORT);
        let read = page_port::json(CLIENT, page, "/v1/failures?service=orders")?;
        ensure!(read["failures"][0]["path"] == "/orders/…" && read["failures"][1].is_null(), "{read}");
        Ok(())
    })
}

#[test]
fn tcp_and_udp_are_explained_and_what_no_node_knows_is_named() -> Result<()> {
    enter::lab(|| {
        let kernel = format!(
            "[[service]]\nname = 'fast'\nlisten = ['{VIP}:81']\nforward = 'kernel'\nservers = ['10.1.0.99:9000']"
        );
        let held = format!("[[service]]\nname = 'held'\nlisten = ['{VIP}:82']\nservers = ['{SERVER}']");
        let all = start(&format!("{kernel}\n{held}"))?;
        for node in ["lb1", "lb2"] {
            wait::until(LIMIT, "the database's port", || {
                let stream = inside::call(CLIENT, || Ok(TcpStream::connect((front_address(node), 5432))?));
                Ok(stream.ok().map(|mut stream| drop(stream.read(&mut [0]))))
            })?;
            says(&all, CUSTOMER, &[node, " db ", "TCP", "no server is left"])?;
        }
        inside::call(CLIENT, || Ok(UdpSocket::bind("0.0.0.0:0")?.send_to(b"query", (VIP, 53))?))?;
        says(&all, CUSTOMER, &[" dns ", "UDP", "server dns1", "connection refused"])?;
        says(&all, CUSTOMER, &["failures of fast are not known"])?;

        // An open connection keeps the old process, which still knows its failures.
        let open = inside::call(CLIENT, || Ok(TcpStream::connect((VIP, 82))?))?;
        wait::until(LIMIT, "the connection", || {
            Ok((all.node("lb1")?.get("/v1/connections?service=held&client=192.0.2.10")?["total"] == 1)
                .then_some(()))
        })?;
        let upgraded = all.node("lb1")?.json(&["upgrade"])?;
        says(&all, CUSTOMER, &["lb1", " db ", "no server is left"])?;
        drop(open);

        let successor = upgraded["to"]["pid"].as_u64().context("the new process")?;
        command::signal(command::Signal::Kill, &[u32::try_from(successor)?])?;
        let text = says(&all, CUSTOMER, &["missing: failures through lb1"])?;
        ensure!(text.contains("no server is left"), "{text}");
        Ok(())
    })
}

#[test]
fn a_failed_handshake_is_logged_under_its_site_with_its_reason() -> Result<()> {
    enter::lab(|| {
        let log = format!("{FILES}/wiki.log");
        let wiki = format!(
            "[[site]]\nname = 'wiki'\nnames = ['wiki.example.org']\ntls.certificate = '{FILES}/sites.pem'\n\
             servers = ['{SERVER}']\nlog = '{log}'\nlog_format = 'json'"
        );
        let _all = start(&wiki)?;
        handshake_with_old_tls("wiki")?;
        let line: Value = wait::until(LIMIT, "a line in the log", || {
            Ok(std::fs::read_to_string(&log)
                .ok()
                .and_then(|text| serde_json::from_str(text.lines().next()?).ok()))
        })?;
        ensure!(line["service"] == "wiki" && line["tls_name"] == "wiki.example.org", "{line}");
        ensure!(line["end"] == "refused" && line["cause"] == "handshake", "{line}");
        ensure!(line["tls_error"].as_str().is_some_and(|it| it.contains("TLS version")), "{line}");
        Ok(())
    })
}
