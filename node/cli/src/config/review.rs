//! Has the node test a change, and shows what it has found.

use cygnet_config::finding::Finding;
use cygnet_daemon::base::api::types::ApiError;
use cygnet_daemon::operations::configuration::change::{Force, describe};
use cygnet_daemon::types::configuration::{ConfigDiff, ConfigText, Depth, Scope};

use crate::client::with_query;
use crate::exit::Stop;
use crate::output::printable;
use crate::{Session, compat};

/// The `route` with the query for a scope.
pub(super) fn scoped(route: &str, scope: Scope) -> String {
    let depth = (scope.depth == Depth::Text).then(|| "text".to_owned());
    with_query(route, &[("depth", depth), ("trial", scope.trial.then(|| "true".to_owned()))])
}

/// Has the node compare a text with the running version, and test it.
pub(super) fn request(
    config: &ConfigText,
    scope: Scope,
    session: &Session<'_>,
) -> Result<ConfigDiff, ApiError> {
    let mut difference = session.client.post(&scoped("/v1/config/diff", scope), config)?;
    compat::add_findings(&mut difference);
    if scope.depth == Depth::Full {
        compat::add_objections(&mut difference, config, session)?;
    }
    Ok(difference)
}

/// Prints the changes, and the findings that do not stop them.
pub(crate) fn print(difference: &ConfigDiff, force: Force, session: &mut Session<'_>) -> Result<(), Stop> {
    let ConfigDiff { version, changed, changes, findings, .. } = difference;
    if !session.screen.is_json() {
        session.screen.line(&match (changed, changes.is_empty()) {
            (false, _) => format!("no difference from v{version}"),
            (true, true) => format!("only comments or layout differ from v{version}"),
            (true, false) => format!("changes from v{version}:"),
        })?;
        session.screen.list("  ", changes)?;
    }
    print_findings(findings.iter(), force, session)
}

/// Beside JSON, the lines go to standard error.
pub(super) fn print_findings<'f>(
    findings: impl Iterator<Item = &'f Finding>,
    force: Force,
    session: &mut Session<'_>,
) -> Result<(), Stop> {
    for line in findings.filter_map(|finding| describe(finding, force)) {
        if session.screen.is_json() {
            writeln!(session.screen.err, "{}", printable(&line))?;
        } else {
            session.screen.line(&line)?;
        }
    }
    Ok(())
}
