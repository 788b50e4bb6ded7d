//! Translates the checkers of real servers into the one health check of their service.

use std::net::SocketAddr;
use std::time::Duration;

use super::tree::{Statement, ip, parsed, seconds, word};
use crate::draft::{Table, same_item};
use crate::pair::Sourced;
use crate::report::{Notes, Severity};

const SUPPORTED: &str = "TCP_CHECK HTTP_GET SSL_GET SMTP_CHECK DNS_CHECK UDP_CHECK";
const UNSUPPORTED: &str = "MISC_CHECK BFD_CHECK FILE_CHECK PING_CHECK";
const TIMING: [&str; 5] = ["interval", "fast_interval", "timeout", "rise", "fall"];
/// The settings that a checker inherits from its real and virtual server.
const INHERITED: &str = "delay_loop connect_timeout retry delay_before_retry virtualhost";

/// Returns the check on which the servers agree, and the port on which each server is checked.
pub(super) fn translate(
    server: &Statement,
    reals: &[(&Statement, SocketAddr)],
    is_udp: bool,
    notes: &mut Notes,
) -> Option<(Table, Vec<u16>)> {
    let (mut checks, mut ports, mut unchecked) = (Vec::new(), Vec::new(), Vec::new());
    for (real, address) in reals {
        for owner in [server, real] {
            owner.all(INHERITED).for_each(|it| notes.not_needed(it.directive, "no check uses it"));
        }
        for checker in real.all(UNSUPPORTED) {
            checker.judge(
                Severity::Lost,
                "there is no such check; a check can probe a helper program on `check_port`",
                notes,
            );
        }
        let mut checkers = real.all(SUPPORTED);
        let first = checkers.next();
        checkers.for_each(|it| it.judge(Severity::Lost, "a service has only one check, the first", notes));
        let Some((checker, check)) =
            first.and_then(|it| Some((it, check(&[it, real, server], is_udp, notes)?)))
        else {
            ports.push(address.port());
            unchecked.push(real.directive);
            continue;
        };
        ports.push(checker.setting("connect_port", notes, parsed).map_or(address.port(), |it| it.value));
        let elsewhere = checker.setting("connect_ip", notes, ip).filter(|it| it.value != address.ip());
        if let Some(source) = elsewhere.and_then(|it| it.source) {
            notes.lost(source, "the check goes to the server's own address");
        }
        checks.push((checker.directive, check));
    }
    let mut shared = checks.first()?.1.clone();
    let differs =
        |key: &str| checks.windows(2).any(|pair| !same_item(pair[0].1.item(key), pair[1].1.item(key)));
    let keys = checks.iter().flat_map(|(_, check)| &check.items).map(|(key, _)| key.as_str());
    let differing: Vec<&str> = keys.filter(|key| differs(key)).collect();
    // One server's request could mark the others down.
    let agree = differing.iter().all(|key| TIMING.contains(key));
    shared
        .items
        .retain(|(key, _)| !differing.contains(&key.as_str()) && (agree || TIMING.contains(&key.as_str())));
    let consequence = if agree {
        "a service has one check, and its servers differ in their times and counts, so Cygnet's defaults apply to those"
    } else {
        "a service has one check, and its servers differ in it, so at most their ports are checked"
    };
    for (source, _) in checks.iter().filter(|_| !differing.is_empty()) {
        notes.lost(*source, consequence);
    }
    let inhibits = |owner: &Statement| owner.all("inhibit_on_failure").any(|it| it.word(1).is_empty());
    if inhibits(server) || reals.iter().all(|(real, _)| inhibits(real)) {
        let owners = reals.iter().map(|(real, _)| *real).chain([server]);
        let sources: Vec<_> =
            owners.flat_map(|it| it.all("inhibit_on_failure")).map(|it| it.directive).collect();
        sources.iter().for_each(|source| notes.translated(*source));
        shared.set("on_down", "keep", sources);
    }
    let only_connects = shared.texts("type").iter().all(|kind| *kind == "tcp");
    for real in unchecked {
        if only_connects {
            notes.different(real, "the server gets no clients while its port is closed");
        } else {
            notes.lost(real, "a service checks all its servers, so this one gets no clients unless it passes the check of the others");
        }
    }
    (agree || !is_udp).then_some((shared, ports))
}

/// `scopes` are the checker, its real server and its virtual server.
fn check(scopes: &[&Statement; 3], is_udp: bool, notes: &mut Notes) -> Option<Table> {
    let checker = scopes[0];
    let kind = checker.keyword();
    let mut check = Table::new([checker.directive]);
    notes.translated(checker.directive);
    match kind {
        "TCP_CHECK" => _ = check.set("type", "tcp", None),
        "HTTP_GET" | "SSL_GET" => http(scopes, &mut check, notes),
        "SMTP_CHECK" => {
            check.set("type", "smtp", None);
            if let Some(name) = checker.setting("helo_name", notes, word) {
                check.set("ehlo", name.value, name.source);
            }
            for host in checker.all("host") {
                host.judge(Severity::Lost, "the check goes to the server's own address and port", notes);
            }
        }
        "DNS_CHECK" => {
            check.set("type", "dns", None);
            let asks_address =
                checker.setting("type", notes, word).is_some_and(|it| matches!(&*it.value, "A" | "AAAA"));
            match checker.setting("name", notes, word).filter(|_| asks_address) {
                Some(name) => _ = check.set("query", name.value, name.source),
                None => notes.lost(checker.directive, "any DNS response passes the check"),
            }
        }
        _ => {
            let payload =
                checker.last("payload", notes).filter(|_| is_udp && checker.all("require_reply").count() > 0);
            let Some(payload) = payload else {
                checker.judge(
                    Severity::Lost,
                    "a UDP check needs a UDP service, a payload and a reply",
                    notes,
                );
                return None;
            };
            checker.judge(Severity::Translated, "", notes);
            let has_pattern = checker.all("require_reply").any(|it| it.words.peek().len() > 1);
            if has_pattern || checker.all("min_reply_length max_reply_length").next().is_some() {
                notes.lost(
                    checker.directive,
                    "any reply passes the check; `expect` can require its first bytes",
                );
            }
            check.set("type", "udp", None).set(
                "send",
                format!("hex:{}", payload.words.words_from(1).concat()),
                [payload.directive],
            );
        }
    }
    timing(scopes, &mut check, notes);
    Some(check)
}

/// The setting of the innermost scope that has it.
fn inherited<T>(
    scopes: &[&Statement],
    keywords: &str,
    notes: &mut Notes,
    parse: fn(&str) -> Option<T>,
) -> Option<Sourced<T>> {
    scopes.iter().find_map(|scope| scope.setting(keywords, notes, parse))
}

fn timing(scopes: &[&Statement; 3], check: &mut Table, notes: &mut Notes) {
    let kind = scopes[0].keyword();
    let mut duration = |keyword, default: Duration| {
        let given = inherited(scopes, keyword, notes, seconds).filter(|it| !it.value.is_zero());
        given.map_or((default, None), |it| (it.value, it.source))
    };
    let (interval, source) = duration("delay_loop", Duration::from_secs(60));
    let (timeout, timeout_source) = duration("connect_timeout", Duration::from_secs(5));
    let (retry_delay, retry_source) = duration(
        "delay_before_retry",
        match kind {
            "HTTP_GET" | "SSL_GET" => Duration::from_secs(3),
            "DNS_CHECK" => interval,
            _ => Duration::from_secs(1),
        },
    );
    check.set("interval", interval, source).set("timeout", timeout, timeout_source);
    if retry_delay < interval {
        check.set("fast_interval", retry_delay, retry_source);
    }
    let retries = inherited(scopes, "retry nb_get_retry", notes, parsed::<u16>);
    let (retries, source) =
        retries.map_or((if kind == "DNS_CHECK" { 3 } else { 1 }, None), |it| (it.value, it.source));
    check.set("rise", 1, None).set("fall", u32::from(retries) + 1, source);
}

fn http(scopes: &[&Statement; 3], check: &mut Table, notes: &mut Notes) {
    let checker = scopes[0];
    check.set("type", if checker.keyword() == "SSL_GET" { "https" } else { "http" }, None);
    for option in checker.all("enable_sni tls_compliant") {
        notes.not_needed(option.directive, "checks send the host name in the handshake");
    }
    let protocol = checker.setting("http_protocol", notes, word);
    if protocol.as_ref().is_none_or(|it| it.value != "1.1") {
        check.set("http_version", "1.0", protocol.and_then(|it| it.source));
    }
    let mut urls = checker.all("url");
    let url = urls.next();
    urls.for_each(|it| it.judge(Severity::Lost, "the check requests only the first URL", notes));
    let with_url: Vec<_> = url.into_iter().chain(scopes.iter().copied()).collect();
    if let Some(host) = inherited(&with_url, "virtualhost", notes, word) {
        check.set("host", host.value, host.source);
    }
    let Some(url) = url else { return };
    notes.translated(url.directive);
    if let Some(path) = url.setting("path", notes, word) {
        check.set("path", path.value, path.source);
    }
    let codes: Vec<_> = url.all("status_code").collect();
    codes.iter().for_each(|code| notes.translated(code.directive));
    let expect: Vec<_> =
        codes.iter().flat_map(|code| code.words.words_from(1).iter().map(String::as_str)).collect();
    let expect = if expect.is_empty() { "200-299".to_owned() } else { expect.join(",") };
    check.set("expect", expect, codes.iter().map(|code| code.directive));

    let options: Vec<_> = url.block.iter().filter(|it| it.keyword().starts_with("regex")).collect();
    match options[..] {
        [regex]
            if regex.keyword() == "regex" && !regex.word(1).contains(|it| r"\.^$*+?()[]{}|".contains(it)) =>
        {
            notes.translated(regex.directive);
            check.set("contains", regex.word(1), [regex.directive]);
        }
        _ => options.iter().for_each(|it| {
            notes.lost(it.directive, "the body is not checked; `contains` can require a text");
        }),
    }
}
