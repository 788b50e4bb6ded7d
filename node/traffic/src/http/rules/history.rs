//! The results of the stages that a request has passed.

use std::cell::{Cell, OnceCell};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;

use super::authentication::AuthResponse;
use super::response::Denial;
use super::server_counts::ServerCounts;
use super::{PolicySet, RuleSet, SharedContent};
use crate::access::passwords::PasswordResult;
use crate::http::files::{Directory, Script};

/// The rules decide on a request again after each stage that it had to wait for, and find the stage's result here.
#[derive(Debug, Default)]
pub struct History {
    /// Whether the rules have seen the request before, and so have counted it.
    pub is_resumed: bool,
    /// The policies whose rates have counted it. The file that it gets can add some after the first decision.
    pub counted: Cell<PolicySet>,
    /// The same for the rules that restrict it and do not route it.
    pub counted_rules: Cell<RuleSet>,
    /// Whether no such rule counts it.
    pub is_uncounted: bool,
    /// The position of the policy that has refused it.
    pub refusing_policy: Cell<Option<u8>>,
    /// The time from which the rates of the policies permit it.
    pub delayed_until: Cell<Time>,
    /// The names of the files that were found for it, but that the rules had not permitted yet.
    pub files: Vec<PathBuf>,
    /// The same for their compressed copies.
    pub copies: Vec<PathBuf>,
    /// The verdict of the last password file that has checked the request's credentials.
    pub password: Cell<Option<PasswordResult>>,
    /// When the request began to wait for that verdict.
    pub password_since: OnceCell<Time>,
    /// Set for the entries of a listing: the password files that its request has passed. No other one is tried,
    /// because a listing would let a client guess passwords past their `request_rate`.
    pub passed_passwords: Option<Vec<SharedContent>>,
    pub auth: Vec<AuthResponse>,
    /// Whether the directory of `files` had no file for it.
    pub lacks_file: bool,
    /// The script that was found for it. It counts only for this directory, which a new plan may have replaced.
    pub script: Option<Box<(Arc<Directory>, Script)>>,
    /// The length of the body, if that was buffered.
    pub buffered: Option<u64>,
    pub servers: ServerCounts,
    /// Drawn when a template first needs it.
    pub id: OnceCell<u128>,
}

impl History {
    /// The history of a request that counts against no rate.
    #[must_use]
    pub fn uncounted() -> Self {
        Self { is_resumed: true, counted: Cell::new(PolicySet::ALL), is_uncounted: true, ..Self::default() }
    }

    /// How much longer a rate limit delays the request.
    #[must_use]
    pub fn delay(&self, now: Time) -> Duration {
        self.delayed_until.get().since(now)
    }

    /// Notes that the rate of a rule counts the request. Returns false if it must not, or has done so before.
    pub(super) fn count_for_rule(&self, position: usize) -> Result<bool, Denial> {
        if self.is_uncounted {
            return Ok(false);
        }
        let mut counted = self.counted_rules.get();
        let is_new = counted.insert(position)?;
        self.counted_rules.set(counted);
        Ok(is_new)
    }

    /// How long the request has waited for the verdict on its password. The wait begins with the first call.
    pub(super) fn password_wait(&self, now: Time) -> Duration {
        now.since(*self.password_since.get_or_init(|| now))
    }

    /// Notes the policy that a denial comes from, unless the request is decided again.
    pub(super) fn blame_policy(&self, position: usize, denial: Denial) -> Denial {
        if denial != Denial::PasswordPending {
            self.refusing_policy.set(u8::try_from(position).ok());
        }
        denial
    }

    pub(super) fn id(&self) -> u128 {
        *self.id.get_or_init(|| {
            let mut bytes = [0; 16];
            // A request without a unique ID is better than none.
            let _ = openssl::rand::rand_bytes(&mut bytes);
            u128::from_ne_bytes(bytes)
        })
    }
}
