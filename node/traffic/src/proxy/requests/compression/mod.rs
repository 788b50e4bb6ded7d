//! The stage that compresses a response, between its source and the client.

use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::Compress;

use super::sink::{Progress, ResponseHead, ResponseSink};
use super::transaction::{Step, Transaction};
use crate::http::compression::{Coding, Compressors, Encoder, Negotiation};
use crate::http::message::BodyLength;
use crate::proxy::io::splice::SplicedPart;
use crate::proxy::worker_local::WorkerLocal;

/// The most input at a time, so that other clients get their turn.
const INPUT_MAX: usize = 32 * 1024;
/// Once a turn of the worker has taken this long, new responses stay plain.
const LAG_MAX: Duration = Duration::from_millis(250);

pub(super) struct Compression {
    negotiation: Negotiation,
    /// False once the response is known to stay plain.
    may_compress: bool,
    encoder: Option<Encoder>,
}

/// Takes a plain response, and passes it on in its coding.
pub(super) struct Compressing<'a, S> {
    stage: &'a mut Compression,
    compressors: Compressors,
    is_lagging: bool,
    client: &'a mut S,
}

impl Compression {
    pub(super) fn begin(types: &Arc<Compress>, tx: &mut Transaction) -> Box<Self> {
        let negotiation = Negotiation::new(types, &tx.head, tx.facts.is_http10);
        negotiation.restore_tags(&mut tx.outgoing.head);
        Box::new(Self { may_compress: negotiation.accepts_gzip(), negotiation, encoder: None })
    }

    /// See [`Negotiation::restore_tags`].
    pub(super) fn restore_tags(&self, head: &mut Vec<u8>) {
        self.negotiation.restore_tags(head);
    }

    /// Lets another stage `advance`, and compresses its output.
    pub(super) fn around<S: ResponseSink>(
        &mut self,
        client: &mut S,
        local: &mut WorkerLocal,
        advance: impl FnOnce(&mut Compressing<'_, S>, &mut WorkerLocal) -> Step,
    ) -> Step {
        let is_lagging = self.encoder.is_none() && local.worker.clock.now().since(local.now) > LAG_MAX;
        let mut sink = Compressing {
            stage: self,
            compressors: std::mem::take(&mut local.requests.compressors),
            is_lagging,
            client,
        };
        let step = advance(&mut sink, local);
        local.requests.compressors = sink.compressors;
        if let Some(encoder) = &mut self.encoder {
            let pool = &mut local.requests.compressors;
            // A server that pauses may wait for the client to act on the data so far.
            if !matches!(step, Step::Yield(Progress::Again)) {
                encoder.flush(pool, |data| client.data(data));
            }
            encoder.end_turn(pool, |data| client.data(data));
        }
        step
    }

    /// Frees the encoder, and corrects the bytes for the log.
    pub(super) fn finish(self, tx: &mut Transaction, local: &mut WorkerLocal) {
        if let Some(mut encoder) = self.encoder {
            let (plain, compressed) = encoder.totals();
            tx.responder.bytes = tx.responder.bytes.saturating_sub(plain) + compressed;
            encoder.release(&mut local.requests.compressors);
        }
    }
}

impl<S: ResponseSink> ResponseSink for Compressing<'_, S> {
    fn capacity(&self) -> usize {
        self.client.capacity().min(if self.stage.may_compress { INPUT_MAX } else { usize::MAX })
    }

    fn interim(&mut self, lines: &[u8]) {
        self.client.interim(lines);
    }

    fn head(&mut self, head: &ResponseHead<'_>) {
        let (mut coding, mut body) = (self.stage.negotiation.coding(head.status, head.lines), head.body);
        if coding == Coding::Gzip && body != BodyLength::None {
            if self.is_lagging {
                coding = Coding::Plain;
            } else {
                self.stage.encoder = Some(Encoder::default());
                body = BodyLength::Unknown;
            }
        }
        self.stage.may_compress = self.stage.encoder.is_some();
        if coding == Coding::Fixed {
            return self.client.head(head);
        }
        let mut lines = head.lines.to_vec();
        coding.apply(&mut lines);
        self.client.head(&ResponseHead { lines: &lines, body, ..*head });
    }

    fn data(&mut self, data: &[u8]) {
        match &mut self.stage.encoder {
            Some(encoder) => encoder.write(data, &mut self.compressors, |data| self.client.data(data)),
            None => self.client.data(data),
        }
    }

    fn pipe(&mut self) -> Option<&mut Option<SplicedPart>> {
        self.client.pipe().filter(|_| !self.stage.may_compress)
    }

    fn end(&mut self, trailers: &[u8]) {
        if let Some(encoder) = &mut self.stage.encoder {
            encoder.finish(&mut self.compressors, |data| self.client.data(data));
        }
        self.client.end(trailers);
    }
}
