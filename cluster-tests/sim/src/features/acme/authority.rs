//! A model of ACME authorities, and of the DNS command. All directories share it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::KeyType;
use cygnet_daemon::features::acme::record::{Account, Chain, Challenge, ChallengeKind};
use cygnet_daemon::features::acme::step::{
    Cause, OrderStatus, Rejection, Scope, Step, StepError, StepResult, Task,
};

/// The name that fails every validation.
pub const MISTYPED: &str = "typo.example.org";

#[derive(Default)]
pub struct Authority {
    /// Of new certificates, seconds.
    pub lifetime: i64,
    /// Whether names that were validated once need no further challenge.
    pub reuses_validations: bool,
    pub failing: Vec<ChallengeKind>,
    /// The names that fail every validation, besides [`MISTYPED`].
    pub dead: BTreeSet<String>,
    /// The names for which it accepts no order, and whether its refusal says so.
    pub forbidden: BTreeMap<String, bool>,
    /// The key type for which it signs nothing.
    pub refused_key: Option<KeyType>,
    /// The number of requests that have reached it.
    pub requests: usize,
    /// The error of every request to the host `one.test`.
    pub outage: Option<StepError>,
    /// A node that a firewall keeps from the authority.
    pub cut_off: Option<u64>,
    /// The window that ARI suggests, seconds since 1970.
    pub window: Option<(i64, i64)>,
    pub accounts: usize,
    pub orders: Vec<Order>,
    /// The time of each, seconds since 1970.
    pub failed_validations: Vec<i64>,
    /// The names for which the DNS command fails.
    pub foreign: BTreeSet<String>,
    /// The tokens that have a TXT record.
    pub dns: BTreeSet<String>,
}

pub struct Order {
    pub url: String,
    /// The certificates of one series replace each other.
    pub series: (String, Vec<String>, KeyType),
    pub replaces: Option<String>,
    pub chain: Option<Chain>,
    status: OrderStatus,
    /// The challenges that a node has declared ready, and when they are validated.
    validation: Option<(Time, Vec<Challenge>)>,
}

impl Authority {
    pub fn issued(&self) -> impl Iterator<Item = &Chain> {
        self.orders.iter().filter_map(|order| order.chain.as_ref())
    }

    /// Whether a challenge was declared ready, and is not validated yet.
    pub fn is_validating(&self) -> bool {
        self.orders.iter().any(|order| order.validation.is_some())
    }

    pub(super) fn is_well(&self) -> bool {
        self.outage.is_none() && self.cut_off.is_none() && self.failing.is_empty() && self.dead.is_empty()
    }

    /// Processes a step of `node`. A validation that it starts takes place at `validates`.
    pub(super) fn serve(
        &mut self,
        node: u64,
        task: &Task,
        unix: i64,
        validates: Time,
    ) -> Result<StepResult, StepError> {
        let refused = |reason: &str| StepError::new(Cause::Refused, reason);
        self.requests += 1;
        match &task.step {
            Step::AddDnsRecords(order) => {
                let challenges = order.dns_challenges().into_iter();
                let (foreign, own): (Vec<_>, Vec<_>) =
                    challenges.partition(|it| self.foreign.contains(&it.name));
                self.dns.extend(own.into_iter().map(|it| it.token));
                if !foreign.is_empty() {
                    let scope = Scope::Names(foreign.into_iter().map(|it| it.name).collect());
                    return Err(StepError { scope, ..refused("no such zone") });
                }
            }
            Step::RemoveDnsRecords(stale) => {
                self.dns.retain(|token| stale.iter().all(|it| it.token != *token));
            }
            _ if self.cut_off == Some(node) => {
                return Err(StepError::new(Cause::Unavailable, "no connection"));
            }
            _ if let Some(error) = &self.outage
                && task.authority.host() == "one.test" =>
            {
                return Err(error.clone());
            }
            Step::Register => {
                self.accounts += 1;
                let (url, email) = (format!("account-{}", self.accounts), task.authority.email.clone());
                return Ok(StepResult::Registered(Account {
                    url,
                    credentials: String::new(),
                    email,
                    is_gone: false,
                }));
            }
            Step::PlaceOrder { .. } if task.names.iter().any(|name| self.forbidden.contains_key(name)) => {
                let named = task.names.iter().filter(|name| self.forbidden.get(*name) == Some(&true));
                return Err(StepError {
                    scope: Scope::Names(named.cloned().collect()),
                    ..refused("forbidden")
                });
            }
            Step::PlaceOrder { key_type, replaces } => {
                return Ok(self.place(task, *key_type, replaces.clone()));
            }
            Step::QueryWindow(_) => {
                let (start, end) = self.window.ok_or_else(|| refused("no ARI"))?;
                return Ok(StepResult::Window { start, end, retry_after: Duration::from_secs(3600) });
            }
            Step::ReadOrder(known)
            | Step::Validate(known)
            | Step::Finalize(known)
            | Step::Download(known) => {
                let order = self.orders.iter_mut().find(|order| order.url == known.url);
                let order = order.filter(|order| known.key == key_of(&order.url));
                let order = order.ok_or_else(|| refused("no such order"))?;
                match (&task.step, &order.status) {
                    (Step::ReadOrder(_), status) => return Ok(StepResult::Status(status.clone(), None)),
                    (Step::Validate(_), OrderStatus::Pending(_)) => {
                        order.validation.get_or_insert_with(|| (validates, known.challenges.clone()));
                    }
                    (Step::Validate(_), _) => {}
                    (Step::Finalize(_), _) if self.refused_key == Some(known.key_type) => {
                        return Err(refused("bad key"));
                    }
                    (Step::Finalize(_), OrderStatus::Ready) => {
                        let (pem, ari_id) = (order.url.clone(), Some(order.url.clone()));
                        order.chain =
                            Some(Chain { pem, not_before: unix, not_after: unix + self.lifetime, ari_id });
                        order.status = OrderStatus::Valid;
                    }
                    (Step::Finalize(_), _) => return Err(refused("the order is not ready")),
                    _ => {
                        return order
                            .chain
                            .clone()
                            .map(StepResult::Downloaded)
                            .ok_or_else(|| refused("not issued"));
                    }
                }
            }
        }
        Ok(StepResult::Done)
    }

    fn place(&mut self, task: &Task, key_type: KeyType, replaces: Option<String>) -> StepResult {
        let url = format!("order-{}", self.orders.len());
        let is_ready = self.reuses_validations && self.issued().next().is_some();
        let status = if is_ready { OrderStatus::Ready } else { OrderStatus::Pending(task.names.clone()) };
        let offer = |name: &String| {
            let token = format!("{name} {url}");
            let challenge = |kind| Challenge {
                kind,
                name: name.clone(),
                token: token.clone(),
                key_authorization: token.clone(),
            };
            [ChallengeKind::Http, ChallengeKind::Dns, ChallengeKind::TlsAlpn].map(challenge).to_vec()
        };
        let placed = StepResult::Placed {
            url: url.clone(),
            key: key_of(&url),
            offers: task.names.iter().filter(|_| !is_ready).map(offer).collect(),
        };
        let series = (task.authority.directory.clone(), task.names.clone(), key_type);
        self.orders.push(Order { url, series, replaces, chain: None, status, validation: None });
        placed
    }

    /// Makes the validations that are due. `responds`: whether the node at the name's address has a challenge.
    /// Returns whether one has failed for lack of a response.
    pub(super) fn validate(&mut self, now: Time, unix: i64, responds: impl Fn(&Challenge) -> bool) -> bool {
        let mut is_unanswered = false;
        for order in &mut self.orders {
            let Some((_, challenges)) = order.validation.take_if(|(due, _)| *due <= now) else { continue };
            let is_found = |it: &Challenge| match it.kind {
                ChallengeKind::Dns => self.dns.contains(&it.token),
                _ => responds(it),
            };
            let is_blocked = |it: &Challenge| {
                self.failing.contains(&it.kind) || it.name == MISTYPED || self.dead.contains(&it.name)
            };
            is_unanswered |= !challenges.iter().all(is_found);
            let failed = challenges.iter().filter(|it| !is_found(it) || is_blocked(it));
            let failed: Vec<String> = failed.map(|challenge| challenge.name.clone()).collect();
            order.status = if failed.is_empty() {
                OrderStatus::Ready
            } else {
                self.failed_validations.push(unix);
                let reason = "connection refused".to_owned();
                OrderStatus::Invalid(Rejection { reason, scope: Scope::Names(failed) })
            };
        }
        is_unanswered
    }
}

fn key_of(url: &str) -> String {
    format!("key of {url}")
}
