//! Sends and receives [`Heartbeat`]s. A socket is opened with the first one, because the other node misses us too.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use cygnet_netlink::netfilter::spread::heartbeat::{self, HeartbeatSocket, Key};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::spread::Heartbeat;
use crate::spread::report::Report;
use crate::vip::core::Input;

/// Frames that wait for the loop.
const FRAMES_WAITING: usize = 64;

/// A socket pauses after so many frames, because this thread is scheduled before the data path.
const BURST: usize = 64;
const PAUSE: Duration = Duration::from_millis(10);

/// The sockets by interface, and the keys.
pub(in crate::vip::driver) struct Heartbeats {
    own_key: Key,
    /// The key of each node's present process.
    keys: BTreeMap<u64, Key>,
    sockets: BTreeMap<String, Listener>,
    sender: mpsc::Sender<Vec<u8>>,
    frames: mpsc::Receiver<Vec<u8>>,
}

struct Listener {
    socket: Arc<HeartbeatSocket>,
    task: JoinHandle<()>,
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Heartbeats {
    pub(in crate::vip::driver) fn new() -> io::Result<Self> {
        let mut own_key = Key::default();
        openssl::rand::rand_bytes(&mut own_key).map_err(io::Error::other)?;
        let (sender, frames) = mpsc::channel(FRAMES_WAITING);
        Ok(Self { own_key, keys: BTreeMap::new(), sockets: BTreeMap::new(), sender, frames })
    }

    pub(in crate::vip::driver) fn own_key(&self) -> &Key {
        &self.own_key
    }

    /// Records the key in a node's status, which may have none.
    pub(in crate::vip::driver) fn set_key(&mut self, node: u64, key: &[u8]) {
        match key.try_into() {
            Ok(key) => self.keys.insert(node, key),
            Err(_) => self.keys.remove(&node),
        };
    }

    pub(super) fn close(&mut self) {
        self.sockets.clear();
    }

    /// Sends the report and the probe. One that cannot be sent is like one that is lost.
    pub(in crate::vip::driver) fn send(&mut self, Heartbeat { link, from, to, report }: &Heartbeat) {
        let Some(listener) = self.sockets.remove(link).or_else(|| self.open(link).ok()) else { return };
        let report = heartbeat::report(*from, to.0, &report.to_bytes(), &self.own_key);
        let mut frames = std::iter::once(heartbeat::probe(from.0, *to)).chain(report);
        let sent = frames.try_for_each(|frame| listener.socket.send(&frame));
        if !sent.is_err_and(|error| HeartbeatSocket::is_stale(&error)) {
            self.sockets.insert(link.clone(), listener);
        }
    }

    fn open(&self, link: &str) -> io::Result<Listener> {
        let socket = Arc::new(HeartbeatSocket::open(link)?);
        Ok(Listener { task: tokio::spawn(receive(Arc::clone(&socket), self.sender.clone())), socket })
    }

    /// Waits for a valid heartbeat. Cancel safe.
    pub(in crate::vip::driver) async fn next(&mut self) -> Option<Input> {
        loop {
            let frame = self.frames.recv().await?;
            match heartbeat::Heartbeat::parse(&frame, |node| self.keys.get(&node).copied()) {
                Some(heartbeat::Heartbeat::Echo(node)) => return Some(Input::Echo(node)),
                Some(heartbeat::Heartbeat::Report { from, report }) => {
                    if let Some(report) = Report::from_bytes(report) {
                        return Some(Input::Heartbeat { from, report: Box::new(report) });
                    }
                }
                None => {}
            }
        }
    }
}

async fn receive(socket: Arc<HeartbeatSocket>, frames: mpsc::Sender<Vec<u8>>) {
    loop {
        for _ in 0..BURST {
            if let Ok(frame) = socket.receive().await
                && frames.send(frame).await.is_err()
            {
                return;
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}
