//! Parsers for the values of `[service.http]` and of rules.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use http::HeaderName;
use ipnet::IpNet;
use regex::bytes::{Regex, RegexBuilder};
use toml::de::DeValue;

use super::foreign_syntax::{in_template, our_variable};
use super::model::{
    BasicAuth, ByteSize, Clients, HeaderCondition, HeaderEdit, HeaderTest, LIST_FILE, ListOf, Listed, Piece,
    Template, Variable,
};
use super::problem::{Fault, did_you_mean};
use super::section::wrong_type;
use super::values::{self, PATH_BYTES_MAX, host_text, name_text, path_text, quoted, text_of};

/// Maximum number of entries in a condition's list. Longer lists belong in a file.
pub const LIST_ENTRIES_MAX: usize = 1024;
/// Maximum number of headers in one table of edits or conditions.
pub const HEADERS_MAX: usize = 64;
/// Maximum number of request headers, and of response headers, in the access log.
pub const LOGGED_HEADERS_MAX: usize = 16;
/// Maximum length of a header's value, a URL, a path or a regular expression, in bytes.
pub(super) const VALUE_BYTES_MAX: usize = 8192;
/// Maximum size of a compiled regular expression, in bytes. Each worker has a cache of up to this size.
const REGEX_BYTES_MAX: usize = 1 << 20;

/// The headers that delimit a message or control its connection.
const FRAMING: [&str; 8] =
    ["connection", "content-length", "expect", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];

type Checked<T> = Result<T, Fault>;

/// Parses a list of 1 to `max` values. A single value counts as a list of one.
pub(super) fn list<T>(
    value: &DeValue<'_>,
    max: usize,
    parse: impl Fn(&DeValue<'_>) -> Checked<T>,
) -> Checked<Vec<T>> {
    let DeValue::Array(all) = value else { return Ok(vec![parse(value)?]) };
    match all.len() {
        0 => Err(Fault::new("the list is empty", "add an entry, or remove the key")),
        count if count > max => {
            Err(Fault::new(format!("{count} entries, and {max} is the limit"), "remove some"))
        }
        _ => all.iter().map(|one| parse(one.get_ref())).collect(),
    }
}

/// Parses a condition's list, whose entries are values or files.
fn listed<T>(value: &DeValue<'_>, parse: impl Fn(&str) -> Checked<T>) -> Checked<Vec<Listed<T>>> {
    list(value, LIST_ENTRIES_MAX, |entry| {
        let entry = text_of(entry, VALUE_BYTES_MAX, "\"file:/etc/cygnet/blocked.list\"")?;
        match entry.strip_prefix(LIST_FILE) {
            Some(path) => path_text(path, PATH_BYTES_MAX).map(Listed::File),
            None => parse(&entry).map(Listed::Value),
        }
    })
}

pub(super) fn hosts(value: &DeValue<'_>) -> Checked<Vec<Listed<String>>> {
    listed(value, host)
}

pub(super) fn paths(value: &DeValue<'_>) -> Checked<Vec<Listed<String>>> {
    listed(value, path)
}

pub(super) fn suffixes(value: &DeValue<'_>) -> Checked<Vec<Listed<String>>> {
    listed(value, suffix)
}

pub(super) fn clients(value: &DeValue<'_>) -> Checked<Vec<Listed<Clients>>> {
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
    entry.map_err(|Fault { what, remedy }| format!("{what}; {remedy}"))
}

/// Parses an IP address, or a host name with an optional leading `*.`, into the form that clients send.
pub(super) fn host(given: &str) -> Checked<String> {
    if let Ok(address) = given.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    if given.contains([':', '/']) {
        let what = format!("{} is not a host name", quoted(given));
        return Err(Fault::new(what, "write the name alone, without scheme, port or path"));
    }
    let (star, name) = given.strip_prefix("*.").map_or(("", given), |name| ("*.", name));
    let ascii = idna::domain_to_ascii(name).unwrap_or_default();
    let ascii = ascii.strip_suffix('.').unwrap_or(&ascii);
    host_text(ascii, ascii).map_err(|_| {
        let remedy = "write \"www.example.org\", or \"*.example.org\" for any one label";
        Fault::new(format!("{} is not a host name", quoted(given)), remedy)
    })?;
    Ok(format!("{star}{ascii}"))
}

pub(super) fn network(given: &str) -> Checked<IpNet> {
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

fn path(given: &str) -> Checked<String> {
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

fn has_dot_segment(path: &str) -> bool {
    path.split('/').skip(1).any(|segment| matches!(segment, "." | ".."))
}

/// Parses the path of `rewrite`, which is sent as it is.
pub(super) fn rewrite(value: &DeValue<'_>) -> Checked<String> {
    let given = text_of(value, VALUE_BYTES_MAX, "\"/\"")?;
    let is_allowed = |c: char| c.is_ascii_graphic() && !matches!(c, '?' | '#' | '{' | '}');
    if !given.starts_with('/') || !given.chars().all(is_allowed) || has_dot_segment(&given) {
        let remedy = "write a path such as \"/v2\", without a query or variables, and with other characters percent-encoded";
        return Err(Fault::new(format!("{} is not a path", quoted(&given)), remedy));
    }
    Ok(given)
}

/// Compiles a regular expression of a rule. Matching takes linear time.
///
/// # Errors
/// Why the expression is invalid, in one line.
pub fn compile_regex(pattern: &str, ignore_case: bool) -> Result<Regex, String> {
    let mut builder = RegexBuilder::new(pattern);
    // A decoded path may contain a line feed, which must not end a match of `.*`.
    builder.unicode(false).case_insensitive(ignore_case).dot_matches_new_line(true);
    builder.size_limit(REGEX_BYTES_MAX).dfa_size_limit(REGEX_BYTES_MAX).build().map_err(|error| {
        let text = error.to_string();
        text.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
    })
}

pub(super) fn regex(value: &DeValue<'_>) -> Checked<String> {
    let given = text_of(value, VALUE_BYTES_MAX, "'^/user/[0-9]+$'")?;
    let fault = |why| {
        let what = format!("{} is not a usable regular expression: {why}", quoted(&given));
        Fault::new(what, "docs/reference/rules.md describes the syntax")
    };
    // A rule that refuses compiles it without regard to case.
    [false, true].into_iter().try_for_each(|fold| compile_regex(&given, fold).map(drop)).map_err(fault)?;
    Ok(given)
}

/// Parses the name of a method, header or cookie (RFC 9110 section 5.6.2).
pub(super) fn token(value: &DeValue<'_>) -> Checked<String> {
    token_text(&text_of(value, VALUE_BYTES_MAX, "\"X-Request-Id\"")?)
}

fn token_text(given: &str) -> Checked<String> {
    if given.len() > 256 || HeaderName::from_bytes(given.as_bytes()).is_err() || given.contains('"') {
        let remedy = "use up to 256 letters, digits, `-` and `_`, without spaces or a colon";
        return Err(Fault::new(format!("{} is not a valid name in HTTP", quoted(given)), remedy));
    }
    Ok(given.to_owned())
}

pub(super) fn methods(value: &DeValue<'_>) -> Checked<Vec<String>> {
    list(value, LIST_ENTRIES_MAX, |method| token(method).map(|method| method.to_ascii_uppercase()))
}

/// Parses a table whose keys are header names, sorted by name.
fn by_header<T>(value: &DeValue<'_>, parse: impl Fn(String, &DeValue<'_>) -> Checked<T>) -> Checked<Vec<T>> {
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

pub(super) fn header_conditions(value: &DeValue<'_>) -> Checked<Vec<HeaderCondition>> {
    by_header(value, |name, value| {
        let test = match value {
            DeValue::Boolean(is_present) => HeaderTest::Present(*is_present),
            DeValue::Table(table) => match table.get("regex").filter(|_| table.len() == 1) {
                Some(pattern) => HeaderTest::Regex(regex(pattern.get_ref())?),
                None => {
                    let remedy = "write a value, a list of values, true, false, or { regex = '...' }";
                    return Err(Fault::new(format!("unknown condition on header {name}"), remedy));
                }
            },
            _ => HeaderTest::OneOf(list(value, LIST_ENTRIES_MAX, |one| {
                text_of(one, VALUE_BYTES_MAX, "\"1\"")
            })?),
        };
        Ok(HeaderCondition { name, test })
    })
}

pub(super) fn header_edits(value: &DeValue<'_>) -> Checked<Vec<HeaderEdit>> {
    by_header(value, |name, value| {
        let canonical = name.to_ascii_lowercase().replace('_', "-");
        if FRAMING.contains(&canonical.as_str()) {
            let what = format!("{name} delimits the message or controls its connection");
            return Err(Fault::new(what, "remove it: Cygnet sets this header itself"));
        }
        let value = match value {
            DeValue::Boolean(false) if canonical == "host" => {
                return Err(Fault::new("every request needs a Host header", "write its new value"));
            }
            DeValue::Boolean(false) => None,
            DeValue::String(_) => Some(template(value)?),
            _ => {
                let remedy = format!("write the value of {name} in quotes, or false to remove the header");
                return Err(wrong_type("a string or false", value, &remedy));
            }
        };
        Ok(HeaderEdit { name, value })
    })
}

/// Parses text with variables. `{{` and `}}` stand for braces.
fn template(value: &DeValue<'_>) -> Checked<Template> {
    let given = text_of(value, VALUE_BYTES_MAX, "\"{host}\"")?;
    if given.contains(char::is_control) {
        return Err(Fault::new(format!("{} has a control character", quoted(&given)), "write one line"));
    }
    let (mut pieces, mut text, mut rest) = (Vec::new(), String::new(), given.trim_matches(' '));
    while let Some(at) = rest.find(['{', '}']) {
        let (before, marked) = rest.split_at(at);
        text.push_str(before);
        if let Some(after) = marked.strip_prefix("{{").or_else(|| marked.strip_prefix("}}")) {
            text.push_str(&marked[..1]);
            rest = after;
            continue;
        }
        let (name, after) =
            marked.strip_prefix('{').and_then(|inner| inner.split_once('}')).ok_or_else(|| {
                Fault::new(format!("{} has a single brace", quoted(&given)), "write {{ or }} for a brace")
            })?;
        pieces.extend((!text.is_empty()).then(|| Piece::Text(std::mem::take(&mut text))));
        pieces.push(Piece::Variable(variable(name)?));
        rest = after;
    }
    text.push_str(rest);
    if text.is_empty() && pieces.is_empty() {
        return Err(Fault::new("the value has only spaces", "write a value"));
    }
    pieces.extend((!text.is_empty()).then_some(Piece::Text(text)));
    Ok(Template(pieces))
}

fn variable(name: &str) -> Checked<Variable> {
    let known = Variable::ALL.iter().find(|(known, _)| *known == name);
    known.map(|(_, variable)| *variable).ok_or_else(|| {
        let names = Variable::ALL.map(|(name, _)| name);
        let ours = our_variable(&format!("{{{name}}}")).or_else(|| our_variable(&format!("${name}")));
        let remedy = match (ours, did_you_mean(name, &names)) {
            (Some(ours), _) => format!("write {ours}"),
            (None, Some(meant)) => format!("did you mean {{{meant}}}?"),
            (None, None) => format!("write {{{{ and }}}} for braces, or one of {}", names.join(", ")),
        };
        Fault::new(format!("there is no variable {}", quoted(name)), remedy)
    })
}

/// Parses the target of a redirect: a URL or an absolute path.
pub(super) fn location(value: &DeValue<'_>) -> Checked<Template> {
    let location = template(value)?;
    let text = location.to_string();
    let is_absolute = match location.0.first() {
        Some(Piece::Text(first)) => first.starts_with('/') || first.contains("://"),
        _ => ["{scheme}://", "{uri}", "{path}", "{rest}"].iter().any(|start| text.starts_with(start)),
    };
    if !is_absolute || !text.chars().all(|c| c.is_ascii_graphic()) {
        let remedy = "write \"https://www.example.org{uri}\" or \"/new{rest}\", with spaces and non-ASCII characters percent-encoded";
        let remedy = in_template(&location).map_or_else(|| remedy.to_owned(), |fault| fault.remedy);
        return Err(Fault::new(format!("{} is not a URL", quoted(&text)), remedy));
    }
    Ok(location)
}

pub(super) fn file(value: &DeValue<'_>) -> Checked<PathBuf> {
    path_text(&text_of(value, usize::MAX, "\"/etc/cygnet/sorry.html\"")?, PATH_BYTES_MAX)
}

pub(super) fn basic_auth(value: &DeValue<'_>) -> Checked<BasicAuth> {
    if value.as_bool() == Some(false) { Ok(BasicAuth::Off) } else { file(value).map(BasicAuth::File) }
}

pub(super) fn pages(value: &DeValue<'_>) -> Checked<BTreeMap<u16, PathBuf>> {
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
pub(super) fn size(value: &DeValue<'_>) -> Checked<ByteSize> {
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
