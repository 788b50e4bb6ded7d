//! Routes TLS connections by the server name (SNI) that the client sends.

use std::sync::Arc;

use cygnet_config::host_patterns::HostMap;
use cygnet_config::model::Route;

use super::ServicePlan;

/// Names and the services behind them.
#[derive(Debug)]
pub struct Routes(HostMap<Target>);

#[derive(Debug)]
struct Target {
    /// The position among the routes: the first that matches wins.
    order: usize,
    service: Arc<ServicePlan>,
}

impl Routes {
    /// `service` finds a service by its name. Routes to missing services are left out.
    pub(super) fn new(routes: &[Route], service: impl Fn(&str) -> Option<Arc<ServicePlan>>) -> Self {
        let mut targets = Vec::new();
        for (order, route) in routes.iter().enumerate() {
            let Some(service) = service(&route.service) else { continue };
            for name in &route.names {
                targets.push((name.as_str(), Target { order, service: Arc::clone(&service) }));
            }
        }
        Self(HostMap::new(targets))
    }

    /// The service for a name, in whatever case; `None` when no route matches.
    #[must_use]
    pub fn service(&self, name: &str) -> Option<&Arc<ServicePlan>> {
        if name.is_empty() {
            return None;
        }
        let name = name.strip_suffix('.').unwrap_or(name);
        self.0.matches(name.as_bytes()).min_by_key(|target| target.order).map(|first| &first.service)
    }
}
