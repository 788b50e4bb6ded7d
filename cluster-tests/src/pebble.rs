//! A certificate authority for ACME in the node `watch`: Debian's Pebble with its name server, behind a relay.
//!
//! The relay can withhold a response, so that a node is killed between a request and its result. It also adds ARI,
//! which Pebble 2.4 lacks.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use openssl::ssl::{Ssl, SslAcceptor, SslContext, SslContextBuilder, SslFiletype, SslMethod, SslVerifyMode};
use openssl::x509::X509;
use serde_json::{Value, json};

use crate::pair::{CLIENT, VIP};
use crate::peers::cygnet::LIMIT;
use crate::probe::unix_ms;
use crate::process::{Process, in_node};
use crate::{command, enter, inside, wait};

/// The node in which the authority runs.
pub const NODE: &str = "watch";
/// The address that [`NODE`] must have.
pub const HOST: &str = "192.0.2.9";
const RELAY: &str = "192.0.2.9:14000";
const PEBBLE: &str = "127.0.0.1:14001";
const MANAGEMENT: &str = "127.0.0.1:15000";
/// How long an order may take on a busy machine: it has some thirty requests, each with a TLS handshake.
pub const ORDER_LIMIT: Duration = Duration::from_secs(90);
/// The URL of the name server's management interface.
pub const NAME_SERVER: &str = "http://192.0.2.9:8055";
/// The identifier and the key of the external account.
pub const EXTERNAL_ACCOUNT: (&str, &str) =
    ("kid-1", "bGFiLW9ubHk_Pz8-Pj5rZXktb2YtdGhlLWV4dGVybmFsLWFjY291bnQ");

/// The running authority. All names resolve to the virtual address.
#[derive(Debug)]
pub struct Pebble {
    process: Process,
    _name_server: Process,
    root: X509,
    relay: Arc<Mutex<Relay>>,
}

#[derive(Debug, Default)]
struct Relay {
    /// The next response for a path with this prefix is withheld.
    trap: Option<&'static str>,
    /// The ARI identifiers that were queried; `None` without ARI. The first one is due at once.
    queried: Option<Vec<String>>,
    /// The `replaces` of each order that had one.
    replaced: Vec<String>,
    /// When Pebble accepted the request for each certificate, in Unix milliseconds.
    finalized: Vec<u64>,
}

fn file(name: &str) -> PathBuf {
    Path::new(enter::FILES).join(name)
}

fn lock(relay: &Mutex<Relay>) -> MutexGuard<'_, Relay> {
    relay.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Pebble {
    /// Starts an authority whose certificates last for `lifetime`.
    ///
    /// # Errors
    /// If Pebble is not installed, or does not respond.
    pub fn start(lifetime: Duration, requires_external_account: bool) -> Result<Self> {
        Self::start_with("127.0.0.1:8053", lifetime, requires_external_account)
    }

    /// Like [`Self::start`], for an authority that looks names up at the `resolver`.
    ///
    /// # Errors
    /// If Pebble is not installed, or does not respond.
    pub fn start_with(resolver: &str, lifetime: Duration, requires_external_account: bool) -> Result<Self> {
        let [certificate, key] = ["pebble.crt", "pebble.key"].map(|name| file(name).display().to_string());
        let options = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=pebble \
             -addext subjectAltName=IP:{HOST} -keyout {key} -out {certificate}"
        );
        command::run("openssl", &options.split_whitespace().collect::<Vec<_>>())?;
        let config = json!({ "pebble": {
            "listenAddress": PEBBLE, "managementListenAddress": MANAGEMENT,
            "certificate": certificate, "privateKey": key, "httpPort": 80, "tlsPort": 443,
            "certificateValidityPeriod": lifetime.as_secs(),
            "externalAccountBindingRequired": requires_external_account,
            "externalAccountMACKeys": { EXTERNAL_ACCOUNT.0: EXTERNAL_ACCOUNT.1 },
        }});
        std::fs::write(file("pebble.json"), config.to_string())?;
        let mut names = in_node(NODE, "pebble-challtestsrv");
        names.args(["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6=", &format!("-defaultIPv4={VIP}")]);
        let name_server = Process::start("pebble-names", names)?;
        let mut pebble = in_node(NODE, "pebble");
        pebble.args(["-dnsserver", resolver, "-config"]).arg(file("pebble.json"));
        pebble.envs([
            ("PEBBLE_VA_NOSLEEP", "1"),
            ("PEBBLE_WFE_NONCEREJECT", "0"),
            ("PEBBLE_AUTHZREUSE", "0"),
        ]);
        let process = Process::start("pebble", pebble)?;
        let root = wait::until(3 * LIMIT, "Pebble", || {
            let root = exchange(MANAGEMENT, "GET /roots/0 HTTP/1.0\r\n", b"").ok();
            Ok(root.filter(|_| exchange(PEBBLE, "GET /dir HTTP/1.0\r\n", b"").is_ok()))
        })?;
        let relay = Arc::default();
        start_relay(Arc::clone(&relay))?;
        Ok(Self { process, _name_server: name_server, root: X509::from_pem(root.1.as_bytes())?, relay })
    }

    /// The table for the cluster file, to which more keys can be appended.
    #[must_use]
    pub fn table(&self) -> String {
        let authorities = file("pebble.crt").display().to_string();
        format!("[[acme]]\ndirectory = \"https://{RELAY}/dir\"\ntls.authorities = {authorities:?}\n")
    }

    /// The number of certificates that it has issued.
    #[must_use]
    pub fn issued(&self) -> usize {
        self.process.log().matches("Issued certificate serial").count()
    }

    /// The Unix time in milliseconds at which it issued each certificate.
    #[must_use]
    pub fn issue_times(&self) -> Vec<u64> {
        lock(&self.relay).finalized.clone()
    }

    /// The certificate that clients must trust.
    #[must_use]
    pub fn root(&self) -> X509 {
        self.root.clone()
    }

    /// Lets a name resolve to another address, or with `None` to the virtual one again.
    ///
    /// # Errors
    /// If the name server refuses.
    pub fn point(&self, name: &str, address: Option<&str>) -> Result<()> {
        let (path, body) = match address {
            Some(address) => ("add-a", json!({ "host": name, "addresses": [address] })),
            None => ("clear-a", json!({ "host": name })),
        };
        let url = format!("{NAME_SERVER}/{path}");
        ensure!(
            in_node(NODE, "curl")
                .args(["-sf", "--noproxy", "*", "-d", &body.to_string(), &url])
                .status()?
                .success()
        );
        Ok(())
    }

    /// Runs `start`, and returns when Pebble has processed the next request below `path`. Its sender gets no response.
    ///
    /// # Errors
    /// If there is no such request.
    pub fn withhold(&self, path: &'static str, start: impl FnOnce() -> Result<()>) -> Result<()> {
        lock(&self.relay).trap = Some(path);
        start()?;
        wait::until(ORDER_LIMIT, &format!("a request for {path}"), || {
            Ok(lock(&self.relay).trap.is_none().then_some(()))
        })
    }

    /// Offers ARI, and suggests to renew the first certificate at once.
    pub fn offer_ari(&self) {
        lock(&self.relay).queried = Some(Vec::new());
    }

    /// The ARI identifiers of the certificates that orders were meant to replace.
    #[must_use]
    pub fn replaced(&self) -> Vec<String> {
        lock(&self.relay).replaced.clone()
    }

    /// The certificate that the client gets for `name`, verified against this authority.
    ///
    /// # Errors
    /// If the handshake fails.
    pub fn verified(&self, address: SocketAddr, name: &str) -> Result<X509> {
        self.verified_with(address, name, |_| Ok(()))
    }

    /// Like [`Self::verified`], for a client with other settings.
    ///
    /// # Errors
    /// If the handshake fails.
    pub fn verified_with(
        &self,
        address: SocketAddr,
        name: &str,
        configure: impl FnOnce(&mut SslContextBuilder) -> Result<()>,
    ) -> Result<X509> {
        let mut context = SslContext::builder(SslMethod::tls_client())?;
        context.cert_store_mut().add_cert(self.root.clone())?;
        context.set_verify(SslVerifyMode::PEER);
        configure(&mut context)?;
        let mut ssl = Ssl::new(&context.build())?;
        match name.parse() {
            Ok(address) => ssl.param_mut().set_ip(address)?,
            Err(_) => ssl.set_hostname(name).and_then(|()| ssl.param_mut().set_host(name))?,
        }
        let stream = ssl.connect(connect(CLIENT, address)?)?;
        stream.ssl().peer_certificate().context("no certificate")
    }
}

fn connect(node: &str, address: SocketAddr) -> Result<TcpStream> {
    let stream = inside::call(node, || Ok(TcpStream::connect_timeout(&address, Duration::from_secs(1))?))?;
    stream.set_read_timeout(Some(LIMIT))?;
    Ok(stream)
}

/// Sends a request to Pebble, and returns the head of the response without its length, and the body.
fn exchange(address: &str, head: &str, body: &[u8]) -> Result<(String, String)> {
    // Unlike `SslConnector`, a plain context does not spend time on the system's authorities.
    let context = SslContext::builder(SslMethod::tls_client())?.build();
    let mut stream = Ssl::new(&context)?.connect(connect(NODE, address.parse()?)?)?;
    stream.write_all(&[head.as_bytes(), b"\r\n", body].concat())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
    let lines = head.lines().filter(|line| !line.starts_with("Content-Length:"));
    Ok((lines.flat_map(|line| [line, "\r\n"]).collect(), body.to_owned()))
}

/// The threads end with the lab.
fn start_relay(relay: Arc<Mutex<Relay>>) -> Result<()> {
    let mut acceptor = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls_server())?;
    acceptor.set_certificate_chain_file(file("pebble.crt"))?;
    acceptor.set_private_key_file(file("pebble.key"), SslFiletype::PEM)?;
    let (acceptor, listener) = (acceptor.build(), inside::call(NODE, || Ok(TcpListener::bind(RELAY)?))?);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let (acceptor, relay) = (acceptor.clone(), Arc::clone(&relay));
            std::thread::spawn(move || forward(&mut acceptor.accept(stream)?, &relay));
        }
    });
    Ok(())
}

fn forward(stream: &mut (impl Read + Write), relay: &Mutex<Relay>) -> Result<()> {
    let (mut reader, mut head) = (BufReader::new(&mut *stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        ensure!(reader.read_line(&mut head)? > 0, "the request is incomplete");
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.unwrap_or("0").parse()?];
    reader.read_exact(&mut body)?;
    let path = head.split(' ').nth(1).context("no path")?;
    if path == "/order-plz" {
        lock(relay).replaced.extend(payload(&body)?["replaces"].as_str().map(str::to_owned));
    }
    let (response, mut body) = match path.strip_prefix("/ari/") {
        Some(id) => renewal_info(id, relay),
        // With HTTP/1.0 the body is not chunked.
        None => exchange(PEBBLE, &head[..head.len() - 2].replacen(" HTTP/1.1", " HTTP/1.0", 1), &body)?,
    };
    if path.starts_with("/finalize-order/") && response.starts_with("HTTP/1.0 200") {
        lock(relay).finalized.push(unix_ms());
    }
    if path == "/dir" && lock(relay).queried.is_some() {
        let mut directory: Value = serde_json::from_str(&body)?;
        directory["renewalInfo"] = format!("https://{RELAY}/ari").into();
        body = directory.to_string();
    }
    if lock(relay).trap.take_if(|trap| path.starts_with(*trap)).is_some() {
        return Ok(stream.read_to_end(&mut Vec::new()).map(drop)?);
    }
    Ok(stream.write_all(format!("{response}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes())?)
}

/// The content of a signed request.
fn payload(request: &[u8]) -> Result<Value> {
    let request: Value = serde_json::from_slice(request)?;
    let text = request["payload"].as_str().context("no payload")?.replace('-', "+").replace('_', "/");
    let padding = "=".repeat(text.len().next_multiple_of(4) - text.len());
    Ok(serde_json::from_slice(&openssl::base64::decode_block(&(text + &padding))?)?)
}

fn renewal_info(id: &str, relay: &Mutex<Relay>) -> (String, String) {
    let mut relay = lock(relay);
    let queried = relay.queried.get_or_insert_default();
    queried.push(id.to_owned());
    let start = SystemTime::now() + Duration::from_secs(if queried[0] == id { 0 } else { 3600 });
    let [start, end] =
        [start, start + Duration::from_secs(1)].map(|time| humantime::format_rfc3339(time).to_string());
    let body = json!({ "suggestedWindow": { "start": start, "end": end } });
    ("HTTP/1.0 200 OK\r\nRetry-After: 21600\r\n".to_owned(), body.to_string())
}
