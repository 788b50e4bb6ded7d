//! Queries a Redis Sentinel for the current primary (<https://redis.io/docs/latest/develop/reference/sentinel-clients/>).
//!
//! ```text
//! SENTINEL MASTER -> [AUTH -> SENTINEL MASTER] -> SENTINEL GET-MASTER-ADDR-BY-NAME
//! ```
//!
//! The first command has the epoch, which ranks Sentinels that disagree. Its address is outdated until a failover has ended,
//! while the second command has the successor from its promotion on.

use cygnet_base::limits::HOST_MAX;

use super::redis::{encode_command, parse_values};
use super::{RESPONSE_MAX, quoted};
use crate::health::password::Password;

/// The primary according to one Sentinel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::health) struct Opinion {
    /// Grows with each failover.
    pub(in crate::health) epoch: u64,
    /// An IP address or, with `announce-hostnames`, a host name.
    pub(in crate::health) host: String,
    pub(in crate::health) port: u16,
}

pub(in crate::health) enum Progress {
    More,
    Send(Vec<u8>),
    Done(Opinion),
}

#[derive(Clone, Copy)]
enum Awaited {
    Epoch,
    Login,
    Address { epoch: u64 },
}

/// The state of one query.
pub(in crate::health) struct Query<'c> {
    master_name: &'c str,
    user: Option<&'c str>,
    /// Sent once, and only to a Sentinel that requires a login.
    password: Option<&'c Password>,
    awaited: Awaited,
    received: Vec<u8>,
}

impl<'c> Query<'c> {
    pub(in crate::health) fn new(
        master_name: &'c str,
        user: Option<&'c str>,
        password: Option<&'c Password>,
    ) -> Self {
        Self { master_name, user, password, awaited: Awaited::Epoch, received: Vec::new() }
    }

    pub(in crate::health) fn first(&self) -> Vec<u8> {
        self.command(b"MASTER")
    }

    fn command(&self, subcommand: &[u8]) -> Vec<u8> {
        encode_command(&[b"SENTINEL", subcommand, self.master_name.as_bytes()])
    }

    /// Processes the next bytes from the Sentinel.
    ///
    /// # Errors
    /// Why the Sentinel is of no use.
    pub(in crate::health) fn take(&mut self, bytes: &[u8]) -> Result<Progress, String> {
        let mut response = std::mem::take(&mut self.received);
        response.extend_from_slice(bytes);
        let Some(values) = parse_values(&response) else {
            if response.len() > RESPONSE_MAX {
                return Err(format!("the response is longer than {RESPONSE_MAX} bytes"));
            }
            self.received = response;
            return Ok(Progress::More);
        };
        let (awaited, request) = match (self.awaited, response.strip_prefix(b"-")) {
            // The error may quote the password.
            (Awaited::Login, Some(_)) => {
                return Err("refuses the login; see `sentinel_user` and `sentinel_password`".to_owned());
            }
            (Awaited::Login, None) => (Awaited::Epoch, self.first()),
            (_, Some(error)) if error.starts_with(b"NOAUTH") => {
                let password = self.password.take().ok_or("requires a login; add `sentinel_password`")?;
                let words = [Some(&b"AUTH"[..]), self.user.map(str::as_bytes), Some(password.as_bytes())];
                (Awaited::Login, encode_command(&Vec::from_iter(words.into_iter().flatten())))
            }
            (_, Some(error)) => return Err(quoted(error)),
            (Awaited::Epoch, None) => {
                let epoch = values.chunks_exact(2).find(|pair| pair[0] == b"config-epoch");
                let epoch = epoch.and_then(|pair| parse(pair[1])).ok_or("is not a Sentinel")?;
                (Awaited::Address { epoch }, self.command(b"GET-MASTER-ADDR-BY-NAME"))
            }
            (Awaited::Address { epoch }, None) => {
                let [host, port] = values[..] else { return Err("knows no primary".to_owned()) };
                let is_host = (1..=HOST_MAX).contains(&host.len())
                    && host.iter().all(|byte| byte.is_ascii_alphanumeric() || b".:-_".contains(byte));
                let (true, Some(port)) = (is_host, parse(port)) else {
                    return Err(format!("reports \"{}\", which is not a host with a port", quoted(host)));
                };
                let host = String::from_utf8_lossy(host).trim_end_matches('.').to_ascii_lowercase();
                return Ok(Progress::Done(Opinion { epoch, host, port }));
            }
        };
        self.awaited = awaited;
        Ok(Progress::Send(request))
    }
}

fn parse<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}
