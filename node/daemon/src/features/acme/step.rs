//! The interface between the state machine and the code that talks to authorities. Pure.

use std::time::Duration;

use cygnet_config::model::{Authority, KeyType};

use super::record::{Account, Chain, Challenge, Order, SealedKey};

/// A step with everything that it needs.
#[derive(Clone, Debug)]
pub struct Task {
    /// The name of the renewal's record.
    pub id: String,
    pub names: Vec<String>,
    pub authority: Authority,
    pub account: Option<Account>,
    pub step: Step,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Creates the account, or updates its contact.
    Register,
    /// Generates a key, and places an order. `replaces` is the ARI identifier of the former certificate.
    PlaceOrder {
        key_type: KeyType,
        replaces: Option<String>,
    },
    ReadOrder(Order),
    AddDnsRecords(Order),
    /// Notifies the authority that the challenges are ready.
    Validate(Order),
    Finalize(Order),
    Download(Order),
    RemoveDnsRecords(Vec<Challenge>),
    /// Queries the suggested renewal window of the certificate with this ARI identifier.
    QueryWindow(String),
}

#[derive(Clone, Debug)]
pub enum StepResult {
    Registered(Account),
    /// `offers` has the challenges for each name that needs validation.
    Placed {
        url: String,
        key: SealedKey,
        offers: Vec<Vec<Challenge>>,
    },
    Status(OrderStatus, Option<Duration>),
    Downloaded(Chain),
    /// Seconds since 1970, and the time until the next query.
    Window {
        start: i64,
        end: i64,
        retry_after: Duration,
    },
    Done,
}

/// RFC 8555 section 7.1.6.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderStatus {
    /// With the names that are not validated yet.
    Pending(Vec<String>),
    /// Some names have failed, and others have no result yet.
    Failing(Rejection),
    Ready,
    Processing,
    Valid,
    /// Also an order that stays pending although a validation has failed (RFC 8555 section 8.2).
    Invalid(Rejection),
}

/// Why an order yields no certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// In the authority's words.
    pub reason: String,
    pub scope: Scope,
}

/// What a failure is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The authority or the account, or it is unknown.
    General,
    /// This certificate as a whole, such as a limit on its duplicates.
    Certificate,
    /// These names; empty if the authority does not say which ones it refuses.
    Names(Vec<String>),
}

#[derive(Clone, Debug)]
pub struct StepError {
    pub cause: Cause,
    pub reason: String,
    pub scope: Scope,
    pub retry_after: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The same request may succeed later.
    Unavailable,
    Refused,
    /// The authority does not know the account, or refuses all its requests.
    AccountGone,
}

impl StepError {
    pub fn new(cause: Cause, reason: impl Into<String>) -> Self {
        Self { cause, reason: reason.into(), scope: Scope::General, retry_after: None }
    }
}

impl Step {
    /// The order that the step belongs to.
    pub fn order(&self) -> Option<&Order> {
        match self {
            Self::ReadOrder(order)
            | Self::AddDnsRecords(order)
            | Self::Validate(order)
            | Self::Finalize(order)
            | Self::Download(order) => Some(order),
            Self::Register | Self::PlaceOrder { .. } | Self::RemoveDnsRecords(_) | Self::QueryWindow(_) => {
                None
            }
        }
    }

    /// Whether only one such step may run at a time: a DNS command may edit a file, and an account is created once.
    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        let edits_dns = |step: &Self| matches!(step, Self::AddDnsRecords(_) | Self::RemoveDnsRecords(_));
        (edits_dns(self) && edits_dns(other)) || (*self == Self::Register && *other == Self::Register)
    }
}
