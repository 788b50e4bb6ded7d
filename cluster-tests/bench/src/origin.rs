//! The servers behind the proxy for TCP: one nginx with one worker and two addresses, and its expected responses.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use cygnet_lab::identity::Identity;

use super::load::exchange::Exchange;
use super::peers::Setup;
use super::process::{Alive, Running, find, wait_for};
use super::request::Request;
use super::sandbox::{API_SERVER, BACKLOG, FEATURE_SERVER, SERVERS};
use super::site::features::Feature;
use super::tls::{self, CIPHERS_13, Client};
use super::workload::{Handshake, Protocol};
use super::{application, echo};

/// A file of the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Document {
    pub(super) path: &'static str,
    pub(super) bytes: usize,
}

pub(super) const SMALL: Document = Document { path: "/small", bytes: 71 };
pub(super) const BULK: Document = Document { path: "/bulk", bytes: 8 << 20 };
/// The site's small and large documents.
pub(super) const PAGE: Document = Document { path: "/page", bytes: 512 };
pub(super) const LARGE: Document = Document { path: "/large", bytes: 100 << 10 };
pub(super) const DOWNLOAD: Document = Document { path: "/download", bytes: 1_000_000 };
/// The only document that can be compressed.
pub(super) const TEXT: Document = Document { path: "/text", bytes: 100 << 10 };

impl Document {
    pub(super) fn content(self) -> Vec<u8> {
        if self == TEXT { self.html() } else { self.noise() }
    }

    /// A list of links with random English phrases.
    fn html(self) -> Vec<u8> {
        let words: Vec<_> = include_str!("../../../LICENSE-APACHE").split_whitespace().collect();
        let phrases: Vec<_> = words.windows(6).collect();
        let noise = self.noise();
        let items = noise.as_chunks().0.iter().flat_map(|pair| {
            let id = usize::from(u16::from_le_bytes(*pair));
            let phrase = phrases[id % phrases.len()].join(" ");
            format!("<li class=\"item\"><a href=\"/items/{id}\">{phrase}</a></li>\n").into_bytes()
        });
        items.take(self.bytes).collect()
    }

    /// Bytes without repetition, so that a lost, doubled or moved piece is detected (xorshift, a fixed seed).
    fn noise(self) -> Vec<u8> {
        let mut state = 0x9e37_79b9_7f4a_7c15_u64;
        let mut bytes = Vec::with_capacity(self.bytes);
        while bytes.len() < self.bytes {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            bytes.extend_from_slice(&state.to_le_bytes());
        }
        bytes.truncate(self.bytes);
        bytes
    }
}

/// The response to a path that is no document: the server, the number of the request on its connection, and the
/// `X-Forwarded` headers.
const ECHO: &str =
    "$server_addr:$server_port $connection_requests $http_x_forwarded_for $http_x_forwarded_proto";
/// How long a server or a proxy may take until it responds correctly, also under valgrind.
const START_DEADLINE: Duration = Duration::from_secs(80);
/// How long one fetch may take.
const FETCH_DEADLINE: Duration = Duration::from_secs(5);

/// Starts the servers of a load. Returns those that are programs, and not threads of this one.
pub(super) fn start(setup: &Setup) -> Result<Vec<Running>> {
    if setup.workload.protocol() == Protocol::Udp {
        return echo::start().map(|()| Vec::new());
    }
    let mut servers = vec![start_nginx(setup)?];
    if let Some(feature) = setup.workload.feature() {
        servers.extend(application::start(feature, &setup.shared)?);
    }
    Ok(servers)
}

fn start_nginx(setup: &Setup) -> Result<Running> {
    let folder = &setup.shared;
    let www = folder.join("www");
    fs::create_dir_all(&www).context("cannot make the documents' folder")?;
    for document in [SMALL, BULK, PAGE, LARGE, DOWNLOAD, TEXT] {
        let file = www.join(document.path.trim_start_matches('/'));
        fs::write(file, document.content()).context("cannot write a document")?;
    }
    let config = folder.join("origin.conf");
    fs::write(&config, configuration(setup)).context("cannot write the servers' configuration")?;
    let mut origin = Running::start(
        Command::new(find("nginx")?).arg("-c").arg(&config).arg("-e").arg("stderr"),
        &folder.join("origin.log"),
    )?;
    for server in SERVERS {
        wait_until_serving(&mut origin, server, None)?;
    }
    Ok(origin)
}

/// Waits until a document comes back right from `address`, over TLS if it has an identity, which it must show;
/// `program` must live meanwhile.
pub(super) fn wait_until_serving(
    program: &mut dyn Alive,
    address: &str,
    identity: Option<&Identity>,
) -> Result<()> {
    let address: SocketAddr = address.parse().context("an address")?;
    wait_for_response(program, || fetch(address, identity)).with_context(|| address.to_string())
}

/// Repeats `request` until it succeeds; `program` must live meanwhile.
pub(super) fn wait_for_response(program: &mut dyn Alive, request: impl Fn() -> Result<()>) -> Result<()> {
    let mut last = None;
    let waited = wait_for("a right response", START_DEADLINE, || {
        program.check()?;
        last = request().err();
        Ok(last.is_none().then_some(()))
    });
    match last {
        Some(cause) => waited.context(format!("{cause:#}")),
        None => waited,
    }
}

/// Gets the small document over a connection of its own.
fn fetch(address: SocketAddr, identity: Option<&Identity>) -> Result<()> {
    let exchange = Exchange::get(&Request::bare(SMALL.path).closing(), SMALL);
    let mut stream = TcpStream::connect_timeout(&address, FETCH_DEADLINE).context("connect")?;
    stream.set_read_timeout(Some(FETCH_DEADLINE)).context("time limit")?;
    let Some(identity) = identity else { return exchange.run(&mut stream) };
    let mut stream = Client::new(Handshake::Full13)?.connect(stream)?;
    tls::presented(&stream, &identity.certificate)?;
    exchange.run(&mut stream)
}

fn configuration(setup: &Setup) -> String {
    let folder = setup.shared.display();
    let tls_server = match (setup.workload.feature(), &setup.identity) {
        (Some(Feature::TlsServer), Some(identity)) => format!(
            "    server {{
        listen {FEATURE_SERVER} ssl backlog={BACKLOG};
        ssl_certificate {file};
        ssl_certificate_key {file};
        ssl_protocols TLSv1.3;
        ssl_conf_command Ciphersuites {CIPHERS_13};
        location /feature/ {{ alias {folder}/www/; }}
    }}
",
            file = identity.joint_file.display()
        ),
        _ => String::new(),
    };
    let listen: String = SERVERS
        .iter()
        .chain([&API_SERVER])
        .map(|server| format!("        listen {server} backlog={BACKLOG};\n"))
        .collect();
    format!(
        "daemon off;
pid {folder}/origin.pid;
user root;
worker_processes 1;
error_log stderr error;
events {{
    worker_connections 19900;
    multi_accept on;
}}
http {{
    access_log off;
    sendfile on;
    tcp_nopush on;
    keepalive_requests 1000000000;
    keepalive_timeout 1h;
    client_header_timeout 1h;
    open_file_cache max=16;
    client_body_temp_path {folder}/body;
    proxy_temp_path {folder}/proxy;
    fastcgi_temp_path {folder}/fastcgi;
    uwsgi_temp_path {folder}/uwsgi;
    scgi_temp_path {folder}/scgi;
{tls_server}    server {{
{listen}        root {folder}/www;
        error_page 404 = @echo;
        log_not_found off;
        location = /verify {{
            if ($cookie_session) {{ return 204; }}
            return 401;
        }}
        location @echo {{
            return 200 \"{ECHO}\";
        }}
    }}
}}
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_is_cut_to_the_size_of_its_document() {
        assert_eq!(SMALL.content().len(), 71);
    }

    #[test]
    fn large_response_has_its_size_and_no_repeated_content() {
        let bytes = BULK.content();
        assert_eq!(bytes.len(), BULK.bytes);
        assert!(bytes.chunks(8).skip(1).all(|chunk| chunk != &bytes[..8]));
    }
}
