//! `[[vip]]`.

use std::time::Duration;

use cygnet_ha::vip::auth::AuthMode;
use cygnet_ha::vip::transfer::{AtDeadline, Patience};
use cygnet_ha::vip::{DEFAULT_INTERVAL, MIN_TTL, Mode, Protocol};
use cygnet_netlink::wire::vrrp::ChecksumForm;
use toml::de::DeValue;

use super::show::{Show, words};
use super::{Key, Told, keys, put, table, word};
use crate::model::{Endpoint, LocalCheck, Transport, Vip, VipAuth, VipKey};
use crate::problem::Fault;
use crate::secrets::Mask;
use crate::values::{boolean, duration, integer, name, server};
use crate::vip::{DRAIN_DEADLINE_MAX, PREEMPT_DELAY_MAX};

pub(crate) const VIP: &[Key<Vip>] = keys! {
    /// Its name.
    name = name, required: Some("\"www\""), told: Told::Never, restarts: true;

    /// The address, without a prefix length: it is held as /32, or /128. Not the own address of a node.
    address,
        show: |vip| if let [one] = &vip.addresses[..] { one.show() } else { None },
        required: Some("\"192.0.2.100\""), told: Told::Never, restarts: true;

    /// Instead of `address`: 1 to 255 addresses (IPv6: as many as an advertisement carries, 90 with an MTU of 1500) that are
    /// held by one node together, in the order in which they are advertised; of one family, but with `carp` also of both. All
    /// speakers should have the same list (docs/other-speakers.md). keepalived's IPv6 groups begin with a link-local address.
    addresses,
        show: |vip| if vip.addresses.len() > 1 { vip.addresses.show() } else { None },
        told: Told::Never, restarts: true;

    /// `"vrrp3"`, `"vrrp2"` or `"carp"`.
    protocol = word::<Protocol>, required: Some("\"vrrp3\""), told: Told::Always, restarts: true;

    /// VRID or vhid, 1 to 255; unique within its protocol and family.
    id = |v| integer(v, 1..=255, "identifier (VRID or vhid)"), required: Some("51"), told: Told::Always, restarts: true;

    /// `"hold"`: Cygnet takes part in the election and moves the address. `"watch"`: another daemon does, and Cygnet never
    /// touches the address, on whatever interface of the node it is; connections outlive its moves (docs/moves.md).
    mode = word::<Mode>, required: Some("\"hold\""), told: Told::Always, restarts: true;

    /// Between advertisements: `vrrp3` 10 ms to 40.95 s in steps of 10 ms; `vrrp2` 1 s to 255 s and `carp` 1 s to 254 s in
    /// whole seconds.
    interval, show: |vip| vip.interval.show(), told: Told::Always;

    /// Whether a node takes the address from a living one of lower priority. Not after it had to give it up because its
    /// advertisements could not be sent: `cygnet switchover` moves it back, or a restart.
    preempt = boolean, told: Told::Always;

    /// For so long a living node of lower priority is heard, and no better one, before the address is taken from it; at most
    /// 1000 s. It begins anew when this node was away. A node of the cluster hands it over then; it has up to 6 s for that.
    preempt_delay = |v| duration(v, Duration::ZERO..=PREEMPT_DELAY_MAX);

    /// For so long connections may go on through a node from which the address was moved; 1 s to 30 days. Without it, until
    /// they end. Counts for those that go on already, too.
    drain_deadline,
        read: Some(|vip, v| {
            put(&mut vip.patience.deadline, v, |v| duration(v, Duration::from_secs(1)..=DRAIN_DEADLINE_MAX))
        }),
        show: |vip| vip.patience.deadline.show();

    /// What happens to them then: `"close"` resets them, `"keep"` tells of them once and lets them go on.
    at_deadline,
        read: Some(|vip, v| put(&mut vip.patience.at_deadline, v, word::<AtDeadline>)),
        show: |vip| vip.patience.deadline.and(vip.patience.at_deadline.show()),
        default: Some("`\"close\"`"), told: Told::Given;

    /// `carp`: at most 19 bytes, needed to hold; `vrrp2`: at most 8 bytes, sent in plain text as keepalived does.
    password, show: |vip| vip.password.show(), told: Told::Always, mask: Some(Mask::Whole);

    /// How advertisements are signed. Without it nothing is signed, and what is signed counts like the rest. Not together with
    /// `password`.
    auth, table: Some("[vip.auth]"), show: |vip| table(vip.auth.as_ref());

    /// `vrrp3` over IPv4: what the checksum of our advertisements covers, `"pseudo-header"` (keepalived) or `"message"` (RFC
    /// 9568 section 5.2.8). Without it, as the speaker that was heard last has it, at first `"pseudo-header"`. Both are
    /// understood.
    checksum = word::<ChecksumForm>, default: Some("as heard");

    /// Unicast instead of multicast, for networks that carry none: 1 to 16 addresses of the speakers, of the family (or
    /// families) of the virtual address (keepalived's `unicast_peer`). Advertisements go to each, and only theirs are heard;
    /// what others send is named (`not-a-peer`). The list can be the same on all nodes: an address of this node in it is not
    /// sent to, it is where our advertisements come from (`unicast_src_ip`). Without one among them they come from where
    /// multicast would come from, or towards global IPv6 addresses from the global one that the interface has had for
    /// longest; with several, name this node's here. CARP too (FreeBSD 14's `peer`); ucarp knows multicast only.
    peers, show: |vip| vip.peers.show();

    /// With `peers`: what comes from a peer with a lower TTL or hop limit is discarded (`peer-ttl`). We send 255, so `255`
    /// demands that no router lies between, `254` that at most one does. keepalived does not check either unless told;
    /// multicast needs 255 always.
    min_ttl = |v| integer(v, MIN_TTL..=u8::MAX, "TTL");

    /// A name: all `[[vip]]` of this group have one role on a node, as in keepalived's `vrrp_sync_group`. See below.
    sync_group = name;

    /// Hosts see the MAC of the virtual router (`00:00:5e:00:01:ID`, IPv6 `00:00:5e:00:02:ID`; RFC 9568 section 7.3),
    /// whichever node holds the address, on a macvlan that the holder makes: keepalived's `use_vmac`. Not with addresses of
    /// both families. `docs/virtual-mac.md` says where it helps, and where it does harm.
    virtual_mac = boolean, restarts: true;

    /// A health check of a program on the nodes themselves, such as a name server that answers on this address: a node where it
    /// fails gives its addresses to one where it passes. See below.
    check, table: Some("[vip.check]"), show: |vip| table(vip.check.as_ref());
};

pub(crate) const LOCAL_CHECK: &[Key<LocalCheck>] = keys! {
    /// Where the program listens on each node: `"127.0.0.1:53"`, `"[::1]:53"` or `"unix:/PATH"`.
    address = own_address, required: Some("\"127.0.0.1:53\""), told: Told::Always;

    /// `"udp"`: it is asked over datagrams.
    transport = word::<Transport>;
};

/// The virtual address would not do: it is on one node alone, and there the others would ask.
fn own_address(value: &DeValue<'_>) -> Result<Endpoint, Fault> {
    let address = server(value)?;
    let is_own = match &address {
        Endpoint::Inet(at) => at.ip().is_loopback(),
        Endpoint::Unix(_) => true,
        Endpoint::Named(_) => false,
    };
    if is_own {
        return Ok(address);
    }
    let what = format!("{address} is not the same program on each node, seen from itself");
    Err(Fault::new(what, "have the program listen on 127.0.0.1 too, and write \"127.0.0.1:PORT\""))
}

pub(crate) const AUTH: &[Key<VipAuth>] = keys! {
    /// 1 to 8 keys that are accepted, the same on all speakers.
    keys, default: Some("required");

    /// The `id` of the key that signs what this node sends.
    send, default: Some("the only key");

    /// `"enforce"`: what is not signed as it should be is discarded. `"permissive"`: it counts, and is named. `"receive-only"`:
    /// the same, and this node does not sign; for a time beside speakers that do not know trailers.
    mode, default: Some("`\"enforce\"`");

    /// `"time"`: an advertisement counts within `time_window` of its making, and after the last one of its sender; the nodes need
    /// NTP. `"monotonic"`: the order alone counts.
    anti_replay, default: Some("`\"time\"`");

    /// 1 s to 300 s; unless it is given, at least 5 s. Two nodes whose clocks differ by more do not hear each other.
    time_window, default: Some("three intervals");
};

pub(crate) const AUTH_KEY: &[Key<VipKey>] = keys! {
    /// Its identifier, 1 to 255; it is seen on the wire.
    id, default: Some("required");

    /// The file with the secret, on each node, not readable by everybody: 32 to 64 bytes of text, or `hex:` and their digits. It
    /// is read when the configuration is applied.
    file;

    /// The secret itself instead, written in the same way.
    key, mask: Some(Mask::SigningKey);
};

/// A virtual address with the defaults of the file, which has no address yet.
pub(crate) fn usual_vip() -> Vip {
    Vip {
        name: String::new(),
        addresses: Vec::new(),
        protocol: Protocol::Vrrp3,
        id: 0,
        mode: Mode::Hold,
        interval: DEFAULT_INTERVAL,
        preempt: true,
        preempt_delay: Duration::ZERO,
        patience: Patience::default(),
        password: None,
        auth: None,
        checksum: None,
        peers: Vec::new(),
        min_ttl: MIN_TTL,
        sync_group: None,
        virtual_mac: false,
        check: None,
    }
}

words! {
    Protocol: "vrrp3" = Self::Vrrp3, "vrrp2" = Self::Vrrp2, "carp" = Self::Carp;
    Mode: "hold" = Self::Hold, "watch" = Self::Watch;
    ChecksumForm: "pseudo-header" = Self::PseudoHeader, "message" = Self::Message;
    AuthMode: "enforce" = Self::Enforce, "permissive" = Self::Permissive, "receive-only" = Self::ReceiveOnly;
    AtDeadline: "close" = Self::Close, "keep" = Self::Keep;
}
