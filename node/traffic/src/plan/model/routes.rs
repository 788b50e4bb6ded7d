//! Routes TLS connections by the server name (SNI) and the protocols (ALPN) that the client sends.

use std::collections::BTreeSet;
use std::sync::Arc;

use cygnet_config::host_patterns::HostMap;
use cygnet_config::model::Route;

use super::ServicePlan;

/// The offer of a client without ALPN.
pub(in crate::plan) const NO_PROTOCOLS: &[&str] = &[];

/// The routes of a service.
#[derive(Debug)]
pub struct Routes {
    /// The routes that compare only the name.
    by_name: HostMap<Target>,
    /// The others, in their order.
    by_protocol: Vec<ProtocolRoute>,
    /// All protocols that they name.
    protocols: BTreeSet<String>,
}

#[derive(Clone, Debug)]
struct Target {
    /// The position among the routes: the first that matches wins.
    order: usize,
    service: Arc<ServicePlan>,
}

#[derive(Debug)]
struct ProtocolRoute {
    /// Empty: any protocol, or none.
    alpn: Vec<String>,
    /// `None`: any name, or none.
    names: Option<HostMap<()>>,
    target: Target,
}

impl ProtocolRoute {
    fn matches(&self, host: Option<&[u8]>, offered: &[impl AsRef<[u8]>]) -> bool {
        let is_offered = |protocol: &String| offered.iter().any(|it| it.as_ref() == protocol.as_bytes());
        let has_host = |names: &HostMap<()>| host.is_some_and(|host| names.host(host).is_some());
        (self.alpn.is_empty() || self.alpn.iter().any(is_offered)) && self.names.as_ref().is_none_or(has_host)
    }
}

impl Routes {
    /// `service` finds a service by its name. Routes to missing services are left out.
    pub(in crate::plan) fn new(routes: &[Route], service: impl Fn(&str) -> Option<Arc<ServicePlan>>) -> Self {
        let mut by_name = Vec::new();
        let mut by_protocol = Vec::new();
        for (order, route) in routes.iter().enumerate() {
            let Some(service) = service(&route.service) else { continue };
            let target = Target { order, service };
            let names = route.names.iter().map(String::as_str);
            if route.alpn.is_empty() && !route.names.is_empty() {
                by_name.extend(names.map(|name| (name, target.clone())));
            } else {
                let names = (!route.names.is_empty()).then(|| HostMap::new(names.map(|name| (name, ()))));
                by_protocol.push(ProtocolRoute { alpn: route.alpn.clone(), names, target });
            }
        }
        let protocols = by_protocol.iter().flat_map(|route| &route.alpn).cloned().collect();
        Self { by_name: HostMap::new(by_name), by_protocol, protocols }
    }

    /// The service for a name, in whatever case, and the protocols that a client offers; `None` when no route
    /// matches. `name` is empty if the client has sent none.
    #[must_use]
    pub fn service(&self, name: &str, offered: &[impl AsRef<[u8]>]) -> Option<&Arc<ServicePlan>> {
        let host = (!name.is_empty()).then(|| name.strip_suffix('.').unwrap_or(name).as_bytes());
        let by_name = host.into_iter().flat_map(|host| self.by_name.matches(host));
        let by_protocol = self.by_protocol.iter().find(|route| route.matches(host, offered));
        let first =
            by_name.chain(by_protocol.map(|route| &route.target)).min_by_key(|target| target.order)?;
        Some(&first.service)
    }

    /// The services that a client with this name can reach by its choice of protocols. An offer of several protocols
    /// leads to the same service as one of them.
    pub(in crate::plan) fn for_any_offer<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Arc<ServicePlan>> {
        self.protocols.iter().filter_map(move |protocol| self.service(name, &[protocol]))
    }

    /// Whether a route depends on ALPN.
    #[must_use]
    pub fn has_protocols(&self) -> bool {
        !self.protocols.is_empty()
    }
}
