//! Detects changes that other programs make to our tables, such as a flush, or a saved ruleset that is loaded again.
//!
//! Every transaction on the host raises the ruleset's generation. When it has risen, our tables are dumped, and compared
//! with the digest taken after our last transaction. Handles are part of the dump, so a reloaded copy differs too.
//!
//! The table flag `owner` would prevent such changes. But a ruleset saved with `nft list ruleset` includes our tables,
//! and would then fail to load, together with the host's firewall.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rtnetlink::sys::{Socket, SocketAddr};
use tokio::io::unix::AsyncFd;

use super::Kernel;
use super::kernel::GET_CHAIN;
use super::list::GET_TABLE;
use super::message::request;
use crate::base::dump::{self, attribute, messages};
use crate::base::sys;
use crate::netfilter::nfnetlink::{ACK, HEADER, NETFILTER, REQUEST};

const NFT_MSG_GETRULE: u16 = 7;
const NFT_MSG_GETGEN: u16 = 16;
const NFTA_GEN_ID: u16 = 1;
/// The first attribute of tables, chains and rules alike is the table's name.
const TABLE_NAME: u16 = 1;
const NFNLGRP_NFTABLES: u32 = 7;

/// The result of a comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Finding {
    Intact,
    /// Another program has changed the tables.
    Changed,
    /// There is no digest to compare with, so the tables must be written again.
    #[default]
    Unknown,
}

/// Remembers the tables of one [`Kernel`]. Call [`Audit::check`] before changing them, and [`Audit::record`] afterwards.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    finding: Finding,
    digest: u64,
    /// The generation at the last check, and the number of our transactions up to then.
    generation: u32,
    commits: u32,
}

impl Audit {
    /// A finding other than [`Finding::Intact`] stands until the next record.
    pub(crate) fn check(&mut self, kernel: &Kernel) -> io::Result<Finding> {
        let now = generation(kernel)?;
        if self.finding == Finding::Intact && now != self.generation && digest(kernel)? != self.digest {
            if generation(kernel)? != now {
                // A dump that a transaction has interrupted proves nothing. The next check repeats it.
                return Ok(Finding::Intact);
            }
            self.finding = Finding::Changed;
        }
        (self.generation, self.commits) = (now, kernel.commits());
        Ok(self.finding)
    }

    pub(crate) fn record(&mut self, kernel: &Kernel) -> io::Result<()> {
        let own = kernel.commits().wrapping_sub(self.commits);
        if own == 0 && self.finding == Finding::Intact {
            return Ok(());
        }
        let (before, digest, now) = (generation(kernel)?, digest(kernel)?, generation(kernel)?);
        // Another program's transaction in between may be part of the digest. The tables are then written once more,
        // but only once, because on some hosts the ruleset changes all the time.
        let is_trusted = now.wrapping_sub(self.generation) <= own || self.finding == Finding::Unknown;
        // A dump that a transaction has interrupted may lack rules, and would never match again.
        let finding = if is_trusted && before == now { Finding::Intact } else { Finding::Unknown };
        *self = Self { finding, digest, generation: now, commits: kernel.commits() };
        Ok(())
    }

    /// Changes with each transaction of another program, or of another [`Kernel`].
    pub(crate) fn foreign_generation(&self) -> u32 {
        self.generation.wrapping_sub(self.commits)
    }
}

pub(crate) fn generation(kernel: &Kernel) -> io::Result<u32> {
    let mut found = None;
    kernel.list(&request(NFT_MSG_GETGEN, REQUEST | ACK, 0, |_| {}), |responses| {
        messages(responses, &mut |_, body| {
            found = attribute(attributes(body), NFTA_GEN_ID).and_then(|id| id.first_chunk().copied());
        })
    })?;
    found.map(u32::from_be_bytes).ok_or_else(|| io::Error::other("nf_tables sent no generation"))
}

/// Hashes our tables with their chains and rules. The sets that decide anything are constant, and part of their rules.
fn digest(kernel: &Kernel) -> io::Result<u64> {
    // While a transaction on another table is being prepared, the kernel repeats chains in its dump. Each rule names its
    // predecessor, so a set loses no order.
    let (name, mut objects) = (kernel.table().name, BTreeSet::new());
    let is_ours = |found: &[u8]| found.strip_suffix(&[0]) == Some(name.as_bytes());
    for family in kernel.marked()? {
        for kind in [GET_TABLE, GET_CHAIN, NFT_MSG_GETRULE] {
            let request = request(kind, dump::REQUEST_DUMP, family as u8, |it| it.text(TABLE_NAME, name));
            kernel.list(&request, |responses| {
                messages(responses, &mut |_, body| {
                    if attribute(attributes(body), TABLE_NAME).is_some_and(is_ours) {
                        objects.insert((family as u8, kind, attributes(body).to_vec()));
                    }
                })
            })?;
        }
    }
    Ok(BuildHasherDefault::<DefaultHasher>::default().hash_one(objects))
}

/// Skips `nfgenmsg`, which contains the generation.
fn attributes(body: &[u8]) -> &[u8] {
    body.get(HEADER - dump::HEADER..).unwrap_or_default()
}

/// A subscription to the transactions of all programs on the host.
#[derive(Debug)]
pub struct RulesetChanges {
    socket: AsyncFd<OwnedFd>,
}

impl RulesetChanges {
    /// Subscribes.
    ///
    /// # Errors
    /// The process lacks `CAP_NET_ADMIN`, or there is no tokio runtime.
    pub fn open() -> io::Result<Self> {
        let mut socket = Socket::new(NETFILTER)?;
        socket.set_non_blocking(true)?;
        socket.bind(&SocketAddr::new(0, 1 << (NFNLGRP_NFTABLES - 1)))?;
        Ok(Self { socket: sys::register(socket.as_fd().try_clone_to_owned()?)? })
    }

    /// Waits for a transaction. Cancel safe.
    ///
    /// # Errors
    /// The runtime is shutting down.
    pub async fn changed(&mut self) -> io::Result<()> {
        let mut ready = self.socket.ready(sys::INPUT).await?;
        // The contents do not matter, and neither does an overflow.
        while ready.try_io(|socket| sys::receive_packet(socket, &mut [0; 16])).is_ok() {}
        Ok(())
    }
}
