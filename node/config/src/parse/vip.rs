//! Parses and validates `[[vip]]`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::vip::{Mode, Protocol, families};
use ipnet::IpNet;

pub use cygnet_base::vip::{ADDRESSES_MAX, DEFAULT_INTERVAL};

use super::auth::auth;
use super::defaults::Defaults;
use super::{check, vip_route};
use crate::document::section::{Section, UniqueValues};
use crate::document::tables;
use crate::keys::{self, VIP, Words, default_vip};
use crate::model::Vip;
use crate::text::problem::{Fault, Report, wrong_type};
use crate::values;

/// Longest CARP password in bytes: one less than the HMAC key (ucarp's limit).
pub const PASSWORD_BYTES_MAX: usize = 19;
/// Longest VRRPv2 password in bytes: the authentication field (RFC 2338 section 5.3.10).
pub(crate) const VRRP2_PASSWORD_BYTES_MAX: usize = 8;

/// Maximum number of unicast peers. Each advertisement is sent to every one of them.
pub(crate) const PEERS_MAX: usize = 16;

const SECOND: Duration = Duration::from_secs(1);
/// VRRPv3 counts in hundredths of a second (RFC 9568 section 5.2.7).
const CENTISECOND: Duration = Duration::from_millis(10);
/// Twelve bits of centiseconds.
const VRRP3_INTERVAL_MAX: Duration = Duration::from_millis(40_950);

/// Maximum number of unadvertised addresses of one virtual router. During a move the guard must hold each twice.
pub(crate) const UNADVERTISED_MAX: usize = 512;

/// The key of a single address. All addresses are unique under this name.
const ONE: &str = "address";

/// The names for Accept_Mode (RFC 9568 section 6.1) in VRRP and keepalived, each with the value that turns accepting off.
const ACCEPTS: [(&str, bool); 3] = [("accept", false), ("accept_mode", false), ("no_accept", true)];

/// Reads one virtual address, or several that move together.
pub(crate) fn vip(
    section: &Section<'_>,
    report: &mut Report<'_>,
    taken: &mut UniqueValues,
    defaults: &Defaults<'_>,
) -> Option<Vip> {
    let mut known = keys::names(VIP);
    if refuse_accept(section, report) {
        known.extend(ACCEPTS.map(|(key, _)| key));
    }
    section.refuse_unknown(report, &known);
    let mut vip = default_vip();
    let is_valid = tables::read_values(VIP, section, report, &mut vip);
    taken.claim(section, report, "name", &vip.name);
    let advertised = addresses(section, report, taken);
    let unadvertised = unadvertised(section, report, taken, advertised.as_deref().unwrap_or_default());
    let networks = advertised.iter().chain(&unadvertised).flatten();
    let networks = networks.filter(|network| network.prefix_len() < network.max_prefix_len());
    vip.prefixes = networks.map(|network| (network.addr(), network.prefix_len())).collect();
    let without_prefixes = |all: Vec<IpNet>| all.iter().map(IpNet::addr).collect::<Vec<_>>();
    let (addresses, unadvertised) = (advertised.map(without_prefixes), unadvertised.map(without_prefixes));
    let routes = vip_route::routes(section, report);
    // An invalid protocol has already been reported.
    let protocol =
        section.given(&mut Report::new("", ""), "protocol", |v| values::choice(v, Protocol::WORDS));
    let protocol = protocol.map(|given| given.unwrap_or(vip.protocol));
    let interval =
        section.given(report, "interval", |v| interval(v, protocol)).map(|it| it.unwrap_or(DEFAULT_INTERVAL));
    let password = section.given(report, "password", |v| password(v, protocol));
    let auth = auth(section, report, interval);
    let peers = peers(section, report, addresses.as_deref().unwrap_or_default());
    let check = check::local(section, report, defaults);
    refuse_unused(section, report, &vip);
    let (addresses, interval, password) = (addresses?, interval?, password?);
    let (unadvertised, routes) = (unadvertised?, routes?);
    let vip = Vip {
        addresses,
        unadvertised,
        routes,
        interval,
        password,
        auth: auth?,
        peers: peers?,
        check: check?,
        ..vip
    };
    if is_valid {
        refuse_unfit(section, report, &vip);
    }
    is_valid.then_some(vip)
}

/// Reports keys that have no effect without another key.
fn refuse_unused(section: &Section<'_>, report: &mut Report<'_>, vip: &Vip) {
    if !vip.preempt && section.has("preempt_delay") {
        let fault = Fault::new("this node does not preempt", "remove it, or write preempt = true");
        section.fault(report, "preempt_delay", fault);
    }
    if section.has("at_deadline") && !section.has("drain_deadline") {
        let remedy = "add `drain_deadline = \"1h\"`, or remove it: connections go on until they end";
        section.fault(report, "at_deadline", Fault::new("there is no deadline", remedy));
    }
}

/// Reads `address`, or the list `addresses`.
fn addresses(section: &Section<'_>, report: &mut Report<'_>, taken: &mut UniqueValues) -> Option<Vec<IpNet>> {
    const MANY: &str = "addresses";
    if !section.has(MANY) {
        let address = section.required(report, ONE, "\"192.0.2.100\"", values::address_with_prefix);
        taken.claim(
            section,
            report,
            ONE,
            &address.map_or_else(String::new, |address| address.addr().to_string()),
        );
        return address.map(|address| vec![address]);
    }
    let before = report.count();
    if section.has(ONE) {
        let fault = Fault::new("`addresses` is set too", "list all addresses there, and remove this key");
        section.fault(report, ONE, fault);
    }
    let given = section.list(MANY);
    if given.is_empty() || given.len() > ADDRESSES_MAX {
        let what = format!("{} addresses, not 1 to {ADDRESSES_MAX}", given.len());
        let remedy = "write `addresses = [\"192.0.2.100\", \"192.0.2.101\"]`, and more in another [[vip]]";
        section.fault(report, MANY, Fault::new(what, remedy));
    }
    // The protocol is validated elsewhere.
    let is_carp = section.list("protocol").first().is_some_and(|it| it.get_ref().as_str() == Some("carp"));
    let mut earlier: Vec<IpAddr> = Vec::new();
    let addresses = section.each(report, MANY, ADDRESSES_MAX, |value| {
        let network = values::address_with_prefix(value)?;
        let address = network.addr();
        if earlier.contains(&address) {
            return Err(Fault::new(format!("{address} is listed twice"), "write each once"));
        }
        refuse_other_family(address, &earlier, is_carp)?;
        taken.try_claim(section, ONE, &address.to_string())?;
        earlier.push(address);
        Ok(network)
    });
    (report.count() == before).then_some(addresses)
}

/// Reads `unadvertised`.
fn unadvertised(
    section: &Section<'_>,
    report: &mut Report<'_>,
    taken: &mut UniqueValues,
    advertised: &[IpNet],
) -> Option<Vec<IpNet>> {
    const KEY: &str = "unadvertised";
    let (before, count) = (report.count(), section.list(KEY).len());
    if count > UNADVERTISED_MAX {
        let what = format!("{count} addresses, and {UNADVERTISED_MAX} is the limit");
        section.fault(report, KEY, Fault::new(what, "write the others in another [[vip]]"));
    }
    let mut earlier: BTreeSet<IpAddr> = advertised.iter().map(IpNet::addr).collect();
    let addresses = section.each(report, KEY, UNADVERTISED_MAX, |value| {
        let network = values::address_with_prefix(value)?;
        if !earlier.insert(network.addr()) {
            return Err(Fault::new(format!("{} is listed twice", network.addr()), "write each once"));
        }
        taken.try_claim(section, ONE, &network.addr().to_string())?;
        Ok(network)
    });
    (report.count() == before).then_some(addresses)
}

/// Reads `peers`. The list may include this node, so that all nodes can share it.
fn peers(section: &Section<'_>, report: &mut Report<'_>, addresses: &[IpAddr]) -> Option<Vec<IpAddr>> {
    const KEY: &str = "peers";
    let before = report.count();
    let given = section.list(KEY);
    if section.has(KEY) && !(1..=PEERS_MAX).contains(&given.len()) {
        let what = format!("{} peers, not 1 to {PEERS_MAX}", given.len());
        let remedy = "write the addresses of the other routers, or remove it to use multicast";
        section.fault(report, KEY, Fault::new(what, remedy));
    }
    let mut earlier: Vec<IpAddr> = Vec::new();
    let peers = section.each(report, KEY, PEERS_MAX, |value| {
        let peer = values::address(value)?;
        if earlier.contains(&peer) {
            return Err(Fault::new(format!("{peer} is listed twice"), "write each once"));
        }
        if addresses.contains(&peer) {
            let what = format!("{peer} is the virtual address itself, which moves");
            return Err(Fault::new(what, "write the peer's own address"));
        }
        let has_family = addresses.iter().any(|address| address.is_ipv4() == peer.is_ipv4());
        if let Some(first) = addresses.first().filter(|_| !has_family) {
            let what = format!("{peer} is not in the same address family as {first}");
            return Err(Fault::new(what, "write peers in the family of the virtual address"));
        }
        earlier.push(peer);
        Ok(peer)
    });
    if section.has("min_ttl") && !section.has(KEY) {
        let what = "multicast advertisements must always have TTL 255";
        section.fault(report, "min_ttl", Fault::new(what, "remove it, or write `peers`"));
    }
    (report.count() == before).then_some(peers)
}

/// Reports any Accept_Mode key, and returns whether there was one. The services listen on the address, so a holder that did not
/// accept packets would drop all traffic.
fn refuse_accept(section: &Section<'_>, report: &mut Report<'_>) -> bool {
    for (key, refuses) in ACCEPTS.iter().filter(|(key, _)| section.has(key)) {
        let given = section.given(report, key, values::boolean).flatten();
        let fault = given.map(|value| match value == *refuses {
            true => Fault::new(
                "a node must accept packets to its virtual address in order to serve clients",
                "remove it; an access list (`clients`) keeps clients off a service",
            ),
            false => Fault::new("the holder always accepts packets to the address", "remove it"),
        });
        if let Some(fault) = fault {
            section.fault(report, key, fault);
        }
    }
    ACCEPTS.iter().any(|(key, _)| section.has(key))
}

/// Refuses an address of another family than the earlier ones. CARP allows both, because its advertisements only sign the
/// addresses.
fn refuse_other_family(address: IpAddr, before: &[IpAddr], is_carp: bool) -> Result<(), Fault> {
    match before.first() {
        Some(first) if first.is_ipv4() != address.is_ipv4() && !is_carp => {
            let what = format!(
                "{first} and {address} are in different families, and a VRRP advertisement carries only one"
            );
            Err(Fault::new(
                what,
                "list the other family in `unadvertised`, or give it a [[vip]] of its own, which may have the same id",
            ))
        }
        _ => Ok(()),
    }
}

/// The keyword of a protocol, as used in files and in command output.
#[must_use]
pub fn protocol_word(protocol: Protocol) -> &'static str {
    protocol.word()
}

/// Reports keys that the protocol or mode does not support, and a missing CARP password.
fn refuse_unfit(section: &Section<'_>, report: &mut Report<'_>, vip: &Vip) {
    let is_ipv6 = vip.addresses.first().is_some_and(IpAddr::is_ipv6);
    if vip.protocol == Protocol::Vrrp2 && is_ipv6 {
        let remedy = "write protocol = \"vrrp3\"";
        section.fault(report, "protocol", Fault::new("VRRP version 2 does not support IPv6", remedy));
    }
    if vip.checksum.is_some() && (vip.protocol != Protocol::Vrrp3 || is_ipv6) {
        let what = "only VRRP version 3 over IPv4 has two forms of the checksum";
        section.fault(report, "checksum", Fault::new(what, "remove it"));
    }
    if vip.auth.is_some() && vip.protocol == Protocol::Carp {
        let what = "signing keys are for VRRP only";
        section.fault(report, "auth", Fault::new(what, "remove it; `password` is CARP's key"));
    } else if vip.auth.is_some() && vip.password.is_some() {
        let remedy = "remove one of them; the keys are safer, because the password is sent in plain text";
        section.fault(report, "password", Fault::new("[vip.auth] is set too", remedy));
    }
    if vip.mode == Mode::Watch && vip.virtual_mac {
        let what = "the other daemon moves the address, and manages any virtual MAC";
        section.fault(report, "virtual_mac", Fault::new(what, "remove it, or write mode = \"hold\""));
    }
    for key in
        ["routes", "announce_interval"].into_iter().filter(|key| vip.mode == Mode::Watch && section.has(key))
    {
        let what = "the other daemon moves the address, announces it, and adds its routes";
        section.fault(report, key, Fault::new(what, "remove it, or write mode = \"hold\""));
    }
    if vip.mode == Mode::Hold && vip.virtual_mac && families(&vip.addresses).count() > 1 {
        let what = "a virtual MAC belongs to one address family, and the addresses are in two";
        section.fault(
            report,
            "virtual_mac",
            Fault::new(what, "remove it: the MAC of the interface serves both"),
        );
    }
    if vip.mode == Mode::Hold && vip.protocol == Protocol::Carp && vip.password.is_none() {
        let remedy = "add `password = \"...\"`, the one that the other hosts of the vhid have";
        section.fault(
            report,
            "password",
            Fault::new("CARP signs its advertisements and needs a password", remedy),
        );
    }
}

fn interval(value: &toml::de::DeValue<'_>, protocol: Option<Protocol>) -> Result<Duration, Fault> {
    let (range, step) = match protocol {
        Some(Protocol::Vrrp2) => (SECOND..=SECOND * 255, SECOND),
        Some(Protocol::Carp) => (SECOND..=SECOND * 254, SECOND),
        Some(Protocol::Vrrp3) | None => (CENTISECOND..=VRRP3_INTERVAL_MAX, CENTISECOND),
    };
    let interval = values::duration(value, range)?;
    if interval.as_nanos() % step.as_nanos() == 0 {
        return Ok(interval);
    }
    let what = format!(
        "{} is not a multiple of {}",
        humantime::format_duration(interval),
        humantime::format_duration(step)
    );
    Err(Fault::new(what, "round it; the protocol cannot express finer steps"))
}

fn password(value: &toml::de::DeValue<'_>, protocol: Option<Protocol>) -> Result<String, Fault> {
    let Some(password) = value.as_str() else {
        return Err(wrong_type("a string", value, "write it in quotes"));
    };
    let most = match protocol {
        Some(Protocol::Vrrp3) => {
            let remedy = "remove it, or write protocol = \"vrrp2\" or \"carp\"";
            return Err(Fault::new("VRRP version 3 has no password", remedy));
        }
        Some(Protocol::Vrrp2) => VRRP2_PASSWORD_BYTES_MAX,
        Some(Protocol::Carp) | None => PASSWORD_BYTES_MAX,
    };
    if password.is_empty() || password.len() > most || password.contains('\0') {
        let what = format!("the password has {} bytes, not 1 to {most}", password.len());
        let remedy = match protocol {
            Some(Protocol::Vrrp2) if password.len() > most => {
                "keepalived sends only the first 8 bytes: write those"
            }
            _ => "use the same password as the other routers",
        };
        return Err(Fault::new(what, remedy));
    }
    Ok(password.to_owned())
}
