//! The country database of the access lists: reloads its file, and reports problems with it.

use cygnet_base::events::{EventLog, Severity};
use cygnet_traffic::access::geo::Countries;

/// Reads the country database if its file has changed, and reports the result. Returns whether there was news.
pub(crate) fn reload(events: &EventLog, countries: &Countries) -> bool {
    if !countries.refresh() {
        return false;
    }
    match problem(countries) {
        None => {
            let what = format!("the country database {} is in use", countries.file().display());
            events.record(Severity::Info, "node", what, "it is new, or its file has changed");
        }
        Some((what, remedy)) => events.record(Severity::Alert, "node", what, remedy),
    }
    true
}

/// Why the file of the country database cannot be used, with the consequence; and the remedy.
pub(crate) fn problem(countries: &Countries) -> Option<(String, &'static str)> {
    let error = countries.problem()?;
    let so = if countries.is_known() {
        "the one before goes on"
    } else {
        "until it can, access lists refuse the clients whose country would decide"
    };
    Some((format!("{}; {so}", error.what()), error.remedy()))
}
