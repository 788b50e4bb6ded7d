//! The network between the nodes' logs: one connection each way, with the production queue in front of it.

use std::collections::VecDeque;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::consensus::frame::Frame;
use cygnet_ha::consensus::limits::{OUTBOX_BYTES, OUTBOX_FRAMES, RECONNECT_FIRST, RECONNECT_MAX};
use cygnet_ha::consensus::outbox::Outbox;

use crate::random::Random;

/// The frames that a connection carries at the same time, as the socket's buffers limit them.
const WINDOW: u32 = 64;

/// The loss, duplication and delay of a path.
#[derive(Clone, Copy, Debug)]
pub struct Quality {
    /// Lost and doubled, per mille; a stream knows neither.
    pub lose: u64,
    pub double: u64,
    pub fastest: Duration,
    pub slowest: Duration,
}

impl Quality {
    /// A local network.
    pub const GOOD: Self =
        Self { lose: 0, double: 0, fastest: Duration::from_micros(100), slowest: Duration::from_micros(900) };

    pub fn delay(&self, random: &mut Random) -> Duration {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(random.between(nanos(self.fastest), nanos(self.slowest)))
    }
}

/// One direction between two nodes.
pub struct Link {
    pub outbox: Outbox,
    /// Counts the connections, so that frames of an old one are dropped.
    pub life: u64,
    pub open: bool,
    /// Nothing passes in this direction.
    pub cut: bool,
    /// A firewall admits no connection in this direction. Unlike a cut, it leaves the opposite connection alone.
    pub is_blocked: bool,
    pub quality: Quality,
    /// A report waits for the next frame.
    pub has_report: bool,
    in_flight: u32,
    /// A stream delivers in order.
    last_due: Time,
    /// The frames that a stream retransmits while the path is cut.
    held: VecDeque<Vec<u8>>,
    pause: Duration,
}

/// A frame on its way.
pub struct Sent {
    pub due: Time,
    pub bytes: Vec<u8>,
}

/// The frames that a connection's writer has taken from its queue.
#[derive(Default)]
pub struct Pumped {
    pub sent: Vec<Sent>,
    /// A snapshot was among them.
    pub snapshot: bool,
}

/// All links.
pub struct Network {
    nodes: u64,
    /// A row for each sender, with a link to each node. That to the sender itself is unused.
    links: Vec<Link>,
    /// The links behave like TCP; otherwise like datagrams, which is harder on the core than it need be.
    stream: bool,
}

impl Network {
    pub fn new(nodes: u64, stream: bool) -> Self {
        Self { nodes, links: (0..nodes * nodes).map(|_| Link::new()).collect(), stream }
    }

    fn position(&self, from: u64, to: u64) -> Option<usize> {
        let nodes = 1..=self.nodes;
        let exists = from != to && nodes.contains(&from) && nodes.contains(&to);
        exists.then(|| ((from - 1) * self.nodes + to - 1) as usize)
    }

    fn get(&self, from: u64, to: u64) -> Option<&Link> {
        self.links.get(self.position(from, to)?)
    }

    pub fn link(&mut self, from: u64, to: u64) -> Option<&mut Link> {
        let position = self.position(from, to)?;
        self.links.get_mut(position)
    }

    pub fn pairs(&self) -> Vec<(u64, u64)> {
        let pairs = (1..=self.nodes).flat_map(|from| (1..=self.nodes).map(move |to| (from, to)));
        pairs.filter(|(from, to)| from != to).collect()
    }

    /// Neither direction is cut: a connection needs both.
    pub fn is_whole(&self, from: u64, to: u64) -> bool {
        let cut = |from, to| self.get(from, to).is_none_or(|link| link.cut);
        !cut(from, to) && !cut(to, from)
    }

    /// Whether there is a connection in this direction. It may not have noticed yet that its path is cut.
    pub fn is_open(&self, from: u64, to: u64) -> bool {
        self.get(from, to).is_some_and(|link| link.open)
    }

    /// Whether frames pass in this direction.
    pub fn carries(&self, from: u64, to: u64) -> bool {
        self.get(from, to).is_some_and(|link| link.open && !link.cut)
    }

    /// Whether no link is cut, slow or lossy.
    pub fn is_good(&self) -> bool {
        self.links.iter().all(|link| !link.cut && !link.is_blocked && link.quality.lose == 0)
    }

    pub fn is_stream(&self) -> bool {
        self.stream
    }

    /// False if the frame was not taken, as in production.
    pub fn send(&mut self, from: u64, to: u64, frame: Frame) -> bool {
        self.get(from, to).is_some_and(|link| link.outbox.push(frame))
    }

    /// Whether the queue of a link is over its bound.
    pub fn is_overfull(&self, from: u64, to: u64) -> bool {
        let waiting = self.get(from, to).map(|link| link.outbox.waiting());
        waiting.is_some_and(|(frames, bytes)| frames > OUTBOX_FRAMES || bytes > OUTBOX_BYTES)
    }

    /// Moves frames from the queue onto the wire.
    pub fn pump(&mut self, from: u64, to: u64, now: Time, random: &mut Random) -> Pumped {
        let stream = self.stream;
        let mut pumped = Pumped::default();
        let Some(link) = self.link(from, to).filter(|link| link.open) else { return pumped };
        while link.in_flight < WINDOW {
            let Some(frame) = link.outbox.pop() else { break };
            pumped.snapshot |= matches!(frame, Frame::Snapshot(_));
            let copies = match stream {
                true => 1,
                false if random.per_mille(link.quality.lose) => 0,
                false => 1 + usize::from(random.per_mille(link.quality.double)),
            };
            for bytes in std::iter::repeat_n(frame.encode(), copies) {
                let mut due = now + link.quality.delay(random);
                if stream {
                    due = due.max(link.last_due);
                    link.last_due = due;
                }
                link.in_flight += 1;
                pumped.sent.push(Sent { due, bytes });
            }
        }
        pumped
    }

    /// Handles a frame at the end of the link. Returns it unless it is lost.
    pub fn arrive(&mut self, from: u64, to: u64, life: u64, bytes: Vec<u8>) -> Option<Vec<u8>> {
        let stream = self.stream;
        let link = self.link(from, to).filter(|link| link.open && link.life == life)?;
        link.in_flight = link.in_flight.saturating_sub(1);
        if !link.cut && link.held.is_empty() {
            return Some(bytes);
        }
        if stream {
            link.in_flight += 1;
            link.held.push_back(bytes);
        }
        None
    }

    /// Handles a path that works again: a stream retransmits the frames that it has kept.
    pub fn resume(&mut self, from: u64, to: u64, now: Time, random: &mut Random) -> Vec<Sent> {
        let Some(link) = self.link(from, to).filter(|link| !link.cut) else { return Vec::new() };
        let held = std::mem::take(&mut link.held);
        let mut due = now.max(link.last_due);
        let again = held.into_iter().map(|bytes| {
            due = due + link.quality.delay(random);
            Sent { due, bytes }
        });
        let again: Vec<Sent> = again.collect();
        link.last_due = due;
        again
    }
}

impl Link {
    fn new() -> Self {
        Self {
            outbox: Outbox::default(),
            life: 0,
            open: false,
            cut: false,
            is_blocked: false,
            quality: Quality::GOOD,
            has_report: false,
            in_flight: 0,
            last_due: Time::ZERO,
            held: VecDeque::new(),
            pause: RECONNECT_FIRST,
        }
    }

    /// The connection stands.
    pub fn connect(&mut self) {
        self.life += 1;
        self.open = true;
        self.in_flight = 0;
        self.last_due = Time::ZERO;
        self.pause = RECONNECT_FIRST;
        self.outbox.open();
    }

    /// The connection ends; true if a snapshot was still waiting.
    pub fn close(&mut self) -> bool {
        (self.open, self.has_report) = (false, false);
        self.held.clear();
        self.outbox.close()
    }

    /// The pause before the next attempt.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.pause;
        self.pause = (pause * 2).min(RECONNECT_MAX);
        pause
    }
}
