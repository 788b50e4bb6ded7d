//! Parsers for host names and their patterns.

use std::net::IpAddr;

use toml::de::{DeTable, DeValue};

use crate::text::problem::Fault;
use crate::values::host_patterns::HostPattern;
use crate::values::{HOST_BYTES_MAX, host_text, quoted, text_of};

/// Parses an IP address, a host name or a pattern into the form that clients send.
pub(crate) fn host(given: &str) -> Result<String, Fault> {
    if let Ok(address) = given.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    if given.contains([':', '/']) {
        let what = format!("{} is not a host name", quoted(given));
        return Err(Fault::new(what, "write the name alone, without scheme, port or path"));
    }
    let (before, name, after) = match HostPattern::of(given) {
        HostPattern::Any => return Ok(given.to_owned()),
        HostPattern::Exact(name) => ("", name, ""),
        HostPattern::Child(domain) => ("*.", domain, ""),
        HostPattern::Descendant(domain) => ("**.", domain, ""),
        HostPattern::Prefix(labels) => ("", labels, ".*"),
    };
    let ascii = idna::domain_to_ascii(name).unwrap_or_default();
    let ascii = ascii.strip_suffix('.').unwrap_or(&ascii);
    host_text(ascii, ascii).map_err(|_| invalid(given))?;
    Ok(format!("{before}{ascii}{after}"))
}

/// Parses a server name or a pattern of a route, which keeps its spelling.
pub(crate) fn server_name(value: &DeValue<'_>) -> Result<String, Fault> {
    let given = text_of(value, HOST_BYTES_MAX, "\"*.example.org\"")?;
    match HostPattern::of(&given) {
        HostPattern::Any => {}
        HostPattern::Exact(name) if !name.contains('*') => host_text(name, name)?,
        pattern => host_text(pattern.labels(), &given).map_err(|_| invalid(&given))?,
    }
    Ok(given)
}

/// Parses the `Domain` of a cookie. Browsers ignore a leading dot (RFC 6265 section 5.2.3).
pub(crate) fn cookie_domain(value: &DeValue<'_>) -> Result<String, Fault> {
    let given = text_of(value, HOST_BYTES_MAX, "\"example.org\"")?;
    let is_domain =
        |name: &String| name.contains('.') && !name.contains('*') && name.parse::<IpAddr>().is_err();
    host(given.strip_prefix('.').unwrap_or(&given)).ok().filter(is_domain).ok_or_else(|| {
        let what = format!("browsers accept no cookie for the domain {}", quoted(&given));
        Fault::new(what, "write \"example.org\", which includes all hosts below it")
    })
}

fn invalid(given: &str) -> Fault {
    let remedy = "write \"www.example.org\", \"*.example.org\" for one label, \"**.example.org\" for one or more, or \"mail.*\"";
    Fault::new(format!("{} is not a host name", quoted(given)), remedy)
}

/// The name of a site in commands, if it has no `name`: its first host name, without the characters that a shell or URL
/// would interpret.
pub(crate) fn default_name(host: &str) -> String {
    if HostPattern::of(host) == HostPattern::Any {
        return "default".to_owned();
    }
    let name = host.replace('*', "_").replace(':', "-");
    if name.starts_with('-') { format!("0{name}") } else { name }
}

/// The default name of the site in this table.
pub(crate) fn default_name_in(table: &DeTable<'_>) -> Option<String> {
    let names = table.get("names")?.get_ref();
    let first = names.as_array().and_then(|all| all.first()).map_or(names, |first| first.get_ref());
    host(first.as_str()?).ok().map(|host| default_name(&host))
}

/// Parses one name of a certificate: a host name, a wildcard or an address.
pub(crate) fn certificate_name(value: &DeValue<'_>) -> Result<String, Fault> {
    certificate_name_text(&text_of(value, HOST_BYTES_MAX, "\"mail.example.org\"")?)
}

pub(crate) fn certificate_name_text(given: &str) -> Result<String, Fault> {
    match given.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_string()),
        Err(_) => {
            host_text(given.strip_prefix("*.").unwrap_or(given), given).map(|()| given.to_ascii_lowercase())
        }
    }
}
