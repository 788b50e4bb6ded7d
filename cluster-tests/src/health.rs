//! A server that only responds to health checks, with the status in a file.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::enter;
use crate::process::{self, Process};
use crate::wait;

/// How long the start may take on a busy machine.
const START_LIMIT: Duration = Duration::from_secs(10);
/// The timeout for a check that sends nothing.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The server, in a node.
#[derive(Debug)]
pub struct Health {
    _process: Process,
    file: PathBuf,
}

impl Health {
    /// Starts the server in `node` with status 200, and waits until it listens.
    ///
    /// # Errors
    /// If the program does not come up.
    pub fn start(node: &str, address: SocketAddr) -> Result<Self> {
        let file = Path::new(enter::FILES).join(format!("health-{node}"));
        std::fs::write(&file, "200")?;
        let mut command = process::in_node(node, process::lab_program()?);
        command.args(["health", "--listen", &address.to_string(), "--file", &file.display().to_string()]);
        let process = Process::start(&format!("health-{node}"), command)?;
        wait::until(START_LIMIT, "the health server to listen", || {
            Ok(process.log().contains("listening").then_some(()))
        })?;
        Ok(Self { _process: process, file })
    }

    /// Responds with this status from now on.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn set_status(&self, status: u16) -> Result<()> {
        // Renamed, so that the server never reads half of the file.
        let new = self.file.with_extension("new");
        std::fs::write(&new, status.to_string())?;
        Ok(std::fs::rename(new, &self.file)?)
    }
}

/// The server's whole life.
///
/// # Errors
/// If the server cannot listen.
pub fn serve(listen: SocketAddr, file: &Path) -> Result<()> {
    let listener = TcpListener::bind(listen).with_context(|| format!("cannot listen on {listen}"))?;
    println!("listening on {listen}");
    for stream in listener.incoming() {
        // A client that hangs up early is no error.
        let _ = stream.and_then(|stream| respond(&stream, file));
    }
    Ok(())
}

fn respond(stream: &TcpStream, file: &Path) -> std::io::Result<()> {
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    let mut lines = BufReader::new(stream).lines();
    while lines.next().transpose()?.is_some_and(|line| !line.is_empty()) {}
    let status = std::fs::read_to_string(file)?;
    write!(&mut &*stream, "HTTP/1.1 {status} As Told\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
}
