//! SMTP (RFC 5321), IMAP (RFC 9051) and POP3 (RFC 1939).

use std::net::{IpAddr, Ipv4Addr};

use cygnet_config::model::ProtocolCheck;

use super::{Next, PASSED, Session, Stage, Step, Unwell, not_this, quoted};

/// Takes the greeting, or the reply to `EHLO` or `HELO`: lines that begin with a code, the last one with a blank after it.
pub(super) fn smtp(asked: &ProtocolCheck, session: &Session, stage: Stage, answer: &[u8]) -> Next {
    let Some(whole) = answer.strip_suffix(b"\n") else { return Ok(Step::More) };
    let last = whole.rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    let Some(code) = last.get(..3).filter(|digits| digits.iter().all(u8::is_ascii_digit)) else {
        return Err(not_this("SMTP", answer));
    };
    if last.get(3) == Some(&b'-') {
        return Ok(Step::More);
    }
    let hello =
        |verb, stage| Ok(Step::Say(format!("{verb} {}\r\n", client_name(asked, session)).into(), stage));
    match (stage, code) {
        (Stage::First, [b'2', ..]) => hello("EHLO", Stage::Login),
        (_, [b'2', ..]) => PASSED,
        // A server without extensions (section 3.2).
        (Stage::Login, b"500" | b"502") => hello("HELO", Stage::Question),
        (Stage::First, _) | (_, b"421") => Err(refusal(last)),
        _ => Err(Unwell::Failed(format!("{} (`ehlo` sets the name that the check sends)", quoted(last)))),
    }
}

/// A client without a domain name sends an address literal (section 4.1.4). Strict servers refuse `localhost`.
fn client_name(asked: &ProtocolCheck, session: &Session) -> String {
    let address = match &asked.ehlo {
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
fn refusal(line: &[u8]) -> Unwell {
    const FULL: [&str; 4] = ["too many", "maximum", "busy", "limit"];
    let text = quoted(line);
    let lowercase = text.to_lowercase();
    if FULL.iter().any(|words| lowercase.contains(words)) {
        Unwell::Full(text)
    } else {
        Unwell::NotReady(text)
    }
}

pub(super) fn imap(answer: &[u8]) -> Next {
    match answer {
        _ if !answer.ends_with(b"\n") => Ok(Step::More),
        // Dovecot sends this in the place of its greeting while it cannot log clients in.
        _ if answer.starts_with(b"* OK Waiting for authentication") => Err(Unwell::Starting(quoted(answer))),
        _ if answer.starts_with(b"* OK") || answer.starts_with(b"* PREAUTH") => PASSED,
        _ if answer.starts_with(b"* BYE") => Err(refusal(answer)),
        _ => Err(not_this("IMAP", answer)),
    }
}

pub(super) fn pop3(answer: &[u8]) -> Next {
    match answer {
        _ if !answer.ends_with(b"\n") => Ok(Step::More),
        _ if answer.starts_with(b"+OK") => PASSED,
        _ if answer.starts_with(b"-ERR") => Err(refusal(answer)),
        _ => Err(not_this("POP3", answer)),
    }
}
