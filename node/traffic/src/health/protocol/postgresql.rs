//! PostgreSQL (<https://www.postgresql.org/docs/current/protocol.html>).
//!
//! A client that goes when it is asked for a password leaves no line in the log: `psql` does the same.

use cygnet_config::model::{ProtocolCheck, Role};
use openssl::error::ErrorStack;
use openssl::hash::{MessageDigest, hash};

use super::{Next, PASSED, Session, Stage, Step, Unwell, not_this, quoted, require_role, scram, unable};

const PROTOCOL: u32 = 3 << 16;
/// A question of eight bytes: whether the server speaks TLS.
const TLS: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
const USUAL_USER: &str = "postgres";
const USUAL_DATABASE: &str = "postgres";
pub(super) const GOODBYE: &[u8] = &[b'X', 0, 0, 0, 4];

pub(super) fn first(asked: &ProtocolCheck, session: &Session) -> Vec<u8> {
    if session.wants_tls { TLS.to_vec() } else { startup(asked) }
}

fn user(asked: &ProtocolCheck) -> &str {
    asked.user.as_deref().unwrap_or(USUAL_USER)
}

fn startup(asked: &ProtocolCheck) -> Vec<u8> {
    let user = user(asked);
    let database = asked.database.as_deref().unwrap_or(USUAL_DATABASE);
    let settings = [("user", user), ("database", database), ("application_name", "cygnet-check")].into_iter();
    let settings = settings.flat_map(|(name, value)| [name, "\0", value, "\0"]).chain(["\0"]);
    let text: String = settings.collect();
    counted(&[&PROTOCOL.to_be_bytes(), text.as_bytes()].concat())
}

/// Puts the length, which counts itself, before the contents.
fn counted(contents: &[u8]) -> Vec<u8> {
    let length = u32::try_from(contents.len() + 4).unwrap_or_default();
    [&length.to_be_bytes(), contents].concat()
}

/// Splits a message off: its type, its contents, and what follows.
fn message(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (kind, rest) = bytes.split_first()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (contents, rest) = rest.split_at_checked((u32::from_be_bytes(*length) as usize).checked_sub(4)?)?;
    Some((*kind, contents, rest))
}

/// A message of the login.
fn reply(contents: &[u8]) -> Vec<u8> {
    [b"p", counted(contents).as_slice()].concat()
}

pub(super) fn answered(asked: &ProtocolCheck, session: &mut Session, stage: Stage, answer: &[u8]) -> Next {
    if session.wants_tls {
        return match answer {
            [b'S'] => Ok(Step::Secure(Vec::new())),
            [b'N'] => Err(Unwell::Failed("does not speak TLS".to_owned())),
            // The server could not start a process. Its text is not shown: before the handshake it is not authenticated.
            [b'E', ..] => Err(Unwell::Failed("responds with an error before the TLS handshake".to_owned())),
            _ => Err(not_this("PostgreSQL", answer)),
        };
    }
    // Of another protocol the first letters would be a length that is never reached.
    if answer.get(1).is_some_and(|high| *high != 0) {
        return Err(not_this("PostgreSQL", answer));
    }
    let (mut left, mut is_primary) = (answer, None);
    while let Some((kind, contents, rest)) = message(left) {
        match (kind, contents) {
            (b'R', [0, 0, 0, 0]) => {}
            (b'R', [0, 0, 0, 12, proof @ ..]) if session.password.is_some() => session.scram.proven(proof)?,
            (b'R', wish) if session.password.is_some() => return prove(asked, session, wish),
            (b'R', _) if asked.role == Role::Any => return PASSED,
            (b'R', _) => {
                let what = "asks for a password before it tells its role; add `password`, or let `user` in without one (pg_hba.conf)";
                return Err(Unwell::Failed(what.to_owned()));
            }
            (b'E', fields) => return refused(asked, session, stage, fields),
            // A pooler completes the login by itself, so only a query shows that a database is behind it.
            (b'Z', _) if stage != Stage::Question => {
                let query: &[u8] =
                    if asked.role == Role::Any { b"SELECT 1\0" } else { b"SELECT pg_is_in_recovery()\0" };
                return Ok(Step::Say([b"Q", counted(query).as_slice()].concat(), Stage::Question));
            }
            // One column with one letter.
            (b'D', [0, 1, 0, 0, 0, 1, in_recovery]) => is_primary = Some(*in_recovery == b'f'),
            // A pooler drops its connection to the server if a client leaves before this message.
            (b'Z', _) => {
                let is_primary = is_primary.ok_or_else(|| Unwell::Failed("returns no row".to_owned()))?;
                return require_role(asked.role, is_primary).and(PASSED);
            }
            _ => {}
        }
        left = rest;
    }
    Ok(Step::More)
}

/// Shows the server that the client knows the password, in the way that it wants.
fn prove(asked: &ProtocolCheck, session: &mut Session, wish: &[u8]) -> Next {
    let Some(password) = &session.password else { return Ok(Step::More) };
    let say = |contents: &[u8]| Ok(Step::Say(reply(contents), Stage::Login));
    match wish {
        [0, 0, 0, 3] if session.is_private => say(&[password.as_bytes(), &[0]].concat()),
        [0, 0, 0, 3] => {
            let what = "wants the password as it is, and everybody could read it; add [service.check.tls]";
            Err(Unwell::Failed(what.to_owned()))
        }
        [0, 0, 0, 5, salt @ ..] => {
            let digest = |text: &[u8]| hash(MessageDigest::md5(), text).map(|digest| hex(&digest));
            let inner = digest(&[password.as_bytes(), user(asked).as_bytes()].concat());
            let outer = inner.and_then(|inner| digest(&[inner.as_bytes(), salt].concat()));
            say(format!("md5{}\0", outer.map_err(|error| unable(&error))?).as_bytes())
        }
        [0, 0, 0, 10, names @ ..]
            if names.split(|byte| *byte == 0).any(|name| name == scram::NAME.as_bytes()) =>
        {
            let first = session.scram.first(&session.nonce);
            let name = [scram::NAME.as_bytes(), &[0]].concat();
            let length = u32::try_from(first.len()).unwrap_or_default().to_be_bytes();
            say(&[&name, length.as_slice(), first.as_bytes()].concat())
        }
        [0, 0, 0, 11, challenge @ ..] => session.scram.challenged(challenge, password).map(Step::Stretch),
        _ => Err(Unwell::Failed("wants another login than by a password (pg_hba.conf)".to_owned())),
    }
}

/// The last message of a login by SCRAM.
pub(super) fn proof(session: &mut Session, key: &[u8; 32]) -> Result<Vec<u8>, ErrorStack> {
    session.scram.proof(key).map(|proof| reply(proof.as_bytes()))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Fields of a letter and a text with a zero at its end: `C` is the state, `M` the message.
fn refused(asked: &ProtocolCheck, session: &Session, stage: Stage, fields: &[u8]) -> Next {
    let field = |letter: u8| {
        let mut all = fields.split(|byte| *byte == 0);
        all.find_map(|field| field.split_first().filter(|(of, _)| **of == letter)).map(|(_, text)| text)
    };
    let (state, text) = (field(b'C').unwrap_or_default(), quoted(field(b'M').unwrap_or_default()));
    let says = |words: &[&str]| words.iter().any(|words| text.contains(words));
    let is_any = asked.role == Role::Any;
    match state {
        b"57P03" if !says(&["shutting down"]) => Err(Unwell::Starting(text)),
        [b'5', b'7', b'P', ..] => Err(Unwell::NotReady(text)),
        b"53300" => Err(Unwell::Full(text)),
        // PgBouncer has this one state for all its errors.
        b"08P01" if says(&["no more connections", "client connections exceeded"]) => Err(Unwell::Full(text)),
        b"08P01"
            if says(&[
                "cannot connect",
                "login has been failing",
                "timeout",
                "disabled",
                "does not allow",
            ]) =>
        {
            Err(Unwell::Failed(text))
        }
        // The server lacks resources, or has an internal error.
        [b'5', b'3' | b'8', ..] | [b'X', b'X', ..] => Err(Unwell::Failed(text)),
        // The console of a pooler takes no SQL.
        _ if is_any && stage == Stage::Question && field(b'S') == Some(b"ERROR") => PASSED,
        // The server does not know the user or the database, but it serves others.
        _ if is_any && stage != Stage::Question && session.password.is_none() => PASSED,
        _ if asked.database.is_none() && (state == b"3D000" || says(&["no such database"])) => {
            Err(Unwell::Failed(format!("{text} (`database` names another one)")))
        }
        _ => Err(Unwell::Failed(text)),
    }
}
