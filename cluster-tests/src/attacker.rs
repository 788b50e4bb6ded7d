//! A host on the segment that records advertisements, replays them, and forges its own.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use cygnet_netlink::sockets::advert::{AdvertSocket, GROUP};
use cygnet_netlink::sockets::capture::{Capture, FRAME_MAX};
use cygnet_netlink::wire::ip;
use cygnet_netlink::wire::trailer::{Key, Stamp, Trailer};
use cygnet_netlink::wire::vrrp::{Advertisement, Auth, ChecksumForm, Version, signed};
use tokio::runtime::Runtime;

use crate::inside;
use crate::pair::{FRONT, VIP, VRID};
use crate::peers::cygnet::LIMIT;
use crate::wait::until;

/// Where he sits.
const NODE: &str = "watch";
/// The attacker's own address.
pub const OWN: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 9));
type Recorded = Arc<Mutex<Vec<(IpAddr, Vec<u8>)>>>;

/// An attacker on the segment, on its own node.
#[derive(Debug)]
pub struct Attacker {
    runtime: Runtime,
    recorded: Recorded,
}

/// A running replay.
#[derive(Debug)]
pub struct Replay {
    stop: Arc<AtomicBool>,
    sent: Arc<AtomicUsize>,
}

impl Replay {
    /// Ends the replay, and returns the number of packets sent.
    pub fn stop(self) -> usize {
        self.stop.store(true, Ordering::Relaxed);
        self.sent.load(Ordering::Relaxed)
    }
}

impl Attacker {
    /// Records from now on.
    ///
    /// # Errors
    /// If the segment cannot be captured.
    pub fn start() -> Result<Self> {
        let runtime = inside::runtime(NODE)?;
        let recorded = Recorded::default();
        let into = Arc::clone(&recorded);
        let (opened, open) = std::sync::mpsc::sync_channel(1);
        runtime.spawn(async move {
            let capture = Capture::open(FRONT);
            let _ = opened.send(capture.as_ref().map(|_| ()).map_err(ToString::to_string));
            let Ok(capture) = capture else { return };
            let mut buffer = vec![0; FRAME_MAX];
            while let Ok(frame) = capture.next(&mut buffer).await {
                if let (Ok(packet), Ok(mut all)) = (ip::parse(frame.bytes), into.lock())
                    && packet.protocol == 112
                {
                    all.push((packet.source, packet.payload.to_vec()));
                }
            }
        });
        open.recv()?.map_err(anyhow::Error::msg)?;
        Ok(Self { runtime, recorded })
    }

    fn of(&self, source: IpAddr) -> Vec<Vec<u8>> {
        let all = self.recorded.lock().map(|all| all.clone()).unwrap_or_default();
        all.into_iter().filter(|(from, _)| *from == source).map(|(_, payload)| payload).collect()
    }

    /// Waits until `count` advertisements have come from `source`.
    ///
    /// # Errors
    /// If they do not come.
    pub fn hears(&self, source: IpAddr, count: usize) -> Result<()> {
        until(LIMIT, "advertisements to record", || Ok((self.of(source).len() >= count).then_some(())))
    }

    /// The advertisements from `source` whose priority `wanted` accepts.
    #[must_use]
    pub fn recorded(&self, source: IpAddr, wanted: impl Fn(u8) -> bool) -> Vec<Vec<u8>> {
        self.of(source)
            .into_iter()
            .filter(|payload| payload.get(2).is_some_and(|priority| wanted(*priority)))
            .collect()
    }

    /// The ID of the key that signed the last advertisement from `source`, if any.
    #[must_use]
    pub fn last_key(&self, source: IpAddr) -> Option<u8> {
        let payload = self.of(source).pop()?;
        let (_, trailer) = signed(&payload, source);
        trailer.and_then(Trailer::parse).map(|trailer| trailer.key)
    }

    /// Sends the payloads once, from an address that this node has by now.
    ///
    /// # Errors
    /// If the node does not have it, or sending fails.
    pub fn send(&self, source: IpAddr, payloads: Vec<Vec<u8>>) -> Result<()> {
        let sending = self.runtime.spawn(async move {
            let socket = AdvertSocket::open(FRONT, source)?;
            payloads.iter().try_for_each(|payload| socket.send(GROUP.into(), payload))
        });
        self.runtime.block_on(sending)??;
        Ok(())
    }

    /// Sends the payloads in turn, one after each `pause`, until the replay is stopped.
    ///
    /// # Errors
    /// As [`Attacker::send`].
    pub fn repeat(&self, source: IpAddr, payloads: Vec<Vec<u8>>, pause: Duration) -> Result<Replay> {
        let replay = Replay { stop: Arc::default(), sent: Arc::default() };
        let (stop, sent) = (Arc::clone(&replay.stop), Arc::clone(&replay.sent));
        self.send(source, payloads.clone())?;
        self.runtime.spawn(async move {
            let Ok(socket) = AdvertSocket::open(FRONT, source) else { return };
            for payload in payloads.iter().cycle() {
                if stop.load(Ordering::Relaxed) || socket.send(GROUP.into(), payload).is_err() {
                    return;
                }
                sent.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(pause).await;
            }
        });
        Ok(replay)
    }

    /// Claims the address of the pair under his own name.
    ///
    /// # Errors
    /// As [`Attacker::send`].
    pub fn claims(&self, priority: u8, seal: Option<(Key, Stamp)>) -> Result<()> {
        let advert = Advertisement {
            version: Version::V3,
            vrid: VRID,
            priority,
            interval_cs: 5,
            addresses: vec![VIP],
            auth: Auth::None,
            checksum: ChecksumForm::PseudoHeader,
        };
        let payload = match seal {
            None => advert.emit(OWN, GROUP.into()),
            Some((key, stamp)) => advert.emit_signed(OWN, GROUP.into(), &key, stamp)?,
        };
        self.send(OWN, vec![payload])
    }
}
