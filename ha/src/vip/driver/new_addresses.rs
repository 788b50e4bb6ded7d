//! Probes for addresses before they are configured, so that the operator learns of a conflict before it begins.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::vip::VipSettings;
use cygnet_netlink::network::kernel::Snapshot;
use cygnet_netlink::sockets::announce::Announcer;
use cygnet_netlink::sockets::capture::{Capture, FRAME_MAX};
use cygnet_netlink::wire::probe::ClaimKind;
use cygnet_netlink::wire::{Mac, ip, parse_advertisement};
use tokio::time::{Instant, timeout_at};

use super::conflicts::{own_macs, probed};
use super::kernel_state::{self, Seen, Sources};
use crate::vip::takeover::Conflict;
use crate::vip::watch::claim;

/// How long a machine may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(150);

/// The longest wait for an advert that explains a response.
const ADVERT_TIMEOUT_MAX: Duration = Duration::from_secs(3);

/// Maximum addresses that are probed. Switches that inspect ARP shut a port down at 15 packets a second.
const PROBED_MAX: usize = 8;

/// Finds the machines that respond for new addresses on the interface of their router. A router that advertises the
/// same ID shares the addresses on purpose. Closing the sockets blocks for some 20 ms.
pub async fn find_conflicts(
    vips: &[VipSettings],
    is_new: impl Fn(IpAddr) -> bool,
    snapshot: &Snapshot,
) -> Vec<Conflict> {
    let mut targets: Vec<(&VipSettings, IpAddr)> = Vec::new();
    for vip in vips {
        let addresses = probed(vip, snapshot).into_iter();
        let new = addresses.filter(|address| is_new(*address) && vip.interface_of(*address) == vip.interface);
        targets.extend(new.map(|address| (vip, address)));
    }
    targets.truncate(PROBED_MAX);
    let mut conflicts = Vec::new();
    for name in targets.iter().map(|(vip, _)| vip.interface.as_str()).collect::<BTreeSet<_>>() {
        let here: Vec<_> = targets.iter().copied().filter(|(vip, _)| vip.interface == name).collect();
        match probe(name, &here, snapshot).await {
            Ok(found) => conflicts.extend(found),
            Err(error) => tracing::debug!(%error, interface = name, "new addresses cannot be probed"),
        }
    }
    conflicts
}

async fn probe(
    name: &str,
    targets: &[(&VipSettings, IpAddr)],
    snapshot: &Snapshot,
) -> io::Result<Vec<Conflict>> {
    let Seen { mac, own, .. } =
        kernel_state::interface(snapshot, name, &Seen::default(), &Sources::default());
    // A machine that also responds for this node's own address is a proxy.
    let addresses: Vec<IpAddr> = own.of(true).into_iter().chain(targets.iter().map(|(_, it)| *it)).collect();
    let (capture, announcer) = (Capture::open(name)?, Announcer::open(name)?);
    capture.watch_neighbours(&addresses)?;
    addresses.iter().try_for_each(|address| announcer.probe(mac, own.v6, *address))?;

    let (began, own_macs, mut buffer) = (Instant::now(), own_macs(snapshot), vec![0; FRAME_MAX]);
    let mut suspects: Vec<(&VipSettings, IpAddr, Mac)> = Vec::new();
    let (mut advertised, mut proxy) = (BTreeSet::new(), None);
    loop {
        let interval = suspects.iter().map(|(vip, ..)| vip.interval * 2).max().unwrap_or_default();
        let deadline = began + RESPONSE_TIMEOUT + interval.min(ADVERT_TIMEOUT_MAX);
        let frame = match timeout_at(deadline, capture.next(&mut buffer)).await {
            Ok(frame) if Instant::now() < deadline => frame?,
            _ => break,
        };
        if let Ok(advert) = ip::parse(frame.bytes).and_then(|packet| parse_advertisement(&packet)) {
            advertised.insert(advert.id());
        } else if let Ok((address, mac)) = claim(frame.source_mac, frame.bytes)
            && ClaimKind::of(frame.bytes) != ClaimKind::ProxyResponse
            && !own_macs.contains(&mac)
        {
            match targets.iter().find(|(_, target)| *target == address) {
                Some(_) if suspects.iter().any(|(_, known, _)| *known == address) => {}
                Some((vip, _)) => suspects.push((*vip, address, mac)),
                None => proxy = Some(mac),
            }
        }
        suspects.retain(|(vip, _, mac)| !advertised.contains(&vip.id) && proxy != Some(*mac));
    }
    let conflict = |(_, address, mac): (&VipSettings, IpAddr, Mac)| Conflict {
        address,
        interface: name.to_owned(),
        mac: mac.to_string(),
        node: None,
    };
    Ok(suspects.into_iter().map(conflict).collect())
}
