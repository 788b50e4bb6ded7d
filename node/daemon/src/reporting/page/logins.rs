//! Limits the wrong passwords of each client. Pure.
//!
//! An attempt counts from its start, so that parallel attempts gain nothing, and is forgotten if it succeeds. The same
//! credentials count once, because a page that stays open after a change of password repeats them every second.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use cygnet_base::time::Time;

/// A client may try this many wrong credentials within [`PERIOD`].
pub(super) const FAILURES_MAX: usize = 10;
pub(super) const PERIOD: Duration = Duration::from_secs(60);
/// Maximum number of clients with failures. A further one replaces the client that has been quiet longest.
const CLIENTS_MAX: usize = 4096;

/// An IPv4 address, or the /64 of an IPv6 address, all of which one machine can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Client(IpAddr);

impl From<IpAddr> for Client {
    fn from(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
            v4 => v4,
        })
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The credentials may be verified.
    Verify,
    /// They were wrong before.
    Wrong,
    /// The client has to wait this long.
    Limited(Duration),
}

#[derive(Debug)]
struct Attempt {
    /// A digest of the credentials.
    credentials: u64,
    began: Time,
    has_failed: bool,
}

/// The recent attempts of each client, oldest first.
#[derive(Debug, Default)]
pub(super) struct Logins(HashMap<Client, Vec<Attempt>>);

impl Logins {
    pub(super) fn begin(&mut self, now: Time, client: Client, credentials: u64) -> Admission {
        if self.0.len() >= CLIENTS_MAX && !self.0.contains_key(&client) {
            let quietest = self.0.iter().min_by_key(|(_, attempts)| attempts.last().map(|last| last.began));
            if let Some(quietest) = quietest.map(|(client, _)| *client) {
                self.0.remove(&quietest);
            }
        }
        let attempts = self.0.entry(client).or_default();
        attempts.retain(|attempt| now.since(attempt.began) < PERIOD);
        match attempts.iter().find(|attempt| attempt.credentials == credentials) {
            Some(Attempt { has_failed: true, .. }) => Admission::Wrong,
            Some(_) => Admission::Verify,
            None if attempts.len() >= FAILURES_MAX => {
                Admission::Limited((attempts[0].began + PERIOD).since(now))
            }
            None => {
                attempts.push(Attempt { credentials, began: now, has_failed: false });
                Admission::Verify
            }
        }
    }

    pub(super) fn end(&mut self, client: Client, credentials: u64, is_right: bool) {
        let Some(attempts) = self.0.get_mut(&client) else { return };
        let Some(at) = attempts.iter().position(|attempt| attempt.credentials == credentials) else { return };
        attempts[at].has_failed = !is_right;
        if is_right {
            attempts.remove(at);
        }
        if attempts.is_empty() {
            self.0.remove(&client);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Time {
        Time::ZERO + Duration::from_secs(second)
    }

    fn client(address: &str) -> Client {
        address.parse::<IpAddr>().unwrap().into()
    }

    #[test]
    fn a_client_is_limited_by_its_own_attempts_also_by_unfinished_ones() {
        let mut logins = Logins::default();
        for guess in 0..10 {
            assert_eq!(
                logins.begin(at(guess), client(&format!("2001:db8::{guess}")), guess),
                Admission::Verify
            );
        }
        assert_eq!(
            logins.begin(at(20), client("2001:db8::99"), 99),
            Admission::Limited(Duration::from_secs(40))
        );
        assert_eq!(logins.begin(at(20), client("2001:db8:0:1::1"), 99), Admission::Verify);
        assert_eq!(logins.begin(at(60), client("2001:db8::99"), 99), Admission::Verify);
    }

    #[test]
    fn repeated_credentials_count_once_and_right_ones_not_at_all() {
        let (mut logins, client) = (Logins::default(), client("192.0.2.1"));
        logins.begin(at(0), client, 0);
        logins.end(client, 0, false);
        for user in 1..50 {
            assert_eq!(logins.begin(at(1), client, 0), Admission::Wrong);
            assert_eq!(logins.begin(at(1), client, user), Admission::Verify);
            logins.end(client, user, true);
        }
    }

    #[test]
    fn the_table_is_bounded_and_admits_a_new_client_when_it_is_full() {
        let mut logins = Logins::default();
        for number in 0..CLIENTS_MAX as u32 + 10 {
            assert_eq!(logins.begin(at(0), IpAddr::from(number.to_be_bytes()).into(), 0), Admission::Verify);
        }
        assert_eq!(logins.0.len(), CLIENTS_MAX);
    }
}
