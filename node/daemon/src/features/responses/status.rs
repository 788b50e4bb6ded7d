//! The note about requests for unknown hosts.

use cygnet_base::names::FirstNames;

use crate::types::facts::TrafficFaults;
use crate::types::findings::{Findings, note};

/// Names the hosts that no site has. Anyone can request one, so they never change the verdict.
pub(crate) fn unknown_hosts(node: &str, faults: &TrafficFaults, found: &mut Findings) {
    if let Some(count) = faults.requests_without_site
        && !faults.unknown_hosts.is_empty()
    {
        let hosts = FirstNames(&faults.unknown_hosts);
        let what = format!(
            "no site has {hosts}, so {node} responds with 421 (requests without a site so far: {count})"
        );
        found.add_line(note(what, "if a host is yours, add it to `names` of its site"));
    }
}
