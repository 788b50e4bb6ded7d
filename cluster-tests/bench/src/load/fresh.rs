//! A connection for each request.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result, ensure};
use cygnet_netlink::tls::resumption::Resumption;
use openssl::ssl::{SslSessionRef, SslStream};

use super::exchange::Exchange;
use super::{Budget, Done, Load, Until, Wire, connect, in_threads};
use crate::sandbox::FRONT;
use crate::tls::{self, Client};
use crate::workload::Handshake;

/// Threads that open a connection, send a request, read the response, and open the next one.
pub(crate) struct Fresh<Open> {
    threads: usize,
    exchange: Exchange,
    closer: Closer,
    open: Open,
}

/// The side that closes first. The proxy passes that on, so it closes first towards the other side.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Closer {
    /// The request must ask for it.
    Server,
    /// As curl and most database clients do.
    Client,
}

impl<S: Wire, Open: Fn() -> Result<S> + Sync> Fresh<Open> {
    /// Connections that `open` makes, `together` at a time.
    pub(crate) fn new(together: usize, exchange: Exchange, closer: Closer, open: Open) -> Self {
        Self { threads: together, exchange, closer, open }
    }
}

impl<S: Wire, Open: Fn() -> Result<S> + Sync> Load for Fresh<Open> {
    fn run(&mut self, until: Until) -> Result<Done> {
        let budget = Budget::new(until);
        let counts = in_threads(0..self.threads, |_| {
            let mut operations = 0;
            while budget.take(1) {
                let mut stream = (self.open)()?;
                self.exchange.run(&mut stream)?;
                if self.closer == Closer::Server {
                    expect_end(&mut stream)?;
                }
                stream.end();
                operations += 1;
            }
            Ok(operations)
        })?;
        Ok(budget.done(counts.into_iter().sum()))
    }
}

fn expect_end(stream: &mut impl Read) -> Result<()> {
    let count = stream.read(&mut [0]).context("cannot read the end of the connection")?;
    ensure!(count == 0, "more bytes than the response has");
    Ok(())
}

/// TLS connections to the proxy, which the server closes. A handshake of another kind than `handshake` is an error.
pub(super) fn tls(handshake: Handshake, together: usize, exchange: Exchange) -> Result<Box<dyn Load>> {
    let client = Client::new(handshake)?;
    let closer = Closer::Server;
    Ok(match handshake {
        Handshake::Full13 => {
            Box::new(Fresh::new(together, exchange, closer, move || client.connect(connect(FRONT)?)))
        }
        Handshake::Resumed13 => {
            let tickets = (0..together).map(|_| first_session(&client, &exchange)).collect::<Result<_>>()?;
            let tickets = Arc::new(Mutex::new(tickets));
            Box::new(Fresh::new(together, exchange, closer, move || Resumed::open(&tickets)))
        }
        Handshake::Resumed12 => {
            let session = first_session(&client, &exchange)?;
            Box::new(Fresh::new(together, exchange, closer, move || tls::resume(&session, connect(FRONT)?)))
        }
    })
}

/// The unused tickets of a TLS 1.3 client.
type Tickets = Arc<Mutex<Vec<Resumption>>>;

/// A connection of a client that uses each ticket once, as browsers do.
struct Resumed {
    stream: SslStream<TcpStream>,
    /// The identifier of the offered session. Each ticket has another one.
    offered: Vec<u8>,
    tickets: Tickets,
}

impl Resumed {
    fn open(tickets: &Tickets) -> Result<Self> {
        let ticket = tickets.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let ticket = ticket.context("a resumed connection has brought no new ticket")?;
        let stream = tls::resume(&ticket, connect(FRONT)?)?;
        Ok(Self { offered: session_id(&stream).to_vec(), stream, tickets: Arc::clone(tickets) })
    }
}

fn session_id(stream: &SslStream<TcpStream>) -> &[u8] {
    stream.ssl().session().map(SslSessionRef::id).unwrap_or_default()
}

impl Read for Resumed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.read(buffer)
    }
}

impl Write for Resumed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

impl Wire for Resumed {
    fn end(self) {
        let next = Resumption::of(self.stream.ssl()).filter(|_| session_id(&self.stream) != self.offered);
        self.stream.end();
        self.tickets.lock().unwrap_or_else(PoisonError::into_inner).extend(next);
    }
}

/// A session that can be resumed: with TLS 1.3 its ticket comes with the response.
fn first_session(client: &Client, exchange: &Exchange) -> Result<Resumption> {
    let mut stream: SslStream<TcpStream> = client.connect(connect(FRONT)?)?;
    exchange.run(&mut stream)?;
    expect_end(&mut stream)?;
    let session = Resumption::of(stream.ssl()).context("the server gave no session")?;
    stream.end();
    Ok(session)
}
