//! The socket between the two processes: messages, and the descriptors that are sent with them (SCM_RIGHTS,
//! unix(7)).

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use tokio::io::Interest;
use tokio::net::UnixStream;

use super::message::{Decoder, Message, SOCKETS_PER_MESSAGE};

/// Bytes per read.
const READ_LEN: usize = 16 * 1024;
/// Maximum number of received descriptors that no message has claimed yet: those of two messages.
const WAITING_MAX: usize = 2 * SOCKETS_PER_MESSAGE;

/// A message, with its descriptors.
pub(crate) struct Received {
    pub(crate) message: Message,
    pub(crate) sockets: Vec<OwnedFd>,
}

/// One end of the socket.
pub(crate) struct Channel {
    stream: UnixStream,
    decoder: Decoder,
    sockets: VecDeque<OwnedFd>,
}

impl From<UnixStream> for Channel {
    fn from(stream: UnixStream) -> Self {
        Self { stream, decoder: Decoder::default(), sockets: VecDeque::new() }
    }
}

impl Channel {
    /// Our end, and one for a child process.
    pub(crate) fn pair() -> io::Result<(Self, OwnedFd)> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        Ok((Self::of(ours.into())?, theirs.into()))
    }

    /// Wraps a socket that was passed to this process.
    pub(crate) fn of(socket: OwnedFd) -> io::Result<Self> {
        let stream = std::os::unix::net::UnixStream::from(socket);
        stream.set_nonblocking(true)?;
        UnixStream::from_std(stream).map(Self::from)
    }

    /// Duplicates the socket.
    pub(crate) fn copy(&self) -> io::Result<OwnedFd> {
        self.stream.as_fd().try_clone_to_owned()
    }

    /// Sends a message. Must not be cancelled: after half a message the stream cannot be decoded any more.
    pub(crate) async fn send(&self, message: &Message, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
        let bytes = message.encode().map_err(io::Error::other)?;
        let (mut rest, mut sockets) = (&*bytes, sockets);
        while !rest.is_empty() {
            self.stream.writable().await?;
            match self.stream.try_io(Interest::WRITABLE, || send(&self.stream, rest, sockets)) {
                Ok(sent) => {
                    rest = rest.get(sent..).unwrap_or_default();
                    // The descriptors were sent with the first byte.
                    sockets = &[];
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Sends a short message without waiting; fails if it does not fit.
    pub(crate) fn send_now(&self, message: &Message) -> io::Result<()> {
        send_now(&self.stream, message, &[])
    }

    /// Receives the next message; `None`: the other end is closed. Cancel-safe.
    pub(crate) async fn receive(&mut self) -> io::Result<Option<Received>> {
        loop {
            if let Some(message) = self.decoder.message().map_err(io::Error::other)? {
                let count = message.sockets();
                if count > self.sockets.len() {
                    return Err(io::Error::other("descriptors are missing"));
                }
                return Ok(Some(Received { message, sockets: self.sockets.drain(..count).collect() }));
            }
            self.stream.readable().await?;
            let mut buffer = [0; READ_LEN];
            let (stream, waiting) = (&self.stream, &mut self.sockets);
            match stream.try_io(Interest::READABLE, || receive(stream, &mut buffer, waiting)) {
                Ok(0) => return Ok(None),
                Ok(length) => self.decoder.feed(buffer.get(..length).unwrap_or_default()),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    }
}

/// Sends a message on a duplicate of the socket, without waiting.
pub fn send_now(socket: &impl AsFd, message: &Message, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
    let bytes = message.encode().map_err(io::Error::other)?;
    send(socket, &bytes, sockets).map(drop)
}

fn send(socket: &impl AsFd, bytes: &[u8], sockets: &[BorrowedFd<'_>]) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_PER_MESSAGE))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    if !sockets.is_empty() && !ancillary.push(SendAncillaryMessage::ScmRights(sockets)) {
        return Err(io::Error::other("too many descriptors for one message"));
    }
    Ok(sendmsg(socket, &[IoSlice::new(bytes)], &mut ancillary, SendFlags::NOSIGNAL | SendFlags::DONTWAIT)?)
}

fn receive(socket: &impl AsFd, buffer: &mut [u8], waiting: &mut VecDeque<OwnedFd>) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_PER_MESSAGE))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let mut pieces = [IoSliceMut::new(buffer)];
    let received =
        recvmsg(socket, &mut pieces, &mut ancillary, RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT)?;
    for message in ancillary.drain() {
        if let RecvAncillaryMessage::ScmRights(sockets) = message {
            waiting.extend(sockets);
        }
    }
    if received.flags.contains(ReturnFlags::CTRUNC) || waiting.len() > WAITING_MAX {
        return Err(io::Error::other("descriptors were lost: too many at once, or the limit on open files"));
    }
    Ok(received.bytes)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;
    use crate::shared::upgrade_protocol::message::{Name, State};

    #[tokio::test]
    async fn descriptors_arrive_with_their_message_and_long_messages_arrive_whole() {
        let (ours, theirs) = Channel::pair().unwrap();
        let mut theirs = Channel::of(theirs).unwrap();
        let text = "x".repeat(cygnet_config::TEXT_BYTES_MAX);
        let long = Message::State(Box::new(State { text, ..State::default() }));
        let (first, second) = std::os::unix::net::UnixStream::pair().unwrap();
        let speaks = async {
            ours.send(&long, &[]).await.unwrap();
            ours.send(&Message::Sockets(vec![Name::Api, Name::Peers]), &[first.as_fd(), second.as_fd()])
                .await
                .unwrap();
            ours.send(&Message::Took, &[]).await.unwrap();
        };
        let receiver = async {
            assert_eq!(theirs.receive().await.unwrap().unwrap().message, long);
            let received = theirs.receive().await.unwrap().unwrap();
            assert_eq!(theirs.receive().await.unwrap().unwrap().message, Message::Took);
            received.sockets
        };
        let ((), sockets) = tokio::join!(speaks, receiver);
        drop((first, second));
        let [mut first, mut second] =
            <[OwnedFd; 2]>::try_from(sockets).unwrap().map(std::os::unix::net::UnixStream::from);
        first.write_all(b"there").unwrap();
        drop(first);
        let mut said = String::new();
        second.read_to_string(&mut said).unwrap();
        assert_eq!(said, "there");
        drop(ours);
        assert!(theirs.receive().await.unwrap().is_none());
    }

    #[tokio::test]
    async fn a_message_without_its_descriptors_is_an_error() {
        let (ours, theirs) = Channel::pair().unwrap();
        let mut theirs = Channel::of(theirs).unwrap();
        ours.send(&Message::Sockets(vec![Name::Api]), &[]).await.unwrap();
        assert!(theirs.receive().await.is_err());
    }
}
