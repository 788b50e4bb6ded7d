//! A FastCGI connection whose exchange has ended, but whose script still runs or is yet to run.
//!
//! PHP takes the end of the connection for the end of the body, and runs the script with the part that it has. So a buffered
//! body that has begun is sent to its end, whatever has become of its client.
//!
//! PHP also stops a script at its next output once the connection is closed. So the output after a complete response is read
//! and dropped.

use std::time::Duration;

use cygnet_base::time::Time;

use crate::http::fastcgi::{self, ResponseReader};
use crate::local_arc::LocalArc;
use crate::plan::ServicePlan;
use crate::proxy::disk::Disk;
use crate::proxy::disk::spool::SpooledBody;
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::reactor::{Ready, Token};
use crate::proxy::io::stream::Stream;
use crate::proxy::reporting::events;

/// How long a pool has to take the rest of a body. `response_timeout` may be over already, because all its workers are busy.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(3600);
/// The most that is read of a body at a time, bytes.
const BLOCK: usize = 16 * 1024;

pub(crate) struct Finishing {
    pub(crate) stream: Stream,
    pub(crate) reader: ResponseReader,
    pub(crate) service: LocalArc<ServicePlan>,
    pub(crate) position: usize,
    pub(crate) script: Vec<u8>,
    /// The part of the body that the stream has not got yet.
    pub(crate) rest: Option<SpooledBody>,
    pub(crate) afterwards: Afterwards,
    /// The result of [`Self::timeout`] that the pool counts down.
    pub(crate) running_timeout: Option<Duration>,
}

/// What happens once the server has the body.
#[derive(Clone, Copy)]
pub(crate) enum Afterwards {
    /// The response is complete, and the script has this long for its remaining work.
    Read(Option<Duration>),
    /// Nobody waits for the response.
    Close,
}

/// What an event has led to.
pub(super) enum Output {
    /// More can be done, and no event follows for it.
    More,
    Pending,
    Ended,
}

impl Finishing {
    /// Whether a close now could cost the server a part of the request.
    fn is_delivering(&self) -> bool {
        self.rest.is_some() || self.stream.pending() > 0 || self.stream.is_unacknowledged(1)
    }

    pub(super) fn timeout(&self) -> Option<Duration> {
        match self.afterwards {
            Afterwards::Read(timeout) if !self.is_delivering() => timeout,
            Afterwards::Read(timeout) => timeout.map(|timeout| timeout.max(DELIVERY_TIMEOUT)),
            Afterwards::Close => Some(DELIVERY_TIMEOUT),
        }
    }

    /// Sends and reads once. `token` is that of the connection.
    pub(super) fn on_event(
        &mut self,
        (token, ready): (Token, Ready),
        buffers: &mut Buffers,
        disk: &mut Disk,
        now: Time,
    ) -> Output {
        self.stream.socket.mark_ready(ready);
        let Some(can_send) = self.send(token, buffers, disk) else { return Output::Ended };
        let Ok(read) = self.stream.read(buffers, false) else { return Output::Ended };
        self.reader.read_rest(&buffers.plain[..read.count]);
        self.log(ResponseReader::take_stderr, now);
        let is_unwanted = matches!(self.afterwards, Afterwards::Close) && !self.is_delivering();
        if read.eof || self.reader.has_ended() || is_unwanted {
            Output::Ended
        } else if can_send || self.stream.may_have_input() {
            Output::More
        } else {
            Output::Pending
        }
    }

    pub(super) fn close(mut self, disk: &mut Disk, now: Time) {
        self.log(ResponseReader::take_stderr_end, now);
        if let Some(rest) = self.rest {
            rest.close(disk);
        }
    }

    /// Sends the next block of the body. Returns whether another one can follow at once, or `None` if the disk has failed.
    fn send(&mut self, token: Token, buffers: &mut Buffers, disk: &mut Disk) -> Option<bool> {
        let is_open = self.stream.flush().is_ok();
        let Some(SpooledBody { reader, .. }) = self.rest.as_mut().filter(|_| self.stream.pending() == 0)
        else {
            return Some(false);
        };
        let Buffers { plain, edited, scratch, .. } = buffers;
        let Some(block) = reader.read(BLOCK, plain, token, disk).ok()? else { return Some(false) };
        let is_last = reader.is_done();
        edited.clear();
        fastcgi::write_body(block, edited);
        if is_last {
            fastcgi::write_end(edited);
        }
        // If the socket fails here, the read finds out.
        let is_open = is_open && self.stream.write(edited, false, scratch).is_ok();
        if let Some(rest) = self.rest.take_if(|_| is_last || !is_open) {
            rest.close(disk);
        }
        Some(self.rest.is_some() && self.stream.pending() == 0)
    }

    fn log(&mut self, take: fn(&mut ResponseReader) -> Vec<u8>, now: Time) {
        let server = &self.service.servers[self.position];
        events::script_stderr(&self.service, server, now, &self.script, &take(&mut self.reader));
    }
}
