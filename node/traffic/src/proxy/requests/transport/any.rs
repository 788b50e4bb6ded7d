//! The transport of an attempt, whichever protocol its server speaks.

use cygnet_base::time::Time;

use super::fastcgi::FastCgiServer;
use super::http1::Http1Server;
use super::http2::Http2Server;
use super::{Broken, Transport};
use crate::http::message::Part;
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::reactor::Ready;
use crate::proxy::io::splice::{PipePool, SplicedPart};
use crate::proxy::io::stream::Stream;
use crate::proxy::pool::Pool;
use crate::proxy::requests::outgoing::Outgoing;
use crate::proxy::requests::route::Route;
use crate::proxy::requests::transaction::Transaction;
use crate::proxy::worker_local::WorkerLocal;
use crate::tls::Session;

/// An enum, because a trait object would cost each request an allocation.
pub(in crate::proxy::requests) enum AnyTransport {
    Http1(Http1Server),
    Http2(Http2Server),
    FastCgi(FastCgiServer),
}

macro_rules! delegate {
    ($any:ident.$method:ident($($argument:ident),*)) => {
        match $any {
            Self::Http1(server) => server.$method($($argument),*),
            Self::Http2(server) => server.$method($($argument),*),
            Self::FastCgi(server) => server.$method($($argument),*),
        }
    };
}

impl Transport for AnyTransport {
    fn send(
        &mut self,
        request: &mut Outgoing,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) -> Result<(), Broken> {
        delegate!(self.send(request, buffers, local))
    }

    fn pending(&self) -> usize {
        delegate!(self.pending())
    }

    fn is_unreachable(&self, sent: u64, local: &mut WorkerLocal) -> bool {
        delegate!(self.is_unreachable(sent, local))
    }

    fn unread_memory(&self) -> usize {
        delegate!(self.unread_memory())
    }

    fn receive(
        &mut self,
        limit: usize,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
        deliver: &mut dyn FnMut(Part<'_>),
    ) -> Result<bool, Broken> {
        delegate!(self.receive(limit, buffers, local, deliver))
    }

    fn log_script(&mut self, route: &Route, position: usize, now: Time) {
        delegate!(self.log_script(route, position, now));
    }

    fn tls<'a>(&'a self, pool: &'a Pool) -> Option<&'a Session> {
        delegate!(self.tls(pool))
    }

    fn on_ready(&mut self, ready: Ready) {
        delegate!(self.on_ready(ready));
    }

    fn can_half_close(&self) -> bool {
        delegate!(self.can_half_close())
    }

    fn half_close(&mut self, buffers: &mut Buffers) {
        delegate!(self.half_close(buffers));
    }

    fn is_pinned(&self) -> bool {
        delegate!(self.is_pinned())
    }

    fn awaits_request(&self) -> bool {
        delegate!(self.awaits_request())
    }

    fn can_splice(&self) -> bool {
        delegate!(self.can_splice())
    }

    fn takes_spliced(&self) -> bool {
        delegate!(self.takes_spliced())
    }

    fn splice(&mut self, limit: usize, pipes: &mut PipePool) -> Option<(SplicedPart, bool)> {
        delegate!(self.splice(limit, pipes))
    }

    fn release(
        self,
        tx: &Transaction,
        route: &Route,
        position: usize,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) {
        delegate!(self.release(tx, route, position, buffers, local));
    }

    fn abort(self, tx: &Transaction, position: usize, local: &mut WorkerLocal) {
        delegate!(self.abort(tx, position, local));
    }

    fn into_stream(self, pool: &mut Pool) -> Option<Stream> {
        delegate!(self.into_stream(pool))
    }
}
