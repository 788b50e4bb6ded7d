//! `penctl`: sends a command to a running pen, and prints the response.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::str::from_utf8;

use cygnet_config::model::Transport;

use super::penctl_refusals::is_refusal;

/// Maximum length of a command without its newline, bytes.
const COMMAND_BYTES_MAX: usize = 1021;
/// Length of the beginning of a response that is needed to recognise a refusal, bytes.
const HEAD_BYTES: usize = 4096;

/// The reason why there is no response.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("no port given")]
    NoPort,
    #[error("error connecting to server")]
    Connect,
    #[error("getaddrinfo: {0}")]
    Lookup(String),
    #[error("Overlong argument list")]
    Long,
    #[error("error reading from socket")]
    Read,
    #[error("error writing to socket")]
    Write,
    #[error("error writing the answer")]
    Response,
}

/// Runs the program with its arguments, without the program's name. The exit status is 1 if the command was
/// refused or could not be sent.
#[must_use]
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let mut out = io::stdout().lock();
    let [server, words @ ..] = arguments.as_slice() else { return usage(&mut out) };
    if words.is_empty() {
        return usage(&mut out);
    }
    match send_command(server, words, &mut out) {
        Ok(false) => ExitCode::SUCCESS,
        Ok(true) => ExitCode::FAILURE,
        Err(error) => {
            // If this fails, there is nowhere left to report it.
            let _ = writeln!(io::stderr(), "{error}");
            ExitCode::FAILURE
        }
    }
}

fn usage(out: &mut dyn Write) -> ExitCode {
    let _ = writeln!(out, "usage: penctl host:port command");
    ExitCode::SUCCESS
}

/// A TCP or Unix socket.
trait Stream: Read + Write {
    /// Closes the sending direction.
    fn end(&self) -> io::Result<()>;
}

impl Stream for TcpStream {
    fn end(&self) -> io::Result<()> {
        self.shutdown(Shutdown::Write)
    }
}

impl Stream for UnixStream {
    fn end(&self) -> io::Result<()> {
        self.shutdown(Shutdown::Write)
    }
}

/// Sends the command and copies the response. Returns whether the command was refused.
fn send_command(server: &OsString, words: &[OsString], out: &mut dyn Write) -> Result<bool, Error> {
    let mut stream = connect(server)?;
    let mut command = words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>().join(&b' ');
    if command.len() > COMMAND_BYTES_MAX {
        return Err(Error::Long);
    }
    command.push(b'\n');
    stream.write_all(&command).map_err(|_| Error::Write)?;
    // Old versions of Pen read only once, and ignore this.
    let _ = stream.end();
    copy(&mut *stream, out)
}

fn connect(server: &OsString) -> Result<Box<dyn Stream>, Error> {
    if server.as_bytes().contains(&b'/') {
        let stream = UnixStream::connect(server).map_err(|_| Error::Connect)?;
        return Ok(Box::new(stream));
    }
    let name = from_utf8(server.as_bytes()).map_err(|_| Error::NoPort)?;
    let (host, port) = name.rsplit_once(':').ok_or(Error::NoPort)?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let port = super::system::port(port, Transport::Tcp)
        .ok_or_else(|| Error::Lookup("Servname not supported".to_owned()))?;
    // Only the first address is tried, because the others may be other machines.
    let address = (host, port).to_socket_addrs().map_err(|error| Error::Lookup(reason(&error)))?.next();
    let address = address.ok_or_else(|| Error::Lookup("Name or service not known".to_owned()))?;
    let stream = TcpStream::connect(address).map_err(|_| Error::Connect)?;
    Ok(Box::new(stream))
}

/// The message of getaddrinfo(3), without the prefix of the standard library.
fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    text.rsplit_once(": ").map_or(text.as_str(), |(_, reason)| reason).to_owned()
}

fn copy(stream: &mut dyn Stream, out: &mut dyn Write) -> Result<bool, Error> {
    let mut head = Vec::new();
    let mut buffer = [0; HEAD_BYTES];
    loop {
        let length = match stream.read(&mut buffer) {
            Ok(0) => break,
            Ok(length) => length,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(_) => return Err(Error::Read),
        };
        let wanted = HEAD_BYTES.saturating_sub(head.len()).min(length);
        head.extend_from_slice(&buffer[..wanted]);
        match out.write_all(&buffer[..length]) {
            // The reader has seen enough (`| head`).
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => break,
            other => other.map_err(|_| Error::Response)?,
        }
    }
    match out.flush() {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(Error::Response),
        _ => Ok(is_refusal(&head)),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    /// Sends a command to a server that responds with `response`. Returns what the server read, what was printed, and
    /// the result.
    fn given(words: &[&str], response: &'static [u8]) -> (Vec<u8>, Vec<u8>, Result<bool, Error>) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ctl");
        let listener = UnixListener::bind(&path).unwrap();
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut read = Vec::new();
            stream.read_to_end(&mut read).unwrap();
            // The client may have disconnected.
            let _ = stream.write_all(response);
            read
        });
        let mut out = Vec::new();
        let words: Vec<OsString> = words.iter().map(OsString::from).collect();
        let end = send_command(&path.into_os_string(), &words, &mut out);
        (server.join().unwrap(), out, end)
    }

    #[test]
    fn arguments_are_joined_and_the_response_is_printed() {
        let (read, out, end) = given(&["server", "0", "port  7"], b"x\ny");
        assert_eq!((read.as_slice(), out.as_slice()), (b"server 0 port  7\n".as_slice(), b"x\ny".as_slice()));
        assert!(!end.unwrap());
    }

    #[test]
    fn refusal_is_printed_and_recognised() {
        let (_, out, end) = given(&["foo"], b"do_cmd: ignoring command starting with 'foo'\n");
        assert!(out.starts_with(b"do_cmd"));
        assert!(end.unwrap());
    }

    #[test]
    fn command_that_pen_would_not_read_is_not_sent() {
        let (read, _, end) = given(&["a", &"b".repeat(1019)], b"");
        assert_eq!(read.len(), 1022);
        assert!(end.is_ok());
        let (read, _, end) = given(&["a", &"b".repeat(1020)], b"");
        assert!(read.is_empty() && matches!(end, Err(Error::Long)));
    }

    #[test]
    fn unreachable_server_gives_pens_error_message() {
        let end =
            |server: &str| send_command(&OsString::from(server), &[OsString::from("pid")], &mut Vec::new());
        assert_eq!(end("localhost").unwrap_err().to_string(), "no port given");
        assert_eq!(end("/nonexistent/ctl").unwrap_err().to_string(), "error connecting to server");
        assert!(end("a b:80").unwrap_err().to_string().starts_with("getaddrinfo: "));
    }
}
