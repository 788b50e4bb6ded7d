//! Ten thousand clients begin a TLS handshake and then stall. Each worker keeps a bounded number of them, memory stays
//! within their budget, and a normal client completes its handshake meanwhile.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cygnet_lab::figures::figure;
use cygnet_lab::integrity::Dress;
use cygnet_lab::solo::{Solo, service};
use cygnet_lab::{enter, wait};
use openssl::ssl::{Ssl, SslContextBuilder, SslMethod, SslStream, SslVerifyMode};

const FRONT: ([u8; 4], u16) = ([127, 0, 0, 1], 8000);
const SERVER: ([u8; 4], u16) = ([127, 0, 0, 1], 9001);
/// The number of stalling clients.
const CLIENTS: usize = 10_000;
/// How many of them the node keeps: 4096 for each of its two workers.
const KEPT_MAX: u64 = 2 * 4096;
/// The memory allowed for each kept client: the TLS library's session in the middle of a handshake.
const EACH_MAX: u64 = 40 * 1024;
/// The fixed memory growth that is allowed: the workers' buffers and the allocator's slack.
const GROWTH_FREE: u64 = 8 * 1024 * 1024;
/// The interval at which the memory is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// How soon those beyond that must have gone: before handshakes are given up for their age, which is 10 seconds.
const SETTLED: Duration = Duration::from_secs(3);
/// How long a normal client may wait meanwhile.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Clients as most are. With P-384, which a machine's openssl.cnf may put first, each handshake costs the node many times as much.
fn client() -> Result<SslContextBuilder> {
    let mut context = SslContextBuilder::new(SslMethod::tls_client())?;
    context.set_groups_list("X25519")?;
    context.set_verify(SslVerifyMode::NONE);
    Ok(context)
}

/// The first message of a client.
fn hello() -> Result<Vec<u8>> {
    /// A stream that records writes and never responds.
    struct Recorder(Vec<u8>);
    impl Read for Recorder {
        fn read(&mut self, _: &mut [u8]) -> std::io::Result<usize> {
            Err(std::io::ErrorKind::WouldBlock.into())
        }
    }
    impl Write for Recorder {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let mut stream = SslStream::new(Ssl::new(&client()?.build())?, Recorder(Vec::new()))?;
    ensure!(stream.connect().is_err(), "a handshake without a server");
    Ok(std::mem::take(&mut stream.get_mut().0))
}

fn connect() -> Result<TcpStream> {
    let stream = TcpStream::connect(SocketAddr::from(FRONT)).context("no connection")?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    Ok(stream)
}

/// Measures how long a normal client takes to complete a handshake and be served.
fn measure_normal_client() -> Result<Duration> {
    let start = Instant::now();
    let mut stream = SslStream::new(Ssl::new(&client()?.build())?, connect()?)?;
    stream.connect().context("others cannot shake hands")?;
    stream.write_all(b"hello")?;
    let mut answer = [0; 5];
    stream.read_exact(&mut answer)?;
    ensure!(&answer == b"hello", "{answer:?}");
    Ok(start.elapsed())
}

fn echo() -> Result<()> {
    let listener = TcpListener::bind(SocketAddr::from(SERVER))?;
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            thread::spawn(move || std::io::copy(&mut stream.try_clone()?, &mut stream));
        }
    });
    Ok(())
}

#[test]
fn ten_thousand_half_open_tls_handshakes_stay_under_the_bound_of_each_worker() -> Result<()> {
    enter::lab(|| {
        let files = cygnet_netlink::process::limits::raise_open_files()?.hard;
        ensure!(files >= CLIENTS as u64 + 100, "the hard limit of {files} open files is too low");
        echo()?;
        let (tls, _) = Dress::new(Path::new(enter::FILES), true, false, false)?.keys();
        let keys = format!("listen = [\"{}\"]\n{tls}", SocketAddr::from(FRONT));
        let solo = Solo::start(&service(&keys, &[SocketAddr::from(SERVER).to_string()]))?;
        measure_normal_client()?;
        let before = solo.memory()?;
        let (most, over) = (AtomicU64::new(0), AtomicBool::new(false));
        let (opened, waited) = thread::scope(|scope| {
            scope.spawn(|| {
                while !over.load(Ordering::Relaxed) {
                    most.fetch_max(solo.memory().unwrap_or(0), Ordering::Relaxed);
                    thread::sleep(SAMPLE_INTERVAL);
                }
            });
            let outcome = attack();
            over.store(true, Ordering::Relaxed);
            outcome
        })?;
        let grown = most.load(Ordering::Relaxed).saturating_sub(before);
        let bound = GROWTH_FREE + KEPT_MAX * EACH_MAX;
        figure(
            "attack, half-open TLS handshakes",
            &format!(
                "{CLIENTS} clients in {} ms, {} KiB more at most, bound {} KiB; another client is served in {} ms",
                opened.as_millis(),
                grown / 1024,
                bound / 1024,
                waited.as_millis()
            ),
        );
        ensure!(grown <= bound, "{grown} bytes more, bound {bound}");
        Ok(())
    })
}

/// Connects all stalling clients, then a normal one. Returns the duration of both steps.
fn attack() -> Result<(Duration, Duration)> {
    let (start, hello) = (Instant::now(), hello()?);
    let mut clients = Vec::with_capacity(CLIENTS);
    for number in 0..CLIENTS {
        let mut stream = connect()?;
        // Every fourth client stops within its ClientHello; the others get the server's response.
        let said = if number % 4 == 0 { hello.len() / 2 } else { hello.len() };
        // Evicted clients get a reset.
        let _ = stream.write_all(&hello[..said]);
        clients.push(stream);
    }
    let opened = start.elapsed();
    let waited = measure_normal_client()?;
    // Later clients evict the earliest ones, because the node keeps fewer than this.
    for stream in &clients {
        stream.set_nonblocking(true)?;
    }
    let what = format!("{KEPT_MAX} clients at most to be left");
    wait::until(SETTLED, &what, || {
        clients.retain_mut(is_there);
        Ok((clients.len() as u64 <= KEPT_MAX).then_some(()))
    })?;
    Ok((opened, waited))
}

/// Whether the node has kept this client's connection open.
fn is_there(stream: &mut TcpStream) -> bool {
    let mut bytes = [0; 4096];
    loop {
        match stream.read(&mut bytes) {
            Ok(0) => return false,
            Ok(_) => {}
            Err(error) => return error.kind() == std::io::ErrorKind::WouldBlock,
        }
    }
}
