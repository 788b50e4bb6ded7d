//! Sends generated requests through Cygnet and through nginx with Debian's settings for PHP, and compares what the script
//! gets. `docs/reference/fastcgi.md` lists the differences that [`without_differences`] removes.

use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::process::Process;
use cygnet_lab::random::Random;
use cygnet_lab::{enter, wait};
use serde_json::Value;

use super::client::{self, CHUNKED, numbers};
use super::{ROOT, SITE, SOCKET, start, write};

const REQUESTS: usize = 500;
const METHODS: [&str; 8] = ["GET", "GET", "POST", "POST", "PUT", "DELETE", "OPTIONS", "PROPFIND"];
/// Each of them may have a rest after it.
const SCRIPTS: [&str; 6] =
    ["/index.php", "/a.php", "/%61.php", "//a.php", "/dir/b.php", "/dir/%C3%A4%20b.php"];
const ROUTES: [&str; 6] = ["/", "/dir/", "/2024/hello/", "/missing.png", "/caf%C3%A9", "/a%20b/c"];
const SEGMENTS: [&str; 13] = [
    "/",
    "/x",
    "/x.php",
    "/x.jpg",
    "//y",
    "/%20",
    "/a+b",
    "/%2F",
    "/%25",
    "/%3F%23",
    "/;p=1",
    "/.git",
    "/%E2%82%AC",
];
const QUERIES: [&str; 7] = ["", "", "?", "?a=1&b=2", "?a=%20+%26&a[]=2", "?x?y=/../", "?-s"];
const HEADERS: [&str; 14] = [
    "Accept: text/html, */*;q=0.8",
    "accept-LANGUAGE: de",
    "Cookie: a=1; b=%20",
    "Content-Type: application/x-www-form-urlencoded",
    "Authorization: Basic YW5uYTpzZWNyZXQ=",
    "X-Empty:",
    "X-Spaces:   a  b  ",
    "X-Text: grüß \"x\"",
    "X_Underscore: 1",
    "X.Dot: 1",
    "Proxy: http://proxy.test",
    "If-None-Match: \"a\"",
    "Range: bytes=0-1",
    "Script-Filename: /etc/passwd",
];
const LENGTHS: [usize; 8] = [0, 0, 0, 1, 127, 65_535, 65_536, 300_000];

fn start_nginx(address: SocketAddr) -> Result<Process> {
    let temporary = ["client_body", "fastcgi", "proxy", "uwsgi", "scgi"]
        .map(|it| format!("{it}_temp_path /run/lab/{it};"));
    let configuration = format!(
        "daemon off; master_process off; user root; pid /run/lab/nginx.pid; events {{}}
        http {{
            access_log off; {}
            server {{
                listen {address}; server_name app.test; root {ROOT}; index index.php;
                location / {{ try_files $uri $uri/ /index.php$is_args$args; }}
                location ~ \\.php(/|$) {{ include /etc/nginx/snippets/fastcgi-php.conf; fastcgi_pass unix:{SOCKET}; }}
            }}
        }}",
        temporary.concat()
    );
    write("../nginx.conf", &configuration)?;
    std::fs::copy("/etc/nginx/fastcgi.conf", "/run/lab/fastcgi.conf")?;
    let mut command = Command::new("nginx");
    command.args(["-e", "stderr", "-c", "/run/lab/nginx.conf"]);
    let process = Process::start("nginx", command)?;
    wait::until(LIMIT, "nginx to listen", || Ok(TcpStream::connect(address).ok()))?;
    Ok(process)
}

fn draw_line(random: &mut Random) -> String {
    let (method, path) = if random.below(4) == 0 {
        // nginx has its index only for these methods.
        (random.one_of(&METHODS[..4]), random.one_of(&ROUTES).to_owned())
    } else {
        let rest: String = (0..random.below(4)).map(|_| random.one_of(&SEGMENTS)).collect();
        (random.one_of(&METHODS), random.one_of(&SCRIPTS).to_owned() + &rest)
    };
    format!("{method} {path}{}", random.one_of(&QUERIES))
}

/// Removes what differs between any two requests, and what is meant to differ.
fn without_differences(mut report: Value) -> Result<Value> {
    let params = report["params"].as_object_mut().context("no parameters")?;
    let of_request = ["REMOTE_PORT", "SERVER_PORT", "REQUEST_TIME", "REQUEST_TIME_FLOAT"];
    let of_framing = ["HTTP_CONNECTION", "HTTP_TRANSFER_ENCODING", "HTTP_CONTENT_LENGTH"];
    for name in [&of_request[..], &of_framing, &["SERVER_SOFTWARE", "REMOTE_USER"]].concat() {
        params.remove(name);
    }
    if params.get("PATH_INFO").is_some_and(|value| value == "") {
        params.remove("PATH_INFO");
    }
    Ok(report)
}

#[test]
fn a_script_gets_the_same_parameters_and_body_as_from_nginx() -> Result<()> {
    enter::lab(|| {
        let rule = format!("rule = [{{ files = '{ROOT}', scripts = '**.php', fallback = '/index.php' }}]");
        let _running = start(&["index.php", "a.php", "dir/index.php", "dir/b.php", "dir/ä b.php"], &rule)?;
        let nginx = SocketAddr::new(SITE.ip(), 8081);
        let _nginx = start_nginx(nginx)?;
        let mut random = Random::of_environment("the requests");
        for _ in 0..REQUESTS {
            let line = draw_line(&mut random);
            let mut headers: Vec<&str> = HEADERS.into_iter().filter(|_| random.below(3) == 0).collect();
            headers.extend((random.below(4) == 0).then_some(CHUNKED));
            let body = numbers(random.one_of(&LENGTHS));
            let [ours, theirs] = [SITE, nginx]
                .map(|to| without_differences(client::send(to, &line, &headers, &body)?.report()?));
            let request = || format!("{line} {headers:?} with {} bytes", body.len());
            let (ours, theirs) = (ours.with_context(request)?, theirs.with_context(request)?);
            ensure!(ours == theirs, "{}\nCygnet: {ours}\nnginx:  {theirs}", request());
            client::ensure_body(&ours, &body)?;
        }
        Ok(())
    })
}
