//! A thin layer over epoll: one epoll instance, one eventfd and one timer per worker.
//!
//! A connection's socket is added once, edge-triggered, for all events, and closing it removes it. It is
//! changed only when its peer reads too slowly: while its bytes cannot go anywhere, each that arrives would
//! wake the worker for nothing. Listeners and other descriptors are level-triggered, so what one turn leaves
//! is reported again in the next.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::event::{EventfdFlags, Timespec, eventfd};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};

use super::slots::Key;
use crate::plan::Wake;

/// Events taken from the kernel in one call. More would only make a busy turn longer.
const EVENTS_PER_TURN: usize = 256;

/// All events of a connection's socket, edge-triggered.
const ALL: EventFlags = EventFlags::IN
    .union(EventFlags::OUT)
    .union(EventFlags::RDHUP)
    .union(EventFlags::PRI)
    .union(EventFlags::ET);

/// Identifies a registered descriptor in its events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Token {
    /// The worker has commands, or results from the disk.
    Wake,
    /// A tick has passed.
    Tick,
    /// A listener has clients.
    Listener(Key),
    /// The client's side of a connection.
    Client(Key),
    /// The server's side of a connection.
    Server(Key),
    /// A UDP socket, by a number that the UDP part assigns.
    Datagrams(u32),
    /// A connection to a server that is kept open without a client.
    Idler(Key),
    /// A connect in progress for an HTTP request.
    Exchange(Key),
    /// A connection to a server that HTTP requests share.
    Pooled(Key),
    /// An HTTP/2 connection to a server.
    Session(Key),
    /// A UDP socket of QUIC.
    Quic(Key),
    /// The Unix socket on which other workers pass packets of QUIC.
    Forwarded,
}

impl Token {
    pub(crate) fn to_bits(self) -> u64 {
        let (kind, key) = match self {
            Self::Wake => return 0,
            Self::Listener(key) => (1, key),
            Self::Client(key) => (2, key),
            Self::Server(key) => (3, key),
            Self::Datagrams(number) => return 4 << 60 | u64::from(number),
            Self::Idler(key) => (5, key),
            Self::Tick => return 6 << 60,
            Self::Exchange(key) => (7, key),
            Self::Pooled(key) => (8, key),
            Self::Session(key) => (9, key),
            Self::Quic(key) => (10, key),
            Self::Forwarded => return 11 << 60,
        };
        kind << 60 | key.to_bits()
    }

    pub(crate) fn from_bits(bits: u64) -> Option<Self> {
        let key = Key::from_bits(bits);
        match bits >> 60 {
            0 => Some(Self::Wake),
            1 => Some(Self::Listener(key)),
            2 => Some(Self::Client(key)),
            3 => Some(Self::Server(key)),
            4 => Some(Self::Datagrams(bits as u32)),
            5 => Some(Self::Idler(key)),
            6 => Some(Self::Tick),
            7 => Some(Self::Exchange(key)),
            8 => Some(Self::Pooled(key)),
            9 => Some(Self::Session(key)),
            10 => Some(Self::Quic(key)),
            11 => Some(Self::Forwarded),
            _ => None,
        }
    }
}

/// The known readiness of a socket. Bits add up until a call finds that they no longer hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ready(u8);

impl Ready {
    /// There may be something to read: bytes, the end, or an error.
    pub(crate) const READ: Self = Self(1);
    /// The socket may be writable.
    pub(crate) const WRITE: Self = Self(2);
    /// The other side will send no more; all it has sent has arrived.
    pub(crate) const READ_CLOSED: Self = Self(4);
    /// There is an error to fetch.
    pub(crate) const ERROR: Self = Self(8);
    /// Both directions are closed.
    pub(crate) const CLOSED: Self = Self(16);
    /// A short read does not mean that nothing is left: the stream had urgent data, it is a Unix socket, or
    /// it has failed.
    pub(crate) const SHORT_READS: Self = Self(32);
    /// An error has been fetched. Bytes from before it may still be there, and the end after them is no
    /// orderly one.
    pub(crate) const FAILED: Self = Self(64);

    pub(crate) const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub(crate) const fn any(self, of: Self) -> bool {
        self.0 & of.0 != 0
    }
}

impl From<EventFlags> for Ready {
    fn from(flags: EventFlags) -> Self {
        let mut ready = Self::default();
        if flags.intersects(EventFlags::IN) {
            ready = ready.with(Self::READ);
        }
        if flags.intersects(EventFlags::OUT) {
            ready = ready.with(Self::WRITE);
        }
        if flags.intersects(EventFlags::RDHUP) {
            ready = ready.with(Self::READ_CLOSED).with(Self::READ);
        }
        // Reads and writes find out which error it is.
        if flags.intersects(EventFlags::ERR) {
            ready = ready.with(Self::ERROR).with(Self::READ).with(Self::WRITE);
        }
        if flags.intersects(EventFlags::HUP) {
            ready = ready.with(Self::CLOSED).with(Self::READ).with(Self::WRITE);
        }
        if flags.intersects(EventFlags::PRI) {
            ready = ready.with(Self::SHORT_READS);
        }
        ready
    }
}

/// Wakes a worker from another thread.
#[derive(Debug)]
pub(crate) struct Waker(OwnedFd);

impl Waker {
    /// Wakes the worker. One call is enough for many commands.
    pub(crate) fn wake(&self) {
        // The counter is full only when the worker is about to wake anyway.
        let _ = rustix::io::write(&self.0, &1u64.to_ne_bytes());
    }

    fn clear(&self) {
        let _ = rustix::io::read(&self.0, &mut [0u8; 8]);
    }
}

impl Wake for Waker {
    fn wake(&self) {
        Self::wake(self);
    }
}

/// One worker's epoll instance.
///
/// The tick comes from a periodic timer. A timeout for each wait would set a timer and cancel it each time,
/// which costs a microsecond on a virtual machine, because it leaves the guest.
pub(crate) struct Reactor {
    epoll: OwnedFd,
    waker: Arc<Waker>,
    timer: OwnedFd,
    events: Vec<(Token, Ready)>,
    ticked: bool,
}

impl Reactor {
    /// `tick` is the time between two [`Token::Tick`]. Fails when no descriptors are left.
    pub(crate) fn new(tick: Duration) -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let waker = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        epoll::add(&epoll, &waker, EventData::new_u64(Token::Wake.to_bits()), EventFlags::IN)?;
        let timer =
            timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?;
        epoll::add(&epoll, &timer, EventData::new_u64(Token::Tick.to_bits()), EventFlags::IN)?;
        let events = Vec::with_capacity(EVENTS_PER_TURN);
        let reactor = Self { epoll, waker: Arc::new(Waker(waker)), timer, events, ticked: false };
        reactor.set_tick(tick)?;
        Ok(reactor)
    }

    /// Changes the time between two ticks, beginning now.
    pub(crate) fn set_tick(&self, period: Duration) -> io::Result<()> {
        let period = Timespec::try_from(period).map_err(io::Error::other)?;
        let ticks = Itimerspec { it_interval: period, it_value: period };
        timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &ticks)?;
        Ok(())
    }

    pub(crate) fn waker(&self) -> Arc<Waker> {
        Arc::clone(&self.waker)
    }

    /// Registers a connection's socket for all events, for as long as it is open.
    pub(crate) fn add_connection(&self, socket: impl AsFd, token: Token) -> io::Result<()> {
        Ok(epoll::add(&self.epoll, socket, EventData::new_u64(token.to_bits()), ALL)?)
    }

    /// Registers a connection's socket for all events again, with an event at once if it is ready; or, when
    /// `paused`, for errors alone. Its end is not reported then either: that has to be preceded by a report
    /// of urgent data ([`Ready::SHORT_READS`]), and registering for those would report all input.
    pub(crate) fn change_connection(&self, socket: impl AsFd, token: Token, paused: bool) -> io::Result<()> {
        let flags = if paused { EventFlags::ET } else { ALL };
        Ok(epoll::modify(&self.epoll, socket, EventData::new_u64(token.to_bits()), flags)?)
    }

    /// Registers a listener, which is reported in each turn as long as clients wait. `shared`: other workers
    /// have the same socket, and the kernel wakes only some of them.
    pub(crate) fn add_listener(&self, socket: impl AsFd, token: Token, shared: bool) -> io::Result<()> {
        let exclusive = if shared { EventFlags::EXCLUSIVE } else { EventFlags::empty() };
        let flags = EventFlags::IN | exclusive;
        Ok(epoll::add(&self.epoll, socket, EventData::new_u64(token.to_bits()), flags)?)
    }

    /// Removes a listener, for a while or before it is closed. Closing alone would not do it, because other
    /// workers may hold the same socket.
    pub(crate) fn remove_listener(&self, socket: impl AsFd) {
        let _ = epoll::delete(&self.epoll, socket);
    }

    /// Waits until something is ready, be it the next tick; at most for `timeout`, rounded up to
    /// milliseconds.
    pub(crate) fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        let timeout = timeout.map(Timespec::try_from).transpose().map_err(io::Error::other)?;
        self.events.clear();
        self.ticked = false;
        let mut space = [MaybeUninit::<Event>::uninit(); EVENTS_PER_TURN];
        let events = match epoll::wait(&self.epoll, &mut space[..], timeout.as_ref()) {
            Ok((events, _)) => events,
            Err(rustix::io::Errno::INTR) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        for event in events {
            // The fields of a packed structure are copied, not borrowed.
            let (data, flags) = ({ event.data }, { event.flags });
            if let Some(token) = Token::from_bits(data.u64()) {
                self.events.push((token, flags.into()));
                match token {
                    Token::Wake => self.waker.clear(),
                    // The number of missed ticks does not matter: a worker that was delayed does not catch
                    // up.
                    Token::Tick => self.ticked = rustix::io::read(&self.timer, &mut [0u8; 8]).is_ok(),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Whether a tick had passed when the last wait ended.
    pub(crate) fn has_ticked(&self) -> bool {
        self.ticked
    }

    /// How many events the last wait returned.
    pub(crate) fn count(&self) -> usize {
        self.events.len()
    }

    /// Whether the last wait returned all events that there were, not only as many as fit.
    pub(crate) fn returned_all_events(&self) -> bool {
        self.events.len() < EVENTS_PER_TURN
    }

    /// An event of the last wait; `None` beyond the last.
    pub(crate) fn event(&self, n: usize) -> Option<(Token, Ready)> {
        self.events.get(n).copied()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;
    use std::time::Instant;

    use super::*;
    use crate::proxy::io::slots::Slots;

    /// Longer than any test.
    const NO_TICK: Duration = Duration::from_secs(3600);

    #[test]
    fn ticks_are_periodic_and_never_early() {
        const PERIOD: Duration = Duration::from_millis(20);
        let begin = Instant::now();
        let mut reactor = Reactor::new(PERIOD).expect("a reactor");
        for n in 1..=3 {
            reactor.wait(None).expect("a tick");
            // A pause of the process ends a wait without an event.
            while reactor.count() == 0 {
                reactor.wait(None).expect("a tick");
            }
            assert_eq!((reactor.count(), reactor.event(0)), (1, Some((Token::Tick, Ready::READ))));
            assert!(begin.elapsed() >= PERIOD * n);
        }
    }

    #[test]
    fn tokens_round_trip_through_epoll() {
        let mut slots = Slots::default();
        let first = slots.insert(());
        slots.remove(first);
        let key = slots.insert(());
        let keyed = [
            Token::Listener,
            Token::Client,
            Token::Server,
            Token::Idler,
            Token::Exchange,
            Token::Pooled,
            Token::Session,
        ]
        .map(|token| token(key));
        for token in keyed.into_iter().chain([Token::Wake, Token::Tick, Token::Datagrams(u32::MAX)]) {
            assert_eq!(Token::from_bits(token.to_bits()), Some(token));
        }
        assert_eq!(Token::from_bits(u64::MAX), None);
    }

    #[test]
    fn a_wake_from_another_thread_ends_the_wait_and_is_reported_once() {
        let mut reactor = Reactor::new(NO_TICK).expect("a reactor");
        let waker = reactor.waker();
        std::thread::spawn(move || {
            waker.wake();
            waker.wake();
        })
        .join()
        .expect("no panic");
        reactor.wait(Some(Duration::from_secs(20))).expect("woken");
        assert_eq!((reactor.count(), reactor.event(0)), (1, Some((Token::Wake, Ready::READ))));
        reactor.wait(Some(Duration::ZERO)).expect("nothing");
        assert_eq!(reactor.count(), 0);
    }

    #[test]
    fn a_connection_is_reported_once_and_its_end_is_seen() {
        let (ours, theirs) = UnixStream::pair().expect("a pair");
        let mut reactor = Reactor::new(NO_TICK).expect("a reactor");
        let key = Slots::default().insert(());
        reactor.add_connection(&ours, Token::Client(key)).expect("added");
        reactor.wait(Some(Duration::ZERO)).expect("ready");
        assert_eq!(reactor.event(0), Some((Token::Client(key), Ready::WRITE)));
        reactor.wait(Some(Duration::ZERO)).expect("nothing new");
        assert_eq!(reactor.count(), 0);
        theirs.shutdown(std::net::Shutdown::Write).expect("the end");
        reactor.wait(Some(Duration::from_secs(20))).expect("the end");
        let (_, ready) = reactor.event(0).expect("the end");
        assert!(ready.any(Ready::READ_CLOSED) && ready.any(Ready::READ) && !ready.any(Ready::ERROR));
    }
}
