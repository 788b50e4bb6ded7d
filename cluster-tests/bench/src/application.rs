//! The server that a feature of the site needs: php-fpm, or threads of this program, which end with it.

use std::fs;
use std::io::{BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::thread;

use anyhow::{Context, Result};
use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderValue};

use crate::http1::Head;
use crate::origin::{self, DOWNLOAD};
use crate::process::Running;
use crate::sandbox::{BACKLOG, FEATURE_SERVER};
use crate::site::features::{Feature, SCRIPT, UPLOAD};
use crate::websocket;

/// The response to an intact upload.
pub(crate) const STORED: &str = "stored";
/// More than the load has connections, because each connection that nginx keeps occupies a worker.
const PHP_WORKERS: usize = 20;
const READ_BYTES: usize = 128 << 10;

/// Starts the feature's server, and returns its program if it is one.
pub(crate) fn start(feature: Feature, folder: &Path) -> Result<Option<Running>> {
    match feature {
        Feature::Php => return start_php(folder).map(Some),
        Feature::Upload => serve_each(store_uploads)?,
        Feature::WebSocket => {
            serve_each(|mut stream| websocket::echo(&mut BufReader::new(stream), &mut stream))?;
        }
        Feature::Buffer => serve_one_at_a_time()?,
        Feature::Grpc => serve_grpc()?,
        Feature::Files | Feature::Gzip | Feature::Auth | Feature::TlsServer => {}
    }
    Ok(None)
}

pub(crate) fn php_socket(folder: &Path) -> PathBuf {
    folder.join("php.sock")
}

fn start_php(folder: &Path) -> Result<Running> {
    let output: String = SCRIPT.content().iter().map(|byte| format!("\\x{byte:02x}")).collect();
    fs::create_dir(folder.join("app"))?;
    fs::write(folder.join("app/index.php"), format!("<?php echo \"{output}\";\n"))?;
    let socket = php_socket(folder);
    let config = folder.join("php-fpm.conf");
    let pool = format!("listen = {}\npm = static\npm.max_children = {PHP_WORKERS}\n", socket.display());
    fs::write(&config, format!("[global]\nerror_log = /proc/self/fd/2\n[bench]\n{pool}"))?;

    let mut command = Command::new(php_fpm()?);
    command.args(["--nodaemonize", "--allow-to-run-as-root", "--no-php-ini", "--fpm-config"]).arg(config);
    command.args(["--define", "zend_extension=opcache", "--define", "opcache.file_update_protection=0"]);
    let mut php = Running::start(&mut command, &folder.join("php-fpm.log"))?;
    origin::wait_for_response(&mut php, || Ok(UnixStream::connect(&socket).map(drop)?))?;
    Ok(php)
}

/// Debian's name of the program ends with its version.
fn php_fpm() -> Result<PathBuf> {
    let mut programs = fs::read_dir("/usr/sbin")?.flatten();
    let found = programs.find(|program| program.file_name().to_string_lossy().starts_with("php-fpm"));
    Ok(found.context("php-fpm is not installed: make bench-deps")?.path())
}

fn listen() -> Result<TcpListener> {
    let listener = TcpListener::bind(FEATURE_SERVER)?;
    rustix::net::listen(&listener, BACKLOG.try_into()?)?;
    Ok(listener)
}

/// Gives each connection a thread. An error only ends its connection, and the client reports that.
fn serve_each(serve: fn(&TcpStream) -> Result<()>) -> Result<()> {
    let listener = listen()?;
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || serve(&stream));
        }
    });
    Ok(())
}

/// Slow uploads get through to this server only if the proxy buffers them.
fn serve_one_at_a_time() -> Result<()> {
    let listener = listen()?;
    thread::spawn(move || {
        let content = DOWNLOAD.content();
        for stream in listener.incoming().flatten() {
            // The client reports a missing response.
            let _ = store(&mut BufReader::new(&stream), &content, "close");
        }
    });
    Ok(())
}

fn store_uploads(stream: &TcpStream) -> Result<()> {
    static CONTENT: LazyLock<Vec<u8>> = LazyLock::new(|| UPLOAD.content());
    let mut reader = BufReader::with_capacity(READ_BYTES, stream);
    loop {
        store(&mut reader, &CONTENT, "keep-alive")?;
    }
}

/// Responds to one upload, if it is intact.
fn store(reader: &mut BufReader<&TcpStream>, content: &[u8], connection: &str) -> Result<()> {
    Head::expect(reader, "POST ")?.expect_body(reader, content)?;
    let length = STORED.len();
    let response =
        format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\nConnection: {connection}\r\n\r\n{STORED}");
    Ok(reader.get_mut().write_all(response.as_bytes())?)
}

fn serve_grpc() -> Result<()> {
    let listener = listen()?;
    listener.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    thread::spawn(move || runtime.block_on(accept_grpc(listener)));
    Ok(())
}

async fn accept_grpc(listener: TcpListener) -> Result<()> {
    let listener = tokio::net::TcpListener::from_std(listener)?;
    loop {
        tokio::spawn(serve_calls(listener.accept().await?.0));
    }
}

async fn serve_calls(stream: tokio::net::TcpStream) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut builder = h2::server::Builder::new();
    let mut connection = builder.initial_connection_window_size(1 << 20).handshake(stream).await?;
    while let Some((request, response)) = connection.accept().await.transpose()? {
        tokio::spawn(echo_call(request.into_body(), response));
    }
    Ok(())
}

async fn echo_call(mut request: RecvStream, mut response: SendResponse<Bytes>) -> Result<()> {
    let mut message = Vec::new();
    while let Some(piece) = request.data().await.transpose()? {
        request.flow_control().release_capacity(piece.len())?;
        message.extend_from_slice(&piece);
    }
    let head = http::Response::builder().header("content-type", "application/grpc").body(())?;
    let mut body = response.send_response(head, false)?;
    body.send_data(message.into(), false)?;
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    Ok(body.send_trailers(trailers)?)
}
