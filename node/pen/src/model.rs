//! The state that Pen's options and commands change.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use cygnet_config::model::{AclEntry, Endpoint, FastClose, PenRules, Transport};

use super::environment::Names;
use super::words::{ipv4, number};

/// Number of access lists.
pub const ACLS: usize = 10;
/// Maximum number of server slots. Each takes about a hundred bytes in the model, and more in a plan. Pen has
/// no limit, so that `server 2000000000` takes all memory there.
pub const SLOTS_MAX: usize = 4096;
/// Maximum number of entries in an access list, because a check reads them in turn.
pub const ACL_ENTRIES_MAX: usize = 65_536;
/// Maximum number of remembered clients (`-c`, `clients_max`).
pub const CLIENTS_MAX: i32 = 4 * 1024 * 1024;
/// Maximum number of connections (`-x`, `conn_max`).
pub const CONNECTIONS_MAX: i32 = 1024 * 1024;
/// Maximum length of a file with commands, bytes.
pub const FILE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Default paths of the country database: those of Debian's packages and of MaxMind's updater.
pub const COUNTRIES: [&str; 2] =
    ["/usr/share/GeoIP/GeoLite2-Country.mmdb", "/var/lib/GeoIP/GeoLite2-Country.mmdb"];

/// Default of `blacklist`, seconds.
pub const BLACKLIST_DEFAULT: i32 = 30;
/// Default of `timeout`, seconds. Pen's manual says 5, but its code uses 3.
pub const TIMEOUT_DEFAULT: i32 = 3;
/// Default of `clients_max`.
pub const CLIENTS_DEFAULT: i32 = 2048;
/// Default of `conn_max`.
pub const CONNECTIONS_DEFAULT: i32 = 500;
/// Default of `pending_max`.
pub const PENDING_DEFAULT: i32 = 100;
/// Default of `-m`.
pub const MULTI_ACCEPT_DEFAULT: i32 = 100;
/// Default of `-q`.
pub const LISTEN_QUEUE_DEFAULT: i32 = 500;

/// A server by Pen's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ServerId {
    /// `server N`.
    Regular(usize),
    /// The emergency server, `-e`.
    Emergency,
    /// The abuse server, `-B`.
    Abuse,
}

impl fmt::Display for ServerId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Regular(slot) => slot.fmt(out),
            Self::Emergency => out.write_str("-1"),
            Self::Abuse => out.write_str("-2"),
        }
    }
}

/// The settings of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Slot {
    pub host: Host,
    pub port: u16,
    /// Maximum number of connections; 0: no limit.
    pub max: i32,
    /// The limit for clients that had this server before, if it is larger than `max`.
    pub hard: i32,
    /// The number of the access list for its clients.
    pub acl: i32,
    /// The server's share with `weight`; 0: it gets no connections.
    pub weight: i32,
    /// The server's rank with `prio`; lower values come first.
    pub prio: i32,
}

/// The address of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Host {
    /// Not set: a slot below one that was set.
    #[default]
    Unset,
    Ip(IpAddr),
    Unix(PathBuf),
}

impl Host {
    /// Parses a path, or looks up an address.
    #[must_use]
    pub fn find(word: &str, names: &dyn Names) -> Option<Self> {
        if word.contains('/') {
            return Some(Self::Unix(PathBuf::from(word)));
        }
        names.address(bare(word)).map(Self::Ip)
    }
}

impl fmt::Display for Host {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The closing bracket is missing in Pen too, and scripts may depend on it.
            Self::Unset => out.write_str("(unknown address family 0"),
            Self::Ip(address) => address.fmt(out),
            Self::Unix(path) => path.display().fmt(out),
        }
    }
}

impl Slot {
    /// The port that Pen shows: 1 for a Unix socket, 0 without an address.
    #[must_use]
    pub fn shown_port(&self) -> u16 {
        match self.host {
            Host::Unset => 0,
            Host::Ip(_) => self.port,
            Host::Unix(_) => 1,
        }
    }
}

/// Removes the brackets of an IPv6 address.
fn bare(word: &str) -> &str {
    word.strip_prefix('[').and_then(|word| word.strip_suffix(']')).unwrap_or(word)
}

/// Parses the listening address: `[HOST:]PORT` (without a colon: all IPv4 addresses) or `/PATH`. With direct
/// server return also an address alone, for all its ports.
pub fn listen_address(
    words: &str,
    transport: Transport,
    all_ports: bool,
    names: &dyn Names,
) -> Result<Endpoint, String> {
    if words.contains('/') {
        return Ok(Endpoint::Unix(PathBuf::from(words)));
    }
    if all_ports && let Some(address) = ipv4(words).filter(|_| words.contains('.')) {
        return Ok(SocketAddr::from((address, 0)).into());
    }
    let (host, port) = words.rsplit_once(':').unwrap_or(("0.0.0.0", words));
    let number = number(port).or_else(|| names.port(port, transport).map(i32::from)).unwrap_or(0);
    let port = u16::try_from(number).ok().filter(|port| *port > 0);
    let port = port.ok_or_else(|| format!("Port {number} out of range"))?;
    let address = names.address(bare(host)).ok_or_else(|| format!("Can't convert address '{host}'"))?;
    Ok(SocketAddr::new(address, port).into())
}

/// The destination of the request log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogTarget {
    /// A file, opened for appending.
    File(PathBuf),
    /// `HOST:PORT`: one datagram per chunk.
    Network {
        /// The host, as given.
        host: String,
        /// The port, as given.
        port: String,
    },
}

impl LogTarget {
    /// A network destination contains a colon and does not begin with `/`.
    #[must_use]
    pub fn from_words(words: &str) -> Self {
        match words.rsplit_once(':') {
            Some((host, port)) if !words.starts_with('/') => {
                Self::Network { host: host.to_owned(), port: port.to_owned() }
            }
            _ => Self::File(PathBuf::from(words)),
        }
    }
}

impl fmt::Display for LogTarget {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.display().fmt(out),
            Self::Network { host, port } => write!(out, "{host}:{port}"),
        }
    }
}

/// The event mechanism that Pen would use. It has no effect here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Events {
    /// epoll(7).
    #[default]
    Epoll,
    /// poll(2), `-P`.
    Poll,
    /// select(2).
    Select,
    /// kqueue(2), which Linux does not have. Selecting it is a fatal error.
    Kqueue,
}

/// TLS for clients, enabled if there is a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// `-E`.
    pub certificate: Option<PathBuf>,
    /// `-K`.
    pub key: Option<PathBuf>,
    /// `-G`.
    pub authorities: Option<PathBuf>,
    /// `-A`.
    pub authorities_directory: Option<PathBuf>,
    /// `-R`.
    pub client_required: bool,
    /// `-Z`: work-arounds in the TLS library. Current versions have none that matter.
    pub compatible: bool,
    /// `ssl_option no_tlsv1`.
    pub no_tls10: bool,
    /// `ssl_option no_tlsv1.1`.
    pub no_tls11: bool,
    /// `ssl_option no_tlsv1.2`.
    pub no_tls12: bool,
    /// `ssl_option cipher_server_preference`.
    pub prefer_own_order: bool,
    /// `ssl_ciphers`.
    pub ciphers: Option<String>,
    /// `ssl_sni_path`.
    pub names: Option<PathBuf>,
    /// `ssl_ocsp_response`.
    pub ocsp: Option<PathBuf>,
    /// `ssl_client_renegotiation_interval`, seconds. It has no effect, because clients may never renegotiate.
    pub renegotiation_interval: i32,
}

/// Pen's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pen {
    /// TCP, or UDP with `-U`.
    pub transport: Transport,
    pub listen: Option<Endpoint>,
    /// The listening address as given, for `listen` and `write`.
    pub listen_words: Option<String>,
    /// The rules for choosing a server.
    pub rules: PenRules,
    /// `-s`.
    pub stubborn: bool,
    /// The servers by number.
    pub servers: Vec<Slot>,
    /// `-e`.
    pub emergency: Option<Slot>,
    /// `-B`.
    pub abuse: Option<Slot>,
    /// The access lists, [`ACLS`] of them.
    pub acls: Vec<Vec<AclEntry>>,
    /// The access list for clients.
    pub client_acl: usize,
    /// The access list for control connections.
    pub control_acl: usize,
    /// The access list of the addresses that the tarpit responds for.
    pub tarpit_acl: Option<usize>,
    /// How long a failed server is blacklisted, seconds.
    pub blacklist: i32,
    /// Connect timeout, seconds.
    pub timeout: i32,
    /// How long clients are remembered, seconds; 0: until the table is full.
    pub tracking: i32,
    /// Idle timeout, seconds; 0: none.
    pub idle_timeout: i32,
    /// Maximum number of remembered clients; 0 until the start is complete: not set.
    pub clients_max: i32,
    /// Maximum number of connections; 0 until the start is complete: not set.
    pub conn_max: i32,
    /// Maximum number of pending connects to servers.
    pub pending_max: i32,
    /// Maximum number of connections accepted in a row.
    pub multi_accept: i32,
    /// Length of the accept queue.
    pub listen_queue: i32,
    /// Number of idle connections to keep open to servers.
    pub idlers: i32,
    /// The side whose end of stream closes the connection.
    pub fast_close: FastClose,
    /// TCP_NODELAY towards servers. It is always on here, and the setting only exists for `write`.
    pub tcp_nodelay: bool,
    /// SO_KEEPALIVE towards servers.
    pub keepalive: bool,
    /// Connections to servers use the client's address as their source.
    pub transparent: bool,
    /// The source address of connections to servers.
    pub source: Option<IpAddr>,
    /// `-H`.
    pub http: bool,
    /// Whether Pen responds to requests itself, for tests (`dummy`).
    pub dummy: bool,
    /// TLS towards clients.
    pub tls: TlsSettings,
    /// The interface for direct server return.
    pub dsr_if: Option<String>,
    /// `dsr_ip`. It has no effect, as in Pen.
    pub dsr_ip: Option<String>,
    /// The event mechanism that Pen would use.
    pub events: Events,
    /// Dumps are printed as ASCII.
    pub ascii: bool,
    pub debug: i32,
    /// Fatal errors cause a core dump.
    pub abort_on_error: bool,
    /// Whether the command `exit` is allowed.
    pub exit_enabled: bool,
    /// `-f`.
    pub foreground: bool,
    /// `-j`.
    pub jail: Option<PathBuf>,
    /// `-u`.
    pub user: Option<String>,
    /// `-p`.
    pub pid_file: Option<PathBuf>,
    /// `-l`, `log`.
    pub log: Option<LogTarget>,
    /// `-w`, `web_stats`.
    pub web_stats: Option<PathBuf>,
    /// `-F`.
    pub config_file: Option<PathBuf>,
    /// `-C` as given.
    pub control: Option<String>,
    /// `-e` as given, for `write`.
    pub emergency_words: Option<String>,
    /// `-B` as given, for `write`.
    pub abuse_words: Option<String>,
    /// `--workers N` (not in Pen): number of worker threads. With several, each has its own order of choices.
    pub workers: usize,
    /// `--countries FILE` (not in Pen): the country database, in MaxMind's format.
    pub countries: Option<PathBuf>,
}

impl Default for Pen {
    fn default() -> Self {
        Self {
            transport: Transport::Tcp,
            listen: None,
            listen_words: None,
            rules: PenRules::default(),
            stubborn: false,
            servers: Vec::new(),
            emergency: None,
            abuse: None,
            acls: vec![Vec::new(); ACLS],
            client_acl: 0,
            control_acl: 0,
            tarpit_acl: None,
            blacklist: BLACKLIST_DEFAULT,
            timeout: TIMEOUT_DEFAULT,
            tracking: 0,
            idle_timeout: 0,
            clients_max: 0,
            conn_max: 0,
            pending_max: PENDING_DEFAULT,
            multi_accept: MULTI_ACCEPT_DEFAULT,
            listen_queue: LISTEN_QUEUE_DEFAULT,
            idlers: 0,
            fast_close: FastClose::Off,
            tcp_nodelay: false,
            keepalive: false,
            transparent: false,
            source: None,
            http: false,
            dummy: false,
            tls: TlsSettings::default(),
            dsr_if: None,
            dsr_ip: None,
            events: Events::Epoll,
            ascii: false,
            debug: 0,
            abort_on_error: false,
            exit_enabled: false,
            foreground: false,
            jail: None,
            user: None,
            pid_file: None,
            log: None,
            web_stats: None,
            config_file: None,
            control: None,
            emergency_words: None,
            abuse_words: None,
            workers: 1,
            countries: None,
        }
    }
}
