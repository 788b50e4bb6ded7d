//! Makes example requests from the conditions of rules, and tries them.

use std::cell::OnceCell;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use cygnet_config::literals::parse;
use cygnet_config::model::{Clients, Conditions, HeaderCondition, HeaderTest, Listed, Policy, Service};
use cygnet_config::{Place, conditions_line};
use regex_syntax::hir::{Class, Hir, HirKind};

use crate::access::leaks::STRANGERS;
use crate::http::rules::conditions::{Matcher, Subject};
use crate::http::rules::variables::Variables;
use crate::http::rules::{History, Origin, Request, Resources, path};

/// How many entries of a condition are tried.
const ENTRIES_TRIED: usize = 3;
/// The length at which the example for a regular expression is given up.
const SAMPLE_BYTES_MAX: usize = 256;

#[derive(Clone)]
pub(super) struct Example {
    pub(super) method: String,
    pub(super) host: String,
    pub(super) path: String,
    pub(super) query: Vec<(String, String)>,
    pub(super) headers: Vec<(String, String)>,
    pub(super) client: IpAddr,
}

/// The values of headers and parameters may be secrets.
impl fmt::Display for Example {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}{} from {}", self.method, self.host, self.path, self.client)?;
        self.headers.iter().try_for_each(|(name, _)| write!(out, " with header {name}"))?;
        self.query.iter().try_for_each(|(name, _)| write!(out, " with parameter {name}"))
    }
}

impl Example {
    fn with_subject<R>(&self, inspect: impl FnOnce(&Subject<'_>) -> R) -> R {
        let mut target = self.path.clone();
        for (at, (name, value)) in self.query.iter().enumerate() {
            target.extend([if at == 0 { "?" } else { "&" }, name.as_str(), "=", value.as_str()]);
        }
        let mut fields: String = self
            .headers
            .iter()
            .flat_map(|(name, value)| [name.as_str(), ": ", value.as_str(), "\r\n"])
            .collect();
        if !self.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("host")) {
            fields.extend(["Host: ", self.host.as_str(), "\r\n"]);
        }
        let request = Request {
            method: self.method.as_bytes(),
            target: target.as_bytes(),
            host: self.host.as_bytes(),
            fields: fields.as_bytes(),
            content_length: None,
            origin: Origin::direct(SocketAddr::new(self.client, 49152), false),
            tls: None,
            history: &History::default(),
        };
        inspect(&Subject { request: &request, host: request.host, path: self.path.as_bytes() })
    }
}

/// A service with the matchers of its rules, which the methods name by their positions.
pub(super) struct Site<'s> {
    pub(super) service: &'s Service,
    matchers: Vec<Matcher>,
    policies: Vec<Matcher>,
    /// For each rule, the policy to write instead. Many findings can name the same one.
    pub(super) advice: Vec<OnceCell<String>>,
}

impl<'s> Site<'s> {
    pub(super) fn new(service: &'s Service, resources: &mut impl Resources) -> Self {
        Self {
            service,
            matchers: service.rules.iter().map(|rule| Matcher::new(rule.selector(), resources)).collect(),
            policies: service
                .policies
                .iter()
                .map(|policy| Matcher::new(policy.selector(), resources))
                .collect(),
            advice: vec![OnceCell::new(); service.rules.len()],
        }
    }

    /// The place of a finding about a rule and its effect on another one.
    pub(super) fn place(&self, rule: usize, other: usize) -> Place {
        Place::rule(self.service, rule).about(&conditions_line(&self.service.rules[other].when))
    }

    /// The policies that may apply to a request.
    pub(super) fn policies_of(&self, example: &Example) -> impl Iterator<Item = &'s Policy> {
        let all = self.service.policies.iter().zip(&self.policies);
        let matching =
            all.filter(|(_, matcher)| example.with_subject(|subject| matcher.find(subject) != Ok(None)));
        matching.map(|(policy, _)| policy)
    }

    pub(super) fn matches(&self, rule: usize, example: &Example) -> bool {
        example.with_subject(|subject| matches!(self.matchers[rule].find(subject), Ok(Some(_))))
    }

    /// Whether the rule is the first that matches.
    pub(super) fn selects(&self, rule: usize, example: &Example) -> bool {
        self.matches(rule, example) && !(0..rule).any(|earlier| self.matches(earlier, example))
    }

    /// Whether the rule `wide` matches all sample paths of the rule `narrow`, in a request that both match.
    pub(super) fn covers_paths(&self, wide: usize, narrow: usize, common: &Example) -> bool {
        let when = &self.service.rules[narrow].when;
        let mut paths = own_paths(when);
        for path in common_paths(&[when]) {
            paths.extend([below(&path), path]);
        }
        let samples = paths.into_iter().map(|path| Example { path, ..common.clone() });
        let mut samples = samples.filter(|sample| self.matches(narrow, sample)).peekable();
        samples.peek().is_some() && samples.all(|sample| self.matches(wide, &sample))
    }

    /// The text that `write` makes of the rule's variables; `None` if the rule does not match.
    pub(super) fn expand(
        &self,
        rule: usize,
        example: &Example,
        write: impl FnOnce(&Variables<'_>, &mut Vec<u8>),
    ) -> Option<String> {
        let matcher = &self.matchers[rule];
        example.with_subject(|subject| {
            let prefix = &subject.path[..matcher.find(subject).ok()??];
            let url = subject.request.url()?;
            let rest = path::after(url.path, prefix.strip_suffix(b"/").unwrap_or(prefix).len());
            let captures = matcher.captures(url.path, &mut Vec::new());
            let mut text = Vec::new();
            write(
                &Variables { rest, captures: &captures, ..Variables::new(subject.request, url) },
                &mut text,
            );
            String::from_utf8(text).ok()
        })
    }

    /// The combinations of the values that two rules name.
    pub(super) fn examples(&self, one: usize, other: usize) -> impl Iterator<Item = Example> {
        let both = [one, other].map(|rule| &self.service.rules[rule].when);
        let own_name = self.service.site.as_ref().and_then(|site| site.names.first());
        let hosts = or_else(values(&both, |when| &when.host), own_name.map_or("", String::as_str));
        let methods = both.iter().flat_map(|when| when.method.iter().take(ENTRIES_TRIED)).map(String::as_str);
        let mut listed =
            values(&both, |when| &when.clients).into_iter().chain(values(&both, |when| &when.peer));
        let client = listed.find_map(|clients| match clients {
            Clients::Network(network) => Some(network.addr()),
            Clients::Acl(_) => None,
        });
        let query = named_values(both.iter().flat_map(|when| &when.query));
        let headers = named_values(both.iter().flat_map(|when| &when.header));
        let paths = common_paths(&both);
        let mut all = Vec::new();
        for method in methods.chain(["GET", "DELETE"]) {
            for host in &hosts {
                all.extend(paths.iter().map(|path| Example {
                    method: method.to_owned(),
                    host: host.replace('*', "a"),
                    path: path.clone(),
                    query: query.clone(),
                    headers: headers.clone(),
                    client: client.unwrap_or(STRANGERS[0]),
                }));
            }
        }
        all.into_iter()
    }
}

pub(super) fn common_paths(both: &[&Conditions]) -> Vec<String> {
    let mut paths = or_else(values(both, |when| &when.path), "/");
    let mut ends = values(both, |when| &when.path_ends);
    let patterns = both.iter().flat_map(|when| [&when.path_regex, &when.uri_regex]);
    for pattern in patterns.flat_map(|patterns| patterns.iter().take(ENTRIES_TRIED)) {
        let Some(text) = parse(pattern).and_then(|hir| sample(&hir, None)) else { continue };
        if text.starts_with('/') {
            paths.push(text.clone());
        }
        ends.push(text);
    }
    for prefix in paths.clone() {
        paths.extend(ends.iter().map(|end| format!("{}/a{end}", prefix.trim_end_matches('/'))));
    }
    paths.extend(values(both, |when| &when.path_is));
    paths
}

/// One path for each entry of `path` and `path_is`.
pub(super) fn own_paths(when: &Conditions) -> Vec<String> {
    let whole: Vec<String> = when.path_is.iter().filter_map(Listed::value).cloned().collect();
    if !whole.is_empty() {
        return whole;
    }
    when.path.iter().filter_map(Listed::value).map(|prefix| below(prefix)).collect()
}

/// A path in this directory that no rule is likely to name.
fn below(prefix: &str) -> String {
    format!("{}/0-a", prefix.trim_end_matches('/'))
}

/// Paths for these conditions in which `text` follows the prefix, or is a group of the regular expression.
pub(super) fn paths_with(when: &Conditions, text: &str) -> Vec<String> {
    let mut paths = values(&[when], |when| &when.path_is);
    for prefix in or_else(values(&[when], |when| &when.path), "/") {
        paths.push(format!("{}{text}", prefix.trim_end_matches('/')));
    }
    for hir in when.path_regex.iter().take(ENTRIES_TRIED).filter_map(|pattern| parse(pattern)) {
        let groups = hir.properties().explicit_captures_len().clamp(1, 9) as u32;
        paths.extend((1..=groups).filter_map(|group| sample(&hir, Some((group, text)))));
    }
    paths.into_iter().map(|path| if path.starts_with('/') { path } else { format!("/{path}") }).collect()
}

/// One value for each header or parameter that the conditions require.
fn named_values<'c>(conditions: impl Iterator<Item = &'c HeaderCondition>) -> Vec<(String, String)> {
    let mut all: Vec<(String, String)> = Vec::new();
    for HeaderCondition { name, test } in conditions {
        let value = match test {
            _ if all.iter().any(|(known, _)| known.eq_ignore_ascii_case(name)) => None,
            HeaderTest::Present(is_wanted) => is_wanted.then(|| "1".to_owned()),
            HeaderTest::OneOf(values) => values.first().cloned(),
            HeaderTest::Regex(pattern) => parse(pattern).and_then(|hir| sample(&hir, None)),
        };
        all.extend(value.map(|value| (name.clone(), value)));
    }
    all
}

/// A short text that an expression probably matches. `group` gives the number and the text of one of its groups.
fn sample(hir: &Hir, group: Option<(u32, &str)>) -> Option<String> {
    let text = match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => String::new(),
        HirKind::Literal(literal) => String::from_utf8(literal.0.to_vec()).ok()?,
        HirKind::Class(class) => {
            let mut usual = (b'a'..=b'z').chain(b'0'..=b'9').chain(b' '..=b'~');
            char::from(usual.find(|byte| has_byte(class, *byte))?).to_string()
        }
        HirKind::Repetition(repetition) => {
            sample(&repetition.sub, group)?.repeat((repetition.min as usize).clamp(1, SAMPLE_BYTES_MAX))
        }
        HirKind::Capture(capture) => match group {
            Some((number, text)) if number == capture.index => text.to_owned(),
            _ => sample(&capture.sub, group)?,
        },
        HirKind::Concat(parts) => parts.iter().map(|part| sample(part, group)).collect::<Option<String>>()?,
        HirKind::Alternation(choices) => sample(choices.first()?, group)?,
    };
    (text.len() <= SAMPLE_BYTES_MAX && !text.contains(char::is_control)).then_some(text)
}

fn has_byte(class: &Class, byte: u8) -> bool {
    match class {
        Class::Bytes(class) => class.iter().any(|range| (range.start()..=range.end()).contains(&byte)),
        Class::Unicode(class) => {
            class.iter().any(|range| (range.start()..=range.end()).contains(&char::from(byte)))
        }
    }
}

fn values<T: Clone>(all: &[&Conditions], list: fn(&Conditions) -> &Vec<Listed<T>>) -> Vec<T> {
    all.iter()
        .flat_map(|when| list(when).iter().filter_map(Listed::value).take(ENTRIES_TRIED))
        .cloned()
        .collect()
}

fn or_else(values: Vec<String>, default: &str) -> Vec<String> {
    if values.is_empty() { vec![default.to_owned()] } else { values }
}
