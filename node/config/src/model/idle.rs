//! Finds the services that ordinary clients do not reach, such as the spare colour of blue and green.

use std::collections::HashMap;

use super::{ClusterConfig, Rule};

/// Why a service without `listen` is idle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idle {
    /// Nothing leads to it.
    Unused,
    /// Only rules that select clients lead to it.
    Preview,
}

impl ClusterConfig {
    /// The idle services, by name.
    #[must_use]
    pub fn idle_services(&self) -> HashMap<&str, Idle> {
        let inner = self.services.iter().filter(|service| {
            service.listen.is_empty()
                && service.dsr.is_none()
                && service.site.is_none()
                && service.parent.is_none()
        });
        let mut idle: HashMap<&str, Idle> = inner.map(|service| (&*service.name, Idle::Unused)).collect();
        for service in &self.services {
            let routed = service.routes.iter().map(|route| route.service.as_str());
            for name in routed.chain(service.auth_services()).chain(service.counted_services()) {
                idle.remove(name);
            }
            for rule in &service.rules {
                let Some(name) = rule.service.as_deref() else { continue };
                match idle.get_mut(name) {
                    Some(why) if selects_clients(rule) => *why = Idle::Preview,
                    _ => _ = idle.remove(name),
                }
            }
        }
        idle
    }
}

fn selects_clients(Rule { when, .. }: &Rule) -> bool {
    !(when.header.is_empty() && when.query.is_empty() && when.clients.is_empty() && when.peer.is_empty())
}
