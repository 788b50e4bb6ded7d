//! The API for other machines, over TLS. A client without a certificate that the cluster's authority has
//! signed for a user gets the alert of the handshake, and nothing else.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::serve::{IncomingStream, Listener};
use cygnet_base::authority::user;
use cygnet_base::events::{EventLog, Severity};
use cygnet_ha::consensus::credentials::Credentials;
use cygnet_netlink::tls::ssl::set_num_tickets;
use openssl::error::ErrorStack;
use openssl::ssl::{Ssl, SslContext, SslMethod, SslOptions, SslSessionCacheMode, SslVerifyMode, SslVersion};
use openssl::x509::store::X509StoreBuilder;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_openssl::SslStream;

use super::pool::{Bounded, Pools};
use super::roles::{Caller, ConnectedCaller, Roles};
use super::socket::guarded;
use crate::base::task;

/// Maximum number of remote connections of operators, and again of readers. They do not count against the
/// limit for commands on this machine.
pub const REMOTE_CONNECTIONS_MAX: usize = 32;
/// Maximum number of handshakes at once. A further client ends the oldest one, so that silent connections
/// lock no operator out: with [`ACCEPT_INTERVAL`], each handshake has more than half a second.
const HANDSHAKES_MAX: usize = 128;
/// Time limit for a handshake: three round trips over a satellite.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two accepted connections: 200 handshakes a second take about a twentieth of a CPU, no matter
/// how many clients connect.
const ACCEPT_INTERVAL: Duration = Duration::from_millis(5);
/// Minimum interval between two events about refused clients.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

type Client = (SslStream<TcpStream>, Caller);

/// The authenticated connections.
pub(crate) struct Authenticated {
    clients: mpsc::Receiver<Client>,
    roles: Roles,
    pools: Pools,
}

/// Serves the API on `listener` to the users in `roles`, until the future is dropped. `credentials` returns
/// the node's certificate and the authority that signs users. It is called for each connection, because
/// certificates are renewed. Commands that change something are recorded in `events`.
///
/// # Errors
/// The HTTP server fails. Errors of single connections are not returned.
pub async fn serve_remote(
    listener: TcpListener,
    credentials: impl Fn() -> Credentials + Send + 'static,
    router: Router,
    roles: Roles,
    events: EventLog,
) -> io::Result<()> {
    let (queue, clients) = mpsc::channel(1);
    task::spawn(accept_clients(listener, credentials, queue, events.clone()));
    let service = guarded(router, events).into_make_service_with_connect_info::<ConnectedCaller>();
    axum::serve(Authenticated { clients, roles, pools: Pools::new(REMOTE_CONNECTIONS_MAX) }, service).await
}

impl Listener for Authenticated {
    type Io = Bounded<SslStream<TcpStream>>;
    type Addr = ConnectedCaller;

    async fn accept(&mut self) -> (Self::Io, ConnectedCaller) {
        while let Some((stream, caller)) = self.clients.recv().await {
            let caller = ConnectedCaller::new(Some(caller), Some(&self.roles));
            if let Some(stream) = self.pools.admit(stream, caller.role).await {
                return (stream, caller);
            }
        }
        // The task that accepts connections has ended, and this one ends next.
        std::future::pending().await
    }

    fn local_addr(&self) -> io::Result<ConnectedCaller> {
        Ok(ConnectedCaller::UNKNOWN)
    }
}

impl axum::extract::connect_info::Connected<IncomingStream<'_, Authenticated>> for ConnectedCaller {
    fn connect_info(stream: IncomingStream<'_, Authenticated>) -> Self {
        stream.remote_addr().clone()
    }
}

/// Accepts connections and passes on the authenticated ones, until the receiver is dropped.
async fn accept_clients(
    mut listener: TcpListener,
    credentials: impl Fn() -> Credentials,
    queue: mpsc::Sender<Client>,
    events: EventLog,
) {
    let mut handshakes = VecDeque::<JoinHandle<()>>::new();
    let refusals = Arc::new(Refusals { events, reported: Mutex::default() });
    loop {
        let (stream, from) = tokio::select! {
            () = queue.closed() => return,
            accepted = Listener::accept(&mut listener) => accepted,
        };
        handshakes.retain(|handshake| !handshake.is_finished());
        if handshakes.len() == HANDSHAKES_MAX
            && let Some(oldest) = handshakes.pop_front()
        {
            oldest.abort();
        }
        let (context, queue, refusals) = (tls_context(&credentials()), queue.clone(), Arc::clone(&refusals));
        handshakes.push_back(task::spawn(async move {
            let result = timeout(HANDSHAKE_TIMEOUT, handshake(context, stream)).await;
            match result.unwrap_or_else(|_| Err("the handshake took too long".to_owned())) {
                // The receiver is gone when the node stops.
                Ok((stream, name)) => {
                    drop(queue.send((stream, Caller::Remote { name, from: from.ip() })).await);
                }
                Err(why) => refusals.record_refusal(from, &why),
            }
        }));
        sleep(ACCEPT_INTERVAL).await;
    }
}

/// Performs the handshake, and returns the stream and the name in the client's certificate.
async fn handshake(
    context: Result<SslContext, ErrorStack>,
    stream: TcpStream,
) -> Result<(SslStream<TcpStream>, String), String> {
    let ssl = context.and_then(|context| Ssl::new(&context)).map_err(|error| error.to_string())?;
    let mut stream = SslStream::new(ssl, stream).map_err(|error| error.to_string())?;
    Pin::new(&mut stream).accept().await.map_err(|error| error.to_string())?;
    let name = stream.ssl().peer_certificate().and_then(|certificate| user(&certificate));
    name.map(|name| (stream, name)).ok_or_else(|| "its certificate has no user name".to_owned())
}

/// TLS 1.3, as between the nodes. There is no resumption, so that each connection authenticates again.
fn tls_context(credentials: &Credentials) -> Result<SslContext, ErrorStack> {
    let mut builder = SslContext::builder(SslMethod::tls_server())?;
    builder.set_min_proto_version(Some(SslVersion::TLS1_3))?;
    builder.set_session_cache_mode(SslSessionCacheMode::OFF);
    builder.set_options(SslOptions::NO_TICKET);
    set_num_tickets(&mut builder, 0)?;
    builder.set_certificate(&credentials.certificate)?;
    builder.set_private_key(&credentials.key)?;
    let mut store = X509StoreBuilder::new()?;
    store.add_cert(credentials.authority.clone())?;
    builder.set_cert_store(store.build());
    // A browser then offers its user only the certificates that this CA has signed.
    builder.add_client_ca(&credentials.authority)?;
    // The authority also signs node certificates, which are not valid here.
    builder.set_verify_callback(
        SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT,
        |good, context| {
            let own = context.error_depth() == 0;
            good && (!own || context.current_cert().is_some_and(|certificate| user(certificate).is_some()))
        },
    );
    Ok(builder.build())
}

/// Records refused clients, with a rate limit.
struct Refusals {
    events: EventLog,
    reported: Mutex<Option<Instant>>,
}

impl Refusals {
    fn record_refusal(&self, from: SocketAddr, why: &str) {
        tracing::debug!(%from, why, "refused by the API");
        let mut reported = self.reported.lock();
        if reported.is_some_and(|reported| reported.elapsed() < REPORT_INTERVAL) {
            return;
        }
        *reported = Some(Instant::now());
        let what = format!("the API has refused a connection from {}", from.ip());
        self.events.record(Severity::Warning, "node", what, why);
    }
}
