//! Finds the firewall rules that may admit some clients and not others. Where there is none for a port, any source is as
//! good a test as a real client. A rule with an unknown expression counts as one.

use super::host::number;
use crate::base::dump::{attribute, attributes};
use crate::network::kernel::LOOPBACK;

const META_IIF: u32 = 4;
const META_IIFNAME: u32 = 6;
const META_L4PROTO: u32 = 16;
/// The other keys of `meta` that are the same for all clients: protocol, oif, oifname, nfproto and pkttype.
const META_COMMON: [u32; 5] = [1, 5, 7, 15, 19];
/// The keys of `ct` for the state and the status.
const CT_COMMON: [u32; 2] = [0, 2];
/// The matches of iptables that are the same for all clients.
const MATCHES_COMMON: [&[u8]; 6] = [b"tcp\0", b"udp\0", b"multiport\0", b"addrtype\0", b"comment\0", b"rt\0"];
/// Those that count packets or connections.
const MATCHES_COUNTING: [&[u8]; 4] = [b"recent\0", b"hashlimit\0", b"connlimit\0", b"quota\0"];

/// By what a firewall may tell the clients of a port apart, from the least to the most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Selection {
    /// It treats all alike.
    #[default]
    None,
    /// It treats all alike that arrive on one interface.
    ByInterface,
    /// By their address, or by anything else.
    ByClient,
    /// By how often they come, so that a probe would count against them.
    ByRate,
}

/// The packets that a rule may treat differently by their client; `None` stands for any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Selective {
    protocol: Option<u8>,
    port: Option<u16>,
    by: Selection,
}

/// The field that the next comparison is about.
#[derive(Clone, Copy)]
enum Field {
    Protocol,
    Port,
    Interface,
    Other,
}

impl Selective {
    pub(super) fn selection(self, protocol: u8, port: u16) -> Selection {
        let covers = self.protocol.is_none_or(|it| it == protocol) && self.port.is_none_or(|it| it == port);
        if covers { self.by } else { Selection::None }
    }

    /// Examines the expressions of a rule; `None` if it treats all clients alike.
    pub(super) fn of(expressions: &[u8]) -> Option<Self> {
        let (mut scope, mut field) = (Self::default(), Field::Other);
        let (mut is_selective, mut is_limited, mut decides, mut is_final) = (false, false, false, false);
        let mut counts = false;
        for (_, expression) in attributes(expressions) {
            let (name, data) = (attribute(expression, 1), attribute(expression, 2).unwrap_or_default());
            let (name, loaded) = (name.unwrap_or_default(), std::mem::replace(&mut field, Field::Other));
            // The name of a match or a target of iptables.
            let extension = attribute(data, 1).unwrap_or_default();
            if matches!(loaded, Field::Interface) && !is_loopback(name, data) {
                scope.by = Selection::ByInterface;
            }
            match name {
                b"payload\0" | b"meta\0" | b"ct\0" | b"fib\0" => match field_of(name, data) {
                    Some(common) => field = common,
                    None => is_selective = true,
                },
                b"cmp\0" => match (loaded, equal_to(data)) {
                    (Field::Protocol, Some(&[protocol])) => scope.protocol = Some(protocol),
                    (Field::Port, Some(&[high, low])) => scope.port = Some(u16::from_be_bytes([high, low])),
                    _ => {}
                },
                b"bitwise\0" | b"range\0" | b"counter\0" | b"log\0" => {}
                // A map may have verdicts.
                b"lookup\0" => decides |= attribute(data, 3).is_some(),
                b"limit\0" => is_limited = true,
                b"dynset\0" | b"connlimit\0" | b"quota\0" => counts = true,
                // A named object other than a counter.
                b"objref\0" => counts |= number(data, 1) != Some(1),
                b"match\0" if MATCHES_COUNTING.contains(&extension) => counts = true,
                b"match\0" if extension == b"limit\0" => is_limited = true,
                b"match\0" if extension == b"conntrack\0" => is_selective |= !tests_only_state(data),
                b"match\0" => is_selective |= !MATCHES_COMMON.contains(&extension),
                b"target\0" if extension == b"LOG\0" => {}
                b"immediate\0" => {
                    let verdict = attribute(data, 2).and_then(|it| number(attribute(it, 2)?, 1));
                    decides |= verdict.is_some();
                    // Drop or accept, rather than a way to another chain.
                    is_final |= matches!(verdict, Some(0 | 1));
                }
                b"reject\0" => (decides, is_final) = (true, true),
                b"target\0" if extension == b"REJECT\0" => (decides, is_final) = (true, true),
                _ => (is_selective, decides) = (true, true),
            }
        }
        // A limit that only leads to another chain is usually that of a log.
        if counts || (is_limited && is_final) {
            return Some(Self { by: Selection::ByRate, ..scope });
        }
        if is_selective {
            scope.by = Selection::ByClient;
        }
        (decides && scope.by != Selection::None).then_some(scope)
    }
}

/// The field that an expression loads; `None` if it may differ between clients.
fn field_of(name: &[u8], data: &[u8]) -> Option<Field> {
    const NETWORK: u32 = 1;
    const TRANSPORT: u32 = 2;
    const FIB_F_DADDR: u32 = 2;
    let key = number(data, 2)?;
    match name {
        b"payload\0" => match (key, number(data, 3)?, number(data, 4)?) {
            (NETWORK, 6 | 9, 1) => Some(Field::Protocol),
            (TRANSPORT, 2, 2) => Some(Field::Port),
            // The destination address, the ports, and TCP's flags.
            (NETWORK, 16, ..=4) | (NETWORK, 24, _) | (TRANSPORT, 0 | 13, ..=4) => Some(Field::Other),
            _ => None,
        },
        b"meta\0" => match key {
            META_L4PROTO => Some(Field::Protocol),
            META_IIF | META_IIFNAME => Some(Field::Interface),
            _ => META_COMMON.contains(&key).then_some(Field::Other),
        },
        b"ct\0" => CT_COMMON.contains(&key).then_some(Field::Other),
        _ => (number(data, 3)? == FIB_F_DADDR).then_some(Field::Other),
    }
}

/// The value of a comparison for equality.
fn equal_to(data: &[u8]) -> Option<&[u8]> {
    attribute(attribute(data, 3)?, 1).filter(|_| number(data, 2) == Some(0))
}

fn is_loopback(name: &[u8], data: &[u8]) -> bool {
    name == b"cmp\0"
        && equal_to(data).is_some_and(|it| it.starts_with(b"lo\0") || it == LOOPBACK.to_ne_bytes())
}

/// Reads the flags of `xt_conntrack_mtinfo3`.
fn tests_only_state(data: &[u8]) -> bool {
    const FLAGS_AT: usize = 146;
    const STATE: u16 = 1;
    /// Set by `-m state`.
    const STATE_ALIAS: u16 = 1 << 13;
    let flags = attribute(data, 3).and_then(|info| info.get(FLAGS_AT..)?.first_chunk().copied());
    flags.is_some_and(|flags| u16::from_ne_bytes(flags) & !STATE_ALIAS == STATE)
}
