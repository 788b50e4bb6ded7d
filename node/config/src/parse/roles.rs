//! Parses `[roles]` and `[remote]`, which control access to the API.

use toml::de::DeValue;

use crate::document::section::Section;
use crate::keys::{self, REMOTE, ROLES};
use crate::model::{ApiRoles, Grantee, Remote};
use crate::text::problem::{Fault, Report, shortened, wrong_type};
use crate::values;

/// Maximum number of names in one role. Each request scans them.
const ROLES_MAX: usize = 64;
/// Maximum length of a user or group name in bytes. Linux's LOGIN_NAME_MAX is 256, including the terminating zero.
const ACCOUNT_BYTES_MAX: usize = 255;

/// Reads `[roles]`. Without the table, the socket's file mode controls access.
pub(crate) fn roles(root: &Section<'_>, report: &mut Report<'_>) -> Option<Option<ApiRoles>> {
    let Some(section) = root.optional_table(report, "roles")? else { return Some(None) };
    section.refuse_unknown(report, &keys::names(ROLES));
    Some(Some(parse_roles(&section, report, grantee)))
}

/// Reads `[remote]`. Without the table, the API is local only.
pub(crate) fn remote(root: &Section<'_>, report: &mut Report<'_>) -> Option<Option<Remote>> {
    let Some(section) = root.optional_table(report, "remote")? else { return Some(None) };
    section.refuse_unknown(report, &keys::names(REMOTE));
    let listen = section.required(report, "listen", "\"10.0.0.1:7301\"", values::target);
    let roles = parse_roles(&section, report, certificate);
    if !section.has("operators") && !section.has("readers") {
        let remedy = "add operators = [\"anna\"], and make the certificate with `cygnet access create anna`";
        section.fault(report, "operators", Fault::new("the remote API has no operators or readers", remedy));
    }
    Some(Some(Remote { listen: listen?, roles }))
}

fn parse_roles(
    section: &Section<'_>,
    report: &mut Report<'_>,
    grantee: fn(&DeValue<'_>) -> Result<Grantee, Fault>,
) -> ApiRoles {
    let mut list = |key: &str| {
        let count = section.list(key).len();
        if count > ROLES_MAX {
            let what = format!("{count} names, and {ROLES_MAX} is the limit");
            section.fault(report, key, Fault::new(what, "name a group"));
        }
        section.each(report, key, ROLES_MAX, grantee)
    };
    ApiRoles { operators: list("operators"), readers: list("readers") }
}

/// The name of a certificate, or `*`.
fn certificate(value: &DeValue<'_>) -> Result<Grantee, Fault> {
    if value.as_str() == Some("*") {
        return Ok(Grantee::Everybody);
    }
    values::name(value).map(Grantee::Certificate)
}

/// `alice`, `@group`, or `*`.
fn grantee(value: &DeValue<'_>) -> Result<Grantee, Fault> {
    let remedy = "write a user (\"alice\"), a group (\"@netops\") or \"*\" for everybody on this machine";
    let text = value.as_str().ok_or_else(|| wrong_type("a string", value, remedy))?;
    let (name, is_group) = match text.strip_prefix('@') {
        Some(group) => (group, true),
        None => (text, false),
    };
    if name == "*" && !is_group {
        return Ok(Grantee::Everybody);
    }
    let is_valid = !name.is_empty()
        && name.len() <= ACCOUNT_BYTES_MAX
        && name.bytes().all(|byte| byte.is_ascii_graphic());
    if !is_valid || name.contains(['@', '*', ':', '/']) {
        return Err(Fault::new(format!("\"{}\" is not a valid user or group name", shortened(text)), remedy));
    }
    Ok(if is_group { Grantee::Group(name.to_owned()) } else { Grantee::User(name.to_owned()) })
}
