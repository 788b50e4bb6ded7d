//! The election that a virtual router takes part in.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use cygnet_base::vip::{Protocol, VipSettings};
use cygnet_netlink::wire::vrrp::{Auth, Version, padded};

use super::{ProtocolSettings, carp, vrrp};

/// Translates the settings for the protocol. The source address is set later. `salt`: the initial counter of CARP.
pub(crate) fn protocol_settings(settings: &VipSettings, salt: u64) -> ProtocolSettings {
    let source = if settings.is_ipv4() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED)
    } else {
        IpAddr::V6(Ipv6Addr::UNSPECIFIED)
    };
    let (addresses, preempt) = (settings.addresses.clone(), settings.preempt);
    let version = match settings.protocol {
        Protocol::Vrrp2 => Version::V2,
        Protocol::Vrrp3 => Version::V3,
        Protocol::Carp => {
            return ProtocolSettings::Carp(carp::Settings {
                vhid: settings.id,
                addresses,
                source,
                advbase: u8::try_from(settings.interval.as_secs()).unwrap_or(u8::MAX),
                advskew: carp::advskew_of(settings.priority),
                preempt,
                preempt_delay: settings.preempt_delay,
                password: settings.password.clone().unwrap_or_default(),
                counter: salt,
            });
        }
    };
    let password = |word: &String| Auth::Simple(padded(word));
    ProtocolSettings::Vrrp(vrrp::Settings {
        version,
        vrid: settings.id,
        addresses,
        source,
        priority: settings.priority,
        interval_cs: u16::try_from(settings.interval.as_millis() / 10).unwrap_or(u16::MAX),
        preempt,
        preempt_delay: settings.preempt_delay,
        auth: settings.password.as_ref().map_or(Auth::None, password),
        checksum: settings.checksum,
    })
}
