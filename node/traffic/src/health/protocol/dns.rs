//! DNS (RFC 1035), over UDP or TCP.

use cygnet_config::model::ProtocolCheck;

use super::{Next, PASSED, Session, Stage, Step, Unhealthy, wrong_protocol};

/// Flags of the header.
const RESPONSE: u16 = 0x8000;
const TRUNCATED: u16 = 0x200;
const RECURSION_DESIRED: u16 = 0x100;
const RCODE: u16 = 0xf;
/// Types and the class of records.
const A: u16 = 1;
const SOA: u16 = 6;
const AAAA: u16 = 28;
const IN: u16 = 1;
/// Response codes.
const NOERROR: u16 = 0;
const SERVFAIL: u16 = 2;
const NXDOMAIN: u16 = 3;
const REFUSED: u16 = 5;

/// Queries the address of `query`. Without one, queries `localhost` without recursion: a resolver or forwarder responds to that
/// by itself (RFC 6761 section 6.3), even if it has no route to other servers.
pub(super) fn first(settings: &ProtocolCheck, session: &Session) -> Vec<u8> {
    query(settings, session, A)
}

/// The identifier differs by type, so that a duplicate of one response is not taken for the next.
fn id(session: &Session, kind: u16) -> u16 {
    session.nonce.get(..4).and_then(|digits| u16::from_str_radix(digits, 16).ok()).unwrap_or_default() ^ kind
}

fn query(settings: &ProtocolCheck, session: &Session, kind: u16) -> Vec<u8> {
    let flags = if settings.query.is_some() { RECURSION_DESIRED } else { 0 };
    let mut query: Vec<u8> =
        [id(session, kind), flags, 1, 0, 0, 0].into_iter().flat_map(u16::to_be_bytes).collect();
    for label in settings.query.as_deref().unwrap_or("localhost").split('.').filter(|label| !label.is_empty())
    {
        query.push(u8::try_from(label.len()).unwrap_or_default());
        query.extend(label.bytes());
    }
    query.push(0);
    query.extend([kind, IN].into_iter().flat_map(u16::to_be_bytes));
    if settings.datagrams {
        return query;
    }
    let length = u16::try_from(query.len()).unwrap_or_default();
    [&length.to_be_bytes(), query.as_slice()].concat()
}

pub(super) fn on_response(
    settings: &ProtocolCheck,
    session: &Session,
    stage: Stage,
    response: &[u8],
) -> Next {
    let number = |at: usize| Some(u16::from_be_bytes(*response.get(at..)?.first_chunk()?));
    let start = if settings.datagrams { 0 } else { 2 };
    let (Some(identifier), Some(flags), Some(records)) =
        (number(start), number(start + 2), number(start + 6))
    else {
        return if settings.datagrams { Err(wrong_protocol("DNS", response)) } else { Ok(Step::More) };
    };
    let kind = match stage {
        Stage::First => A,
        Stage::Query => AAAA,
        _ => SOA,
    };
    if identifier != id(session, kind) || flags & RESPONSE == 0 {
        return Err(wrong_protocol("DNS", response));
    }
    if !settings.datagrams && number(0).is_some_and(|length| response.len() < start + usize::from(length)) {
        return Ok(Step::More);
    }
    let Some(name) = &settings.query else { return PASSED };
    let reason = match flags & RCODE {
        NOERROR if records > 0 || flags & TRUNCATED != 0 => return PASSED,
        NOERROR if kind == A => return Ok(Step::Send(query(settings, session, AAAA), Stage::Query)),
        // The name of a zone need not have an address.
        NOERROR if kind == AAAA => return Ok(Step::Send(query(settings, session, SOA), Stage::Status)),
        NOERROR => format!("returns no address for {name}"),
        // A resolver returns SERVFAIL for each failure upstream, so a single one does not prove that it is
        // down.
        SERVFAIL => format!("cannot resolve {name} (SERVFAIL)"),
        NXDOMAIN => format!("does not know {name} (NXDOMAIN)"),
        REFUSED => format!("refuses the query for {name} (REFUSED)"),
        code => format!("does not answer for {name} (code {code})"),
    };
    Err(Unhealthy::Failed(reason))
}
