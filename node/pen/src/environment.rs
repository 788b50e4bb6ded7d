//! The interface between [`Pen`](super::Pen) and the system. Statistics, name look-ups and files come in
//! through traits; responses and effects go out as values.

use std::fmt;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use cygnet_config::model::Transport;

use super::model::{LogTarget, ServerId};

/// Everything that the model cannot know itself.
#[derive(Clone, Copy)]
pub struct Environment<'a> {
    pub statistics: &'a dyn Statistics,
    pub names: &'a dyn Names,
    pub files: &'a dyn Files,
}

impl fmt::Debug for Environment<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Surroundings")
    }
}

/// Statistics of the running balancer.
pub trait Statistics {
    /// Seconds since 1970.
    fn unix_time(&self) -> i64;
    /// The local time as `YYYY-MM-DD HH:MM:SS`.
    fn local_time(&self) -> String;
    /// The process id.
    fn pid(&self) -> u32;
    /// The statistics of a server; zeros if it never had a connection.
    fn server(&self, server: ServerId) -> ServerStats;
    /// The server that was chosen last.
    fn current_server(&self) -> ServerId;
    /// The clients in the table, in the order of its slots.
    fn clients(&self) -> Vec<ClientStats>;
    /// The current connections, in the order of their numbers.
    fn connections(&self) -> Vec<ConnectionStats>;
    /// The number given to the newest connection.
    fn newest_connection(&self) -> usize;
    /// Number of idle connections to servers that are ready for use.
    fn idlers(&self) -> u32;
    /// Whether the start is complete.
    fn is_running(&self) -> bool {
        false
    }
    /// Whether a country database is in use.
    fn has_countries(&self) -> bool {
        false
    }
}

/// Look-ups of host and service names.
pub trait Names {
    /// Resolves a host name to its first address, or parses an address. Returns `None` on failure.
    fn address(&self, name: &str) -> Option<IpAddr>;
    /// The port of a service name (`http`) or number. `None`: unknown. Some services exist for one transport
    /// only.
    fn port(&self, name: &str, transport: Transport) -> Option<u16>;
}

/// Access to files.
pub trait Files {
    /// Reads a whole file. More than [`FILE_BYTES_MAX`](super::FILE_BYTES_MAX) bytes are an error.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    /// Replaces the contents of a file.
    fn write(&self, path: &Path, text: &[u8]) -> io::Result<()>;
    /// The path of the country database: `named`, or else the first existing one of
    /// [`COUNTRIES`](super::COUNTRIES).
    fn countries(&self, named: Option<&Path>) -> Option<PathBuf>;
}

/// The statistics of a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServerStats {
    /// Number of current connections.
    pub connections: u32,
    /// Bytes sent to the server.
    pub sent: u64,
    /// Bytes received from the server.
    pub received: u64,
    /// The time when it was last blacklisted, seconds since 1970; 0: never.
    pub blacklisted_at: i64,
}

/// The statistics of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientStats {
    /// The client's slot in the table.
    pub slot: usize,
    pub address: IpAddr,
    /// The time of its last use, seconds since 1970.
    pub last_used: i64,
    pub server: ServerId,
    /// Number of connections.
    pub connects: u64,
    /// Bytes sent to the client.
    pub sent: u64,
    /// Bytes received from the client.
    pub received: u64,
}

/// The state of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionStats {
    /// The connection's number, which is below the size of the table.
    pub number: usize,
    /// The connection's state, as Pen numbers it.
    pub state: i32,
    /// The file descriptor of the client's socket; -1: none.
    pub client_fd: i32,
    /// The file descriptor of the server's socket; -1: none.
    pub server_fd: i32,
    /// Bytes that wait to be sent to the client.
    pub pending_down: usize,
    /// Bytes that wait to be sent to the server.
    pub pending_up: usize,
    /// The value that Pen shows as `pend`: 1 while it connects to the server, else 0.
    pub pending: i32,
    /// The client's slot in the table; -1: none.
    pub client: i64,
    /// The connection's server, if it has one yet.
    pub server: Option<ServerId>,
}

/// The result of a command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandOutput {
    /// The response to the client; may be empty.
    pub response: String,
    /// The effects, in their order.
    pub effects: Vec<Effect>,
}

/// An action that the runtime performs for a command. If one fails, the runtime restores the previous
/// [`Pen`](super::Pen) and reports that the command failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Applies a new plan with the sizes and limits of the model, because a setting of the data path has
    /// changed (servers, lists, times, limits, TLS). At most once per outcome.
    Apply,
    /// Opens the new listener ([`Pen::listen`](super::Pen)), then closes the old one.
    Listen,
    /// Opens or closes the log.
    Log(Option<LogTarget>),
    /// Reads the OCSP response again.
    ReadOcsp,
    /// Closes the connection with this number, if there is one.
    Close(usize),
    /// Blacklists a server for this time; 0: removes it from the blacklist.
    Blacklist { server: ServerId, seconds: u32 },
    /// Shuts down in good order.
    Exit,
    /// Text for standard output: the responses of commands in an included file.
    Print(String),
    /// Text for the administrator: standard error in the foreground, else syslog.
    Message(String),
}
