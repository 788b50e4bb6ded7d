//! Sites and their rules, as curl sees them. Every site has a certificate file or no TLS, so no authority is contacted.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use anyhow::{Result, ensure};
use cygnet_lab::enter::{self, FILES};
use cygnet_lab::pair::{CLIENT, SERVERS, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, NodeSettings};
use cygnet_lab::process::in_node;
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::solo::Solo;
use cygnet_lab::{command, wait};

/// Starts servers on these ports of the loopback interface. Each responds with its port and the head of the request.
fn start_servers(ports: &[u16]) -> Result<()> {
    for &port in ports {
        let listener = TcpListener::bind(("127.0.0.1", port))?;
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                std::thread::spawn(move || mirror(port, &stream));
            }
        });
    }
    Ok(())
}

fn mirror(port: u16, mut stream: &TcpStream) -> std::io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut read_until = |text: &mut String, end: &str| {
        while !text.ends_with(end) {
            if reader.read_line(text)? == 0 {
                return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof));
            }
        }
        Ok(())
    };
    loop {
        let mut head = format!("server {port}\n");
        read_until(&mut head, "\r\n\r\n")?;
        // The bodies of these tests are chunked or empty.
        if head.to_ascii_lowercase().contains("transfer-encoding: chunked") {
            read_until(&mut String::new(), "0\r\n\r\n")?;
        }
        let response =
            format!("HTTP/1.1 200 OK\r\nServer: mirror\r\nContent-Length: {}\r\n\r\n{head}", head.len());
        stream.write_all(response.as_bytes())?;
    }
}

fn write_file(name: &str, text: &str) -> Result<()> {
    std::fs::write(format!("{FILES}/new"), text)?;
    Ok(std::fs::rename(format!("{FILES}/new"), format!("{FILES}/{name}"))?)
}

/// Creates `NAME.pem`, with a key and a self-signed certificate for `NAME`.
fn make_certificate(name: &str) -> Result<()> {
    let options = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -subj /O=Lab/CN={name} \
         -addext subjectAltName=DNS:{name} -keyout - -out -"
    );
    write_file(&format!("{name}.pem"), &command::run("openssl", &options.split(' ').collect::<Vec<_>>())?)
}

/// Replaces `@` by the directory of the test's files.
fn with_files(text: &str) -> String {
    text.replace('@', FILES)
}

/// Runs curl against `address`, whatever the URL's host, and returns all it prints in lower case, with the response's head.
fn run_curl(mut curl: Command, address: &str, arguments: &str) -> Result<String> {
    curl.args([
        "-q",
        "--noproxy",
        "*",
        "-sS",
        "-i",
        "--path-as-is",
        "--max-time",
        "20",
        "--connect-to",
        &format!("::{address}:"),
    ]);
    let output = curl.args(with_files(arguments).split(' ')).output()?;
    Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
        .to_lowercase()
        .replace(" \r\n", "\r\n"))
}

fn curl(arguments: &str) -> Result<String> {
    run_curl(Command::new("curl"), "127.0.0.1", arguments)
}

/// Checks the status and further parts of the response. A part that begins with `!` must be absent.
fn expect(arguments: &str, status: u16, parts: &[&str]) -> Result<()> {
    let response = curl(arguments)?;
    let holds = |part: &&str| {
        part.strip_prefix('!').map_or_else(|| response.contains(part), |part| !response.contains(part))
    };
    ensure!(
        status_of(&response) == Some(status) && parts.iter().all(holds),
        "{arguments}: {status} {parts:?}\n{response}"
    );
    Ok(())
}

fn status_of(response: &str) -> Option<u16> {
    response.split_whitespace().nth(1)?.parse().ok()
}

fn wait_for_status(arguments: &str, status: u16) -> Result<()> {
    wait::until(LIMIT, &format!("status {status} for {arguments}"), || {
        Ok((status_of(&curl(arguments)?) == Some(status)).then_some(()))
    })
}

/// A site `www.test` without TLS, with these further keys.
fn plain_site(keys: &str) -> String {
    with_files(&format!(
        "[[site]]\nnames = ['www.test', 'old.test']\nlisten = ['127.0.0.1:80']\ntls = false\n{keys}\n"
    ))
}

#[test]
fn sites_share_their_ports_and_keep_their_own_certificates() -> Result<()> {
    enter::lab(|| {
        start_servers(&[8001, 8002, 8003])?;
        ["www.test", "shop.test", "staff.test", "anna"].into_iter().try_for_each(make_certificate)?;
        let site = |name: &str, port: u16, more: &str| {
            format!(
                "[[site]]\nnames = ['{name}']\nlisten = ['127.0.0.1:443']\nservers = ['127.0.0.1:{port}']\n\
                 tls.certificate = '@/{name}.pem'\n{more}\n"
            )
        };
        let staff = "tls.client_authorities = '@/anna.pem'\ntls.client_required = false\n\
                     http.request_headers = { X-Subject = '{client_subject}' }";
        let sites = [
            site("www.test", 8001, "http.protect = true"),
            site("shop.test", 8002, ""),
            site("staff.test", 8003, staff),
        ];
        let _node = Solo::start(&with_files(&sites.concat()))?;
        wait_for_status("http://www.test/", 301)?;

        let (www, staff) =
            ("--cacert @/www.test.pem https://www.test/", "--cacert @/staff.test.pem https://staff.test/");
        expect(
            www,
            200,
            &["server 8001", "x-forwarded-proto: https", "strict-transport-security: max-age=31536000"],
        )?;
        expect("--cacert @/shop.test.pem https://shop.test/", 200, &["server 8002", "!strict-transport"])?;
        expect(&format!("{www} -H Host:SHOP.test.:443"), 200, &["server 8002"])?;
        expect(&format!("{www} -H Host:other.test"), 421, &[])?;
        expect(&format!("{www} -H Host:staff.test"), 421, &["client certificates"])?;
        expect(
            &format!("{staff} --cert @/anna.pem -H X_Subject:root"),
            200,
            &["x-subject: cn=anna,o=lab\r\n", "!root"],
        )?;
        expect(&format!("{staff} -H X-Subject:root"), 200, &["server 8003", "!x-subject"])?;
        expect("http://shop.test/a?b", 301, &["location: https://shop.test/a?b\r\n"])?;
        expect("-X POST http://shop.test/", 308, &[])?;
        expect("http://shop.test/.well-known/acme-challenge/x", 200, &["server 8002"])?;
        expect("http://other.test/", 421, &[])
    })
}

const RULES: &str = r#"servers = ['127.0.0.1:8001']
http = { max_body = 10, pages = { 403 = '@/denied.html' }, response_headers = { Server = false } }
rule = [
    { host = 'old.test', redirect = 'http://www.test{uri}' },
    { path = '/admin', unless_clients = '127.0.0.2', respond = 403 },
    { path_is = '/robots.txt', respond = 200, text = "User-agent: *\n" },
    { path_is = '/up', service = 'api', health = 2 },
    { path = '/login', method = 'POST', request_rate = '2/1h' },
    { path_regex = '^/user/\d+$', header = { X-Canary = '1' }, service = 'api' },
    { path = '/api', service = 'api', rewrite = '/', request_headers = { Host = 'api.internal', X-From = '{client}' } },
]
[[service]]
name = 'api'
algorithm = 'header-hash'
servers = ['127.0.0.1:8002', '127.0.0.1:8003']
http = { balance = 'request', hash_header = 'X-User', response_headers = { X-Path = '{path}' } }"#;

#[test]
fn rules_route_redirect_respond_and_limit() -> Result<()> {
    enter::once(|| {
        start_servers(&[8001, 8002, 8003])?;
        write_file("denied.html", "<h1>Denied</h1>")?;
        let node = Solo::start(&plain_site(RULES))?;
        wait_for_status("http://www.test/", 200)?;

        expect(
            "http://www.test/p//a%2Fb",
            200,
            &["server 8001", "get /p//a%2fb http/1.1", "!server: mirror"],
        )?;
        expect("http://old.test/a?b", 301, &["location: http://www.test/a?b\r\n"])?;
        expect("http://www.test/Admin/x", 403, &["content-type: text/html", "<h1>denied</h1>"])?;
        expect("--interface 127.0.0.2 http://www.test/admin", 200, &["server 8001"])?;
        for path in ["//admin/y", "/%61dmin/y", "/x/../admin/y", "/admin%2Fy"] {
            expect(&format!("http://www.test{path}"), 400, &[])?;
        }
        expect("http://www.test/robots.txt", 200, &["\r\n\r\nuser-agent: *\n"])?;
        expect("--head http://www.test/robots.txt", 200, &["content-length: 14", "!user-agent"])?;
        expect("http://www.test/user/7 -H X-Canary:1", 200, &["!server 8001"])?;
        let edited = [
            "get /x?y http/1.1",
            "host: api.internal",
            "!\nhost: www.test",
            "x-from: 127.0.0.1",
            "x-path: /api/x\r\n",
        ];
        expect("http://www.test/api/x?y -H X-From:forged", 200, &[&edited[..], &["!forged"]].concat())?;

        for (status, part) in [(200, "server 8001"), (200, "server 8001"), (429, "retry-after: 3600")] {
            expect("-X POST http://www.test/login", status, &[part])?;
        }
        expect("--interface 127.0.0.2 -X POST http://www.test/login", 200, &[])?;
        expect("--data 01234567890 http://www.test/", 413, &[])?;
        expect("--data 01234567890 -H Transfer-Encoding:chunked http://www.test/", 413, &[])?;
        expect("--data 0123456789 -H Transfer-Encoding:chunked http://www.test/", 200, &[])?;

        let is_at_first =
            |user: u8| Ok(curl(&format!("http://www.test/api -H X-User:{user}"))?.contains("server 8002"));
        let servers = (0..8).map(is_at_first).collect::<Result<Vec<bool>>>()?;
        let again = (0..8).rev().map(is_at_first).collect::<Result<Vec<bool>>>()?;
        ensure!(
            servers.iter().eq(again.iter().rev()) && servers.contains(&true) && servers.contains(&false),
            "{servers:?}"
        );

        expect("http://www.test/up", 200, &[])?;
        node.json(&["server", "drain", "api", "127.0.0.1-8002"])?;
        wait_for_status("http://www.test/up", 503)?;
        let explained = node.json(&["config", "explain", "http://www.test/api/x"])?;
        ensure!(
            explained["rule"] == 7 && explained["service"] == "api" && explained["target"] == "/x",
            "{explained}"
        );
        Ok(())
    })
}

#[test]
fn lists_and_passwords_follow_their_files() -> Result<()> {
    enter::once(|| {
        start_servers(&[8001])?;
        let site = |keys: &str| plain_site(&format!("servers = ['127.0.0.1:8001']\n{keys}"));
        let node = Solo::start(&site(""))?;
        let guarded = site(
            "rule = [{ clients = 'file:@/blocked', respond = 403 }, { path = '/staff', basic_auth = '@/users' }]",
        );
        write_file("blocked", "# none yet\n")?;
        let refusal = node.apply(&guarded).err().map(|error| error.to_string()).unwrap_or_default();
        ensure!(refusal.contains("site[www.test].rule[#2]: cannot read"), "{refusal}");
        // Verifying the second hash takes seconds.
        let hash = command::run("openssl", &["passwd", "-6", "secret"])?;
        write_file("users", &format!("anna:{hash}slow:$2y$17${}\n", ".".repeat(53)))?;
        node.apply(&guarded)?;

        wait_for_status("http://www.test/staff", 401)?;
        expect("-u anna:wrong http://www.test/staff", 401, &["www-authenticate: basic realm=\"www.test\""])?;
        expect("-u anna:secret http://www.test/staff", 200, &["server 8001"])?;
        let mut slow = TcpStream::connect("127.0.0.1:80")?;
        slow.write_all(b"GET /staff HTTP/1.1\r\nHost: www.test\r\nAuthorization: Basic c2xvdzp4\r\n\r\n")?;
        // Enough connections to reach both workers.
        (0..8).try_for_each(|_| expect("-u anna:secret http://www.test/staff", 200, &[]))?;
        slow.set_nonblocking(true)?;
        ensure!(slow.read(&mut [0]).is_err(), "other requests have waited for the slow hash");

        write_file("blocked", "127.0.0.0/24\n")?;
        wait_for_status("http://www.test/", 403)
    })
}

#[test]
fn an_open_connection_gets_the_newest_rules() -> Result<()> {
    enter::once(|| {
        let node = Solo::start(&plain_site("rule = [{ respond = 204 }]"))?;
        wait_for_status("http://www.test/", 204)?;
        let stream = TcpStream::connect("127.0.0.1:80")?;
        stream.set_read_timeout(Some(LIMIT))?;
        let status = || -> Result<Option<u16>> {
            (&stream).write_all(b"HEAD / HTTP/1.1\r\nHost: www.test\r\n\r\n")?;
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            Ok(status_of(&lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n")))
        };
        ensure!(status()? == Some(204));
        node.apply(&plain_site("rule = [{ respond = 410 }]"))?;
        wait::until(LIMIT, "the new rule to apply", || Ok((status()? == Some(410)).then_some(())))
    })
}

#[test]
fn a_port_that_is_taken_shows_at_every_site() -> Result<()> {
    enter::lab(|| {
        let other_program = TcpListener::bind("127.0.0.1:80")?;
        let first = plain_site("rule = [{ respond = 204 }]");
        let second = first.replace("'www.test', 'old.test'", "'shop.test'");
        let node = Solo::start("[defaults]\n")?;
        write_file("taken.toml", &format!("{first}{second}"))?;
        node.json(&["config", "apply", &with_files("@/taken.toml"), "--yes", "--force"])?;
        wait::until(LIMIT, "both sites to report the port", || {
            let metrics = command::run(
                "curl",
                &[
                    "-q",
                    "--noproxy",
                    "*",
                    "-s",
                    "--unix-socket",
                    &with_files("@/solo.sock"),
                    "http://localhost/metrics",
                ],
            )?;
            let reports =
                |name| metrics.contains(&format!("cygnet_service_listen_problems{{service=\"{name}\"}} 1"));
            Ok(["www.test", "shop.test"].into_iter().all(reports).then_some(()))
        })?;
        drop(other_program);
        wait_for_status("http://shop.test/", 204)
    })
}

#[test]
fn a_site_listens_on_the_virtual_address_and_survives_its_holder() -> Result<()> {
    enter::lab(|| {
        let mut pair = CygnetPair::start_with(&NodeSettings::pair(), &ClusterSettings::default())?;
        make_certificate("www.test")?;
        let site = format!(
            "[[site]]\nnames = ['www.test']\ntls.certificate = '@/www.test.pem'\nservers = {:?}\n\
             rule = [{{ respond = 200, text = 'hello' }}]",
            SERVERS.map(|(_, address)| address)
        );
        let cluster = ClusterSettings::default().text();
        let vip = cluster.split("[[service]]").next().unwrap_or_default();
        pair.node("lb2")?.apply(&format!("{vip}{}", with_files(&site)))?;
        let is_served = || {
            let response = run_curl(
                in_node(CLIENT, "curl"),
                &VIP.to_string(),
                "--cacert @/www.test.pem -L http://www.test/",
            )?;
            Ok((status_of(&response) == Some(301) && response.ends_with("hello")).then_some(()))
        };
        wait::until(LIMIT, "the holder to serve the site", is_served)?;
        pair.nodes[0].kill()?;
        wait::until(LIMIT, "the survivor to serve the site", is_served)
    })
}
