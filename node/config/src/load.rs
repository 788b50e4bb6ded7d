//! Settings about the load of a service that say nothing without another one.

use super::model::{Service, StickyBy};
use super::problem::{Fault, Report};
use super::section::Section;

pub(super) fn refuse_contradictions(section: &Section<'_>, service: &Service, report: &mut Report<'_>) {
    if service.sticky_by != StickyBy::Address && service.sticky.is_none() {
        let what = "this has no effect without `sticky`";
        section.fault(report, "sticky_by", Fault::new(what, "add `sticky`, such as sticky = \"1h\""));
    }
    let is_limited = service.max > 0 || service.servers.iter().any(|server| server.max > 0);
    if section.has("queue") && service.queue > 0 && !is_limited {
        let what = "neither the service nor a server has a connection limit, so the queue is never used";
        section.fault(report, "queue", Fault::new(what, "add `max` to the servers or to the service"));
    }
}
