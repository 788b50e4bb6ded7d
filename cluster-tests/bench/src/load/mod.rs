//! The clients. Each compares every response with the right one, and fails at the first difference.
//!
//! They need not be faster than the proxy: the measure is its CPU time per operation.

pub(super) mod datagrams;
pub(super) mod exchange;
pub(super) mod fresh;
pub(super) mod http2;
pub(super) mod http3;
pub(super) mod kept;
mod many;
pub(super) mod paced;
mod ready;
pub(super) mod slow;
mod streams;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use openssl::ssl::{ShutdownState, SslStream};
use serde::{Deserialize, Serialize};

use super::request::Request;
use super::sandbox::FRONT;
use super::workload::{Clients, Protocol};
use super::{Workload, websocket};
use datagrams::Datagrams;
use exchange::Exchange;
use fresh::{Closer, Fresh};
use kept::Kept;

/// How long a response may take, also while valgrind translates the proxy's code.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// A larger document does not fit into the buffers of its sockets.
const BUFFERED_BYTES: usize = 100 << 10;

/// The counts of one run of a load.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Done {
    /// Right responses, or datagrams echoed to their sender.
    pub(super) operations: u64,
    pub(super) elapsed_us: u64,
    /// Datagrams that reached another client than their sender.
    pub(super) strays: u64,
    /// Datagrams whose echo did not come in time.
    pub(super) lost: u64,
}

/// When a load ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Until {
    /// After this time. Requests in flight are finished.
    Time(Duration),
    /// After this many operations.
    Operations(u64),
}

/// The operations that the clients of one run may still begin.
struct Budget {
    until: Until,
    began: Instant,
    taken: AtomicU64,
}

impl Budget {
    fn new(until: Until) -> Self {
        Self { until, began: Instant::now(), taken: AtomicU64::new(0) }
    }

    /// Whether `count` more operations may begin.
    fn take(&self, count: u64) -> bool {
        match self.until {
            Until::Time(time) => self.began.elapsed() < time,
            Until::Operations(all) => self.taken.fetch_add(count, Ordering::Relaxed) < all,
        }
    }

    fn done(&self, operations: u64) -> Done {
        Done { operations, elapsed_us: self.began.elapsed().as_micros() as u64, ..Done::default() }
    }
}

/// A load that can be run again and again: connections that are kept stay between the runs.
pub(super) trait Load {
    fn run(&mut self, until: Until) -> Result<Done>;
}

/// Connections that have carried a request, and stay open.
pub(super) trait Idle {
    fn count(&self) -> usize;

    /// Sends another request on each.
    fn repeat(&mut self) -> Result<()>;
}

/// The load of `workload`, its kept connections opened.
pub(super) fn open(workload: Workload, request: &Request) -> Result<Box<dyn Load>> {
    let together = workload.together();
    let exchange = Exchange::of(workload, request);
    let last_exchange = || Exchange::of(workload, &request.clone().closing());
    // With large documents, a connection that waits for its turn in a thread would stop the proxy's work.
    let threads = if workload.document().bytes > BUFFERED_BYTES { together } else { 1 };
    Ok(match (workload.clients(), workload.protocol()) {
        (Clients::Absent, _) => Box::new(Nobody),
        (Clients::Waiting, _) => bail!("{} measures memory", workload.name()),
        (Clients::Burst, _) => Box::new(many::Burst { exchange: last_exchange(), count: together }),
        (Clients::Handshakes(handshake), _) => fresh::tls(handshake, together, last_exchange())?,
        (_, Protocol::Http2(streams)) => Box::new(streams::Streams::open(workload, request, streams)?),
        (_, Protocol::Http3(_)) => Box::new(http3::Http3Load::new(workload, request)?),
        (Clients::Kept, Protocol::Udp) => Box::new(Datagrams::echo()?),
        (Clients::Fresh, Protocol::Udp) => Box::new(Datagrams::fresh()?),
        (Clients::Fresh, _) if workload == Workload::ConnectionTimeWait => {
            Box::new(Fresh::new(together, exchange, Closer::Client, || connect(FRONT)))
        }
        (Clients::Fresh, _) => {
            Box::new(Fresh::new(together, last_exchange(), Closer::Server, || connect(FRONT)))
        }
        (Clients::Kept, Protocol::Tls(_)) => Box::new(Kept::tls(together, threads, exchange)?),
        (Clients::Kept, Protocol::Tcp) => Box::new(Kept::open(together, threads, exchange, || {
            let mut stream = connect(FRONT)?;
            if workload == Workload::SiteWebsocket {
                websocket::open(&mut stream, request)?;
            }
            Ok(stream)
        })?),
    })
}

/// The load of a pair at rest.
pub(super) struct Nobody;

impl Load for Nobody {
    fn run(&mut self, until: Until) -> Result<Done> {
        let Until::Time(time) = until else { bail!("a pair at rest has no operations") };
        let budget = Budget::new(until);
        thread::sleep(time);
        Ok(budget.done(0))
    }
}

/// Calls `work` for each item in a thread of its own.
pub(super) fn in_threads<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let work = &work;
    thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(move || work(item))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().map_err(|_| anyhow!("a thread has panicked"))?)
            .collect()
    })
}

/// A connection, plain or TLS.
pub(super) trait Wire: Read + Write + Send {
    /// Closes the connection without sending anything. (A TLS session stays valid for resumption.)
    fn end(self);
}

impl Wire for TcpStream {
    fn end(self) {}
}

impl Wire for SslStream<TcpStream> {
    fn end(mut self) {
        self.set_shutdown(ShutdownState::SENT | ShutdownState::RECEIVED);
    }
}

/// A TCP connection to the proxy.
pub(super) fn connect(address: &str) -> Result<TcpStream> {
    limits(TcpStream::connect(address).with_context(|| format!("cannot connect to {address}"))?)
}

/// Sets timeouts, so that the connection never waits for ever.
pub(super) fn limits(stream: TcpStream) -> Result<TcpStream> {
    stream.set_nodelay(true).context("no delay")?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).context("time limit")?;
    stream.set_write_timeout(Some(RESPONSE_TIMEOUT)).context("time limit")?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;
    use std::net::TcpListener;

    use super::*;
    use crate::http1::Head;
    use crate::origin::SMALL;

    /// Starts a server for so many connections, which responds with `body`. Its thread returns the number of requests.
    fn server(connections: usize, body: Vec<u8>) -> (String, thread::JoinHandle<u64>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
        let response = [head.into_bytes(), body].concat();
        let serve = move |_| {
            let mut reader = BufReader::new(listener.accept()?.0);
            let mut requests = 0;
            while Head::expect(&mut reader, "GET ").is_ok() {
                reader.get_mut().write_all(&response)?;
                requests += 1;
            }
            Ok(requests)
        };
        (address, thread::spawn(move || in_threads(0..connections, serve).unwrap().into_iter().sum()))
    }

    fn exchange() -> Exchange {
        Exchange::get(&Request::bare(SMALL.path), SMALL)
    }

    #[test]
    fn kept_connections_count_exactly_their_requests() {
        let (address, server) = server(4, SMALL.content());
        let mut kept = Kept::open(4, 2, exchange(), || connect(&address)).unwrap();
        assert_eq!(kept.run(Until::Operations(20)).unwrap().operations, 20);
        drop(kept);
        assert_eq!(server.join().unwrap(), 4 + 20);
    }

    #[test]
    fn fresh_connections_count_exactly_their_requests() {
        let (address, server) = server(9, SMALL.content());
        let mut fresh = Fresh::new(4, exchange(), Closer::Client, || connect(&address));
        assert_eq!(fresh.run(Until::Operations(9)).unwrap().operations, 9);
        assert_eq!(server.join().unwrap(), 9);
    }

    #[test]
    fn an_error_page_with_status_200_fails_the_load() {
        let (address, _server) = server(2, vec![b'x'; SMALL.bytes]);
        assert!(Kept::open(1, 1, exchange(), || connect(&address)).is_err());
        let mut fresh = Fresh::new(1, exchange(), Closer::Client, || connect(&address));
        assert!(fresh.run(Until::Operations(1)).is_err());
    }
}
