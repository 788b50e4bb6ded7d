//! Finds the access lists and rate limits that hold clients back at this moment.

use std::net::IpAddr;

use cygnet_base::time::Time;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::http::rules::Owner;
use crate::plan::model::ServicePlan;

/// A setting of a service that refuses or delays a client. Fields are only ever added.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Restraint {
    /// For a rate of IPv6, the start of the /64.
    pub client: IpAddr,
    pub service: String,
    /// `clients`, `client_rate` or `request_rate`.
    pub key: String,
    /// The number of the rule or policy that has the key, from 1.
    pub rule: Option<usize>,
    pub policy: Option<usize>,
    /// The limit that the client has reached, such as `100/10s`.
    pub rate: Option<String>,
}

impl Restraint {
    fn new(client: IpAddr, service: &ServicePlan, key: &str) -> Self {
        Self {
            client,
            service: service.name.to_string(),
            key: key.to_owned(),
            rule: None,
            policy: None,
            rate: None,
        }
    }

    /// One for each of `clients` that the access list of `service` denies.
    pub fn of_list(
        service: &ServicePlan,
        clients: impl Iterator<Item = IpAddr>,
    ) -> impl Iterator<Item = Self> {
        clients
            .filter(move |client| service.clients.as_ref().is_some_and(|list| !list.permits(*client)))
            .map(move |client| Self::new(client, service, "clients"))
    }

    /// One for each client in `network` and each limit of `service` that it has reached.
    #[must_use]
    pub fn of_rates(service: &ServicePlan, network: IpNet, now: Time) -> Vec<Self> {
        let mut found = Vec::new();
        if let Some(rate) = service.settings.client_rate {
            for client in service.state.rates().exhausted(network, rate, now) {
                found
                    .push(Self { rate: Some(rate.to_string()), ..Self::new(client, service, "client_rate") });
            }
        }
        for (owner, rate, client) in service.rules.iter().flat_map(|rules| rules.limited(network, now)) {
            let mut restraint =
                Self { rate: Some(rate.to_string()), ..Self::new(client, service, "request_rate") };
            match owner {
                Owner::Service => {}
                Owner::Rule(position) => restraint.rule = Some(position + 1),
                Owner::Policy(position) => restraint.policy = Some(position + 1),
            }
            found.push(restraint);
        }
        found
    }
}
