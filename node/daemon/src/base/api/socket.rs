//! The API's Unix socket: its permissions, and who connects to it.

use std::fs::{self, DirBuilder, File, Permissions};
use std::future::Future;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};

use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::serve::Listener;
use cygnet_base::events::EventLog;
use cygnet_config::SOCKET_PATH_BYTES_MAX;
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::{UnixListener, UnixStream};

use super::pool::{Bounded, Pools};
use super::roles::{self, Caller, ConnectedCaller, Roles};
use super::{audit, browser};

/// Maximum number of connections of operators, and again of readers.
pub const CONNECTIONS_MAX: usize = 64;
/// Length of the accept queue.
const BACKLOG: i32 = 64;
/// Mode of the socket: owner and group may open it, and so change the cluster.
const MODE: u32 = 0o660;
/// Mode of the socket if there are roles: any user may connect, and is then identified.
const MODE_WITH_ROLES: u32 = 0o666;
/// Mode of a created directory: any user may enter it, as the socket's own mode decides.
const DIRECTORY_MODE: u32 = 0o755;

/// A path to a socket that fits into a socket address. A longer one is reached through a descriptor of its directory.
pub struct ShortPath {
    path: PathBuf,
    _directory: Option<File>,
}

impl ShortPath {
    /// # Errors
    /// The directory of a long path cannot be opened.
    pub fn to(socket: &Path) -> io::Result<Self> {
        let is_long = socket.as_os_str().len() > SOCKET_PATH_BYTES_MAX;
        let Some((directory, name)) = socket.parent().zip(socket.file_name()).filter(|_| is_long) else {
            return Ok(Self { path: socket.to_owned(), _directory: None });
        };
        let directory = File::open(directory)?;
        let path = Path::new(&format!("/proc/self/fd/{}", directory.as_raw_fd())).join(name);
        Ok(Self { path, _directory: Some(directory) })
    }
}

impl AsRef<Path> for ShortPath {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

/// Opens the socket with mode 0660, or for all users if there are roles, and creates its directory if necessary. The
/// socket file of a dead process is replaced, but not one on which a process listens. Must be called within a tokio
/// runtime.
///
/// # Errors
/// An I/O error, with the path; `AddrInUse` if a process listens there; `AlreadyExists` if a file that is not a socket
/// has that name.
pub fn bind(path: &Path, roles: bool) -> io::Result<UnixListener> {
    let mode = Permissions::from_mode(if roles { MODE_WITH_ROLES } else { MODE });
    let explain = |what: &str, error: &io::Error| {
        io::Error::new(error.kind(), format!("cannot {what} {}: {error}", path.display()))
    };
    if let Some(directory) = path.parent() {
        DirBuilder::new()
            .recursive(true)
            .mode(DIRECTORY_MODE)
            .create(directory)
            .map_err(|error| explain("make the directory of", &error))?;
    }
    remove_stale(path)?;
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None).map_err(|error| explain("open", &error))?;
    // Linux gives the file the mode of the unbound socket, minus the umask, so it is never more open than in
    // the end.
    let closed = File::from(OwnedFd::from(socket));
    closed.set_permissions(mode).map_err(|error| explain("protect", &error))?;
    let socket = Socket::from(OwnedFd::from(closed));
    let short = ShortPath::to(path)?;
    socket.bind(&SockAddr::unix(&short)?).map_err(|error| explain("bind", &error))?;
    // Listen at once, so that a command right after the start waits instead of being refused.
    socket.listen(BACKLOG).map_err(|error| explain("listen on", &error))?;
    admit(path, roles)?;
    socket.set_nonblocking(true)?;
    UnixListener::from_std(OwnedFd::from(socket).into())
}

/// Sets the final mode of a socket that another process has bound.
///
/// # Errors
/// An I/O error, with the path.
pub fn admit(path: &Path, roles: bool) -> io::Result<()> {
    let mode = Permissions::from_mode(if roles { MODE_WITH_ROLES } else { MODE });
    fs::set_permissions(path, mode).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot open {} to its users: {error}", path.display()))
    })
}

/// Whether a process listens on the socket, and this user may connect.
#[must_use]
pub fn is_listening(path: &Path) -> bool {
    probe(path).is_ok()
}

/// Connects without blocking: a process that hangs with a full queue is alive all the same.
fn probe(path: &Path) -> io::Result<()> {
    let (socket, short) = (Socket::new(Domain::UNIX, Type::STREAM, None)?, ShortPath::to(path)?);
    socket.set_nonblocking(true)?;
    match socket.connect(&SockAddr::unix(&short)?) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
        result => result,
    }
}

/// Removes the socket of a dead process.
fn remove_stale(path: &Path) -> io::Result<()> {
    let Ok(found) = fs::symlink_metadata(path) else { return Ok(()) };
    if !found.file_type().is_socket() {
        let what = format!("{} exists and is not a socket", path.display());
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, what));
    }
    match probe(path) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(io::Error::new(error.kind(), format!("cannot use {}: {error}", path.display()))),
        Ok(()) => {
            let what = format!(
                "another process listens on {}; stop it, or give this node another socket with `api`",
                path.display()
            );
            Err(io::Error::new(io::ErrorKind::AddrInUse, what))
        }
    }
}

/// Serves the API to the users in `roles`, or without roles to any user who can open the socket, until `end` is ready
/// and pending requests are answered. The socket's file stays, because another process may listen on it. Commands that
/// change something are recorded in `events`. `is_node` says whether a process id belongs to this node, whose own
/// connections are refused.
///
/// # Errors
/// The HTTP server fails. Errors of single connections are not returned.
pub async fn serve(
    listener: UnixListener,
    router: Router,
    roles: Option<Roles>,
    is_node: impl Fn(u32) -> bool + Send + 'static,
    events: EventLog,
    end: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let local =
        LocalListener { listener, roles, is_node: Box::new(is_node), pools: Pools::new(CONNECTIONS_MAX) };
    let router = router.layer(from_fn(browser::refuse_foreign_host));
    let service = guarded(router, events).into_make_service_with_connect_info::<ConnectedCaller>();
    axum::serve(local, service).with_graceful_shutdown(end).await
}

/// Adds access control and the audit log to the API.
pub(crate) fn guarded(router: Router, events: EventLog) -> Router {
    router
        .layer(from_fn(browser::refuse_changes))
        .layer(from_fn_with_state(events, audit::record))
        .layer(from_fn(roles::check))
}

/// A listener that identifies its clients, and limits their connections.
pub(crate) struct LocalListener {
    listener: UnixListener,
    roles: Option<Roles>,
    is_node: Box<dyn Fn(u32) -> bool + Send>,
    pools: Pools,
}

impl Listener for LocalListener {
    type Io = Bounded<UnixStream>;
    type Addr = ConnectedCaller;

    async fn accept(&mut self) -> (Bounded<UnixStream>, ConnectedCaller) {
        loop {
            let (stream, _) = Listener::accept(&mut self.listener).await;
            let caller = ConnectedCaller::new(Caller::of(&stream, &self.is_node), self.roles.as_ref());
            if let Some(stream) = self.pools.admit(stream, caller.role).await {
                return (stream, caller);
            }
        }
    }

    fn local_addr(&self) -> io::Result<ConnectedCaller> {
        // The trait demands an address, but nothing uses it.
        Ok(ConnectedCaller::UNKNOWN)
    }
}
