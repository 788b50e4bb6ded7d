//! The checks that can keep a request out: its rate, and its credentials.

use std::sync::Arc;

use cygnet_base::time::Time;
use cygnet_config::model::ClientRate;

use super::content::{Content, SharedContent};
use super::request::Request;
use super::response::Denial;
use crate::access::is_unix;
use crate::access::passwords::PasswordResult;
use crate::clients::Rates;

/// A limit of requests for each client, with its counters.
#[derive(Debug)]
pub(super) struct RateLimit {
    pub(super) rate: ClientRate,
    pub(super) counters: Arc<Rates>,
}

/// The table that sets a limit, with its position in the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    Service,
    Rule(usize),
    Policy(usize),
}

/// Counts a request against a limit, if there is one.
pub(super) fn count(limit: Option<&RateLimit>, request: &Request<'_>, now: Time) -> Result<(), Denial> {
    count_again(limit.filter(|_| !request.history.is_resumed), request, now)
}

/// Like [`count`], also for a request that the rules have seen before.
pub(super) fn count_again(limit: Option<&RateLimit>, request: &Request<'_>, now: Time) -> Result<(), Denial> {
    match limit.filter(|_| !is_unix(request.origin.client)) {
        Some(RateLimit { rate, counters }) if !counters.admit(request.origin.client.ip(), *rate, now) => {
            Err(Denial::TooManyRequests(rate.within))
        }
        _ => Ok(()),
    }
}

/// Checks a request's credentials against a password file, if there is one.
pub(super) fn authenticate(file: Option<&SharedContent>, request: &Request<'_>) -> Result<(), Denial> {
    let Some(file) = file else { return Ok(()) };
    if let Some(passed) = &request.history.passed_passwords {
        return if passed.iter().any(|it| Arc::ptr_eq(it, file)) {
            Ok(())
        } else {
            Err(Denial::Unauthorized)
        };
    }
    let content = file.load();
    let Some(Content::Passwords(passwords)) = content.as_deref() else { return Err(Denial::FileMissing) };
    let mut values = request.header(b"authorization");
    // With two headers, the server might take the user from the one that was not checked.
    let (Some(credentials), None) = (values.next(), values.next()) else { return Err(Denial::Unauthorized) };
    let verdict = passwords.check(credentials);
    request.history.password.set(Some(verdict));
    match verdict {
        PasswordResult::Accepted => Ok(()),
        PasswordResult::Rejected => Err(Denial::Unauthorized),
        PasswordResult::Pending => Err(Denial::PasswordPending),
    }
}
