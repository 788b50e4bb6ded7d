//! Parses and validates the `routes` of a `[[vip]]`.

use cygnet_base::vip::VirtualRoute;

use crate::document::section::Section;
use crate::document::tables;
use crate::keys::{VIP_ROUTE, default_route};
use crate::text::problem::{Fault, Report};

/// Maximum number of routes of one virtual router.
pub(crate) const VIP_ROUTES_MAX: usize = 256;

/// Reads `routes`.
pub(crate) fn routes(vip: &Section<'_>, report: &mut Report<'_>) -> Option<Vec<VirtualRoute>> {
    let before = report.count();
    let mut routes: Vec<VirtualRoute> = Vec::new();
    for section in vip.tables(report, "routes", "to", VIP_ROUTES_MAX) {
        let mut route = default_route();
        if !tables::read(VIP_ROUTE, &section, report, &mut route) {
            continue;
        }
        for (key, address) in [("via", route.via), ("source", route.source)] {
            if let Some(address) = address.filter(|address| address.is_ipv4() != route.to.addr().is_ipv4()) {
                let what = format!("{address} is not in the same address family as {}", route.to);
                section.fault(report, key, Fault::new(what, "write an address in the family of `to`"));
            }
        }
        let identity = |route: &VirtualRoute| (route.to, route.kernel_metric(), route.table);
        if routes.iter().any(|earlier| identity(earlier) == identity(&route)) {
            let what = format!("there is another route to {} with the same metric and table", route.to);
            section.fault(
                report,
                "to",
                Fault::new(what, "remove one of the two, or give it another `metric`"),
            );
        }
        routes.push(route);
    }
    (report.count() == before).then_some(routes)
}
