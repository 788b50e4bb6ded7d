//! Names the table of a finding twice: by its position for the message, and by its conditions for the finding's identity.

use crate::finding::{Cause, Finding};
use crate::keys::conditions_line;
use crate::model::Service;
use crate::text::problem::{CLUSTER_FILE, Problem};

/// A service, a rule or a policy, or a key in one of them.
#[derive(Clone, Debug)]
pub struct Place {
    /// As in `site[www].rule[#2]`.
    key: String,
    /// As in `site[www].rule{ path = "/a" }`, which stays when other rules are added.
    subject: String,
}

impl Place {
    /// The table of a service or site.
    #[must_use]
    pub fn service(service: &Service) -> Self {
        let key = format!("{}[{}]", service.table(), service.name);
        Self { subject: key.clone(), key }
    }

    /// The rule at a position, from 0.
    #[must_use]
    pub fn rule(service: &Service, position: usize) -> Self {
        Self::service(service).entry("rule", position, &conditions_line(&service.rules[position].when))
    }

    /// The policy at a position, from 0.
    #[must_use]
    pub fn policy(service: &Service, position: usize) -> Self {
        Self::service(service).entry("policy", position, &conditions_line(&service.policies[position].when))
    }

    fn entry(self, list: &str, position: usize, conditions: &str) -> Self {
        Self {
            key: format!("{}.{list}[#{}]", self.key, position + 1),
            subject: format!("{}.{list}{conditions}", self.subject),
        }
    }

    /// A key in this table.
    #[must_use]
    pub fn key(&self, name: &str) -> Self {
        Self { key: format!("{}.{name}", self.key), subject: format!("{}.{name}", self.subject) }
    }

    /// Tells apart the findings of one cause at this place.
    #[must_use]
    pub fn about(self, detail: &str) -> Self {
        Self { subject: format!("{} {detail}", self.subject), ..self }
    }

    /// A finding at this place.
    #[must_use]
    pub fn finding(self, cause: Cause, what: impl Into<String>, remedy: impl Into<String>) -> Finding {
        Finding::new(cause, Problem::new(CLUSTER_FILE, self.key, what, remedy)).about(self.subject)
    }
}
