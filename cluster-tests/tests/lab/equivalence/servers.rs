//! The servers behind both proxies. Each responds with its name and the request that it has received.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;

use anyhow::{Context, Result};
use cygnet_lab::wait;
use openssl::ssl::{SslAcceptor, SslFiletype, SslMethod};
use socket2::SockRef;

use super::client::{LIMIT, read_head};

/// The letter is the pool. Server `a1` is 127.0.1.1:8080, and `b2` is 127.0.2.2:8080.
pub(super) const NAMES: [&str; 5] = ["a1", "a2", "a3", "b1", "b2"];
const TLS_HANDSHAKE: u8 = 0x16;
/// The response to the key in RFC 6455 section 1.3.
const WEBSOCKET_ACCEPT: &str = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";

#[derive(Default)]
pub(super) struct Server {
    name: &'static str,
    pub(super) fails_check: AtomicBool,
    /// Requests for a path that ends with `/hold` get their response only when this is false.
    pub(super) holds: AtomicBool,
    pub(super) held: AtomicUsize,
    /// The head of the last health check.
    pub(super) check: Mutex<Vec<String>>,
    listener: Mutex<Option<TcpListener>>,
    connections: Mutex<Vec<TcpStream>>,
}

impl Server {
    pub(super) fn start(name: &'static str) -> Result<Arc<Self>> {
        let server = Arc::new(Self { name, ..Self::default() });
        let socket = UdpSocket::bind(server.address())?;
        thread::spawn(move || {
            while let Ok((_, client)) = socket.recv_from(&mut [0; 64]) {
                let _ = socket.send_to(name.as_bytes(), client);
            }
        });
        server.reset()?;
        Ok(server)
    }

    fn address(&self) -> SocketAddr {
        let name = self.name.as_bytes();
        (Ipv4Addr::new(127, 0, name[0] - b'a' + 1, name[1] - b'0'), 8080).into()
    }

    /// Makes the server healthy, and opens its port if it is closed.
    pub(super) fn reset(self: &Arc<Self>) -> Result<()> {
        self.fails_check.store(false, SeqCst);
        self.holds.store(false, SeqCst);
        self.check.lock().unwrap().clear();
        let mut open = self.listener.lock().unwrap();
        if open.is_none() {
            let (listener, server) = (TcpListener::bind(self.address())?, Arc::clone(self));
            *open = Some(listener.try_clone()?);
            thread::spawn(move || {
                while let Ok((stream, _)) = listener.accept() {
                    let server = Arc::clone(&server);
                    thread::spawn(move || server.accept(&stream));
                }
            });
        }
        Ok(())
    }

    /// Closes the port and all connections, as the end of the process would.
    pub(super) fn kill(&self) -> Result<()> {
        let listener = self.listener.lock().unwrap().take().context("the server is dead already")?;
        SockRef::from(&listener).shutdown(Shutdown::Both)?;
        for stream in self.connections.lock().unwrap().drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
        Ok(())
    }

    fn accept(&self, stream: &TcpStream) -> Result<()> {
        self.connections.lock().unwrap().push(stream.try_clone()?);
        let served = self.serve_any_protocol(stream);
        let _ = stream.shutdown(Shutdown::Both);
        self.connections.lock().unwrap().retain(|open| open.peer_addr().is_ok());
        served
    }

    fn serve_any_protocol(&self, mut stream: &TcpStream) -> Result<()> {
        let (mut start, mut proxied) = ([0; 5], Vec::new());
        stream.peek(&mut start)?;
        while start == *b"PROXY" && !proxied.ends_with(b"\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte)?;
            proxied.extend(byte);
        }
        // The client's port differs between the runs.
        let proxied = String::from_utf8(proxied)?.split(' ').take(4).collect::<Vec<_>>().join(" ");
        stream.peek(&mut start)?;
        if start[0] != TLS_HANDSHAKE {
            return self.serve(stream, &proxied);
        }
        let mut acceptor = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls())?;
        acceptor.set_certificate_chain_file("/run/lab/server.pem")?;
        acceptor.set_private_key_file("/run/lab/server.pem", SslFiletype::PEM)?;
        self.serve(acceptor.build().accept(stream).ok().context("the handshake failed")?, &proxied)
    }

    fn serve(&self, stream: impl Read + Write, proxied: &str) -> Result<()> {
        let mut stream = BufReader::new(stream);
        loop {
            let (mut head, length) = read_head(&mut stream)?;
            stream.read_exact(&mut vec![0; length])?;
            let has = |start: &str| head.iter().any(|line| line.to_lowercase().starts_with(start));
            let (upgrades, closes) = (has("upgrade:"), head[0].ends_with("1.0") || has("connection: close"));
            let mut status = if upgrades { "101 Switching Protocols" } else { "200 OK" };
            if head[0].contains(" /health ") {
                self.check.lock().unwrap().clone_from(&head);
                status = if self.fails_check.load(SeqCst) { "503 Unavailable" } else { status };
            } else if head[0].contains("/hold ") {
                self.held.fetch_add(1, SeqCst);
                let released =
                    wait::until(LIMIT, "the release", || Ok((!self.holds.load(SeqCst)).then_some(())));
                self.held.fetch_sub(1, SeqCst);
                released?;
            }
            head.extend((!proxied.is_empty()).then(|| format!("proxy-protocol: {proxied}")));
            let body = head.join("\n");
            let rest = if upgrades {
                format!(
                    "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: {WEBSOCKET_ACCEPT}\r\n\r\n"
                )
            } else {
                let connection = if closes { "close" } else { "keep-alive" };
                format!("Connection: {connection}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
            };
            let response =
                format!("HTTP/1.1 {status}\r\nX-Served-By: {}\r\nX-Powered-By: lab\r\n{rest}", self.name);
            stream.get_mut().write_all(response.as_bytes())?;
            if closes || stream.fill_buf()?.is_empty() {
                return Ok(());
            }
        }
    }
}
