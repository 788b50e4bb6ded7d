//! Reads one ACL: a sample expression, flags and patterns.

use std::path::Path;

use cygnet_config::model::ListOf;
use cygnet_config::{ACL_ENTRIES_MAX, LIST_ENTRIES_MAX, check_regex, list_entry};

use super::condition::Condition;
use super::doubt::Fit;
use super::predicate::{Field, Pattern, Test};
use super::{Deviation, Scope, request};
use crate::haproxy::read::Line;
use crate::haproxy::translation::Translation;
use crate::haproxy::users::Login;
use crate::haproxy::values::{call, chain, literal_of, network};
use crate::input::files::hidden_by_unit;
use crate::report::{Directive, Severity};
use crate::syntax::pcre;

/// Stands for the server name of a client that does not speak TLS. It is no valid name.
pub(crate) const NO_TLS: &str = "(no tls)";
/// Stands for the server name of a client that speaks TLS, and sends none.
pub(crate) const NO_NAME: &str = "(no name)";

const COPIED: &str = "the entries of the file are copied, so later changes to it have no effect";

#[derive(Clone, Debug)]
pub(super) enum Atom {
    Test(Test),
    /// A test that only resembles the ACL, with the difference.
    Inexact {
        test: Test,
        fit: Fit,
        how: Deviation,
    },
    LoggedIn(Login),
    /// A counter of a stick table exceeds a limit.
    Exceeds {
        fetch: String,
        limit: u32,
    },
    /// A backend has fewer usable servers than this, where no rule can count them.
    LacksServers {
        backend: String,
        wanted: u32,
    },
    /// Completes "Cygnet has no condition for ...".
    Unknown(String),
}

impl Atom {
    pub(super) fn test(&self) -> Option<&Test> {
        if let Self::Test(test) | Self::Inexact { test, .. } = self { Some(test) } else { None }
    }

    pub(super) fn unknown(&self) -> Option<&str> {
        if let Self::Unknown(what) = self { Some(what) } else { None }
    }
}

/// An ACL with its flags applied.
pub(super) struct Acl {
    source: Directive,
    /// The fetch without a suffix such as `_beg`, and without `req.`.
    pub(super) fetch: String,
    pub(super) argument: String,
    /// The way of matching, as after `-m`; empty for the fetch's own.
    pub(super) method: String,
    pub(super) ignores_case: bool,
    /// Whether the sample is in lower case, and the patterns are taken as they are.
    is_lowered: bool,
    /// Whether the sample is the host without its port.
    pub(super) drops_port: bool,
    pub(super) values: Vec<String>,
    files: Vec<String>,
    /// Whether the files are maps, whose keys are the patterns.
    has_maps: bool,
}

pub(super) fn predefined(scope: &Scope<'_, '_>, name: &str) -> Condition {
    let methods = |methods: &[&str]| {
        test(Field::Method, methods.iter().map(|it| Pattern::Exact((*it).to_owned())).collect(), false)
    };
    match name {
        "TRUE" | "WAIT_END" | "REQ_CONTENT" => true.into(),
        "FALSE" => false.into(),
        "HTTP" if scope.is_http => true.into(),
        "LOCALHOST" => {
            let networks = ["127.0.0.0/8", "::1"].into_iter().filter_map(network);
            test(Field::Client, networks.map(Pattern::Network).collect(), false)
        }
        "METH_GET" if scope.is_http => methods(&["GET", "HEAD"]),
        _ => match name.strip_prefix("METH_").filter(|_| scope.is_http) {
            Some(method) => methods(&[method]),
            None => Condition::unknown(format!("the ACL `{name}`")),
        },
    }
}

pub(super) fn test(field: Field, patterns: Vec<Pattern>, ignores_case: bool) -> Condition {
    if patterns.is_empty() {
        return false.into();
    }
    if field == Field::Path && patterns.contains(&Pattern::Prefix("/".to_owned())) {
        return true.into();
    }
    let tests = Test::new(field, patterns, ignores_case).split();
    let is_invalid = |test: &Test| {
        let has_regex = test.patterns.iter().any(|pattern| matches!(pattern, Pattern::Regex(_)));
        has_regex && check_regex(&test.regex(), true).is_err()
    };
    if tests.iter().any(is_invalid) {
        return Condition::unknown("this regular expression");
    }
    Condition(tests.into_iter().map(|test| vec![(Atom::Test(test), false)]).collect())
}

pub(super) fn read(
    cx: &mut Translation<'_>,
    scope: &Scope<'_, '_>,
    line: &Line,
    words: &[String],
) -> Condition {
    let Some((expression, rest)) = words.split_first().filter(|_| !line.is_incomplete) else {
        return Condition::unknown("an incomplete ACL");
    };
    let resolved = scope.resolve(expression);
    let acl = match parse(line.id, resolved.as_ref().unwrap_or(expression), rest) {
        Ok(acl) => acl,
        Err(what) => return Condition::unknown(what),
    };
    let name = call(chain(expression).0).0;
    let Some(condition) = evaluate(cx, scope, acl) else {
        return Condition::unknown(format!("this use of `{name}`"));
    };
    let fields = || condition.0.iter().flatten().filter_map(|(atom, _)| Some(&atom.test()?.field));
    for field in fields() {
        if scope.has_changed(field) {
            return Condition::unknown(format!("`{name}` after a rule has changed it"));
        }
        if scope.is_response && resolved.is_none() && *field != Field::Client {
            return Condition::unknown(format!("`{name}` in a response"));
        }
    }
    if fields().any(|field| scope.is_doubtful(field)) {
        return condition.inexact(
            Fit::Neither,
            (
                Severity::Lost,
                "Cygnet compares the request without the changes of an earlier rule that is lost",
            ),
        );
    }
    condition
}

fn parse(source: Directive, expression: &str, words: &[String]) -> Result<Acl, String> {
    let (fetch, converters) = chain(expression);
    let (fetch, argument) = call(fetch);
    let fetch = fetch.strip_prefix("req.").or(fetch.strip_prefix("req_")).unwrap_or(fetch);
    let is_method = |(_, suffix): &(&str, &str)| ["beg", "end", "sub", "dir", "dom", "reg"].contains(suffix);
    let (fetch, method) = fetch.rsplit_once('_').filter(is_method).unwrap_or((fetch, ""));
    let mut acl = Acl {
        source,
        fetch: fetch.to_owned(),
        argument: argument.to_owned(),
        method: method.to_owned(),
        ignores_case: false,
        is_lowered: false,
        drops_port: false,
        values: Vec::new(),
        files: Vec::new(),
        has_maps: false,
    };
    let mut words = words.iter().cloned().peekable();
    while let Some(flag) = words.next_if(|word| word.starts_with('-')) {
        match flag.as_str() {
            "-i" => acl.ignores_case = true,
            "-m" => acl.method = words.next().unwrap_or_default(),
            "-f" => acl.files.extend(words.next()),
            "-M" => acl.has_maps = true,
            "-u" => drop(words.next()),
            "-n" => {}
            "--" => break,
            _ => return Err("an unknown flag of an ACL".to_owned()),
        }
    }
    // An empty word ends the line for HAProxy.
    acl.values = words.take_while(|word| !word.is_empty()).collect();
    for converter in converters {
        let is_host = acl.argument.eq_ignore_ascii_case("host");
        match call(converter) {
            ("lower", _) => {
                acl.is_lowered |= !acl.ignores_case;
                acl.ignores_case = true;
            }
            ("field" | "word", "1,:") | ("host_only", _) if is_host => acl.drops_port = true,
            ("regsub", pattern) if is_host && pattern.starts_with(':') && pattern.ends_with(',') => {
                acl.drops_port = true;
            }
            (name, file) if name.starts_with("map") && acl.method == "found" && !file.contains(',') => {
                name.split('_').nth(1).unwrap_or("str").clone_into(&mut acl.method);
                acl.files.push(file.to_owned());
                acl.has_maps = true;
            }
            (name, _) => return Err(format!("the converter `{name}`")),
        }
    }
    Ok(acl)
}

fn evaluate(cx: &mut Translation<'_>, scope: &Scope<'_, '_>, mut acl: Acl) -> Option<Condition> {
    let listener = scope.listener;
    if acl.fetch == "src" {
        return clients(cx, scope, acl);
    }
    for file in std::mem::take(&mut acl.files) {
        let keys = |map: Vec<(String, String)>| map.into_iter().map(|(key, _)| key).collect();
        let entries = if acl.has_maps { cx.read_map(&file).map(keys) } else { cx.read_list(&file) };
        let Some(entries) = entries.filter(|entries| entries.len() <= LIST_ENTRIES_MAX) else {
            return Some(Condition::unknown(format!("{file}, which cannot be read here or is too long")));
        };
        cx.notes.different(acl.source, COPIED);
        acl.values.extend(entries);
    }
    if acl.argument.eq_ignore_ascii_case("host") && acl.values.len() > 1 && acl.values[0] == "eq" {
        // HAProxy has operators only for numbers, and takes this word for a further host.
        acl.values.remove(0);
    }
    if acl.is_lowered {
        // A capital letter never matches. In a regular expression, that concerns only its own alternative.
        let has_capital = |value: &String| {
            pcre::tokens(value)
                .iter()
                .any(|it| !it.starts_with('\\') && it.contains(|it: char| it.is_ascii_uppercase()))
        };
        if acl.method == "reg" && acl.values.iter().any(has_capital) {
            return None;
        }
        acl.values.retain(|value| !has_capital(value));
    }
    let is_number = matches!(acl.method.as_str(), "" | "int");
    let is_flag = matches!(acl.method.as_str(), "" | "bool");
    let login = |groups| Atom::LoggedIn(Login { list: acl.argument.clone(), groups }).into();
    let is_passed_through = !scope.is_http && !listener.has_tls();
    Some(match acl.fetch.as_str() {
        "always_true" => true.into(),
        "always_false" => false.into(),
        "ssl_fc" | "is_ssl" if is_flag && acl.values.is_empty() => listener.has_tls().into(),
        "ssl_c_used" if is_flag && listener.verification() != Some("optional") => {
            listener.verification().is_some().into()
        }
        // Cygnet refuses an invalid certificate in the handshake.
        "ssl_c_verify" if is_number => matches_number(&acl.values, 0)?.into(),
        "dst_port" if is_number => matches_number(&acl.values, listener.port()?.into())?.into(),
        "dst" if matches!(acl.method.as_str(), "" | "ip") => {
            let networks: Option<Vec<_>> = acl.values.iter().map(|value| network(value)).collect();
            let own = listener.ip()?;
            networks?.iter().any(|network| network.contains(&own)).into()
        }
        "ssl_hello_type" | "ssl_sni" | "ssl_alpn" if is_passed_through && !waits_for_hello(cx, scope) => {
            Condition::unknown(
                "a ClientHello for which no `inspect-delay` and `tcp-request content` rule wait",
            )
        }
        "ssl_hello_type" if is_passed_through && is_number => {
            let is_plain = Test::new(Field::ServerName, vec![Pattern::Exact(NO_TLS.to_owned())], false);
            Condition(vec![vec![(Atom::Test(is_plain), true)]]).and(&matches_number(&acl.values, 1)?.into())
        }
        "ssl_sni" if is_passed_through => server_names(&acl)?,
        "ssl_alpn" if is_passed_through && matches!(acl.method.as_str(), "" | "str") => {
            test(Field::Protocol, acl.values.into_iter().map(Pattern::Exact).collect(), false)
        }
        "nbsrv" if is_number => {
            let backend = if acl.argument.is_empty() { scope.proxy.name() } else { &acl.argument }.to_owned();
            let (limit, is_above) = threshold(&acl.values)?;
            let below = limit.checked_add(1)?;
            let section = cx.config.backend(&backend).map(|at| &cx.config.sections[at]);
            let is_counted = section.is_some_and(|it| it.is_http() && it.servers().next().is_some());
            let atom = if scope.is_http && is_counted {
                Atom::Test(Test::new(Field::Shortage { backend, below }, vec![Pattern::Present], false))
            } else {
                Atom::LacksServers { backend, wanted: below }
            };
            Condition(vec![vec![(atom, is_above)]])
        }
        fetch if is_counter(fetch) => {
            let (limit, is_above) = threshold(&acl.values).unwrap_or((0, true));
            Condition(vec![vec![(
                Atom::Exceeds { fetch: format!("{fetch}({})", acl.argument), limit },
                !is_above,
            )]])
        }
        // These count the free room, so they fall under load.
        fetch @ ("connslots" | "be_conn_free" | "srv_conn_free") => {
            let (limit, is_above) = threshold(&acl.values)?;
            let atom = Atom::Exceeds { fetch: format!("{fetch}({})", acl.argument), limit };
            Condition(vec![vec![(atom, is_above)]])
        }
        _ if !scope.is_http => return None,
        "http_auth" if is_flag => login(Vec::new()),
        "http_auth_group" if acl.method.is_empty() && !acl.values.is_empty() => login(acl.values.clone()),
        "ssl_fc_sni" | "ssl_sni" if !listener.has_tls() => false.into(),
        "ssl_fc_sni" if acl.method != "found" => {
            cx.notes
                .different(acl.source, "Cygnet compares the request's host instead of the TLS server name");
            request::hosts(false, &Acl { drops_port: acl.method != "reg", ..acl })?
        }
        "url" if listener.has_tls() => {
            let how = "Cygnet compares the path and the query, where HAProxy has the whole URL for clients of HTTP/2";
            cx.notes.different(acl.source, how);
            request::condition(scope, &acl)?
        }
        "url_param" | "urlp" => {
            let how =
                "the parameter is decoded, only `&` ends it, and contradicting repetitions get status 400";
            cx.notes.different(acl.source, how);
            request::condition(scope, &acl)?
        }
        _ => request::condition(scope, &acl)?,
    })
}

/// Without a delay and a rule, HAProxy decides at once, usually before the ClientHello has arrived.
fn waits_for_hello(cx: &Translation<'_>, scope: &Scope<'_, '_>) -> bool {
    [&cx.config.sections[scope.listener.frontend], scope.proxy].iter().any(|proxy| {
        proxy.last("tcp-request inspect-delay").is_some() && proxy.last("tcp-request content").is_some()
    })
}

/// The clients that send no TLS server name.
pub(super) fn lacks_server_name() -> Condition {
    test(Field::ServerName, [NO_NAME, NO_TLS].map(|it| Pattern::Exact(it.to_owned())).to_vec(), false)
}

fn is_counter(fetch: &str) -> bool {
    ["sc_", "sc0_", "sc1_", "sc2_", "src_", "table_"].iter().any(|prefix| fetch.starts_with(prefix))
        && !matches!(fetch, "src_port" | "src_is_local")
        || matches!(fetch, "fe_req_rate" | "fe_sess_rate" | "be_sess_rate" | "srv_sess_rate")
        || matches!(fetch, "act_conn" | "fe_conn" | "be_conn" | "srv_conn")
        || matches!(fetch, "queue" | "avg_queue" | "srv_queue" | "stopping")
}

/// Reads a comparison as a limit, and whether it holds above the limit rather than up to it.
pub(super) fn threshold(values: &[String]) -> Option<(u32, bool)> {
    let (operator, number) = match values {
        [operator, number] => (operator.as_str(), number.parse::<u32>().ok()?),
        [number] => ("eq", number.parse().ok()?),
        _ => return None,
    };
    match operator {
        "gt" => Some((number, true)),
        "ge" => Some((number.checked_sub(1)?, true)),
        "le" => Some((number, false)),
        "lt" => Some((number.checked_sub(1)?, false)),
        "eq" if number == 0 => Some((0, false)),
        _ => None,
    }
}

fn matches_number(values: &[String], number: u32) -> Option<bool> {
    if values.first()?.starts_with(['g', 'l']) {
        return threshold(values).map(|(limit, is_above)| (number > limit) == is_above);
    }
    let contains = |value: &String| {
        let (low, high) = value.split_once([':', '-']).unwrap_or((value, value));
        let bound = |text: &str, open| if text.is_empty() { Some(open) } else { text.parse().ok() };
        Some((bound(low, 0)?..=bound(high, u32::MAX)?).contains(&number))
    };
    values.iter().filter(|value| *value != "eq").try_fold(false, |any, value| Some(any | contains(value)?))
}

fn clients(cx: &mut Translation<'_>, scope: &Scope<'_, '_>, mut acl: Acl) -> Option<Condition> {
    let mut patterns = Vec::new();
    for file in &acl.files {
        let entries = cx.read_list(file);
        let is_native =
            |entries: &Vec<String>| entries.iter().all(|it| list_entry(ListOf::Networks, it).is_ok());
        if scope.is_http && !acl.has_maps && entries.as_ref().is_none_or(is_native) {
            let path = cx.on_node(file);
            // A file of this machine will be shared, so no node reads it.
            let is_local = entries.is_none() || cx.locate(file) != Path::new(&path);
            match hidden_by_unit(&path) {
                Some(directory) if is_local => cx.draft.step(format!(
                    "Move {path} below /etc/cygnet on each node, and correct its path: the systemd unit hides {directory}."
                )),
                Some(_) => {}
                None => cx.draft.step(format!("Keep {path} on each node, readable for the user cygnet.")),
            }
            patterns.push(Pattern::File(path));
            continue;
        }
        let Some(entries) = entries.filter(|entries| entries.len() <= ACL_ENTRIES_MAX) else {
            return Some(Condition::unknown(format!("{file}, which cannot be read here or is too long")));
        };
        cx.notes.different(acl.source, COPIED);
        acl.values.extend(entries.iter().filter_map(|it| it.split_whitespace().next()).map(str::to_owned));
    }
    for value in &acl.values {
        patterns.push(Pattern::Network(network(value)?));
    }
    matches!(acl.method.as_str(), "" | "ip" | "str").then(|| test(Field::Client, patterns, false))
}

fn server_names(acl: &Acl) -> Option<Condition> {
    let (mut exact, mut domains) = (Vec::new(), Vec::new());
    for name in acl.values.iter().map(|name| name.to_ascii_lowercase()) {
        let (method, name) = if acl.method == "reg" { plain_name(&name)? } else { (&*acl.method, name) };
        match method {
            // No client sends an invalid name.
            "" | "str" if name.contains('*') || list_entry(ListOf::Hosts, &name).as_ref() != Ok(&name) => {}
            "" | "str" => exact.push(Pattern::Exact(name)),
            "end" | "dom" | "sub" if name.trim_matches('.').contains('.') && !name.ends_with('.') => {
                domains.push(Pattern::Suffix(format!(".{}", name.trim_start_matches('.'))));
                domains.extend((!name.starts_with('.')).then_some(Pattern::Exact(name)));
            }
            _ => return None,
        }
    }
    let mut domains = test(Field::ServerName, domains, false);
    if acl.method != "end" || !acl.values.iter().all(|name| name.starts_with('.')) {
        domains = domains.inexact(
            Fit::Narrower,
            (Severity::Different, "a route takes only a domain and the names below it"),
        );
    }
    (acl.method != "found").then(|| test(Field::ServerName, exact, false).or(domains))
}

/// Reads a regular expression that stands for one name, or for the names in a domain.
fn plain_name(regex: &str) -> Option<(&'static str, String)> {
    let (is_anchored, regex) = (regex.starts_with('^'), regex.trim_start_matches('^').trim_end_matches('$'));
    let domain =
        [".*", ".+", "(.*)", "(.+)", r"[^.]+", r"[^\.]+"].iter().find_map(|any| regex.strip_prefix(any));
    Some((if is_anchored && domain.is_none() { "str" } else { "end" }, literal_of(domain.unwrap_or(regex))?))
}
