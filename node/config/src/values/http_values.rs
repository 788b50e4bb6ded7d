//! Parsers for the values of `[service.http]` and of rules.
//!
//! Sizes are parsed here, because the crates for them give `K` and `KB` the same value, and round what is no whole number of bytes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use http::HeaderName;
use ipnet::IpNet;
use toml::de::DeValue;

use super::host_values::host;
use super::regexes::check_regex;
use crate::model::{
    BasicAuth, ByteSize, Clients, Compress, HeaderCondition, HeaderTest, LIST_FILE, ListOf, Listed,
    SharedFile,
};
use crate::text::problem::{Fault, wrong_type};
use crate::values::{self, PATH_BYTES_MAX, name_text, path_text, quoted, text_of};

/// Maximum number of entries in a condition's list. Longer lists belong in a file.
pub const LIST_ENTRIES_MAX: usize = 1024;
/// Maximum number of headers in one table of edits or conditions.
pub const HEADERS_MAX: usize = 64;
/// Maximum number of request headers, and of response headers, in the access log.
pub const LOGGED_HEADERS_MAX: usize = 16;
/// Maximum length of a header's value, a URL, a path or a regular expression, in bytes.
pub(crate) const VALUE_BYTES_MAX: usize = 8192;

type Checked<T> = Result<T, Fault>;

/// Parses a list of 1 to `max` values. A single value counts as a list of one.
pub(crate) fn list<T>(
    value: &DeValue<'_>,
    max: usize,
    parse: impl Fn(&DeValue<'_>) -> Checked<T>,
) -> Checked<Vec<T>> {
    list_within(value, (max, "remove some"), parse)
}

/// Like [`list`], with the remedy for too many entries.
pub(crate) fn list_within<T>(
    value: &DeValue<'_>,
    (max, remedy): (usize, &str),
    parse: impl Fn(&DeValue<'_>) -> Checked<T>,
) -> Checked<Vec<T>> {
    let DeValue::Array(all) = value else { return Ok(vec![parse(value)?]) };
    match all.len() {
        0 => Err(Fault::new("the list is empty", "add an entry, or remove the key")),
        count if count > max => Err(Fault::new(format!("{count} entries, and {max} is the limit"), remedy)),
        _ => all.iter().map(|one| parse(one.get_ref())).collect(),
    }
}

/// Parses a condition's list, whose entries are values or files.
fn listed<T>(value: &DeValue<'_>, parse: impl Fn(&str) -> Checked<T>) -> Checked<Vec<Listed<T>>> {
    let remedy = "put them into a file, one on each line, and name it as \"shared:paths.list\"";
    list_within(value, (LIST_ENTRIES_MAX, remedy), |entry| {
        let entry = text_of(entry, VALUE_BYTES_MAX, "\"file:/etc/cygnet/blocked.list\"")?;
        match entry.strip_prefix(LIST_FILE) {
            Some(path) => path_text(path, PATH_BYTES_MAX).map(Listed::File),
            None if SharedFile::parse(&entry).is_some() => values::local_or_shared(&entry).map(Listed::File),
            None => parse(&entry).map(Listed::Value),
        }
    })
}

pub(crate) fn hosts(value: &DeValue<'_>) -> Checked<Vec<Listed<String>>> {
    listed(value, host)
}

pub(crate) fn paths(value: &DeValue<'_>) -> Checked<Vec<Listed<String>>> {
    listed(value, path)
}

pub(crate) fn suffixes(value: &DeValue<'_>) -> Checked<Vec<Listed<String>>> {
    listed(value, suffix)
}

pub(crate) fn clients(value: &DeValue<'_>) -> Checked<Vec<Listed<Clients>>> {
    listed(value, |given| {
        let is_address = given.contains([':', '/']) || given.chars().all(|c| c == '.' || c.is_ascii_digit());
        if is_address {
            return network(given).map(Clients::Network);
        }
        name_text(given).map(|()| Clients::Acl(given.to_owned()))
    })
}

/// Checks a line of a list file, and returns it in canonical form.
///
/// # Errors
/// The cause and the remedy.
pub fn list_entry(of: ListOf, line: &str) -> Result<String, String> {
    let entry = match of {
        ListOf::Hosts => host(line),
        ListOf::Paths => path(line),
        ListOf::Suffixes => suffix(line),
        ListOf::Networks => network(line).map(|network| network.to_string()),
    };
    entry.map_err(|Fault { what, remedy, .. }| format!("{what}; {remedy}"))
}

pub(crate) fn network(given: &str) -> Checked<IpNet> {
    let parsed = given.parse::<IpNet>().ok().or_else(|| given.parse::<IpAddr>().ok().map(IpNet::from));
    match parsed {
        Some(network) if network == network.trunc() => Ok(network),
        Some(network) => {
            let what = format!("{} has bits set beyond its prefix", quoted(given));
            Err(Fault::new(what, format!("write \"{}\" or \"{}\"", network.trunc(), network.addr())))
        }
        None => {
            let what = format!("{} is not an address or a network", quoted(given));
            Err(Fault::new(what, "write \"192.0.2.7\", \"10.0.0.0/8\" or \"2001:db8::/32\""))
        }
    }
}

pub(crate) fn path(given: &str) -> Checked<String> {
    if !given.starts_with('/') {
        return Err(Fault::new(format!("{} is not a path", quoted(given)), "begin it with `/`"));
    }
    suffix(given)
}

/// Refuses text that no normalised path contains.
fn suffix(given: &str) -> Checked<String> {
    let fault = |what: &str, remedy| Err(Fault::new(format!("{} has {what}", quoted(given)), remedy));
    if given.contains('*') {
        fault(
            "a wildcard",
            "`path` matches everything below it, `path_ends` a suffix, and `path_regex` a pattern",
        )
    } else if given.contains(['?', '#']) {
        fault("a query or fragment", "remove it: only the path is compared")
    } else if given.contains('%') {
        fault("a percent-encoded character", "write the character itself")
    } else if given.contains("//") || given.contains([';', '\\']) || given.contains(char::is_control) {
        fault(
            "`//`, `;`, `\\` or a control character",
            "remove it: paths are compared in their normalised form",
        )
    } else if has_dot_segment(given) {
        fault("a dot segment", "remove it: requests with one are refused")
    } else {
        Ok(given.to_owned())
    }
}

pub(crate) fn has_dot_segment(path: &str) -> bool {
    path.split('/').skip(1).any(|segment| matches!(segment, "." | ".."))
}

pub(crate) fn regex(value: &DeValue<'_>) -> Checked<String> {
    let given = text_of(value, VALUE_BYTES_MAX, "'^/user/[0-9]+$'")?;
    let fault = |why| {
        let what = format!("{} is not a usable regular expression: {why}", quoted(&given));
        Fault::new(what, "docs/reference/rules.md describes the syntax")
    };
    // A rule that refuses compiles it without regard to case.
    [false, true].into_iter().try_for_each(|fold| check_regex(&given, fold)).map_err(fault)?;
    Ok(given)
}

/// Parses the name of a method, header or cookie (RFC 9110 section 5.6.2).
pub(crate) fn token(value: &DeValue<'_>) -> Checked<String> {
    token_text(&text_of(value, VALUE_BYTES_MAX, "\"X-Request-Id\"")?)
}

pub(crate) fn token_text(given: &str) -> Checked<String> {
    if given.len() > 256 || HeaderName::from_bytes(given.as_bytes()).is_err() || given.contains('"') {
        let remedy = "use up to 256 letters, digits, `-` and `_`, without spaces or a colon";
        return Err(Fault::new(format!("{} is not a valid name in HTTP", quoted(given)), remedy));
    }
    Ok(given.to_owned())
}

pub(crate) fn methods(value: &DeValue<'_>) -> Checked<Vec<String>> {
    list(value, LIST_ENTRIES_MAX, |method| token(method).map(|method| method.to_ascii_uppercase()))
}

/// Parses a table whose keys are header names, sorted by name.
pub(crate) fn by_header<T>(
    value: &DeValue<'_>,
    parse: impl Fn(String, &DeValue<'_>) -> Checked<T>,
) -> Checked<Vec<T>> {
    let table =
        value.as_table().ok_or_else(|| wrong_type("a table", value, "write { \"X-Env\" = \"prod\" }"))?;
    if table.len() > HEADERS_MAX {
        return Err(Fault::new(
            format!("{} headers, and {HEADERS_MAX} is the limit", table.len()),
            "remove some",
        ));
    }
    let mut all = BTreeMap::new();
    for (name, value) in table {
        let name = token_text(name.get_ref())?;
        if all.insert(name.to_ascii_lowercase(), parse(name.clone(), value.get_ref())?).is_some() {
            return Err(Fault::new(format!("header {name} is named twice"), "remove one of the two"));
        }
    }
    Ok(all.into_values().collect())
}

pub(crate) fn header_conditions(value: &DeValue<'_>) -> Checked<Vec<HeaderCondition>> {
    by_header(value, |name, value| condition("header", name, value))
}

pub(crate) fn query_conditions(value: &DeValue<'_>) -> Checked<Vec<HeaderCondition>> {
    let table =
        value.as_table().ok_or_else(|| wrong_type("a table", value, "write query = { debug = \"1\" }"))?;
    if table.len() > HEADERS_MAX {
        return Err(Fault::new(
            format!("{} parameters, and {HEADERS_MAX} is the limit", table.len()),
            "remove some",
        ));
    }
    let mut all = Vec::new();
    for (name, value) in table {
        let name: &str = name.get_ref();
        if !(1..=256).contains(&name.len()) || name.contains(char::is_control) {
            let what = format!("{} is not the name of a parameter", quoted(name));
            return Err(Fault::new(what, "use 1 to 256 printable characters"));
        }
        all.push(condition("parameter", name.to_owned(), value.get_ref())?);
    }
    all.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(all)
}

fn condition(subject: &str, name: String, value: &DeValue<'_>) -> Checked<HeaderCondition> {
    let test = match value {
        DeValue::Boolean(is_present) => HeaderTest::Present(*is_present),
        DeValue::Table(table) => match table.get("regex").filter(|_| table.len() == 1) {
            Some(pattern) => HeaderTest::Regex(regex(pattern.get_ref())?),
            None => {
                let remedy = "write a value, a list of values, true, false, or { regex = '...' }";
                return Err(Fault::new(format!("unknown condition on {subject} {name}"), remedy));
            }
        },
        _ => HeaderTest::OneOf(list(value, LIST_ENTRIES_MAX, |one| text_of(one, VALUE_BYTES_MAX, "\"1\""))?),
    };
    Ok(HeaderCondition { name, test })
}

/// An empty list overrides the value of `[defaults.http]`.
pub(crate) fn trusted_proxies(value: &DeValue<'_>) -> Checked<Vec<Listed<Clients>>> {
    if value.as_array().is_some_and(|all| all.is_empty()) {
        return Ok(Vec::new());
    }
    let proxies = clients(value)?;
    if proxies
        .iter()
        .any(|proxy| matches!(proxy, Listed::Value(Clients::Network(network)) if network.prefix_len() == 0))
    {
        return Err(Fault::new(
            "every client could choose its own address",
            "list only the networks of the proxies",
        ));
    }
    Ok(proxies)
}

/// Parses a media type in which `*` matches any text.
pub(crate) fn media_range(value: &DeValue<'_>, remedy: &str) -> Checked<String> {
    let given = text_of(value, 256, "\"text/html\"")?.to_ascii_lowercase();
    match given.split_once('/') {
        Some((kind, subtype)) if token_text(kind).and(token_text(subtype)).is_ok() => Ok(given),
        _ => Err(Fault::new(format!("{} is not a media type", quoted(&given)), remedy)),
    }
}

pub(crate) fn compress(value: &DeValue<'_>) -> Checked<Compress> {
    let remedy =
        "write true for gzip with the usual types, or a list such as [\"text/*\", \"application/json\"]";
    match value.as_bool() {
        Some(true) => Ok(Compress::Text),
        Some(false) => Ok(Compress::Off),
        None => list(value, LIST_ENTRIES_MAX, |one| media_range(one, remedy)).map(Compress::Types),
    }
}

pub(crate) fn directory(value: &DeValue<'_>) -> Checked<PathBuf> {
    let given = text_of(value, usize::MAX, "\"/srv/www\"")?;
    path_text(given.strip_suffix('/').filter(|rest| !rest.is_empty()).unwrap_or(&given), PATH_BYTES_MAX)
}

pub(crate) fn file(value: &DeValue<'_>) -> Checked<PathBuf> {
    values::local_or_shared(&text_of(value, usize::MAX, "\"/etc/cygnet/sorry.html\"")?)
}

pub(crate) fn basic_auth(value: &DeValue<'_>) -> Checked<BasicAuth> {
    if value.as_bool() == Some(false) { Ok(BasicAuth::Off) } else { file(value).map(BasicAuth::File) }
}

pub(crate) fn pages(value: &DeValue<'_>) -> Checked<BTreeMap<u16, PathBuf>> {
    let remedy = "write { 503 = \"/etc/cygnet/sorry.html\" }";
    let table = value.as_table().ok_or_else(|| wrong_type("a table", value, remedy))?;
    let mut pages = BTreeMap::new();
    for (status, path) in table {
        let given: &str = status.get_ref();
        let status = given.parse().ok().filter(|status| (400..=599).contains(status));
        let status = status.ok_or_else(|| {
            Fault::new(format!("{} is not a status from 400 to 599", quoted(given)), remedy)
        })?;
        pages.insert(status, file(path.get_ref())?);
    }
    Ok(pages)
}

/// Parses a number of bytes, or a size with a unit. `K`, `M` and `G` alone are binary, as in nginx.
pub(crate) fn size(value: &DeValue<'_>) -> Checked<ByteSize> {
    const MAX: u64 = 1 << 50;
    let Some(given) = value.as_str() else { return values::integer(value, 0..=MAX, "size").map(ByteSize) };
    let digits = given.find(|c: char| !c.is_ascii_digit()).unwrap_or(given.len());
    let (number, unit) = given.split_at(digits);
    let factor: Option<u64> = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => Some(1),
        "k" | "kib" => Some(1 << 10),
        "m" | "mib" => Some(1 << 20),
        "g" | "gib" => Some(1 << 30),
        "kb" => Some(1_000),
        "mb" => Some(1_000_000),
        "gb" => Some(1_000_000_000),
        _ => None,
    };
    let bytes = factor.and_then(|factor| number.parse::<u64>().ok()?.checked_mul(factor));
    bytes.filter(|bytes| *bytes <= MAX).map(ByteSize).ok_or_else(|| {
        let remedy = "write a whole number with its unit, such as \"512KiB\", \"10MiB\" or \"2GB\"";
        Fault::new(format!("{} is not a size", quoted(given)), remedy)
    })
}
