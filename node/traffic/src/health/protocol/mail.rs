//! SMTP (RFC 5321), IMAP (RFC 9051) and POP3 (RFC 1939).

use std::net::{IpAddr, Ipv4Addr};

use cygnet_config::model::ProtocolCheck;

use super::{Next, PASSED, Session, Stage, Step, Unhealthy, quoted, wrong_protocol};

/// Handles the greeting, or the reply to `EHLO` or `HELO`: lines that begin with a code, the last one with a blank after
/// it.
pub(super) fn smtp(settings: &ProtocolCheck, session: &Session, stage: Stage, response: &[u8]) -> Next {
    let Some(whole) = response.strip_suffix(b"\n") else { return Ok(Step::More) };
    let last = whole.rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    let Some(code) = last.get(..3).filter(|digits| digits.iter().all(u8::is_ascii_digit)) else {
        return Err(wrong_protocol("SMTP", response));
    };
    if last.get(3) == Some(&b'-') {
        return Ok(Step::More);
    }
    let hello =
        |verb, stage| Ok(Step::Send(format!("{verb} {}\r\n", client_name(settings, session)).into(), stage));
    match (stage, code) {
        (Stage::First, [b'2', ..]) => hello("EHLO", Stage::Login),
        (_, [b'2', ..]) => PASSED,
        // A server without extensions (section 3.2).
        (Stage::Login, b"500" | b"502") => hello("HELO", Stage::Query),
        (Stage::First, _) | (_, b"421") => Err(refusal(last)),
        _ => Err(Unhealthy::Failed(format!("{} (`ehlo` sets the name that the check sends)", quoted(last)))),
    }
}

/// A client without a domain name sends an address literal (section 4.1.4). Strict servers refuse `localhost`.
fn client_name(settings: &ProtocolCheck, session: &Session) -> String {
    let address = match &settings.ehlo {
        Some(name) => match name.parse() {
            Ok(address) => address,
            Err(_) => return name.clone(),
        },
        None => session.addresses.map_or(Ipv4Addr::LOCALHOST.into(), |(own, _)| own.ip()),
    };
    match address {
        IpAddr::V4(address) => format!("[{address}]"),
        IpAddr::V6(address) => format!("[IPv6:{address}]"),
    }
}

/// These protocols have no code for a limit of connections, so the text decides.
fn refusal(line: &[u8]) -> Unhealthy {
    const FULL: [&str; 4] = ["too many", "maximum", "busy", "limit"];
    let text = quoted(line);
    let lowercase = text.to_lowercase();
    if FULL.iter().any(|arguments| lowercase.contains(arguments)) {
        Unhealthy::Full(text)
    } else {
        Unhealthy::NotReady(text)
    }
}

pub(super) fn imap(response: &[u8]) -> Next {
    match response {
        _ if !response.ends_with(b"\n") => Ok(Step::More),
        // Dovecot sends this instead of its greeting while it cannot log clients in.
        _ if response.starts_with(b"* OK Waiting for authentication") => {
            Err(Unhealthy::Starting(quoted(response)))
        }
        _ if response.starts_with(b"* OK") || response.starts_with(b"* PREAUTH") => PASSED,
        _ if response.starts_with(b"* BYE") => Err(refusal(response)),
        _ => Err(wrong_protocol("IMAP", response)),
    }
}

pub(super) fn pop3(response: &[u8]) -> Next {
    match response {
        _ if !response.ends_with(b"\n") => Ok(Step::More),
        _ if response.starts_with(b"+OK") => PASSED,
        _ if response.starts_with(b"-ERR") => Err(refusal(response)),
        _ => Err(wrong_protocol("POP3", response)),
    }
}
