//! Which settings the driver supports on this host.

use std::net::IpAddr;

use cygnet_base::events::{EventLog, Fault};
use cygnet_base::vip::{Mode, PRIORITY_OWNER, Protocol, VipSettings};
use cygnet_netlink::network::kernel::mtu as kernel_mtu;
use cygnet_netlink::sockets::capture::FRAME_MAX;
use cygnet_netlink::wire::carp;
use cygnet_netlink::wire::vrrp::{Version, addresses_within};

use crate::vip::peers::message::VIPS_MAX;

const LEFT_OUT: Fault = Fault::alert("vip", "is left out: this node cannot handle it", "correct its [[vip]]");

/// This many addresses fit into an advert on every link (IPv6: 20 x 16 bytes).
const ADDRESSES_ALWAYS_FIT: usize = 20;

/// The MTU assumed for an interface that does not exist yet.
const MTU: u32 = 1500;

/// The loopback interface, whose addresses no neighbour can see.
const LOOPBACK: &str = "lo";

/// Filters out the settings that the driver does not support, with an event for each.
pub(super) fn supported_settings(wanted: &[VipSettings], events: &EventLog) -> Vec<VipSettings> {
    let mut accepted: Vec<VipSettings> = Vec::new();
    events.resolve(&LEFT_OUT);
    for settings in wanted {
        let refused = match supported(settings) {
            _ if accepted.len() == VIPS_MAX => Some(format!("more than {VIPS_MAX} virtual addresses")),
            Err(why) => Some(why),
            Ok(()) => accepted.iter().find_map(|other| conflict(settings, other)),
        };
        match refused {
            None => accepted.push(settings.clone()),
            Some(why) => events.raise_for(&LEFT_OUT, &format!("vip {}", settings.name), why),
        }
    }
    accepted
}

/// Why two virtual addresses cannot be handled beside each other: two holders of one address would remove it from
/// each other, and of two with one number the second would never receive an advert.
fn conflict(new: &VipSettings, other: &VipSettings) -> Option<String> {
    let name = &other.name;
    if new.name == *name {
        return Some("there are two of this name".to_owned());
    }
    let is_shared = |address: &IpAddr| {
        other.has_address(*address) && other.interface_of(*address) == new.interface_of(*address)
    };
    if let Some(address) = new.all_addresses().find(is_shared) {
        return Some(format!("`{name}` has the address {address} on {} already", new.interface_of(address)));
    }
    new.shares_id_with(other)
        .then(|| format!("`{name}` has the identifier {} on {} already", new.id, new.interface))
}

/// Checks that this host supports the settings. Their consistency was checked when the configuration was read.
///
/// # Errors
/// The unsupported setting and an alternative, in one line.
pub fn supported(vip: &VipSettings) -> Result<(), String> {
    check_packet_size(vip)?;
    if let Some(auth) = &vip.auth {
        auth.check()?;
    }
    if vip.mode == Mode::Watch {
        return Ok(());
    }
    if vip.virtual_mac && vip.priority == PRIORITY_OWNER {
        return Err(
            "the owner (priority 255) has it on its interface with that one's MAC; use 1 to 254".to_owned()
        );
    }
    if vip.virtual_mac && vip.interface == LOOPBACK {
        return Err(format!("{LOOPBACK} carries no virtual MAC; name an Ethernet interface"));
    }
    if vip.protocol == Protocol::Carp { check_signing(vip) } else { Ok(()) }
}

/// Checks that a VRRP advert with all addresses fits into one packet. Receivers do not reassemble fragments before
/// they check them.
fn check_packet_size(vip: &VipSettings) -> Result<(), String> {
    let version = match vip.protocol {
        Protocol::Carp => return Ok(()),
        Protocol::Vrrp2 => Version::V2,
        Protocol::Vrrp3 => Version::V3,
    };
    if vip.addresses.len() <= ADDRESSES_ALWAYS_FIT {
        return Ok(());
    }
    let mtu = kernel_mtu(&vip.interface).unwrap_or(MTU);
    let packet = usize::try_from(mtu).unwrap_or(FRAME_MAX).min(FRAME_MAX);
    let most = addresses_within(packet, version, vip.is_ipv4(), vip.auth.is_some());
    if vip.addresses.len() <= most {
        return Ok(());
    }
    Err(format!(
        "{} addresses; an advertisement on {} carries {most} (MTU {mtu}): give the others a [[vip]] with an `id` of its own",
        vip.addresses.len(),
        vip.interface
    ))
}

/// CARP signs with SHA-1, which a policy of the system may forbid.
fn check_signing(vip: &VipSettings) -> Result<(), String> {
    let password = vip.password.as_deref().unwrap_or_default();
    let mut probe = carp::Advertisement {
        vhid: vip.id,
        advskew: 0,
        authlen: carp::AUTHLEN,
        demote: 0,
        advbase: 1,
        counter: 0,
        hmac: [0; 20],
    };
    probe
        .sign(password, &vip.addresses)
        .map_err(|error| format!("OpenSSL does not sign CARP with SHA-1: {error}"))
}

#[cfg(test)]
mod tests;
