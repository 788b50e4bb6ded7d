//! Reads the line of an agent.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use cygnet_netlink::sockets::stream;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{connected, error_text, origin};
use crate::health::agent::LINE_BYTES_MAX;
use crate::plan::SourceAddress;

/// Returns the first line that the agent sends, without its end.
///
/// # Errors
/// Why there is no complete line within `limit`. A part of a line could mean something else than the whole.
pub async fn read_agent(
    address: SocketAddr,
    source: SourceAddress,
    limit: Duration,
) -> Result<String, String> {
    let read = timeout(limit, read_line(address, source)).await;
    read.map_err(|_| format!("no complete line within {limit:?}"))?.map_err(|error| error_text(&error))
}

async fn read_line(address: SocketAddr, source: SourceAddress) -> io::Result<String> {
    let mut stream =
        connected(TcpStream::from_std(stream::connect(address, origin(source))?.into())?).await?;
    let mut line = [0; LINE_BYTES_MAX];
    let mut filled = 0;
    while filled < line.len() {
        match stream.read(&mut line[filled..]).await? {
            0 => return Err(io::Error::other("it closed the connection before the end of a line")),
            count => filled += count,
        }
        if let Some(end) = memchr::memchr2(b'\r', b'\n', &line[..filled]) {
            return Ok(cygnet_config::lossy_text_of(&line[..end]));
        }
    }
    Err(io::Error::other(format!("its line has more than {LINE_BYTES_MAX} bytes")))
}
