//! Checks that speak the protocol of a known server: what is asked, what the answers mean, and a goodbye, after
//! which a server has nothing to complain about in its log.
//!
//! Bytes come in, bytes go out: [`probe`](super::probe) moves them, in a stream or as datagrams.

mod dns;
pub(super) mod grpc;
mod ldap;
mod mail;
mod mqtt;
mod mysql;
pub(super) mod patroni;
mod postgresql;
mod radius;
mod redis;
mod scram;
mod sip;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;

use cygnet_config::model::{ProtocolCheck, Role, ServerProtocol};
use openssl::error::ErrorStack;

pub(super) use self::redis::RedisHistory;
use self::scram::Scram;
pub(super) use self::scram::Stretch;
use super::password::Password;

/// The longest response that is read, bytes: a greeting or a short result is far below it.
const ANSWER_MAX: usize = 16 * 1024;
/// The longest text of a server in a reason, characters. Databases name host, user and database in one message.
const QUOTE_MAX: usize = 200;

/// The next step of a conversation.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The response is not complete yet.
    More,
    /// Send this request; its response belongs to this stage.
    Say(Vec<u8>, Stage),
    /// Send this, make a TLS handshake, and go on with [`Conversation::secured`].
    Secure(Vec<u8>),
    /// Make a key of the password, and give it to [`Conversation::stretched`].
    Stretch(Stretch),
    /// The check has passed.
    Well(Well),
}

/// How a server has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Well {
    Serving,
    /// As one of several writers by design.
    MultiPrimary,
}

const PASSED: Next = Ok(Step::Well(Well::Serving));

/// Why a server has not passed. Each variant is the [`Outcome`](super::Outcome) of the same name.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Unwell {
    Failed(String),
    NotReady(String),
    Starting(String),
    Full(String),
    OtherRole(String),
}

impl Unwell {
    fn reason_mut(&mut self) -> &mut String {
        let (Self::Failed(reason)
        | Self::NotReady(reason)
        | Self::Starting(reason)
        | Self::Full(reason)
        | Self::OtherRole(reason)) = self;
        reason
    }
}

/// Which response is awaited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// The greeting, or the response to the first request.
    #[default]
    First,
    /// The result of the login.
    Login,
    /// The result of a plain request, which shows that the server serves.
    Question,
    /// The server's role.
    Role,
    /// The server's settings for replication.
    Settings,
    /// The state of its replication, or of its zone.
    Status,
}

/// The inputs of a conversation beside the configuration, and the state of its protocol.
#[derive(Debug, Default)]
pub(super) struct Session {
    pub(super) password: Option<Password>,
    /// TLS is to begin within the protocol, and has not yet.
    pub(super) wants_tls: bool,
    /// The connection is encrypted.
    pub(super) is_private: bool,
    /// Random hexadecimal digits.
    pub(super) nonce: String,
    /// The check's own address, and the server's; `None` on a Unix socket.
    pub(super) addresses: Option<(SocketAddr, SocketAddr)>,
    pub(super) scram: Scram,
    pub(super) mysql: mysql::State,
    pub(super) redis: RedisHistory,
}

/// One conversation with one server.
#[derive(Debug)]
pub(super) struct Conversation<'c> {
    asked: &'c ProtocolCheck,
    session: Session,
    stage: Stage,
    received: Vec<u8>,
}

type Next = Result<Step, Unwell>;

impl<'c> Conversation<'c> {
    pub(super) fn new(asked: &'c ProtocolCheck, session: Session) -> Self {
        Self { asked, session, stage: Stage::First, received: Vec::new() }
    }

    /// The first request; empty if the server speaks first.
    pub(super) fn first(&self) -> Vec<u8> {
        match self.asked.protocol {
            ServerProtocol::PostgreSql => postgresql::first(self.asked, &self.session),
            ServerProtocol::Redis => redis::first(self.asked, &self.session),
            ServerProtocol::Ldap => ldap::bind(self.asked, &self.session),
            ServerProtocol::Dns => dns::first(self.asked, &self.session),
            ServerProtocol::Sip => sip::options(self.asked, &self.session),
            ServerProtocol::Mqtt => mqtt::connect(&self.session),
            ServerProtocol::Radius => radius::question(&self.session),
            ServerProtocol::MySql
            | ServerProtocol::Smtp
            | ServerProtocol::Imap
            | ServerProtocol::Pop3
            | ServerProtocol::Amqp => Vec::new(),
        }
    }

    /// Takes the next bytes from the server.
    ///
    /// # Errors
    /// The server has not passed.
    pub(super) fn take(&mut self, bytes: &[u8]) -> Next {
        self.received.extend_from_slice(bytes);
        let (asked, session, stage) = (self.asked, &mut self.session, self.stage);
        let answer = self.received.as_slice();
        let next = match asked.protocol {
            ServerProtocol::MySql => mysql::answered(asked, session, stage, answer),
            ServerProtocol::PostgreSql => postgresql::answered(asked, session, stage, answer),
            ServerProtocol::Redis => redis::answered(asked.role, session, stage, answer),
            ServerProtocol::Ldap => ldap::answered(session, answer),
            ServerProtocol::Smtp => mail::smtp(asked, session, stage, answer),
            ServerProtocol::Imap => mail::imap(answer),
            ServerProtocol::Pop3 => mail::pop3(answer),
            ServerProtocol::Dns => dns::answered(asked, session, stage, answer),
            ServerProtocol::Sip => sip::answered(answer),
            ServerProtocol::Mqtt => mqtt::answered(answer),
            ServerProtocol::Radius => radius::answered(session, answer),
            // A broker waits for its client's first word, and the check has none.
            ServerProtocol::Amqp => Err(not_this("AMQP", answer)),
        };
        let step = next.map_err(|unwell| self.without_password(unwell))?;
        match &step {
            Step::More if self.received.len() > ANSWER_MAX => {
                return Err(Unwell::Failed(format!("answered more than {ANSWER_MAX} bytes")));
            }
            Step::Say(_, stage) => {
                self.stage = *stage;
                self.received.clear();
            }
            // Bytes from before a handshake are not authenticated.
            Step::Secure(_) | Step::Stretch(_) => self.received.clear(),
            Step::More | Step::Well(_) => {}
        }
        Ok(step)
    }

    /// Reasons quote the response, and a server may echo the password.
    fn without_password(&self, mut unwell: Unwell) -> Unwell {
        let is_echo = self.session.password.as_ref().is_some_and(|password| password.is_in(&self.received));
        if is_echo && !matches!(unwell, Unwell::OtherRole(_)) {
            "answers with the password, and is not quoted".clone_into(unwell.reason_mut());
        }
        unwell
    }

    /// Returns the first request after the handshake of [`Step::Secure`]. `distrust`: why the certificate was not accepted; only
    /// MySQL goes on then.
    pub(super) fn secured(&mut self, distrust: Option<String>) -> Vec<u8> {
        (self.session.wants_tls, self.session.is_private) = (false, true);
        if self.asked.protocol != ServerProtocol::MySql {
            return self.first();
        }
        self.stage = Stage::Login;
        mysql::secured(self.asked, &mut self.session, distrust)
    }

    /// Takes the key of [`Step::Stretch`], and returns the next request.
    ///
    /// # Errors
    /// The library refuses.
    pub(super) fn stretched(&mut self, key: &[u8; 32]) -> Result<Vec<u8>, ErrorStack> {
        postgresql::proof(&mut self.session, key)
    }

    /// Judges a server that has closed the connection in the middle of the conversation.
    ///
    /// # Errors
    /// It has not passed, which is the rule.
    pub(super) fn closed(&mut self) -> Next {
        match (self.asked.protocol, self.asked.role, self.stage) {
            (ServerProtocol::Redis, Role::Any, Stage::Role) => redis::lacks_role(&mut self.session),
            _ => Err(Unwell::Failed("the connection ended before its answer was whole".to_owned())),
        }
    }

    /// Whether a mail server has sent a part of its greeting, and makes the client wait for the rest.
    pub(super) fn is_in_greet_pause(&self) -> bool {
        self.asked.protocol == ServerProtocol::Smtp
            && self.stage == Stage::First
            && self.received.starts_with(b"220-")
    }

    /// The bytes that end the session at this point, whatever the verdict.
    pub(super) fn goodbye(&self) -> &'static [u8] {
        match self.asked.protocol {
            ServerProtocol::MySql if self.session.mysql.is_logged_in => mysql::GOODBYE,
            ServerProtocol::PostgreSql if self.stage == Stage::Question => postgresql::GOODBYE,
            ServerProtocol::Redis | ServerProtocol::Smtp | ServerProtocol::Pop3 => b"QUIT\r\n",
            ServerProtocol::Imap => b"a LOGOUT\r\n",
            ServerProtocol::Ldap => ldap::GOODBYE,
            ServerProtocol::Mqtt => mqtt::goodbye(&self.received),
            _ => b"",
        }
    }

    pub(super) fn session(&self) -> &Session {
        &self.session
    }
}

/// The library could not do its part of a login.
fn unable(error: &ErrorStack) -> Unwell {
    Unwell::Failed(format!("the login cannot be made here: {error}"))
}

/// Foreign bytes for a reason. Only characters that a terminal would not print as they are get an escape.
pub(super) fn printable(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let mut shown = String::new();
    for letter in text.chars().take(QUOTE_MAX) {
        match letter {
            '"' | '\'' | '\\' => shown.push(letter),
            _ => shown.extend(letter.escape_debug()),
        }
    }
    if text.chars().nth(QUOTE_MAX).is_some() {
        shown.push('…');
    }
    shown
}

/// The first line of a response, for a reason.
fn quoted(answer: &[u8]) -> String {
    printable(answer.split(|byte| matches!(byte, b'\r' | b'\n')).next().unwrap_or_default())
}

fn not_this(protocol: &str, answer: &[u8]) -> Unwell {
    /// Enough to recognize another protocol, bytes.
    const SAMPLE: usize = 64;
    Unwell::Failed(format!(
        "answered \"{}\", which is not {protocol}",
        quoted(&answer[..answer.len().min(SAMPLE)])
    ))
}

/// Compares the role that a server has with the one that is wanted.
fn require_role(wanted: Role, is_primary: bool) -> Result<(), Unwell> {
    match (wanted, is_primary) {
        (Role::Any, _) | (Role::Primary, true) | (Role::Replica, false) => Ok(()),
        (Role::Primary, false) => Err(Unwell::OtherRole("it is a replica".to_owned())),
        (Role::Replica, true) => Err(Unwell::OtherRole("it is the primary".to_owned())),
    }
}
