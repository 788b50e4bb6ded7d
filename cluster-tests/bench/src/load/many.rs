//! Very many connections at once.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use socket2::{Domain, Protocol, Socket, Type};

use super::exchange::Exchange;
use super::ready::Ready;
use super::{Done, Load, RESPONSE_TIMEOUT, Until};
use crate::sandbox::FRONT;

/// Connections that are all opened before the first response is read.
pub(super) struct Burst {
    pub(super) exchange: Exchange,
    pub(super) count: usize,
}

/// One connection of the burst.
struct Waiting {
    stream: TcpStream,
    is_sent: bool,
    response: Vec<u8>,
}

impl Load for Burst {
    /// Opens all connections once, however long it takes.
    fn run(&mut self, _until: Until) -> Result<Done> {
        let address: SocketAddr = FRONT.parse().context("an address")?;
        burst(address, self.count, &self.exchange)
    }
}

fn burst(address: SocketAddr, count: usize, exchange: &Exchange) -> Result<Done> {
    let mut ready = Ready::new()?;
    let mut waiting = Vec::with_capacity(count);
    let started = Instant::now();
    for number in 0..count {
        let stream = begin(address)?;
        ready.add(&stream, number)?;
        let mut connection = Waiting { stream, is_sent: false, response: Vec::new() };
        // On this machine's own links the handshake is over when connect returns, unless the listener's queue is full.
        connection.send(exchange.request())?;
        waiting.push(Some(connection));
    }
    let mut done = Done::default();
    let (mut numbers, mut left) = (Vec::new(), count);
    while left > 0 {
        ready.wait(Duration::from_millis(100), &mut numbers)?;
        ensure!(started.elapsed() < RESPONSE_TIMEOUT, "{left} of {count} connections are not through");
        for &number in &numbers {
            let Some(connection) = waiting.get_mut(number).and_then(Option::as_mut) else { continue };
            if connection.read()? {
                exchange.receive(&mut connection.response.as_slice())?;
                done.operations += 1;
                waiting[number] = None;
                left -= 1;
            }
        }
        if numbers.is_empty() {
            for connection in waiting.iter_mut().flatten() {
                connection.send(exchange.request())?;
            }
        }
    }
    done.elapsed_us = started.elapsed().as_micros() as u64;
    Ok(done)
}

/// Starts a connection without waiting for it.
fn begin(address: SocketAddr) -> Result<TcpStream> {
    let socket =
        Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP)).context("socket")?;
    socket.set_nonblocking(true).context("cannot set non-blocking")?;
    match socket.connect(&address.into()) {
        Ok(()) => {}
        Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => {}
        Err(error) => return Err(error).context("cannot connect"),
    }
    Ok(socket.into())
}

impl Waiting {
    /// Sends the request, if the connection is established and it has not been sent.
    fn send(&mut self, request: &[u8]) -> Result<()> {
        if self.is_sent {
            return Ok(());
        }
        match self.stream.write(request) {
            Ok(count) => {
                ensure!(count == request.len(), "a request of {} bytes does not fit", request.len());
                self.is_sent = true;
                Ok(())
            }
            Err(error)
                if [io::ErrorKind::WouldBlock, io::ErrorKind::NotConnected].contains(&error.kind()) =>
            {
                Ok(())
            }
            Err(error) => Err(error).context("cannot send a request"),
        }
    }

    /// Reads the available bytes. Returns whether the end of file has come.
    fn read(&mut self) -> Result<bool> {
        match self.stream.read_to_end(&mut self.response) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error).context("cannot read a response"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;
    use crate::origin::SMALL;
    use crate::request::Request;

    #[test]
    fn all_connections_are_opened_before_the_first_response() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = thread::spawn(move || {
            // The server responds only after it has accepted all clients.
            let streams: Vec<_> = (0..50).map(|_| listener.accept().unwrap().0).collect();
            for mut stream in streams {
                assert!(stream.read(&mut [0; 512]).unwrap() > 0);
                stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 71\r\n\r\n").unwrap();
                stream.write_all(&SMALL.content()).unwrap();
            }
        });
        let exchange = Exchange::get(&Request::bare(SMALL.path), SMALL);
        assert_eq!(burst(address, 50, &exchange).unwrap().operations, 50);
        server.join().unwrap();
    }
}
