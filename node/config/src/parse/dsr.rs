//! Parses `[service.dsr]`, direct server return in user space.

use crate::document::section::Section;
use crate::document::tables;
use crate::keys::{DSR, default_dsr};
use crate::model::Direct;
use crate::text::problem::{Fault, Report};

/// Reads `[service.dsr]`, if present.
pub(crate) fn direct(section: &Section<'_>, report: &mut Report<'_>) -> Option<Option<Direct>> {
    let Some(section) = section.optional_table(report, "dsr")? else { return Some(None) };
    let mut direct = default_dsr();
    let is_valid = tables::read(DSR, &section, report, &mut direct);
    if section.has("vip") == section.has("interface") {
        let what = if section.has("vip") {
            "`vip` and `interface` are both set"
        } else {
            "neither `vip` nor `interface` is set"
        };
        let remedy = "write vip = \"www\" for the holder of that virtual address, or, on a standalone node, \
                      interface = \"eth0\"";
        section.fault(report, "interface", Fault::new(what, remedy));
        return None;
    }
    is_valid.then_some(Some(direct))
}
