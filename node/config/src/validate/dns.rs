//! Validates `[dns]` against the rest of the file.

use crate::document::section::Section;
use crate::model::{ClusterConfig, host_names};
use crate::text::problem::{Fault, Report};

/// Reports `[dns]` in a file without host names.
pub(crate) fn refuse_unused(cluster: &ClusterConfig, root: &Section<'_>, report: &mut Report<'_>) {
    let has_sentinel = cluster.checks().any(|(_, check)| check.has_named_sentinel());
    if root.has("dns") && report.is_clean() && !has_sentinel && host_names(cluster).is_empty() {
        let fault =
            Fault::new("no server has a host name", "remove it, or write one in `address` of a server");
        root.fault(report, "dns", fault);
    }
}
