//! Predicts whether another program's firewall drops forwarded connections, by following its rules as a first packet
//! would. Most conditions cannot be evaluated, so the firewall counts as an obstacle only if no rule can accept the
//! packet. Rules of legacy iptables are not visible here.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::net::IpAddr;

use crate::base::dump::{self, attribute, attributes, messages};
use crate::netfilter::nfnetlink::{HEADER, Netfilter};
use crate::netfilter::nft::message::{SUBSYSTEM, request};
use crate::netfilter::nft::objects::FORWARD;
use crate::netfilter::nft::{Family, MessageType};

/// NFT_MSG_GETCHAIN, NFT_MSG_GETRULE.
const GET_CHAINS: u16 = 4;
const GET_RULES: u16 = 7;
/// NFPROTO_INET: both address families.
const BOTH: u8 = 1;
/// Chains that lead to each other go no deeper (NFT_JUMP_STACK_SIZE).
const DEPTH_MAX: usize = 16;
/// The `ct state` and `ct status` bits of a forwarded connection's first packet in the `forward` hook.
const NEW: u32 = 8;
const TRANSLATED: u32 = 0x20;

/// Table and name of a chain.
type Name = (u8, String, String);

/// A verdict on the packet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum FirewallVerdict {
    Accept,
    Drop,
    Return,
    Jump(String),
    GoTo(String),
}

/// A register's content, if it is a known property of the packet.
#[derive(Clone, Copy)]
enum Known {
    In,
    Out,
    Protocol,
    Bits(u32),
}

/// A rule: whether it matches the packet (`None`: unknown), and its verdict.
type Rule = (Option<bool>, FirewallVerdict);

/// The nftables rules of other programs.
#[derive(Debug, Default, Hash)]
pub struct Firewall {
    /// The chains that see forwarded packets, and whether they drop what no rule has decided.
    forward: Vec<(Name, bool)>,
    rules: BTreeMap<Name, Vec<Rule>>,
}

impl Firewall {
    /// Reads the rules. `interfaces`: those over which packets of clients and servers arrive.
    ///
    /// # Errors
    /// The kernel's.
    pub fn read(interfaces: &BTreeSet<String>) -> io::Result<Self> {
        let (netfilter, mut firewall) = (Netfilter::connect()?, Self::default());
        let is_foreign = |(_, table, _): &Name| !table.starts_with("cygnet");
        netfilter.list(&request(GET_CHAINS, dump::REQUEST_DUMP, 0, |_| {}), |responses| {
            messages(responses, &mut |kind, body| {
                if kind == SUBSYSTEM << 8 | MessageType::NewChain as u16 {
                    firewall.forward.extend(forward_chain(body).filter(|(chain, _)| is_foreign(chain)));
                }
            })
        })?;
        if firewall.forward.is_empty() {
            return Ok(firewall);
        }
        netfilter.list(&request(GET_RULES, dump::REQUEST_DUMP, 0, |_| {}), |responses| {
            messages(responses, &mut |kind, body| {
                if kind == SUBSYSTEM << 8 | MessageType::NewRule as u16
                    && let Some((chain, rule)) = rule(body, interfaces).filter(|(chain, _)| is_foreign(chain))
                {
                    firewall.rules.entry(chain).or_default().push(rule);
                }
            })
        })?;
        Ok(firewall)
    }

    /// The chain that drops connections to this virtual address, as `nft` names it.
    #[must_use]
    pub fn obstacle(&self, address: IpAddr) -> Option<String> {
        let chains = self
            .forward
            .iter()
            .filter(|((family, ..), _)| [BOTH, Family::from(address) as u8].contains(family));
        let mut dropping = chains.filter(|(name, drops)| match self.follow(name, DEPTH_MAX) {
            FirewallVerdict::Accept => false,
            FirewallVerdict::Drop => true,
            _ => *drops,
        });
        dropping.next().map(|((family, table, chain), _)| {
            let family = Family::of(*family).map_or("inet", Family::word);
            format!("{family} {table} {chain}")
        })
    }

    /// Changes when a rule with a verdict is added or removed.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }

    /// Follows a chain. `Accept`: the packet may be accepted; `Drop`: it is dropped for sure; `Return`: it reaches the
    /// end.
    fn follow(&self, name: &Name, depth: usize) -> FirewallVerdict {
        if depth == 0 {
            return FirewallVerdict::Accept;
        }
        let next = |chain: &String| self.follow(&(name.0, name.1.clone(), chain.clone()), depth - 1);
        for (fits, verdict) in self.rules.get(name).into_iter().flatten() {
            let (outcome, ends) = match verdict {
                FirewallVerdict::Jump(chain) => (next(chain), false),
                FirewallVerdict::GoTo(chain) => (next(chain), true),
                other => (other.clone(), true),
            };
            match outcome {
                _ if *fits == Some(false) => {}
                FirewallVerdict::Accept => return FirewallVerdict::Accept,
                FirewallVerdict::Drop if fits.is_some() => return FirewallVerdict::Drop,
                FirewallVerdict::Return if fits.is_some() && ends => return FirewallVerdict::Return,
                _ => {}
            }
        }
        FirewallVerdict::Return
    }
}

fn text(value: &[u8]) -> Option<String> {
    let text = value.split(|byte| *byte == 0).next()?;
    Some(String::from_utf8_lossy(text).into_owned())
}

fn number(bytes: &[u8], kind: u16) -> Option<u32> {
    Some(u32::from_be_bytes(*attribute(bytes, kind)?.first_chunk()?))
}

fn forward_chain(body: &[u8]) -> Option<(Name, bool)> {
    let bytes = body.get(HEADER - dump::HEADER..)?;
    let is_filter = number(attribute(bytes, 4)?, 1)? == FORWARD;
    let name = (*body.first()?, text(attribute(bytes, 1)?)?, text(attribute(bytes, 3)?)?);
    is_filter.then_some((name, number(bytes, 5) == Some(0)))
}

fn rule(body: &[u8], interfaces: &BTreeSet<String>) -> Option<(Name, Rule)> {
    let bytes = body.get(HEADER - dump::HEADER..)?;
    let chain = (*body.first()?, text(attribute(bytes, 1)?)?, text(attribute(bytes, 2)?)?);
    let (mut registers, mut fits, mut verdict) = (BTreeMap::new(), Some(true), None);
    for (_, expression) in attributes(attribute(bytes, 4)?) {
        let name = text(attribute(expression, 1)?)?;
        let data = attribute(expression, 2).unwrap_or_default();
        let condition = match name.as_str() {
            "meta" | "ct" if attribute(data, 3).is_none() => {
                load(&name, data, &mut registers);
                continue;
            }
            "bitwise" => {
                mask(data, &mut registers);
                continue;
            }
            "cmp" => number(data, 1)
                .and_then(|register| registers.get(&register).copied())
                .and_then(|known| compare(known, data, interfaces)),
            "match" if attribute(data, 1).and_then(text).as_deref() == Some("conntrack") => {
                attribute(data, 3).and_then(old_state)
            }
            "immediate" if number(data, 1) == Some(0) => {
                verdict = attribute(data, 2).and_then(|data| decision(attribute(data, 2)?));
                continue;
            }
            "reject" => {
                verdict = Some(FirewallVerdict::Drop);
                continue;
            }
            "target" if attribute(data, 1).and_then(text).as_deref() == Some("REJECT") => {
                verdict = Some(FirewallVerdict::Drop);
                continue;
            }
            "lookup" if number(data, 3) == Some(0) => {
                // A map of verdicts: any of them.
                (verdict, fits) = (Some(FirewallVerdict::Accept), fits.filter(|fits| !fits));
                continue;
            }
            "immediate" | "payload" | "fib" | "rt" => {
                // A port must not be compared as the protocol that its register held before.
                registers.clear();
                continue;
            }
            "counter" | "log" | "target" | "objref" | "meta" | "ct" => continue,
            _ => None,
        };
        fits = match (fits, condition) {
            (Some(false), _) | (_, Some(false)) => Some(false),
            (Some(true), Some(true)) => Some(true),
            _ => None,
        };
    }
    Some((chain, (fits, verdict?)))
}

/// Evaluates a `meta` or `ct` expression that loads a register.
fn load(name: &str, data: &[u8], registers: &mut BTreeMap<u32, Known>) {
    let Some(register) = number(data, 1) else { return };
    let known = match (name, number(data, 2)) {
        ("meta", Some(6)) => Some(Known::In),
        ("meta", Some(7)) => Some(Known::Out),
        ("meta", Some(16)) => Some(Known::Protocol),
        ("ct", Some(0)) => Some(Known::Bits(NEW)),
        ("ct", Some(2)) => Some(Known::Bits(TRANSLATED)),
        _ => None,
    };
    match known {
        Some(known) => _ = registers.insert(register, known),
        None => _ = registers.remove(&register),
    }
}

fn mask(data: &[u8], registers: &mut BTreeMap<u32, Known>) {
    let (Some(from), Some(to)) = (number(data, 1), number(data, 2)) else { return };
    let mask =
        attribute(data, 4).and_then(|mask| Some(u32::from_ne_bytes(*attribute(mask, 1)?.first_chunk()?)));
    let masked = match (registers.get(&from), mask) {
        (Some(Known::Bits(bits)), Some(mask)) => Some(Known::Bits(bits & mask)),
        _ => None,
    };
    match masked {
        Some(masked) => _ = registers.insert(to, masked),
        None => _ = registers.remove(&to),
    }
}

/// Evaluates a comparison. `None`: unknown.
fn compare(known: Known, data: &[u8], interfaces: &BTreeSet<String>) -> Option<bool> {
    let value = attribute(attribute(data, 3)?, 1)?;
    let is_equal = match known {
        Known::In | Known::Out => {
            // A name that ends with an asterisk is shorter, and has no zero.
            let name = text(value)?;
            let is_whole = value.contains(&0);
            let fits =
                |interface: &String| if is_whole { *interface == name } else { interface.starts_with(&name) };
            let count = interfaces.iter().filter(|interface| fits(interface)).count();
            match count {
                0 => false,
                _ if count == interfaces.len() => true,
                _ => return None,
            }
        }
        Known::Protocol => match value.first()? {
            6 | 17 => return None,
            _ => false,
        },
        Known::Bits(bits) => bits == u32::from_ne_bytes(*value.first_chunk()?),
    };
    match number(data, 2)? {
        0 => Some(is_equal),
        1 => Some(!is_equal),
        _ => None,
    }
}

/// Evaluates the `conntrack` match of iptables (`xt_conntrack_mtinfo3`), if it tests only the state.
fn old_state(info: &[u8]) -> Option<bool> {
    const STATE_ONLY: u16 = 1;
    /// Bits of the states NEW and DNAT.
    const OURS: u16 = 1 << 3 | 1 << 7;
    let word = |at: usize| Some(u16::from_ne_bytes(*info.get(at..)?.first_chunk()?));
    let (asks, inverted, states) = (word(146)?, word(148)?, word(150)?);
    (asks == STATE_ONLY).then_some((states & OURS != 0) != (inverted & STATE_ONLY != 0))
}

fn decision(verdict: &[u8]) -> Option<FirewallVerdict> {
    let chain = || attribute(verdict, 2).and_then(text);
    match number(verdict, 1)?.cast_signed() {
        0 => Some(FirewallVerdict::Drop),
        -3 => Some(FirewallVerdict::Jump(chain()?)),
        -4 => Some(FirewallVerdict::GoTo(chain()?)),
        -5 => Some(FirewallVerdict::Return),
        // NFT_CONTINUE.
        -1 => None,
        _ => Some(FirewallVerdict::Accept),
    }
}
