//! A small HTTP client that sends exactly what a script says.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use openssl::ssl::{Ssl, SslContext, SslMethod};
use socket2::{Domain, Socket, Type};

/// Longer than anything here takes.
pub(super) const LIMIT: Duration = Duration::from_secs(30);
/// The client that the configurations trust.
pub(super) const OFFICE: Ipv4Addr = Ipv4Addr::new(127, 0, 10, 1);
const STRANGER: Ipv4Addr = Ipv4Addr::new(127, 0, 20, 1);

#[derive(Clone, Debug)]
pub(super) struct Request {
    method: String,
    url: String,
    headers: String,
    source: Ipv4Addr,
}

/// A request such as `POST https://www.example.org:443/x`, without the method for GET. Every host is 127.0.0.1.
pub(super) fn request(line: &str) -> Request {
    let (method, url) = line.split_once(' ').unwrap_or(("GET", line));
    Request { method: method.to_owned(), url: url.to_owned(), headers: String::new(), source: STRANGER }
}

impl Request {
    pub(super) fn header(mut self, line: &str) -> Self {
        self.headers.extend([line, "\r\n"]);
        self
    }

    /// Makes this the WebSocket handshake of RFC 6455 section 1.3.
    pub(super) fn upgrade(self) -> Self {
        self.header("Connection: Upgrade")
            .header("Upgrade: websocket")
            .header("Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==")
    }

    pub(super) fn source(self, source: Ipv4Addr) -> Self {
        Self { source, ..self }
    }

    pub(super) fn label(&self) -> String {
        let source = if self.source == STRANGER { String::new() } else { format!(" from {}", self.source) };
        format!("{} {}{source} {}", self.method, self.url, self.headers.replace("\r\n", " "))
            .trim_end()
            .to_owned()
    }

    /// The scheme with the authority, and the target.
    pub(super) fn split(&self) -> (&str, &str) {
        self.url.split_at(self.url.match_indices('/').nth(2).map_or(self.url.len(), |(at, _)| at))
    }

    fn authority(&self) -> &str {
        self.split().0.rsplit('/').next().unwrap_or_default()
    }

    pub(super) fn connect(&self) -> Result<Connection> {
        let is_tls = self.url.starts_with("https");
        let (host, port) =
            self.authority().split_once(':').unwrap_or((self.authority(), if is_tls { "443" } else { "80" }));
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.bind(&SocketAddr::from((self.source, 0)).into())?;
        socket.connect(&SocketAddr::from((Ipv4Addr::LOCALHOST, port.parse()?)).into())?;
        socket.set_read_timeout(Some(LIMIT))?;
        let stream = TcpStream::from(socket);
        if !is_tls {
            return Ok(Connection { stream: BufReader::new(Box::new(stream)), certificate: None });
        }
        let mut ssl = Ssl::new(&SslContext::builder(SslMethod::tls_client())?.build())?;
        ssl.set_hostname(host)?;
        let stream = ssl.connect(stream)?;
        let certificate = stream.ssl().peer_certificate().map(|it| format!("{:?}", it.subject_name()));
        Ok(Connection { stream: BufReader::new(Box::new(stream)), certificate })
    }

    /// Sends the request on a new connection.
    pub(super) fn send(&self) -> Result<Response> {
        self.connect()?.exchange(self)
    }
}

trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

pub(super) struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    certificate: Option<String>,
}

pub(super) struct Response {
    pub(super) status: String,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: String,
    pub(super) certificate: Option<String>,
}

impl Response {
    /// The name of the server; `None` if the proxy itself has responded.
    pub(super) fn server(&self) -> Option<&str> {
        self.headers.get("x-served-by").map(String::as_str)
    }
}

impl Connection {
    pub(super) fn write(&mut self, text: &str) -> Result<()> {
        Ok(self.stream.get_mut().write_all(text.as_bytes())?)
    }

    pub(super) fn start(&mut self, request: &Request) -> Result<()> {
        let Request { method, headers, .. } = request;
        self.write(&format!(
            "{method} {} HTTP/1.1\r\nHost: {}\r\n{headers}\r\n",
            request.split().1,
            request.authority()
        ))
    }

    pub(super) fn read(&mut self) -> Result<Response> {
        let (head, length) = read_head(&mut self.stream)?;
        let mut body = vec![0; length];
        self.stream.read_exact(&mut body)?;
        let status = head[0].split(' ').nth(1).context("no status")?.to_owned();
        let (headers, certificate) = (headers(head.iter().map(String::as_str)), self.certificate.clone());
        Ok(Response { status, headers, body: String::from_utf8(body)?, certificate })
    }

    pub(super) fn exchange(&mut self, request: &Request) -> Result<Response> {
        self.start(request)?;
        self.read()
    }
}

/// Reads the lines of a head, and returns them with the length of the body.
pub(super) fn read_head(stream: &mut impl BufRead) -> Result<(Vec<String>, usize)> {
    let lines = stream.lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    let head: Vec<String> = lines.collect::<Result<_, _>>()?;
    ensure!(!head.is_empty(), "the connection has ended");
    let length =
        headers(head.iter().map(String::as_str)).get("content-length").map_or(Ok(0), |it| it.parse())?;
    Ok((head, length))
}

/// The headers of a head by their names in lower case. Several lines are joined, as RFC 9110 section 5.3 allows.
pub(super) fn headers<'h>(head: impl Iterator<Item = &'h str>) -> BTreeMap<String, String> {
    let mut headers = BTreeMap::new();
    for (name, value) in head.skip(1).filter_map(|line| line.split_once(':')) {
        let joined: &mut String = headers.entry(name.to_lowercase()).or_default();
        joined.extend([if joined.is_empty() { "" } else { ", " }, value.trim()]);
    }
    headers
}
